use super::*;

const IDS: [&str; 5] = ["a", "b", "c", "d", "e"];
const OLD: Tentative = Tentative { is_author: true, result: 1 };
const NEW: Tentative = Tentative { is_author: false, result: 2 };

fn at(stage: Stage) -> Option<Testimony> {
    Some(Testimony { recorded: None, stage })
}

fn recorded(result: u32, stage: Stage) -> Option<Testimony> {
    Some(Testimony { recorded: Some(result), stage })
}

/// The voters are `a` and the others, of which `None` is silent.
fn hearing(others: &[Option<Testimony>]) -> Hearing {
    let voters = IDS[..=others.len()].iter().map(|id| Server::voter(*id, *id)).collect();
    let testimonies = IDS[1..].iter().zip(others).filter_map(|(id, it)| Some(((*id).into(), (*it)?)));
    Hearing {
        configuration: Configuration::new(voters),
        testimonies: testimonies.collect(),
        ..Hearing::default()
    }
}

#[test]
fn result_needs_a_record_or_a_quorum() {
    use Ruling::{Alone, Block, Confirmed, Trusted, Wait};
    let applied = Stage::Applied { is_alone: false };
    let [old, new] = [OLD, NEW].map(|it| at(Stage::Tentative(it)));
    let [twin, coming] = [true, false].map(|is_same_build| at(Stage::Coming { is_same_build }));
    for (own, check, others, expected) in [
        (OLD, Check::Alone, [None, None], Trusted),
        (NEW, Check::Unsupported, [None, None], Trusted),
        (OLD, Check::Quorum, [None, None], Wait),
        (OLD, Check::Quorum, [old, None], Confirmed),
        (OLD, Check::Quorum, [twin, new], Wait),
        (OLD, Check::Quorum, [new, new], Wait),
        (OLD, Check::Quorum, [recorded(2, applied), new], Block),
        (OLD, Check::Quorum, [at(Stage::Trusted), None], Trusted),
        (NEW, Check::Quorum, [new, None], Confirmed),
        (NEW, Check::Quorum, [old, None], Block),
        (OLD, Check::Quorum, [new, None], Wait),
        (OLD, Check::Quorum, [at(Stage::Unable), None], Alone),
        (OLD, Check::Quorum, [recorded(1, Stage::Applied { is_alone: true }), None], Alone),
        (NEW, Check::Alone, [new, coming], Wait),
        (NEW, Check::Alone, [twin, None], Trusted),
        (NEW, Check::Alone, [new, recorded(1, applied)], Block),
        (NEW, Check::Alone, [at(applied), recorded(2, applied)], Confirmed),
        (NEW, Check::Alone, [at(applied), None], Trusted),
    ] {
        let claim = Claim { own, check, recorded: None };
        assert_eq!(claim.rule(&"a".into(), &hearing(&others)), expected, "{claim:?} {others:?}");
    }
}

#[test]
fn quorum_does_not_overtake_a_leader_that_may_have_acknowledged_alone() {
    let mut hearing = Hearing { is_incomplete: true, ..hearing(&[at(Stage::Tentative(NEW)), None]) };
    for (check, awaits_leader, is_decided) in
        [(Check::Alone, false, false), (Check::Quorum, true, false), (Check::Quorum, false, true)]
    {
        hearing.awaits_leader = awaits_leader;
        let ruling = Claim { own: NEW, check, recorded: None }.rule(&"a".into(), &hearing);
        assert_eq!(ruling != Ruling::Wait, is_decided, "{check:?} {awaits_leader}");
    }
}

#[test]
fn replay_to_another_result_copies_a_state_or_waits_for_the_operator() {
    let claim = Claim { own: NEW, check: Check::Alone, recorded: Some(OLD.result) };
    let missing = |ids: &[&str]| Ruling::Missing(ids.iter().map(|id| (*id).into()).collect());
    let stuck = recorded(OLD.result, Stage::Tentative(NEW));
    for (others, expected) in [
        (vec![], missing(&["a"])),
        (vec![stuck, at(Stage::Tentative(NEW))], missing(&["a", "b"])),
        (vec![stuck, at(Stage::Coming { is_same_build: false })], Ruling::Wait),
        (vec![stuck, recorded(NEW.result, Stage::Applied { is_alone: false })], Ruling::Block),
    ] {
        let mut hearing = hearing(&others);
        assert_eq!(claim.rule(&"a".into(), &hearing), expected, "{others:?}");
        hearing.is_loss_accepted = true;
        let expected = if matches!(expected, Ruling::Missing(_)) { Ruling::Confirmed } else { expected };
        assert_eq!(claim.rule(&"a".into(), &hearing), expected, "{others:?}");
    }
    assert_eq!(Claim { own: OLD, ..claim }.rule_without_asking(), Some(Ruling::Confirmed));
}

/// Lets the running voters decide in this order until nothing changes. Returns the result that each has recorded, and whether
/// it could acknowledge that at once.
fn settle(voters: &[Option<Tentative>], first: usize) -> Vec<(u32, bool)> {
    let mut testimonies = Vec::from_iter(voters.iter().map(|it| at(Stage::Tentative((*it)?))));
    for turn in first..first + 3 * voters.len() {
        let position = turn % voters.len();
        let Some(Testimony { stage: Stage::Tentative(own), .. }) = testimonies[position] else { continue };
        let mut others = testimonies.clone();
        others.remove(position);
        let claim = Claim { own, check: Check::Quorum, recorded: None };
        testimonies[position] = match claim.rule(&"a".into(), &hearing(&others)) {
            Ruling::Wait => continue,
            Ruling::Block => at(Stage::Unable),
            ruling => recorded(own.result, Stage::Applied { is_alone: ruling == Ruling::Alone }),
        };
    }
    let mut results = Vec::new();
    for Testimony { recorded, stage } in testimonies.into_iter().flatten() {
        results.extend(recorded.map(|result| (result, stage == Stage::Applied { is_alone: false })));
    }
    results
}

#[test]
fn any_quorum_of_any_builds_reaches_one_result() {
    let kinds = [None, Some(OLD), Some(NEW), Some(Tentative { is_author: false, result: 3 })];
    for count in 1..=5_u32 {
        for number in 0..4_usize.pow(count) {
            let voters = Vec::from_iter((0..count).map(|digit| kinds[number / 4_usize.pow(digit) % 4]));
            let has_quorum = |result: Option<u32>| {
                let running =
                    voters.iter().flatten().filter(|it| result.is_none_or(|result| it.result == result));
                2 * running.count() > voters.len()
            };
            for first in 0..voters.len() {
                let results = settle(&voters, first);
                assert_eq!(!results.is_empty(), has_quorum(None), "{voters:?}");
                for (result, may_acknowledge) in &results {
                    assert_eq!(*result, results[0].0, "{voters:?}");
                    assert_eq!(*may_acknowledge, has_quorum(Some(*result)), "{voters:?}");
                }
            }
        }
    }
}
