//! No meeting stops a side in use: for every pair and triple of sides, and every way in which clients use them.

use super::combinations::{
    Case, MOVED, SERVING, Traits, UNFINISHED, WITH_PROOF, case, orders, pairs, servers, settle,
};
use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Never,
    /// It has a write of its own, from before its servers last started.
    Earlier,
    Now,
}

fn used(mut case: Case, how: Use) -> Case {
    let write = (case.has_led && how != Use::Never).then(|| case.side.history.last().index);
    let recent_write = write.filter(|_| how == Use::Now && case.side.has_leader);
    case.side.usage = Usage { last_write: write, recent_write, only_tasks_from: None };
    case
}

/// Whether the rule forbids this fence of `own` in favour of `other`.
fn is_forbidden(own: &Case, other: &Case) -> bool {
    let is_original = |it: &Case, of: &Case| of.side.descends_from(it.side.history.cluster().unwrap());
    let is_in_use = |it: &Case, beside: &Case| match is_original(it, beside) {
        true => it.side.usage.recent_write.is_some(),
        false => it.side.usage.last_write.is_some(),
    };
    own.side.has_leader && is_in_use(own, other)
}

#[test]
fn use_only_takes_fences_away_and_then_only_an_operator_decides() {
    let uses = [Use::Never, Use::Earlier, Use::Now];
    let mut orders = Vec::from_iter(orders()).into_iter().cycle().step_by(5);
    let mut withheld = 0;
    for (number, [one, other]) in pairs().into_iter().enumerate() {
        let knows_address = [number & 1 == 1, number & 2 == 2];
        let unused = settle(&mut servers(&[one.clone(), other.clone()]), [0, 1, 2, 3], knows_address);
        for how in uses.into_iter().flat_map(|first| uses.map(|second| [first, second])) {
            let pair = [used(one.clone(), how[0]), used(other.clone(), how[1])];
            let Some(this) = unused.iter().position(Option::is_some).filter(|it| pair[*it].side.has_leader)
            else {
                continue;
            };
            let (mut servers, order) = (servers(&pair), orders.next().unwrap());
            let fences = settle(&mut servers, order, knows_address);
            if !is_forbidden(&pair[this], &pair[1 - this]) {
                assert_eq!(fences, unused, "{pair:#?}");
                continue;
            }
            withheld += 1;
            assert_eq!(fences, [None, None], "{pair:#?}");
            assert!(servers.iter().all(|it| it.undecided.len() == 1 && it.fences.is_empty()), "{servers:#?}");

            // Neither a restart nor a better address changes that.
            servers.iter_mut().for_each(|it| it.usage.recent_write = None);
            assert_eq!(settle(&mut servers, order, [true; 2]), [None, None], "{pair:#?}");
            let kept = withheld % 2;
            servers[2 * kept] = servers[2 * kept].clone().kept(&[]);
            let serves = settle(&mut servers, order, knows_address).map(|it| it.is_none());
            assert_eq!(serves, [kept == 0, kept == 1], "{pair:#?}");
            assert!(servers.iter().all(|it| it.undecided.is_empty()), "{servers:#?}");
        }
    }
    assert!(withheld > 100, "{withheld}");
}

/// Lets the sides meet in this order until nothing changes.
fn settle_sides(cases: &[Case], order: [usize; 3], is_known: bool) -> Vec<Side> {
    let mut sides = Vec::from_iter(cases.iter().map(|it| it.side.clone()));
    for round in 0..8 {
        let before = sides.clone();
        for (one, other) in order.into_iter().flat_map(|one| order.map(|other| (one, other))) {
            sides[one] = sides[one].clone().after_meeting(&sides[other], Contact::new(is_known, round > 0));
        }
        if round > 0 && sides == before {
            return sides;
        }
    }
    panic!("the fences do not settle: {cases:#?}")
}

#[test]
fn none_of_three_sides_is_stopped_while_in_use_and_all_agree() {
    let variants = |path: &'static str| {
        let mut cases = Vec::new();
        for traits in [SERVING, MOVED, WITH_PROOF, Traits { moved: true, ..WITH_PROOF }] {
            let is_pointless =
                (traits.moved && path == "x") || (traits.has_proof && ["B", "AC"].contains(&path));
            if !is_pointless {
                cases.extend([Use::Never, Use::Now].map(|how| used(case(path, traits), how)));
            }
        }
        cases
    };
    let mut orders =
        [[0, 1, 2], [2, 1, 0], [1, 2, 0], [0, 2, 1], [2, 0, 1], [1, 0, 2], [0, 1, 2]].into_iter().cycle();
    for paths in [["x", "A", "AC"], ["x", "A", "B"], ["x", "AC", "B"], ["A", "AC", "B"]] {
        let [first, second, third] = paths.map(variants);
        for (one, two) in first.iter().flat_map(|one| second.iter().map(move |two| (one, two))) {
            for (three, is_known) in third.iter().flat_map(|three| [(three, true), (three, false)]) {
                let cases = [one.clone(), two.clone(), three.clone()];
                check_three(&cases, &settle_sides(&cases, orders.next().unwrap(), is_known));
            }
        }
    }
}

fn check_three(cases: &[Case; 3], sides: &[Side]) {
    assert!(sides.iter().any(|it| it.fence().is_none()), "all are fenced: {sides:#?}");
    for (this, that) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let [own, other] = [this, that].map(|it| sides[it].history.cluster().unwrap());
        let between = |it: usize| sides[it].fences.iter().find(|fence| fence.is_between(own, other));
        let known = [this, that].map(|it| between(it).map(|fence| (fence.fenced, fence.reason)));
        assert_eq!(known[0], known[1], "{sides:#?}");
        assert_eq!(
            sides[this].undecided.contains(&other),
            sides[that].undecided.contains(&own),
            "{sides:#?}"
        );
        // A side that is rightly fenced as a copy has no quorum left to protect.
        let is_copy =
            sides[this].fence().is_some_and(|it| it.reason == Reason::Copy && it.continues != other);
        if known[0].is_some_and(|(fenced, _)| fenced == own && !is_copy) {
            assert!(!is_forbidden(&cases[this], &cases[that]), "{sides:#?}");
        }
    }
}

#[test]
fn server_that_is_alone_waits_and_then_yields() {
    let mut alone = Side { has_leader: false, ..used(case("x", SERVING), Use::Now).side };
    let recovered = case("A", SERVING).side;
    assert_eq!(alone.clone().after_meeting(&recovered, Contact::new(true, true)), alone);
    alone.usage.recent_write = None;
    assert!(alone.after_meeting(&recovered, KNOWN).fence().is_some());
}

/// A member that has restarted, or has missed the writes, takes the fence. The others may need its vote.
#[test]
fn server_without_a_leader_lifts_the_fence_of_a_member_that_cannot_know_of_the_use() {
    let lasting = Contact::new(false, true);
    for (own, other) in [(case("x", SERVING), case("A", SERVING)), (case("A", MOVED), case("x", WITH_PROOF))]
    {
        let unaware = Side { has_leader: false, ..own.side.clone() };
        let contact =
            if other.side.descends_from(own.side.history.cluster().unwrap()) { KNOWN } else { lasting };
        let other = other.side.after_meeting(&unaware, contact);
        let unaware = unaware.after_meeting(&other, contact);
        assert!(unaware.fence().is_some());

        let aware = Side { has_leader: false, ..used(own, Use::Now).side }.after_meeting(&unaware, KNOWN);
        for server in [unaware, other, aware.clone()] {
            let server = server.after_meeting(&aware, KNOWN);
            assert_eq!((server.fence(), server.undecided.len()), (None, 1));
        }
    }
}

#[cfg(feature = "tokio")]
#[test]
fn side_stays_undecided_through_a_recovery_but_not_through_a_rejoin() {
    let record = Record { undecided: vec![ORIGIN], ..Record::default() };
    assert_eq!((record.for_other_side(), record.for_new_data()), (Record::default(), record));
}

#[test]
fn fence_of_an_earlier_release_stays_and_reaches_a_member_that_has_missed_it() {
    for (reason, original) in [(Reason::Moved, SERVING), (Reason::Copy, WITH_PROOF)] {
        let [mut original, missed] =
            [case("x", original), case("A", MOVED)].map(|it| used(it, Use::Now).side);
        original.fences.push(original.yielding_to(&missed).unwrap().reversed(reason));
        let missed = Side { has_leader: false, ..missed };
        let fenced = Side { fences: original.fences.clone(), ..missed.clone() };
        let lasting = Contact::new(false, true);
        let missed = missed.after_meeting(&original, lasting).after_meeting(&fenced, lasting);
        for server in [missed, fenced] {
            assert_eq!(outcome(&original, &server, lasting), [None, Some(reason)]);
        }
    }
}

#[test]
fn recovery_that_has_had_a_leader_is_fenced_only_as_an_unwritten_copy() {
    for (name, original, recovered, how, expected) in [
        ("a new address", SERVING, MOVED, Use::Never, None),
        ("a copy with writes", WITH_PROOF, MOVED, Use::Earlier, None),
        ("a copy without writes", WITH_PROOF, MOVED, Use::Never, Some(Reason::Copy)),
        ("an unfinished recovery", SERVING, UNFINISHED, Use::Never, Some(Reason::Moved)),
    ] {
        let pair = [used(case("x", original), Use::Now), used(case("A", recovered), how)];
        for order in orders() {
            let mut servers = servers(&pair);
            assert_eq!(settle(&mut servers, order, [false; 2]), [None, expected], "{name}");
            assert!(servers.iter().all(|it| it.undecided.is_empty() == expected.is_some()), "{name}");
        }
    }
}

#[test]
fn server_that_has_rejoined_does_not_yield_at_the_addresses_that_it_has_left() {
    let side = |path| case(path, MOVED).side;
    let rejoined = Side { left: side("A").history.cluster(), ..side("x") };
    assert_eq!(outcome(&rejoined, &side("A"), KNOWN), [None, None]);
    assert_eq!(outcome(&rejoined, &side("B"), KNOWN), [Some(Reason::Recovered), None]);

    // Every later recovery of the side that it has joined descends from the original too.
    let rejoined = Side { left: side("x").history.cluster(), ..side("A") };
    assert_eq!(outcome(&rejoined, &side("AC"), KNOWN), [Some(Reason::Recovered), None]);
}

#[test]
fn servers_lost_two_recoveries_ago_yield_to_the_newest_through_a_fenced_server() {
    let [oldest, first, second] = ["x", "A", "AC"].map(|path| case(path, SERVING).side);
    let fenced = Side { has_leader: false, ..first.after_meeting(&second, KNOWN) };
    let oldest = oldest.after_meeting(&fenced, KNOWN);
    assert_eq!(oldest.fence().map(|it| it.continues), second.history.cluster());
}

#[test]
fn choice_drops_every_branch_that_parts_there_but_no_later_recovery() {
    let side = |path| used(case(path, SERVING), Use::Now).side;
    let kept = side("x").kept(&[side("AC")]);
    for branch in ["A", "B", "ACD"] {
        assert_eq!(outcome(&kept, &side(branch), KNOWN), [None, Some(Reason::Chosen(1))], "{branch}");
    }
    let idle = Side { usage: Usage::default(), ..kept.clone() };
    for later in [side("xB"), Side { fences: kept.fences, ..side("B") }] {
        assert_eq!(outcome(&idle, &later, KNOWN), [Some(Reason::Recovered), None]);
    }
}

#[test]
fn server_joins_the_side_that_its_fence_names_or_the_only_one() {
    let side = |path| case(path, SERVING).side;
    let lost = side("A").after_meeting(&side("AC"), KNOWN);
    let dropped = side("A").after_meeting(&side("x").kept(&[side("A")]), KNOWN);
    assert_eq!(dropped.side_to_join(&[Side { fences: dropped.fences.clone(), ..side("xB") }]), Some(0));
    for (own, serving, expected) in [
        (&lost, &["x", "AC"][..], Some(1)),
        (&lost, &["x"], None),
        (&lost, &["x", "ACD"], Some(1)),
        (&lost, &["ACD", "ACE"], None),
        (&dropped, &["B", "x"], Some(1)),
        (&dropped, &["B"], None),
        (&side("y"), &["x", "x"], Some(0)),
        (&side("y"), &["x", "A"], None),
    ] {
        assert_eq!(
            own.side_to_join(&Vec::from_iter(serving.iter().copied().map(side))),
            expected,
            "{serving:?}"
        );
    }
}
