//! The names and forms of earlier releases still work.
#![allow(deprecated, reason = "they are the subject")]

use std::time::Duration;

use autopilot::core::{Evidence, Gathered, Mode, Run, everybody_answered, successor};
use autopilot::health::MemberReport;
use autopilot::membership::Tombstone;
use autopilot::overrides::{Actor, OverrideRequest};
use autopilot::{Config, Overrides, Reason, RequestError, Time};

use crate::support::fakes::{TERM, alive, fakes};
use crate::support::id;
use crate::support::rounds::{INTERVAL, demote, healthy, run, three_voters};

fn cordon() -> OverrideRequest {
    OverrideRequest::Cordon { server: id("n2"), why: String::new() }
}

#[test]
fn old_names_set_and_read_overrides() {
    let (mut overrides, by, now) = (Overrides::default(), Actor::REQUESTER, Time::ZERO);
    assert_eq!([cordon(), cordon()].map(|it| overrides.follow(it, &by, now)), [Ok(true), Ok(false)]);
    assert_eq!(["n2", "n3"].map(|it| overrides.holds_back(&id(it), now)), [true, false]);
    assert_eq!(overrides.held_back(&id("n2"), now), Some(Reason::Cordoned { by, why: String::new() }));
    let mut cluster = three_voters();
    cluster.order(cordon());
    assert_eq!(successor(&cluster.inputs, &run(&cluster).state), Some(id("n3")));
}

#[tokio::test(start_paused = true)]
async fn old_names_reach_a_running_autopilot() {
    let autopilot = fakes(3, 0).2.start(TERM).await;
    let set = autopilot.order(cordon()).await.unwrap();
    for overrides in [set, autopilot.orders().await.unwrap(), autopilot.hand()] {
        assert!(overrides.cordoned.contains_key(&id("n2")));
    }
    autopilot.stop().await;
    assert_eq!(autopilot.stay("n2").await, Err(RequestError::NotRunning));
}

#[test]
fn old_names_read_steps_tombstones_and_states() {
    assert_eq!(demote("n2").unwrap().loser(), Some(&id("n2")));
    let (by, why, at) = (Actor::AUTOPILOT, Reason::Stale, Time::ZERO);
    let stale = Tombstone { id: id("n2"), incarnation: Some(1), by, why, at, term: TERM, index: None };
    assert_eq!([Some(1), Some(2)].map(|it| stale.holds(it)), [true, false]);
    assert!(stale.is_for_silence() && !Tombstone { why: Reason::Requested, ..stale }.is_for_silence());
    let silent = three_voters().with(|it| it.view.stats.get_mut(&id("n2")).unwrap().last_contact = None);
    assert_eq!([three_voters(), silent].map(|it| everybody_answered(&run(&it).state)), [true, false]);
    assert_eq!(Evidence::default().voters_max(), None);
    let timeouts = [Config::default(), Config::reference()].map(|it| it.stall_timeout());
    assert_eq!(timeouts, [Some(Duration::from_millis(3_500)), None]);
}

#[test]
fn old_names_feed_a_run() {
    let it = three_voters().inputs;
    let mut run = Run::new(it.term, it.now, INTERVAL, INTERVAL);
    let trips = [(id("n3"), Some(INTERVAL))];
    run.heard(it.now, Some(Some(Config::default())), Ok(["n1", "n2", "n3"].map(alive).into()));
    run.measured([].into(), [(id("n2"), trips.clone().into())].into());
    let (view, capabilities, witnesses, hand) = (it.view, it.capabilities, it.witnesses, it.hand);
    let gathered =
        Gathered { view, capabilities, fetched: None, witnesses, hand, reconciliation_enabled: true };
    let (inputs, evidence) = run.observe(it.now, Mode::Watch, gathered);
    assert_eq!(inputs.known.servers, it.known.servers);
    assert_eq!(evidence.report(&id("n2")), Some(&MemberReport::with_round_trips(trips)));
}

#[test]
fn latency_in_recorded_metadata_reaches_the_state() {
    let (in_flight, outlier_for) = ("autopilot.latency.in-flight", "autopilot.latency.outlier-for");
    let state = run(&three_voters().meta("n2", in_flight, "7").meta("n3", outlier_for, "1s")).state;
    let shown = |server| {
        let server = &state.servers[&id(server)];
        (server.details.get(in_flight).map(String::as_str), server.is_outlier())
    };
    assert_eq!(["n2", "n3"].map(shown), [(Some("7"), false), (None, true)]);
}

#[test]
fn history_of_a_round_keeps_its_refusals() {
    let refused = run(&healthy(3, 1).cordoned("n4")).memory.refused;
    assert_eq!(refused.iter().map(|it| it.code.as_str()).collect::<Vec<_>>(), ["cordoned"]);
}
