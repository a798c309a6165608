//! Random histories: valid by construction, invalid by one mutation, and short arbitrary ones checked by brute force.

use rand::RngExt;

use super::*;
use crate::linearizable::history::apply;
use crate::random::{Random, chance_per_mille, stream};

/// Runs actions sequentially on real registers, and gives each an interval around the moment at which it took effect.
/// Some outcomes are hidden from the client, and some of those operations never take effect. `values` is the highest
/// value to write; without it, all values are distinct.
fn valid_history(random: &mut Random, operations: u64, keys: u32, values: Option<u64>) -> Vec<Operation> {
    let mut registers = std::collections::BTreeMap::new();
    let mut history = Vec::new();
    for n in 1..=operations {
        let key = random.random_range(0..keys);
        let current: Option<Value> = registers.get(&key).copied().flatten();
        let value = values.map_or(n, |max| random.random_range(1..=max));
        let action = match random.random_range(0..10) {
            0..=2 => Put(value),
            3..=5 => Get,
            6 | 7 => CompareAndSet(current, value),
            8 => CompareAndSet(Some(random.random_range(1..=operations)), value),
            _ => Delete,
        };
        let moment = n * 10;
        let (early, late) = (random.random_range(0..60), random.random_range(0..60));
        let output = match action {
            Put(_) | Delete => Done,
            Get => Found(current),
            CompareAndSet(expected, _) => Swapped(current == expected),
        };
        let outcome = random.random_range(0..20);
        let end = match outcome {
            0 => End::Refused,
            1 | 2 => End::Unknown,
            _ => End::Returned(moment + late, output),
        };
        if outcome > 1 {
            registers.insert(key, apply(action, current));
        }
        let invoked = moment.saturating_sub(early);
        history.push(Operation { client: random.random_range(0..5), key, action, invoked, end });
    }
    history
}

#[test]
fn sequential_executions_are_linearizable() {
    for seed in 0..300 {
        let mut random = stream(seed, "right");
        let values = chance_per_mille(&mut random, 300).then_some(4);
        let history = valid_history(&mut random, 150, 3, values);
        assert_eq!(
            check(&history, STEPS_MAX),
            Verdict::Linearizable,
            "seed {seed}: {}",
            format_history(&history)
        );
    }
}

/// Changes one read so that the history is certainly not linearizable.
fn mutate(random: &mut Random, history: &[Operation]) -> Option<Vec<Operation>> {
    let mut mutated = history.to_vec();
    let reads: Vec<usize> =
        (0..mutated.len()).filter(|n| matches!(mutated[*n].end, End::Returned(_, Found(_)))).collect();
    let at = *reads.get(random.random_range(0..reads.len().max(1)))?;
    let (key, invoked) = (mutated[at].key, mutated[at].invoked);
    let End::Returned(returned_at, _) = mutated[at].end else { return None };
    let of_key = |operation: &&Operation| operation.key == key;
    let writes = |operation: &Operation, value: Value| match operation.action {
        Put(written) | CompareAndSet(_, written) => written == value,
        Get | Delete => false,
    };
    let found = match random.random_range(0..3) {
        // A value that was never written.
        0 => 1_000_000,
        // A value whose only write begins after the read has ended.
        1 => {
            let later =
                mutated.iter().filter(of_key).find(|o| o.invoked > returned_at && !o.changes_nothing())?;
            match later.action {
                Put(value) | CompareAndSet(_, value) => value,
                Get | Delete => return None,
            }
        }
        // A value that a later write had certainly replaced before the read began.
        _ => {
            let before = |o: &&Operation, time: u64| o.returned_at().is_some_and(|at| at < time);
            let new = mutated
                .iter()
                .filter(of_key)
                .find(|o| before(o, invoked) && matches!(o.action, Put(_)) && !o.changes_nothing())?;
            let old =
                mutated.iter().filter(of_key).find(|o| before(o, new.invoked) && !o.changes_nothing())?;
            match old.action {
                Put(value) | CompareAndSet(_, value) => value,
                Get | Delete => return None,
            }
        }
    };
    let one_writer = mutated.iter().filter(of_key).filter(|o| writes(o, found)).count() <= 1;
    mutated[at].end = End::Returned(returned_at, Found(Some(found)));
    one_writer.then_some(mutated)
}

#[test]
fn mutated_histories_are_violations() {
    let mut tried = 0;
    for seed in 0..600 {
        let mut random = stream(seed, "wrong");
        let history = valid_history(&mut random, 60, 2, None);
        let Some(mutated) = mutate(&mut random, &history) else { continue };
        tried += 1;
        let verdict = check(&mutated, STEPS_MAX);
        assert!(
            matches!(verdict, Verdict::Violation(_)),
            "seed {seed}: {verdict:?} {}",
            format_history(&mutated)
        );
        let short = shorten(&mutated, STEPS_MAX);
        assert!(short.len() <= mutated.len() && matches!(check(&short, STEPS_MAX), Verdict::Violation(_)));
    }
    assert!(tried > 300, "only {tried} histories could be mutated");
}

/// A short history of one key, with times, values and outputs drawn from small ranges.
fn arbitrary_history(random: &mut Random) -> Vec<Operation> {
    let count = random.random_range(1..=7);
    let value = |random: &mut Random| random.random_range(1..=3);
    let maybe = |random: &mut Random| Some(random.random_range(0..=3)).filter(|value| *value > 0);
    (0..count)
        .map(|client| {
            let action = match random.random_range(0..6) {
                0 | 1 => Put(value(random)),
                2 | 3 => Get,
                4 => CompareAndSet(maybe(random), value(random)),
                _ => Delete,
            };
            let output = match action {
                Put(_) | Delete => Done,
                Get => Found(maybe(random)),
                CompareAndSet(..) => Swapped(chance_per_mille(random, 500)),
            };
            let invoked = random.random_range(0..8);
            let end = match random.random_range(0..8) {
                0 => End::Refused,
                1 | 2 => End::Unknown,
                _ => End::Returned(invoked + random.random_range(0..6), output),
            };
            op(client, action, invoked, end)
        })
        .collect()
}

#[test]
fn short_histories_match_brute_force() {
    let (mut valid, mut invalid) = (0, 0);
    for seed in 0..4000 {
        let mut random = stream(seed, "any");
        let history = if chance_per_mille(&mut random, 300) {
            valid_history(&mut random, 6, 1, Some(3))
        } else {
            arbitrary_history(&mut random)
        };
        let expected = naive::linearizable(&history);
        let verdict = check(&history, STEPS_MAX);
        assert_eq!(
            verdict == Verdict::Linearizable,
            expected,
            "seed {seed}: {verdict:?} {}",
            format_history(&history)
        );
        *(if expected { &mut valid } else { &mut invalid }) += 1;
    }
    assert!(valid > 500 && invalid > 500, "{valid} linearizable, {invalid} not");
}
