//! Detects servers that are behind the leader's log and persist nothing.
//!
//! A server with a hung disk still responds to heartbeats, and under light load it trails by only a few entries.
//! [`ServerHistory::progress_at`] is the timer: it starts when a poll finds the server behind, restarts when
//! its durable index moves, and stops when it has caught up.
//!
//! The *stall timeout* is 3.5 s, or `last_contact_threshold` if that is longer, up to a minute. It also applies to the leader's
//! own disk. Receiving a snapshot counts as progress.

use std::time::Duration;

use raft_types::{EntryId, LogIndex, ServerId, Time};

use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::model::{HealthReason, ServerHistory, ServerStats};

/// One measurement of how much of the leader's log a server has persisted.
pub(crate) struct Progress {
    pub(crate) durable: LogIndex,
    /// How many of the leader's entries it has not persisted.
    behind: u64,
    /// Whether it is receiving a snapshot, so that its log is not expected to advance.
    installing: bool,
}

impl Progress {
    pub(crate) fn measure(
        inputs: &Inputs,
        contact_limit: Duration,
        leader: Option<EntryId>,
        id: &ServerId,
        stats: &ServerStats,
    ) -> Self {
        let view = &inputs.view;
        // For the leader itself, `stats` holds the end of its log, which may not be on its disk yet. The view has its
        // durable index.
        let leader_stats = (view.is_leader && view.id == *id).then(|| view.stats.get(id)).flatten();
        let durable = leader_stats.unwrap_or(stats).last_index;
        let responds = stats.last_contact.is_some_and(|contact| contact <= contact_limit);
        Self {
            durable,
            behind: leader.map_or(0, |leader| leader.index.ahead_of(durable)),
            installing: responds && view.installing.contains(id),
        }
    }

    /// Starts or restarts the timer, and returns the reason if it has expired.
    pub(crate) fn stall(
        &self,
        config: &Settings,
        measured_at: Option<Time>,
        history: &mut ServerHistory,
    ) -> Option<HealthReason> {
        let limit = config.stall_limit()?;
        let at = measured_at?;
        if self.behind == 0 {
            return None;
        }
        if self.installing || self.durable != history.stats.last_index {
            history.progress_at = Some(at);
        }
        let stalled_for = at.since(*history.progress_at.get_or_insert(at));
        (stalled_for >= limit).then_some(HealthReason::Stalled { behind: self.behind, stalled_for, limit })
    }

    /// Stops the timer of a server that has caught up. A joining server keeps it, because the same timestamp
    /// protects it from removal.
    pub(crate) fn finish(&self, joining: bool, history: &mut ServerHistory) {
        if self.behind == 0 && !joining {
            history.progress_at = None;
        }
    }
}

/// Discards the timer after a period in which the server was not observed.
pub(crate) fn reset(history: &mut ServerHistory) {
    // A server that has never been healthy is still joining, and the same timestamp protects it from removal.
    if history.proven {
        history.progress_at = None;
    }
}
