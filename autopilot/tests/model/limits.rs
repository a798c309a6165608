//! The limits of settings and operator overrides.

use autopilot::overrides::{Actor, InvalidOverride, OverrideRequest};
use autopilot::{Config, Overrides, Reason};

use super::{at, secs};
use crate::support::id;

const DAY: u64 = 86_400;
const YEAR: u64 = 365 * DAY;

fn window(server: &str, starts_in: u64, lasts: u64, why: &str) -> OverrideRequest {
    let (starts_in, lasts) = (secs(starts_in), secs(lasts));
    OverrideRequest::Schedule { server: Some(id(server)), starts_in, lasts, why: why.into() }
}

fn apply(overrides: &mut Overrides, request: OverrideRequest) -> Result<bool, InvalidOverride> {
    overrides.apply(request, &Actor::REQUESTER, at(0))
}

fn with(requests: &[OverrideRequest]) -> Overrides {
    let mut overrides = Overrides::default();
    requests.iter().for_each(|request| assert_eq!(apply(&mut overrides, request.clone()), Ok(true)));
    overrides
}

#[test]
fn settings_are_valid_up_to_their_limits() {
    let check = |field: &str, valid, invalid, set: fn(&mut Config, u64)| {
        let mut config = Config::default();
        set(&mut config, valid);
        assert_eq!(config.validate(), Ok(()));
        set(&mut config, invalid);
        assert!(config.validate().expect_err(field).to_string().starts_with(field));
    };
    check("last_contact_threshold", 1, 0, |it, value| it.last_contact_threshold = secs(value) / 1_000);
    check("health.flap_limit", 1_000, 1_001, |it, value| it.health.flap_limit = value.try_into().unwrap());
    check("health.suspension", DAY, DAY + 1, |it, value| it.health.suspension = secs(value));
    check("health.joining", DAY, DAY + 1, |it, value| it.health.joining = secs(value));
    check("removal.voter_after", YEAR, YEAR + 1, |it, value| it.removal.voter_after = Some(secs(value)));
}

#[test]
fn windows_are_limited_in_time_and_number() {
    let longest = window("n1", YEAR, YEAR, &"x".repeat(Overrides::TEXT_BYTES_MAX));
    let overrides = &mut with(&[window("n2", 0, 1, ""), longest.clone()]);
    for (starts_in, lasts) in [(0, 0), (0, YEAR + 1), (YEAR + 1, 1)] {
        assert_eq!(apply(overrides, window("n1", starts_in, lasts, "")), Err(InvalidOverride::Span));
    }
    let filler = overrides.windows[0].clone();
    overrides.windows.resize(Overrides::OVERRIDES_MAX, filler);
    assert_eq!(apply(overrides, window("n3", 0, 1, "")), Err(InvalidOverride::TooMany));
    assert_eq!(apply(overrides, longest), Ok(true), "a retry adds no window");
}

#[test]
fn window_replaces_an_equal_one_only_if_they_overlap() {
    let count = |start| with(&[window("n1", 10, 10, ""), window("n1", start, 10, "")]).windows.len();
    assert_eq!([0, 1, 19, 20].map(count), [2, 1, 1, 2]);
    assert_eq!(with(&[window("n1", 10, 10, ""), window("n1", 15, 10, "")]).windows[0].until, at(25));
}

#[test]
fn cancellation_removes_only_the_matching_windows() {
    let windows = [window("n1", 0, 9, "disk"), window("n1", 0, 9, "kernel"), window("n2", 0, 9, "disk")];
    let reason = Reason::Maintenance { by: Actor::REQUESTER, why: "disk".into(), left: secs(9) };
    assert_eq!((windows[0].server(), windows[0].reason(&Actor::REQUESTER)), (Some(&id("n1")), reason));
    for (request, cancelled) in [
        (OverrideRequest::EndWindow { server: id("n1"), why: "disk".into() }, 1),
        (OverrideRequest::EndWindow { server: id("n2"), why: "kernel".into() }, 0),
        (OverrideRequest::Unschedule { server: Some(id("n1")) }, 2),
        (OverrideRequest::Unschedule { server: None }, 0),
    ] {
        let mut overrides = with(&windows);
        assert_eq!(apply(&mut overrides, request), Ok(cancelled > 0));
        assert_eq!(overrides, with(&windows[cancelled..]));
    }
}

#[test]
fn lifting_an_override_also_releases_the_stop_hold() {
    use OverrideRequest::{Cordon, Drain, Uncordon, Undrain};
    for (set, lift) in [
        (Cordon { server: id("n1"), why: String::new() }, Uncordon { server: id("n1") }),
        (Drain { server: id("n1"), why: String::new() }, Undrain { server: id("n1") }),
    ] {
        for (is_set, is_held) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut overrides = with(is_set.then(|| set.clone()).as_slice());
            overrides.leaving.extend(is_held.then(|| (id("n1"), at(60))));
            assert_eq!(apply(&mut overrides, lift.clone()), Ok(is_set || is_held));
            assert_eq!(overrides, Overrides::default());
        }
    }
}

#[test]
fn windows_and_stop_holds_expire_at_their_end() {
    let mut overrides = with(&[window("n1", 0, 10, ""), window("n2", 0, 20, "")]);
    overrides.leaving.extend([(id("n1"), at(10)), (id("n2"), at(20))]);
    for (now, left) in [(9, 2), (10, 1), (19, 1), (20, 0)] {
        overrides.expire(at(now));
        assert_eq!((overrides.windows.len(), overrides.leaving.len()), (left, left), "at {now}");
    }
}
