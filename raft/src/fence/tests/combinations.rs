//! The fences for every pair of sides, every contact, and every order in which their servers meet.

use super::*;

/// A side, and what really happened to it.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) side: Side,
    /// Where its log went at each fork: lower case for a rollback, upper case for a recovery.
    path: &'static str,
    pub(super) has_led: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Traits {
    pub(super) has_led: bool,
    pub(super) has_leader: bool,
    /// Its recoveries took place at new addresses.
    pub(super) moved: bool,
    /// Its log records that the recovered server stored all of it.
    pub(super) has_proof: bool,
}

pub(super) const UNFINISHED: Traits =
    Traits { has_led: false, has_leader: false, moved: false, has_proof: false };
const LEADERLESS: Traits = Traits { has_led: true, ..UNFINISHED };
pub(super) const SERVING: Traits = Traits { has_leader: true, ..LEADERLESS };
pub(super) const MOVED: Traits = Traits { moved: true, ..SERVING };
pub(super) const WITH_PROOF: Traits = Traits { has_proof: true, ..SERVING };

pub(super) fn case(path: &'static str, Traits { has_led, has_leader, moved, has_proof }: Traits) -> Case {
    let mut history = original(0, false).history;
    for step in path.chars() {
        let (last, cluster) = (history.last(), history.cluster().unwrap());
        let first = EntryId::new(last.term.0 + 100, last.index.0 + 1);
        if step.is_uppercase() {
            history.recover(first, vec![("a".into(), Incarnation::BOOTSTRAP)], moved);
            history = history.in_cluster(Some(cluster.successor(u64::from(step) << 8)));
        } else {
            history.append(first, step.into());
        }
    }
    if has_led {
        history.append(EntryId::new(history.last().term.0 + 1, history.last().index.0 + 1), 9);
    }
    if has_proof {
        history.acknowledge(("a".into(), Incarnation::BOOTSTRAP, history.last().index));
    }
    Case { side: Side { uncommitted: Some(0), ..Side::new(history, has_leader) }, path, has_led }
}

pub(super) fn pairs() -> Vec<[Case; 2]> {
    let mut cases = Vec::new();
    for path in ["x", "y", "A", "B", "AC"] {
        let is_recovered = path.starts_with(char::is_uppercase);
        for traits in [UNFINISHED, LEADERLESS, Traits { has_proof: true, ..LEADERLESS }, SERVING, WITH_PROOF]
        {
            cases.extend((is_recovered || traits.has_led).then(|| case(path, traits)));
            cases.extend(is_recovered.then(|| case(path, Traits { moved: true, ..traits })));
        }
    }
    let all = cases.iter().flat_map(|one| cases.iter().map(move |other| [one.clone(), other.clone()]));
    all.filter(|[one, other]| one.path < other.path).collect()
}

/// Each side has two servers: 0 and 1, 2 and 3. The second is cut off from its leader, if there is one.
pub(super) fn servers([one, other]: &[Case; 2]) -> [Side; 4] {
    let cut_off = |it: &Case| {
        let usage = Usage { recent_write: None, ..it.side.usage };
        Side { has_leader: false, usage, ..it.side.clone() }
    };
    [one.side.clone(), cut_off(one), other.side.clone(), cut_off(other)]
}

/// Lets each server, in this order, meet all others until nothing changes. Returns why each side is fenced.
pub(super) fn settle(
    servers: &mut [Side; 4],
    order: [usize; 4],
    knows_address: [bool; 2],
) -> [Option<Reason>; 2] {
    for round in 0.. {
        let before = servers.clone();
        for (one, other) in order.into_iter().flat_map(|one| order.map(|other| (one, other))) {
            let contact = Contact::new(knows_address[one / 2], round > 0);
            servers[one] = servers[one].clone().after_meeting(&servers[other], contact);
            assert_eq!(servers[one].history, before[one].history, "a meeting changes no data");
        }
        assert!(round < 8, "the fences do not settle");
        if round > 0 && *servers == before {
            break;
        }
    }
    let reasons = servers.each_ref().map(|it| it.fence().map(|fence| fence.reason));
    assert!(reasons[0] == reasons[1] && reasons[2] == reasons[3], "{servers:#?}");
    [reasons[0], reasons[2]]
}

pub(super) fn orders() -> impl Iterator<Item = [usize; 4]> {
    let all = (0..256).map(|bits| [0, 2, 4, 6].map(|shift| bits >> shift & 3));
    all.filter(|order| (0..4).all(|it| order.contains(&it)))
}

fn check_fences(knows_address: [bool; 2]) {
    for pair in pairs() {
        let fences: Vec<_> =
            orders().map(|order| settle(&mut servers(&pair), order, knows_address)).collect();
        assert!(fences.iter().all(|it| *it == fences[0]), "{fences:?} for {pair:#?}");
        assert!(fences[0].contains(&None), "both are fenced: {pair:#?}");
        for (this, that) in [(0, 1), (1, 0)] {
            let (own, other) = (&pair[this], &pair[that]);
            let was_recovered = |it: &Case| it.path.starts_with(char::is_uppercase);
            let is_replaced =
                was_recovered(other) && (!was_recovered(own) || other.path.starts_with(own.path));
            let is_justified = match fences[0][this] {
                None => !(is_replaced && other.has_led && knows_address[this]) || fences[0][that].is_some(),
                Some(Reason::Recovered) => is_replaced && other.has_led && knows_address[this],
                Some(Reason::Moved) => !own.has_led && other.side.has_leader,
                Some(_) => was_recovered(own) && other.side.has_leader,
            };
            assert!(is_justified, "{:?} for {pair:#?}", fences[0]);
            assert!(own.side.is_relative(&other.side), "each side must raise the finding: {pair:#?}");
            assert!(!own.has_led || own.side.may_have_unique_writes(&other.side), "{pair:#?}");
        }
    }
}

#[test]
fn sides_at_known_addresses_agree_in_any_order() {
    check_fences([true, true]);
}

#[test]
fn sides_at_unknown_addresses_agree_in_any_order() {
    check_fences([false, false]);
}

#[test]
fn sides_of_which_one_knows_the_address_agree_in_any_order() {
    check_fences([true, false]);
    check_fences([false, true]);
}

#[test]
fn operator_can_reverse_every_fence_and_every_choice() {
    for (pair, order) in pairs().iter().zip(Vec::from_iter(orders()).into_iter().cycle()) {
        let mut servers = servers(pair);
        settle(&mut servers, order, [true; 2]);
        for kept in [0, 1, 0] {
            servers[2 * kept] = servers[2 * kept].clone().kept(&servers);
            let serves = settle(&mut servers, order, [true; 2]).map(|it| it.is_none());
            assert_eq!(serves, [kept == 0, kept == 1], "{pair:#?}");
        }
    }
}

#[test]
fn simultaneous_opposite_choices_stop_neither_side_and_are_noticed() {
    for (pair, order) in pairs().iter().zip(Vec::from_iter(orders()).into_iter().cycle()) {
        let mut servers = servers(pair);
        [servers[0], servers[2]] = [0, 2].map(|it| servers[it].clone().kept(&servers));
        assert_eq!(settle(&mut servers, order, [true; 2]), [None, None], "{pair:#?}");
        assert!(!servers[0].yields_to_choice(&servers[2]) && !servers[2].yields_to_choice(&servers[0]));
    }
}

#[test]
fn choice_does_not_decide_a_later_rollback() {
    let [kept, dropped, later] = ["x", "y", "z"].map(|path| case(path, SERVING).side);
    let kept = kept.kept(std::slice::from_ref(&dropped));
    assert_eq!(outcome(&kept, &dropped, KNOWN), [None, Some(Reason::Chosen(1))]);
    assert_eq!(outcome(&kept, &later, KNOWN), [None, None]);
}

#[test]
fn only_a_longer_log_of_the_same_history_is_ahead() {
    let [short, long, other] = ["x", "xy", "yz"].map(|path| case(path, UNFINISHED).side);
    assert!(long.is_ahead_of(&short) && !short.is_ahead_of(&long) && !other.is_ahead_of(&short));
}
