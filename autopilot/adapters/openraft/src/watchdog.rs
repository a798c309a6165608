//! Detects a leader that cannot commit.
//!
//! An openraft leader stays leader when it is cut off, and its metrics freeze while its core waits for a disk.
//! A linearizable read needs the core, a quorum and the state machine, and works with heartbeats disabled.

use std::time::Duration;

use autopilot::{LogIndex, Term};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::engine::{Engine, Seen};

/// The minimum time between two reads.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// How long a leader may neither complete a read nor apply an entry.
pub(crate) const LIMIT: Duration = Duration::from_millis(3500);

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    read: Option<Read>,
}

#[derive(Debug)]
struct Read {
    /// One task, which retries until the read succeeds. It is aborted on drop.
    task: JoinSet<()>,
    started: Instant,
    position: (Term, LogIndex),
}

impl Watchdog {
    /// Whether the server leads and has been stuck for longer than [`LIMIT`]. Starts a read if one is due.
    pub(crate) fn is_stuck<R: Engine>(&mut self, raft: &R, seen: &Seen<R::Id, R::Node>) -> bool {
        if !seen.leads {
            self.read = None;
            return false;
        }
        let position = (seen.term, seen.applied.index);
        if let Some(read) = &mut self.read {
            read.task.try_join_next();
            let waiting = !read.task.is_empty() && read.position == position;
            if waiting || read.started.elapsed() < READ_INTERVAL {
                return read.started.elapsed() > LIMIT;
            }
        }
        let (raft, mut task) = (raft.clone(), JoinSet::new());
        task.spawn(async move {
            while raft.linearizable_read().await.is_err() && raft.seen().is_ok_and(|seen| seen.leads) {
                sleep(READ_INTERVAL).await;
            }
        });
        self.read = Some(Read { task, started: Instant::now(), position });
        false
    }
}
