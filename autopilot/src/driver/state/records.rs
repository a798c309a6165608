//! Keeps the latest rounds for replay.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::core::{Inputs, Record, RecordedRound};
use crate::model::{CopyOnWrite, History, PlannedStep};

/// The latest rounds, for replay. Bounded by count (about half an hour) and by size.
#[derive(Debug, Default)]
pub(crate) struct RecentRounds {
    ring: VecDeque<RecordedRound>,
    /// The number of servers, operator overrides and tombstones in all rounds. Data shared by consecutive rounds counts
    /// once.
    size: usize,
}

impl RecentRounds {
    const ROUNDS_MAX: usize = 1_024;
    /// Bounds memory use with very large clusters or thousands of overrides.
    const SIZE_MAX: usize = 32_768;
    /// Parsed JSON of this length takes about as much memory as one server.
    const JSON_BYTES_PER_UNIT: usize = 128;

    /// Records a round, with the promoter's settings.
    ///
    /// Returns the `History` of an evicted round, so that its allocations can be reused, unless it is still shared.
    pub(crate) fn push(
        &mut self,
        inputs: Inputs,
        step: Option<PlannedStep>,
        settings: Option<Arc<str>>,
    ) -> Option<History> {
        self.size += Self::size_of(&inputs, self.ring.back());
        self.ring.push_back(RecordedRound { record: Arc::new(Record { inputs, step }), settings });
        let mut reusable = None;
        while self.ring.len() > 1 && (self.ring.len() > Self::ROUNDS_MAX || self.size > Self::SIZE_MAX) {
            let Some(oldest) = self.ring.pop_front() else { break };
            self.size -= Self::size_of(&oldest.record.inputs, self.ring.front());
            reusable = Arc::try_unwrap(oldest.record)
                .ok()
                .map(|mut record| std::mem::take(&mut record.inputs.history));
        }
        reusable
    }

    pub(crate) fn list(&self) -> Vec<RecordedRound> {
        self.ring.iter().cloned().collect()
    }

    pub(crate) fn newest(&self) -> Option<&Arc<Record>> {
        self.ring.back().map(|round| &round.record)
    }

    pub(crate) fn newest_round(&self) -> Option<&RecordedRound> {
        self.ring.back()
    }

    /// The size of a round, excluding data shared with the adjacent round.
    fn size_of(inputs: &Inputs, adjacent: Option<&RecordedRound>) -> usize {
        fn unshared<T>(value: &CopyOnWrite<T>, other: Option<&CopyOnWrite<T>>, len: usize) -> usize {
            if other.is_some_and(|other| value.is_shared_with(other)) { 0 } else { len }
        }
        let servers = inputs.view.configuration.servers().len().max(inputs.known.servers.len());
        let overrides = &inputs.overrides;
        let tombstones = &inputs.history.tombstones;
        let other = adjacent.map(|round| &round.record.inputs);
        let other_overrides = other.map(|inputs| &inputs.overrides);
        servers
            + inputs
                .evidence
                .promoter_memory
                .encode()
                .map_or(0, |json| json.len() / Self::JSON_BYTES_PER_UNIT)
            + unshared(tombstones, other.map(|inputs| &inputs.history.tombstones), tombstones.len())
            + unshared(&overrides.cordoned, other_overrides.map(|it| &it.cordoned), overrides.cordoned.len())
            + unshared(&overrides.drained, other_overrides.map(|it| &it.drained), overrides.drained.len())
            + unshared(&overrides.windows, other_overrides.map(|it| &it.windows), overrides.windows.len())
            + unshared(&overrides.leaving, other_overrides.map(|it| &it.leaving), overrides.leaving.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Actor, OverrideRequest, Overrides, Performed, PromoterMemory, Reason};
    use crate::testing::Situation;

    fn cordoned(servers: usize) -> Situation {
        let mut situation = Situation::new("n1");
        for number in 0..servers {
            let server = format!("gone{number}").as_str().into();
            situation.apply_override(OverrideRequest::Cordon { server, why: String::new() });
        }
        situation
    }

    #[test]
    fn unchanged_overrides_are_counted_once() {
        let (situation, mut records) = (cordoned(Overrides::OVERRIDES_MAX), RecentRounds::default());
        for _ in 0..RecentRounds::ROUNDS_MAX * 2 {
            records.push(situation.inputs.clone(), None, None);
        }
        assert_eq!(
            (records.ring.len(), records.size),
            (RecentRounds::ROUNDS_MAX, RecentRounds::ROUNDS_MAX + 4_096)
        );
    }

    #[test]
    fn changing_overrides_evict_older_rounds() {
        let mut situation = cordoned(Overrides::OVERRIDES_MAX - 1);
        let mut records = RecentRounds::default();
        for _ in 0..20 {
            let server = "n2".into();
            situation.apply_override(OverrideRequest::Cordon { server, why: String::new() });
            records.push(situation.inputs.clone(), None, None);
            situation.apply_override(OverrideRequest::Uncordon { server: "n2".into() });
        }
        assert_eq!(records.ring.len(), RecentRounds::SIZE_MAX / (Overrides::OVERRIDES_MAX + 1));
        records.push(Situation::new("n1").inputs, None, None);
        (0..RecentRounds::ROUNDS_MAX)
            .for_each(|_| drop(records.push(Situation::new("n1").inputs, None, None)));
        assert_eq!(records.size, RecentRounds::ROUNDS_MAX, "evicted rounds no longer count");
    }

    #[test]
    fn overrides_tombstones_and_memory_count_towards_the_size() {
        let (mut situation, mut memory) = (cordoned(1).drained("n2"), PromoterMemory::default());
        let (lasts, why) = (Overrides::LEAVING, String::new());
        situation.apply_override(OverrideRequest::Schedule { server: None, starts_in: lasts, lasts, why });
        let mut inputs = situation.inputs;
        let (at, term, by, why) = (inputs.now, inputs.term, &Actor::REQUESTER, &Reason::Requested);
        let details = Performed { at, term, by, why, index: None, incarnation: None };
        inputs.history.removed(&"n3".into(), false, &details);
        inputs.overrides.leaving.insert("n4".into(), at);
        memory.set("key", "x".repeat(RecentRounds::JSON_BYTES_PER_UNIT));
        inputs.evidence.promoter_memory = memory.entries;
        assert_eq!(RecentRounds::size_of(&inputs, None), 7, "one server, and one of each");
    }

    #[test]
    fn newest_round_is_kept_whatever_its_size() {
        let mut records = RecentRounds { size: RecentRounds::SIZE_MAX, ..RecentRounds::default() };
        records.push(Situation::new("n1").inputs, None, None);
        assert!(records.newest_round().is_some());
    }
}
