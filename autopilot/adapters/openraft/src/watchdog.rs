//! Detects a leader that cannot commit.
//!
//! An openraft leader stays leader when it is partitioned, and its metrics freeze while its core waits for a disk.
//! A linearizable read needs the core, a quorum and the state machine, and works with heartbeats disabled.

use std::time::Duration;

use autopilot::{LogIndex, Term};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::raft_api::{RaftApi, RaftStatus};

/// The minimum time between two reads.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// How long a leader may neither complete a read nor apply an entry.
pub(crate) const STUCK_TIMEOUT: Duration = Duration::from_millis(3500);

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    read: Option<Read>,
}

#[derive(Debug)]
struct Read {
    /// One task, which retries until the read succeeds. It is aborted on drop.
    task: JoinSet<()>,
    started: Instant,
    /// The term and the applied index when the read started. A change of either shows progress.
    position: (Term, LogIndex),
}

impl Watchdog {
    /// Whether the server leads and has been stuck for longer than [`STUCK_TIMEOUT`]. Starts a read if one is due.
    pub(crate) fn is_stuck<R: RaftApi>(&mut self, raft: &R, status: &RaftStatus<R::Id, R::Node>) -> bool {
        if !status.is_leader {
            self.read = None;
            return false;
        }
        let position = (status.term, status.applied.index);
        if let Some(read) = &mut self.read {
            read.task.try_join_next();
            let waiting = !read.task.is_empty() && read.position == position;
            if waiting || read.started.elapsed() < READ_INTERVAL {
                return read.started.elapsed() > STUCK_TIMEOUT;
            }
        }
        let raft = raft.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            while raft.linearizable_read().await.is_err()
                && raft.status().is_ok_and(|status| status.is_leader)
            {
                sleep(READ_INTERVAL).await;
            }
        });
        self.read = Some(Read { task, started: Instant::now(), position });
        false
    }
}
