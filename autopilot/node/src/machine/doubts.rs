//! Holds the apply thread at a rejection that is [in doubt](MemberResult), until the other members have been asked.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raft::repair::MemberResult;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::replicated::CommandIndex;

/// A member that asks about an older rejection copies the state instead.
const REMEMBERED_MAX: usize = 4096;
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct Doubts {
    /// Shared while a recovery runs.
    recovery: Arc<()>,
    state: Mutex<State>,
    opened: Notify,
    resolved: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The recent rejections that another member may doubt.
    rejected: VecDeque<CommandIndex>,
    /// Where the apply thread waits, and whether this server is an author.
    open: Option<(CommandIndex, bool)>,
}

impl Doubts {
    /// No member is asked until the result is dropped. A recovery makes this server's results the cluster's.
    pub(crate) fn decide_alone(&self) -> Arc<()> {
        let guard = Arc::clone(&self.recovery);
        self.resolved.notify_one();
        guard
    }

    pub(super) fn record_rejection(&self, index: CommandIndex) {
        let rejected = &mut self.state.lock().rejected;
        if rejected.len() == REMEMBERED_MAX {
            rejected.pop_front();
        }
        rejected.push_back(index);
    }

    /// Call it when the state is replaced, because another history may reuse the indexes.
    pub(super) fn forget(&self) {
        *self.state.lock() = State::default();
    }

    /// Blocks, and returns whether the rejection is the cluster's result.
    pub(super) fn confirm(&self, index: CommandIndex, is_author: bool, stopping: &CancellationToken) -> bool {
        let mut state = self.state.lock();
        state.open = Some((index, is_author));
        self.opened.notify_one();
        while state.open.is_some() && !stopping.is_cancelled() {
            if Arc::strong_count(&self.recovery) > 1 {
                state.open = None;
                return is_author;
            }
            self.resolved.wait_for(&mut state, STOP_POLL_INTERVAL);
        }
        state.rejected.back() == Some(&index)
    }

    /// Waits until a rejection is in doubt, and returns it with this server's result.
    pub(crate) async fn next(&self) -> (CommandIndex, MemberResult) {
        loop {
            if let Some((index, is_author)) = self.state.lock().open {
                return (index, MemberResult::InDoubt { is_author });
            }
            self.opened.notified().await;
        }
    }

    pub(crate) fn resolve(&self, index: CommandIndex, is_rejected: bool) {
        if is_rejected {
            self.record_rejection(index);
        }
        self.state.lock().open.take_if(|open| open.0 == index);
        self.resolved.notify_one();
    }

    /// Returns `None` if only the applied index can tell.
    pub(crate) fn result(&self, index: CommandIndex) -> Option<MemberResult> {
        let state = self.state.lock();
        match state.open {
            _ if state.rejected.contains(&index) => Some(MemberResult::Rejected),
            Some((open, is_author)) if open == index => Some(MemberResult::InDoubt { is_author }),
            Some((open, _)) if open > index => Some(MemberResult::Passed),
            _ => None,
        }
    }
}
