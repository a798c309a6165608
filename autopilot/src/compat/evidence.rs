//! Inputs that hold their own [`Evidence`], for the functions and records that have no other place for it.
//!
//! It is JSON under a reserved key in one server's metadata, except for the promoter's memory, which is
//! [in the history](super::refusal). Rounds that release 0.1.1 recorded hold each server's latency in its metadata
//! instead.

use std::sync::Arc;

use raft_types::Time;

use super::{keys, refusal};
use crate::core::control::clock::{shift_history, shift_overrides, shifted_memory};
use crate::core::control::replay::{Record, RecordedRound};
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::model::{InputsHash, LatencyStats};

const KEY: &str = "autopilot.latency.evidence";

impl Evidence {
    #[doc(hidden)]
    #[deprecated = "the number of servers does not limit the voters, so this is always `None`"]
    #[must_use]
    pub const fn voters_max(&self) -> Option<usize> {
        None
    }

    /// Returns the evidence that the inputs hold.
    pub(crate) fn embedded_in(inputs: &Inputs) -> Self {
        let servers = || inputs.known.servers.values().filter(|server| !server.meta.is_empty());
        let json = servers().find_map(|server| server.meta.get(KEY));
        let mut evidence: Self = json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
        let latencies = servers().map(|server| (&server.id, keys::read_latency(&server.meta)));
        let latencies = latencies.filter(|(_, stats)| *stats != LatencyStats::default());
        evidence.latencies.extend(latencies.map(|(id, stats)| (id.clone(), stats)));
        Self { promoter_memory: refusal::read(inputs.history()), ..evidence }
    }

    /// Without a known server the evidence is dropped. No step is possible then.
    pub(crate) fn embed_in(&self, inputs: &mut Inputs) {
        let mut rest = self.clone();
        refusal::write(inputs.history_mut(), &std::mem::take(&mut rest.promoter_memory));
        let servers = &mut inputs.known.servers;
        for server in servers.values_mut().filter(|server| server.meta.contains_key(KEY)) {
            Arc::make_mut(&mut server.meta).remove(KEY);
        }
        let leader = Some(&inputs.view.id).filter(|id| servers.contains_key(*id));
        let holder = leader.or(servers.keys().next()).cloned().filter(|_| rest != Self::default());
        if let Some(server) = holder.and_then(|id| servers.get_mut(&id)) {
            let json = serde_json::to_string(&rest).expect("evidence has a JSON form");
            Arc::make_mut(&mut server.meta).insert(KEY.to_owned(), json);
        }
    }
}

impl Inputs {
    /// Moves the inputs to another clock, on which the present is `now`.
    pub(crate) fn change_clock(&mut self, now: Time) {
        let before = self.now;
        shift_history(self.history_mut(), before, now);
        shift_overrides(self.overrides_mut(), before, now);
        let promoter_memory = shifted_memory(&refusal::read(self.history()), before, now);
        refusal::write(self.history_mut(), &promoter_memory);
        self.now = now;
    }
}

impl RecordedRound {
    /// Returns the hash with which events refer to this round.
    #[must_use]
    pub fn inputs_hash(&self) -> InputsHash {
        self.self_contained().record.inputs.hash_of_all()
    }

    /// Returns the round with a record that holds the evidence too.
    pub(crate) fn self_contained(&self) -> Self {
        let mut record = Record::clone(&self.record);
        self.evidence.embed_in(&mut record.inputs);
        Self { record: Arc::new(record), ..self.clone() }
    }
}
