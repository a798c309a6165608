//! Holds the apply thread at a rejection that is [in doubt](MemberResult), until the other members have been asked.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raft::repair::MemberResult;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::replicated::CommandIndex;

/// Enough for a member that was down for its upgrade.
const REMEMBERED_MAX: usize = 16_384;
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The rejection counts unless a member has accepted the command.
    Common,
    /// The rejection counts only if the members confirm it.
    Rare { is_author: bool },
}

impl Doubt {
    pub(crate) const fn result(self) -> MemberResult {
        MemberResult::InDoubt { is_author: matches!(self, Self::Rare { is_author: true }) }
    }
}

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
    /// The first and the last command for which those are complete.
    known: Option<(CommandIndex, CommandIndex)>,
    /// Where the apply thread waits.
    open: Option<(CommandIndex, Doubt)>,
}

impl Doubts {
    /// No member is asked until the result is dropped. A recovery makes this server's results the cluster's.
    pub(crate) fn decide_alone(&self) -> Arc<()> {
        let guard = Arc::clone(&self.recovery);
        self.resolved.notify_one();
        guard
    }

    pub(super) fn record_rejection(&self, index: CommandIndex) {
        let State { rejected, known, .. } = &mut *self.state.lock();
        if rejected.len() == REMEMBERED_MAX {
            rejected.pop_front();
            *known = known.map(|(_, last)| (rejected[0], last));
        }
        rejected.push_back(index);
    }

    pub(super) fn record_applied(&self, index: CommandIndex) {
        self.state.lock().known.get_or_insert((index, index)).1 = index;
    }

    /// Call it when the state is replaced, because another history may reuse the indexes.
    pub(super) fn forget(&self) {
        *self.state.lock() = State::default();
    }

    /// Blocks, and returns whether the rejection is the cluster's result.
    pub(super) fn confirm(&self, index: CommandIndex, doubt: Doubt, stopping: &CancellationToken) -> bool {
        let mut state = self.state.lock();
        state.open = Some((index, doubt));
        self.opened.notify_one();
        while state.open.is_some() && !stopping.is_cancelled() {
            if Arc::strong_count(&self.recovery) > 1 {
                state.open = None;
                return doubt != Doubt::Rare { is_author: false };
            }
            self.resolved.wait_for(&mut state, STOP_POLL_INTERVAL);
        }
        state.rejected.back() == Some(&index)
    }

    /// Waits until a rejection is in doubt.
    pub(crate) async fn next(&self) -> (CommandIndex, Doubt) {
        loop {
            if let Some(open) = self.state.lock().open {
                return open;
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
            _ if state.known.is_some_and(|(first, last)| (first..=last).contains(&index)) => {
                Some(MemberResult::Accepted)
            }
            Some((open, doubt)) if open == index => Some(doubt.result()),
            Some((open, _)) if open > index => Some(MemberResult::Passed),
            _ => None,
        }
    }
}
