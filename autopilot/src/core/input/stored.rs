//! The form in which releases up to 0.1.6 put the evidence of a round among its other inputs. Their recorded rounds may have it,
//! and the hash by which an event names its round is defined on it.
//!
//! The evidence is JSON under a reserved key in one server's metadata. The promoter's memory is a first refusal of the server
//! with the empty id, in the ledgers of those releases too. Release 0.1.1 has each server's latency in its metadata instead.

use std::sync::Arc;

use raft_types::ServerId;

use super::evidence::Evidence;
use super::inputs::Inputs;
use crate::model::{Action, History, LatencyStats, MemoryEntries, Refusal};

const KEY: &str = "autopilot.latency.evidence";

impl Inputs {
    /// Moves embedded evidence to its field.
    pub(crate) fn extract_evidence(&mut self) {
        let servers = &mut self.known.servers;
        if let Some(json) = servers.values().find_map(|server| server.meta.get(KEY)) {
            self.evidence = serde_json::from_str(json).unwrap_or_default();
        }
        for server in servers.values_mut().filter(|it| it.meta.keys().any(|key| LatencyStats::is_key(key))) {
            let stats = LatencyStats::take_keys(Arc::make_mut(&mut server.meta));
            if stats != LatencyStats::default() {
                self.evidence.latencies.insert(server.id.clone(), stats);
            }
        }
        if let Some(memory) = take_promoter_memory(&mut self.history) {
            self.evidence.promoter_memory = memory;
        }
    }

    /// The reverse of [`Inputs::extract_evidence`]. Without a known server the evidence is dropped.
    pub(super) fn embed_evidence(&mut self) {
        let mut evidence = std::mem::take(&mut self.evidence);
        if let Some(code) = std::mem::take(&mut evidence.promoter_memory).encode() {
            self.history
                .refused
                .insert(0, Refusal { server: ServerId::from(""), action: Action::Promote, code });
        }
        let servers = &mut self.known.servers;
        let leader = Some(&self.view.id).filter(|id| servers.contains_key(*id));
        let holder = leader.or(servers.keys().next()).cloned().filter(|_| evidence != Evidence::default());
        if let Some(server) = holder.and_then(|id| servers.get_mut(&id)) {
            let json = serde_json::to_string(&evidence).expect("evidence has a JSON form");
            Arc::make_mut(&mut server.meta).insert(KEY.to_owned(), json);
        }
    }
}

pub(crate) fn take_promoter_memory(history: &mut History) -> Option<MemoryEntries> {
    history.refused.first().filter(|it| it.server.as_str().is_empty())?;
    Some(MemoryEntries::decode(&history.refused.remove(0).code))
}
