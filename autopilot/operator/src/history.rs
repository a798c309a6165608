//! In-memory metrics of the last hour, for the web UI's charts.
//!
//! `GET /v1/agent/history` returns the leader's: one sample every 10 s of the failure tolerance, the longest time since
//! contact with a voter, and the commit index.

use std::collections::VecDeque;
use std::time::Duration;

use autopilot::State;
use parking_lot::Mutex;
use serde::Serialize;

use crate::clock::unix_ms;
use crate::host::LogProgress;

/// Time between two samples.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
/// One hour of samples.
const SAMPLES_MAX: usize = 360;

/// The metrics at one instant.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Sample {
    time_unix_ms: u64,
    /// How many voters could fail; `None` if this server was not the leader.
    failure_tolerance: Option<usize>,
    /// On the leader, the longest time since contact with any voter; on a follower, the time since contact with the
    /// leader.
    last_contact_ms: Option<u64>,
    commit_index: u64,
}

/// The samples, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<VecDeque<Sample>>);

impl History {
    pub(crate) fn samples(&self) -> Vec<Sample> {
        self.0.lock().iter().copied().collect()
    }

    /// Adds a sample. Only the leader has a `state`.
    pub(crate) fn record(&self, state: Option<&State>, progress: LogProgress) {
        let contact = state.map_or(progress.leader_contact, |state| {
            state.voters.iter().filter_map(|id| state.server(id)?.stats.last_contact).max()
        });
        self.push(Sample {
            time_unix_ms: unix_ms(),
            failure_tolerance: state.map(|state| state.failure_tolerance),
            last_contact_ms: contact.map(|contact| u64::try_from(contact.as_millis()).unwrap_or(u64::MAX)),
            commit_index: progress.commit_index,
        });
    }

    fn push(&self, sample: Sample) {
        let mut samples = self.0.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}
