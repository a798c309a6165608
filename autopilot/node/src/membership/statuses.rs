//! What the leader knows about the programs that the other members run.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use raft::ServerId;
use serde_json::Value;

/// A member's report in `/v1/agent/self`.
#[derive(Clone, Debug)]
pub(crate) struct Status {
    /// The highest format (version of the application's commands and rules) that it supports.
    pub(crate) format: u32,
    /// The checksum of its executable. `None` for release 0.1.0, which can neither check whether it decodes a command
    /// nor read the log entry that raises the format.
    pub(crate) build_id: Option<u32>,
    /// Why its application makes no progress.
    pub(crate) stall: Option<String>,
    pub(crate) snapshot_failure: Option<String>,
    /// The term in which it cannot reach the leader over HTTP.
    pub(crate) unreachable_term: Option<u64>,
}

impl Status {
    pub(super) fn parse(description: &Value) -> Self {
        let text =
            |path: &str| description.pointer(path).and_then(Value::as_str).filter(|text| !text.is_empty());
        Self {
            format: text("/DebugConfig/Format").and_then(|text| text.parse().ok()).unwrap_or(0),
            build_id: text("/DebugConfig/Build").and_then(|text| text.parse().ok()),
            stall: text("/Stats/application/stalled").map(str::to_owned),
            snapshot_failure: text("/Stats/raft/snapshot_failure").map(str::to_owned),
            unreachable_term: text("/Stats/application/leader_unreachable_in_term")
                .and_then(|text| text.parse().ok()),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Statuses {
    /// For each member, the generation that was queried (each start of its process raises it), and its report if it
    /// responded.
    pub(crate) members: Mutex<BTreeMap<ServerId, (u64, Option<Status>)>>,
    /// Whether all responding members run this build, so that they need not be asked if they can decode a command.
    pub(crate) all_same_build: AtomicBool,
    /// Whether this leader has tried to replicate the application's initial state.
    pub(crate) initial_state_proposed: AtomicBool,
    /// The new servers for which this leader has compacted its log, so that they start from a snapshot, each with its
    /// generation.
    pub(crate) compacted_for: Mutex<BTreeMap<ServerId, u64>>,
    /// Why the cluster has not switched to this program's format yet.
    pub(crate) pending_format_warning: Mutex<Option<String>>,
}
