//! Tests the checks by themselves. Many are a second defence, which no round reaches while the rules are correct.

use std::time::Duration;

use super::checks::Safety;
use super::probe::Probe;
use super::voter_count::fewest_as_tolerant;
use crate::core::input::evidence::Evidence;
use crate::core::input::settings::Settings;
use crate::model::{MemberReport, RaftState, Reason, ServerState};
use crate::promoter::StablePromoter;
use crate::testing::Situation;

/// Three voters and the standby s1.
fn three() -> Situation {
    Situation::new("n1").voter("n2").voter("n3").nonvoter("s1")
}

fn held(situation: Situation, id: &str) -> Situation {
    situation.with(|it| it.hand.leaving.extend([(id.into(), it.now + Duration::from_secs(60))]))
}

/// Runs a check that is written like `swap s1 n3`, while these links are broken.
fn check(situation: &Situation, words: &str, links: &[(&str, &str)]) -> Result<(), Reason> {
    let broken_links = links.iter().map(|&(from, to)| (from.into(), to.into())).collect();
    let evidence = Evidence { broken_links, ..Evidence::default() };
    let (config, state) = (Settings::of(&situation.inputs, &evidence), situation.state(&StablePromoter));
    let safety = Safety::new(&situation.inputs, &evidence, &config, &state);
    let server = |id: &str| match id {
        "staging" => ServerState { raft_state: RaftState::Staging, ..state.servers[&"s1".into()].clone() },
        id => state.servers[&id.into()].clone(),
    };
    match words.split(' ').collect::<Vec<_>>()[..] {
        ["promote", id] => safety.check_promotion(&server(id)),
        ["promote-early", id] => safety.check_early_promotion(&server(id)),
        ["demote", id] => safety.check_demotion(&server(id)),
        ["leave", id] => safety.check_leave(&server(id)),
        ["swap", id, out] => safety.check_swap(&server(id), &server(out)),
        _ => panic!("unknown check: {words}"),
    }
}

#[test]
fn unsafe_steps_are_refused_whichever_rule_asks() {
    for (situation, words, code) in [
        (three(), "promote staging", "is-staging"),
        (three(), "demote staging", "is-staging"),
        (three().failed("n2").failed("n3"), "promote-early s1", "no-quorum"),
        (three().failed("n2").failed("n3"), "leave s1", "no-quorum"),
        (three().failed("n2").report("n3", MemberReport::not_ready("loading")), "demote n3", "quorum-after"),
        (held(three().failed("n2"), "n2"), "demote n3", "quorum-after"),
        (three().recovered("s1"), "swap s1 n3", "probation"),
        (three(), "swap s1 n1", "is-leader"),
        (three().nonvoter("s2"), "swap s1 s2", "not-voter"),
        (three().with(|it| it.capabilities.atomic = false), "swap s1 n3", "unsupported"),
        (three().with(|it| it.capabilities.demotion = false), "swap s1 n3", "unsupported"),
        (held(held(three(), "n1"), "n2"), "swap s1 n3", "stop-hold"),
    ] {
        assert_eq!(check(&situation, words, &[]).map_err(|it| it.code()), Err(code), "{words}");
    }
}

#[test]
fn promotion_is_refused_for_its_own_broken_link_if_that_lowers_the_tolerance() {
    let (four, links) = (three().voter("n4"), [("n2", "s1"), ("n3", "n4")]);
    assert_eq!(check(&four, "promote s1", &links), Ok(()));
    let refusal = Reason::BrokenLink { from: "n2".into(), to: "s1".into() };
    assert_eq!(check(&four.voter("n5"), "promote s1", &links), Err(refusal));
}

#[test]
#[cfg(debug_assertions)]
fn step_that_breaks_the_guarantee_panics() {
    use super::checklist::Origin::{Automatic, Leave};

    let minimal = || three().config(|it| it.min_quorum = 3);
    for (situation, origin, expected) in [
        (three().failed("n2"), Automatic, Some("the new voters cannot commit")),
        (held(three(), "n2"), Automatic, Some("an approved stop would end the quorum")),
        (minimal(), Automatic, Some("it leaves fewer voters than min_quorum")),
        (minimal(), Leave, None),
        (minimal().failed("n3"), Automatic, None),
    ] {
        let (step, state) = (crate::Step::Demote { id: "n3".into() }, situation.state(&StablePromoter));
        let assert = || super::guarantee::assert_kept(origin, &step, &situation.inputs, &state);
        let message = std::panic::catch_unwind(assert).err().map(|it| *it.downcast::<String>().unwrap());
        assert_eq!(message, expected.map(|text| format!("{step}: {text}")));
    }
}

#[test]
fn server_lacks_the_probe_only_once_that_is_overdue() {
    let mut inputs = three().inputs;
    let mut probe = Probe::begin(inputs.now, &inputs.view);
    inputs.view.last.index = inputs.view.last.index.next();
    for (waited, expected) in [(Duration::ZERO, None), (Probe::SLOW * 2, Some(inputs.now))] {
        probe.observe(inputs.now + waited, &inputs.view);
        assert_eq!(probe.lacking_since(&"n2".into()), expected);
    }
}

#[test]
fn even_number_of_voters_above_two_can_spare_one() {
    assert_eq!([1, 2, 3, 4, 5, 6].map(fewest_as_tolerant), [1, 2, 3, 3, 5, 5]);
}
