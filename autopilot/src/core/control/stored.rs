//! Reads the ledgers of earlier releases.

use raft_types::Time;

use crate::core::input::stored::take_promoter_memory;
use crate::model::{History, Ledger, Phase, RosterEntry, State, Tombstone, UniqueWrites};

/// Up to release 0.1.6, this ends the stored name of a server that may hold unique writes.
const UNIQUE_WRITES: &str = " (may hold unique writes)";

/// Leaves the promoter's memory and the marks only in their own fields.
pub(super) fn after_decoding(ledger: &mut Ledger) {
    if let Some(memory) = take_promoter_memory(&mut ledger.stored.history)
        && ledger.stored.promoter.is_empty()
    {
        ledger.stored.promoter = memory;
    }
    for entry in ledger.stored.roster.0.values_mut() {
        if let Some(name) = entry.machine.name.strip_suffix(UNIQUE_WRITES) {
            entry.machine.name = name.into();
            entry.unique_writes.get_or_insert(UniqueWrites::Reported);
        }
    }
}

/// Release 0.1.3 stores only when the phase began. A server that it has given up stays missing.
pub(super) fn absent_since(entry: &RosterEntry) -> Option<Time> {
    entry.absent_since.or(match entry.phase {
        Phase::Silent => Some(entry.since),
        Phase::Failing | Phase::Removed => Some(Time::ZERO),
        _ => None,
    })
}

/// Returns the voters that a new roster with this many slots lacks. A ledger of release 0.1.2 or earlier has no roster,
/// and shows them only in its stable size and tombstones.
pub(super) fn lost_voters<'a>(history: &'a History, state: &State, voter_slots: usize) -> Vec<&'a Tombstone> {
    let tombstones = history.tombstones.values();
    let mut lost: Vec<_> =
        tombstones.filter(|it| it.is_for_unresponsive() && state.server(&it.id).is_none()).collect();
    lost.sort_by_key(|tombstone| tombstone.at);
    lost.reverse();
    lost.truncate(state.stable_size.unwrap_or(0).saturating_sub(voter_slots));
    lost
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_types::Term;

    use super::*;
    use crate::model::{Actor, Performed, Reason};
    use crate::promoter::StablePromoter;
    use crate::testing::Situation;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn absence_is_derived_from_the_phase_unless_it_is_stored() {
        let machine = serde_json::json!({"id": "n1", "name": "", "address": "n1:1"});
        for (phase, stored, expected) in [
            ("serving", None, None),
            ("silent", None, Some(9)),
            ("failing", None, Some(0)),
            ("removed", None, Some(0)),
            ("removed", Some(5), Some(5)),
        ] {
            let entry = serde_json::json!({
                "machine": machine, "phase": phase, "since": at(9), "slot": "assigned", "absent_since": stored.map(at),
            });
            assert_eq!(absent_since(&serde_json::from_value(entry).unwrap()), expected.map(at), "{phase}");
        }
    }

    #[test]
    fn lost_voters_are_the_latest_removed_for_silence_that_have_not_returned() {
        let mut history = History::default();
        for (seconds, id) in (0..).zip(["oldest", "older", "latest", "returned", "dismissed"]) {
            let why = &if id == "dismissed" { Reason::Requested } else { Reason::Stale };
            let (at, by) = (at(seconds), &Actor::AUTOPILOT);
            let removal = Performed { at, term: Term(1), by, why, index: None, incarnation: None };
            history.removed(&id.into(), true, &removal);
        }
        let state = State { stable_size: Some(5), ..Situation::new("returned").state(&StablePromoter) };
        let lost: Vec<_> = lost_voters(&history, &state, 3).iter().map(|it| it.id.as_str()).collect();
        assert_eq!(lost, ["latest", "older"]);
    }
}
