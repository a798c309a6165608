//! The times and bounds of a ledger, and its merge with a leader's own history.

use super::*;
use crate::model::{AuditEntry, Config, History, Ledger, LedgerError, PromoterMemory, ServerHistory};
use crate::promoter::{Requirements, StablePromoter};

/// The ledger of the term before that of a [`Situation`].
fn ledger_of(situation: &Situation) -> Ledger {
    let (mut run, round, inputs) = (run_in(situation), situation.round(&StablePromoter), &situation.inputs);
    run.track(inputs, &round, &Requirements::default());
    Ledger { term: Term(2), ..run.export(&round.state, &inputs.overrides, &Config::default(), inputs.now) }
}

fn ledger_with(edit: impl FnOnce(&mut Inputs)) -> Ledger {
    ledger_of(&cluster(3, 0).with(edit))
}

fn numbered<T: Clone>(count: usize, value: &T) -> BTreeMap<ServerId, T> {
    (0..count).map(|number| (id(&format!("{number:05}")), value.clone())).collect()
}

#[test]
fn ledger_beyond_a_bound_is_corrupt() {
    type Fill = fn(&mut Ledger, usize);
    let cases: [(usize, Fill); 6] = [
        (Ledger::SERVERS_MAX, |it, n| it.stored.history.servers = numbered(n, &ServerHistory::default())),
        (256, |it, n| *it.stored.history.tombstones = numbered(n, &for_silence(NOW).tombstone(&id("n9")))),
        (256, |it, n| it.stored.history.removals = vec![NOW; n]),
        (4_096, |it, n| *it.overrides.leaving = numbered(n, &NOW)),
        (0, |it, n| *it = ledger_with(|it| it.history.changes = vec![NOW + SECOND * n as u32])),
        (2, |it, years| {
            let until = NOW + Overrides::SPAN_MAX * years as u32;
            *it = ledger_with(|it| *it.overrides.leaving = numbered(1, &until));
        }),
    ];
    for (row, (bound, fill)) in cases.into_iter().enumerate() {
        for (size, expected) in [(bound, None), (bound + 1, Some("corrupt"))] {
            let mut ledger = ledger_with(|_| ());
            fill(&mut ledger, size);
            let imported = ledger.take_over(&cluster(3, 0).inputs, SECOND * 100, SECOND * 100);
            assert_eq!(imported.err().map(|it| it.code()), expected, "row {row}");
        }
    }
}

#[test]
fn times_in_a_ledger_age_with_it() {
    let (age, ago) = (Ledger::AGE_MAX, |seconds| NOW - SECOND * seconds);
    let entry = |at| AuditEntry { at, ..AuditEntry::default() };
    let ledger = ledger_with(|it| {
        it.history.changes = vec![ago(60), ago(59)];
        it.history.voter_removed_at = Some(ago(10));
    });
    let ledger = ledger.with_audit([entry(ago(5))]).with_transfers(&[ago(1_140), ago(1_139)]);
    assert_eq!(ledger.audit(NOW, age), [entry(ago(65))]);
    assert_eq!(ledger.transfers(NOW, age), [ago(1_199)]);
    assert_eq!(ledger.roster(NOW, age).0[&id("n1")].since, ago(60));
    let taken = ledger.take_over(&cluster(3, 0).inputs, age, age).unwrap();
    assert_eq!((taken.refused, taken.history.changes.len(), taken.history.voter_removed_at), (None, 1, None));
}

#[test]
fn ledger_must_be_stored_if_more_than_health_has_changed() {
    let earlier = ledger_of(&cluster(3, 0).cordoned("n2"));
    let later = || cluster(3, 0).cordoned("n2").failed("n3").with(|it| it.now = NOW + SECOND);
    assert!(ledger_of(&later()).adds_only_health_to(&earlier));
    let mut memory = PromoterMemory::default();
    memory.set("key", 1);
    for ledger in [
        ledger_of(&later().nonvoter("n4")),
        ledger_of(&later().drained("n2")),
        ledger_of(&later().with(|it| it.history.changes.push(NOW))),
        ledger_of(&later()).with_audit([AuditEntry::default()]),
        ledger_of(&later()).with_promoter_memory(&memory.entries),
    ] {
        assert!(!ledger.adds_only_health_to(&earlier), "{ledger:?}");
    }
}

#[test]
fn lone_nonvoter_takes_the_ledger_only_after_a_recovery() {
    let foreign = Some(LedgerError::Foreign { members: 0, voters: 3 });
    for (survivor, cluster_id, error) in [("n4", 7, None), ("n4", 0, foreign.clone()), ("n9", 7, foreign)] {
        let mut inputs = Situation::new(survivor).inputs;
        inputs.view.configuration = inputs.view.configuration.with_raw_cluster_id(cluster_id);
        assert_eq!(ledger_of(&cluster(3, 1)).take_over(&inputs, SECOND, SECOND).err(), error);
    }
}

#[test]
fn late_ledger_adds_flaps_and_the_tombstones_that_fit() {
    let mut ledger = ledger_with(|it| {
        for server in ["n3", "n8", "n9"] {
            it.history.removed(&id(server), false, &for_silence(NOW));
        }
    });
    ledger.stored.history.servers.values_mut().for_each(|it| (it.flaps, it.flapping) = (2, true));
    let mut inputs = cluster(3, 0).inputs;
    inputs.history.last_state_at = Some(NOW);
    *inputs.history.tombstones =
        numbered(History::TOMBSTONES_MAX - 1, &for_silence(NOW).tombstone(&id("n7")));
    inputs
        .history
        .servers
        .values_mut()
        .zip(1..)
        .for_each(|(it, flaps)| (it.flaps, it.proven) = (flaps, false));
    let History { servers, tombstones, .. } = ledger.take_over(&inputs, SECOND, SECOND).unwrap().history;
    let merged: Vec<_> = servers.values().map(|it| (it.flaps, it.flapping, it.proven)).collect();
    assert_eq!(merged, [(2, true, true), (2, false, true), (3, false, true)]);
    assert_eq!(["n3", "n8", "n9"].map(|it| tombstones.contains_key(&id(it))), [false, true, false]);
}
