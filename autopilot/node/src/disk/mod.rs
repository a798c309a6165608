//! The disk space guard. Writes that add data are refused while the running voters with enough space are not a
//! quorum.

pub(crate) mod budget;
pub(crate) mod evidence;
pub(crate) mod guard;
mod usage;
pub(crate) mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;

use autopilot_operator::http::ApiError;
use parking_lot::Mutex;
use raft::{Raft, ServerId};

use self::budget::Budget;
use crate::config::AgentConfig;
use crate::reports::report::Report;
use crate::reports::store::Reports;

/// Tracks the servers that are low on disk space.
#[derive(Debug)]
pub(crate) struct DiskGuard {
    config: Arc<AgentConfig>,
    raft: Raft,
    budget: Arc<Budget>,
    reports: Arc<Reports>,
    /// A description of this server's lack of disk space, if it is low.
    local_shortage: Mutex<Option<String>>,
    /// The space that a database may take, as last measured.
    pub(crate) free_bytes: Mutex<Option<u64>>,
}

impl DiskGuard {
    pub(crate) fn new(
        config: Arc<AgentConfig>,
        raft: Raft,
        budget: Arc<Budget>,
        reports: Arc<Reports>,
    ) -> Self {
        Self { config, raft, budget, reports, local_shortage: Mutex::default(), free_bytes: Mutex::default() }
    }

    pub(crate) fn local_shortage(&self) -> Option<String> {
        self.local_shortage.lock().clone()
    }

    fn low_space_servers(&self) -> BTreeMap<ServerId, String> {
        let own = self.raft.id();
        let low = |it: &Report| {
            it.member.low_disk_space.clone().filter(|_| it.id != *own).map(|text| (it.id.clone(), text))
        };
        self.reports
            .select(low)
            .into_iter()
            .chain(self.local_shortage().map(|text| (own.clone(), text)))
            .collect()
    }

    /// Returns why the leader refuses writes that add data, or `None` if it accepts them.
    pub(crate) fn refusal(&self) -> Option<String> {
        let low_servers = self.low_space_servers();
        if low_servers.is_empty() {
            return None;
        }
        let members = self.raft.configuration().configuration;
        let low_voters: Vec<&str> =
            members.voters().filter_map(|voter| low_servers.get(&voter.id)).map(String::as_str).collect();
        let with_space = members
            .voters()
            .filter(|it| !low_servers.contains_key(&it.id) && !self.reports.is_silent(&it.id));
        (!low_voters.is_empty() && with_space.count() < members.quorum()).then(|| {
            format!(
                "not enough disk space: {}; free disk space (or delete keys of the agent), and writes resume automatically",
                low_voters.join("; ")
            )
        })
    }

    pub(crate) fn check(&self) -> Result<(), ApiError> {
        self.refusal().map_or(Ok(()), |reason| Err(ApiError::DiskFull(reason)))
    }
}
