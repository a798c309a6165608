//! Tests the checks by themselves. Many are a second defence, which no round reaches while the rules are correct.

use std::time::Duration;

use super::checklist::Origin;
use super::checks::Safety;
use super::gate::Gate;
use super::probe::Probe;
use super::voter_count::fewest_as_tolerant;
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::model::{Change, MemberReport, RaftState, Reason, ServerState};
use crate::promoter::StablePromoter;
use crate::testing::Situation;

/// Three voters and the standby s1.
fn three() -> Situation {
    Situation::new("n1").voter("n2").voter("n3").nonvoter("s1")
}

fn held(situation: Situation, id: &str) -> Situation {
    situation.with(|it| it.overrides.leaving.extend([(id.into(), it.now + Duration::from_secs(60))]))
}

/// Runs a check that is written like `swap s1 n3`, while these links are broken.
fn check(situation: &Situation, words: &str, links: &[(&str, &str)]) -> Result<(), Reason> {
    let broken_links = links.iter().map(|&(from, to)| (from.into(), to.into())).collect();
    let inputs =
        &Inputs { evidence: Evidence { broken_links, ..Evidence::default() }, ..situation.inputs.clone() };
    let (config, state) = (Settings::of(&situation.inputs), situation.state(&StablePromoter));
    let safety = Safety::new(inputs, &config, &state);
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
fn change_that_breaks_the_guarantee_panics() {
    use super::checklist::Origin::{AddServer, Automatic, Eviction, Leave, RemoveServer, Transfer};
    use crate::model::Step;

    let minimal = || three().config(|it| it.min_quorum = 3);
    let demote = || Change::Step(Step::Demote { id: "n3".into() });
    let remove = |id: &str| Change::Remove { id: id.into(), was_voter: true };
    let add = Change::Add { id: "s1".into(), address: "elsewhere".into(), as_voter: true, is_member: true };
    // The fourth column names the servers that do not persist the probe.
    for (situation, origin, change, hung, expected) in [
        (three().failed("n2"), Automatic, demote(), "", Some("the new voters cannot commit")),
        (
            held(three().failed("n3"), "n2"),
            Automatic,
            demote(),
            "n3",
            Some("an approved stop would end the quorum"),
        ),
        (minimal(), Automatic, demote(), "", Some("it leaves fewer voters than min_quorum")),
        (minimal().failed("n3"), Automatic, demote(), "n3", Some("it leaves fewer voters than min_quorum")),
        (minimal(), Eviction, remove("n3"), "", Some("it leaves fewer voters than min_quorum")),
        (minimal(), Leave, remove("n3"), "", None),
        (three(), Leave, remove("n3"), "n2", Some("a quorum lacks the probe")),
        (three(), Eviction, remove("n1"), "", Some("the leader keeps its vote")),
        (held(three(), "n2"), RemoveServer, remove("n3"), "", Some("an approved stop would end the quorum")),
        (held(three().failed("n3"), "n2"), RemoveServer, remove("n3"), "n3", None),
        (three(), Transfer, Change::Transfer("n2".into()), "n2", Some("it lacks the probe")),
        (held(three(), "n2"), Transfer, Change::Transfer("n2".into()), "", Some("an override bars it")),
        (three(), AddServer, add, "", Some("an addition moves no vote")),
    ] {
        let (inputs, state) = (&situation.inputs, &situation.state(&StablePromoter));
        let (mut probe, mut view) = (Probe::begin(inputs.now, &inputs.view), inputs.view.clone());
        view.last.index = view.last.index.next();
        view.stats.retain(|id, _| id.as_str() != hung);
        view.stats.values_mut().for_each(|it| it.last_index = view.last.index);
        probe.observe(inputs.now, &view);
        let round = Some(inputs);
        let gate = Gate { now: inputs.now, state, overrides: &inputs.overrides, round };
        let assert = std::panic::AssertUnwindSafe(|| {
            gate.assert_kept(origin, &change, &Reason::Requested, Some(&probe));
        });
        let message = std::panic::catch_unwind(assert).err().map(|it| *it.downcast::<String>().unwrap());
        assert_eq!(message, expected.map(|text| format!("{change}: {text}")));
    }
}

#[test]
#[cfg(debug_assertions)]
fn second_demotion_for_one_promotion_panics() {
    use crate::core::Inputs;
    use crate::model::Step;

    let five = three().voter("n4").voter("n5").failed("n4").failed("n5");
    let five = five.with(|it| (it.history.stable_size, it.history.voters) = (Some(5), 5));
    let (change, reason) =
        (Change::Step(Step::Demote { id: "n5".into() }), Reason::Down { before: 0, after: 0 });
    for (min_quorum, voters_before, expected) in
        [(5, 4, None), (5, 5, Some("min_quorum")), (0, 5, Some("the floor"))]
    {
        let situation =
            five.clone().config(|it| (it.min_quorum, it.removal.only_when_replaced) = (min_quorum, true));
        let state = &situation.state(&StablePromoter);
        let inputs = &situation.with(|it| it.evidence.settled_voters = Some(voters_before)).inputs;
        let gate = Gate { now: inputs.now, state, overrides: &inputs.overrides, round: Some(inputs) };
        let assert =
            std::panic::AssertUnwindSafe(|| gate.assert_kept(Origin::Automatic, &change, &reason, None));
        let message = std::panic::catch_unwind(assert).err().map(|it| *it.downcast::<String>().unwrap());
        assert_eq!(message, expected.map(|text| format!("{change}: it leaves fewer voters than {text}")));
        // Without settings, there is no minimum.
        let round = Some(&Inputs { config: None, ..inputs.clone() });
        Gate { round, ..gate }.assert_kept(Origin::Automatic, &change, &reason, None);
    }
}

#[test]
fn gate_refuses_a_missing_probe_unless_the_engine_cannot_make_one() {
    let situation = three();
    let (inputs, state) = (&situation.inputs, &situation.state(&StablePromoter));
    let round = Some(inputs);
    let gate = Gate { now: inputs.now, state, overrides: &inputs.overrides, round };
    let permit =
        |probe| gate.permit(Origin::Transfer, Change::Transfer("n2".into()), Reason::Requested, probe);
    assert_eq!(permit(None).unwrap_err().code(), "unproven");
    let mut probe = Probe::begin(inputs.now, &inputs.view);
    probe.is_impossible = true;
    assert!(permit(Some(&probe)).is_ok());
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
