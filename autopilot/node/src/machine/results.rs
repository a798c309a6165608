//! Holds the apply thread at its tentative results until the members [agree](raft::internals::repair::agreement), and records them.
//!
//! A batch of commands is applied first, and settled before its responses are sent and its transaction is committed. If all
//! members run one build, that takes one read and one write of a file, and no member is asked.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Condvar, Mutex};
use raft::LogIndex;
use raft::internals::repair::agreement::{Claim, Ruling};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::doubts::{Patience, STOP_POLL_INTERVAL};
use super::result_file::{ResultFile, Slot};

/// This server's tentative result for one entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    pub(crate) index: LogIndex,
    /// Tells the entry from any other at its index.
    pub(crate) key: u64,
    pub(crate) leader_build: u32,
    pub(crate) claim: Claim,
}

#[derive(Debug, Default)]
pub(crate) struct Results {
    /// With this server's build.
    file: OnceLock<(ResultFile, u32)>,
    has_write_failed: AtomicBool,
    state: Mutex<State>,
    /// Shared while a recovery runs.
    recovery: Arc<()>,
    opened: Notify,
    answered: Condvar,
    /// Notified when there are new results, tentative or recorded.
    pub(crate) changed: Notify,
    /// The last entry that has changed the state before the members were asked.
    unsettled: AtomicU64,
    settled: watch::Sender<Settled>,
    /// The last entry with which this server has gone on [alone](Ruling::Alone), and the last that a quorum is known to have.
    pub(crate) alone: watch::Sender<(LogIndex, LogIndex)>,
}

#[derive(Debug, Default)]
struct State {
    /// Where the apply thread waits, and the rest of its batch.
    open: Vec<Outcome>,
    /// For the first of those.
    rulings: Vec<Ruling>,
}

/// The last entries whose tentative results were kept, and discarded.
#[derive(Clone, Copy, Debug, Default)]
struct Settled {
    kept: u64,
    discarded: u64,
}

impl Results {
    /// Blocks.
    pub(crate) fn open_file(&self, data_dir: &Path, build: u32) -> std::io::Result<()> {
        let _ = self.file.set((ResultFile::open(data_dir)?, build));
        Ok(())
    }

    /// Reads from the page cache, as a rule.
    pub(crate) fn slots(&self, first: LogIndex, count: usize) -> Vec<Slot> {
        self.file.get().map_or_else(Vec::new, |(file, _)| file.read(first, count))
    }

    /// Adds the results of earlier runs to the claims. One of this build counts even if it differs, because no other build
    /// could do better.
    pub(super) fn recall(&self, outcomes: &mut [Outcome]) {
        let Some(((file, own), (first, count))) = self.file.get().zip(span(outcomes)) else { return };
        let slots = file.read(first, count);
        for Outcome { index, key, claim, .. } in outcomes {
            let recorded = slots[offset(first, *index)].of(*key);
            claim.recorded =
                recorded.map(|(build, result)| if build == *own { claim.own.result } else { result });
        }
    }

    pub(super) fn record(&self, outcomes: &[Outcome]) {
        let Some(((file, build), (first, count))) = self.file.get().zip(span(outcomes)) else { return };
        let mut slots = vec![Slot::default(); count];
        for Outcome { index, key, claim, .. } in outcomes {
            slots[offset(first, *index)] = Slot::new(*key, *build, claim.own.result);
        }
        // The log is written to the same disk, and has the rules for a full or failing one.
        if let Err(error) = file.write(first, &slots)
            && !self.has_write_failed.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(%error, "cannot record the results of commands, so another build will not be checked against them");
        }
        self.changed.notify_waiters();
    }

    /// Only a result that contradicts this server's own record is asked about until the guard is dropped.
    pub(crate) fn decide_alone(&self) -> Arc<()> {
        let guard = Arc::clone(&self.recovery);
        self.answered.notify_one();
        guard
    }

    /// Blocks until there are rulings on the first of these, or `unasked` has one. Returns `None` if the server stops first.
    pub(super) fn ask(
        &self,
        outcomes: &[Outcome],
        stopping: &CancellationToken,
        unasked: impl Fn() -> Option<Ruling>,
    ) -> Option<Vec<Ruling>> {
        let mut state = self.state.lock();
        *state = State { open: outcomes.to_vec(), rulings: Vec::new() };
        self.opened.notify_one();
        self.changed.notify_waiters();
        let mut patience = Patience::new(stopping);
        while state.rulings.is_empty() {
            if Arc::strong_count(&self.recovery) > 1 && !outcomes[0].claim.contradicts_record() {
                state.rulings.push(Ruling::Trusted);
            } else if let Some(ruling) = unasked() {
                state.rulings.push(ruling);
            } else if patience.has_ended() {
                return None;
            } else {
                self.answered.wait_for(&mut state, STOP_POLL_INTERVAL);
            }
        }
        Some(state.rulings.clone())
    }

    /// The first `count` tentative results. They are shown until the batch is settled, because others may need them as well.
    pub(crate) fn tentative(&self, count: usize) -> Vec<Outcome> {
        self.state.lock().open.iter().take(count).copied().collect()
    }

    /// The result at which the apply thread waits.
    pub(crate) fn open(&self) -> Option<Outcome> {
        let state = self.state.lock();
        state.open.first().copied().filter(|_| state.rulings.is_empty())
    }

    /// Waits until the members must be asked.
    pub(crate) async fn next(&self) {
        while self.open().is_none() {
            self.opened.notified().await;
        }
    }

    pub(crate) fn answer(&self, first: LogIndex, rulings: Vec<Ruling>) {
        let mut state = self.state.lock();
        if state.open.first().is_some_and(|it| it.index == first) && state.rulings.is_empty() {
            state.rulings = rulings;
        }
        self.answered.notify_one();
    }

    /// Call it before readers can see the effect of an entry about which the members will be asked.
    pub(super) fn begin(&self, index: LogIndex) {
        self.unsettled.store(index.0, Ordering::Release);
    }

    /// Ends a batch.
    pub(super) fn end(&self, is_kept: bool) {
        *self.state.lock() = State::default();
        let last = self.unsettled.load(Ordering::Acquire);
        if last > 0 {
            self.settled.send_modify(|it| *(if is_kept { &mut it.kept } else { &mut it.discarded }) = last);
        }
        if is_kept {
            self.unsettled.store(0, Ordering::Release);
        }
    }

    /// Call it when the state has been replaced, because another history may reuse the indexes.
    pub(super) fn forget(&self) {
        self.unsettled.store(0, Ordering::Release);
        self.settled.send_replace(Settled::default());
        self.alone.send_replace(Default::default());
    }

    /// Call it after a read of a state in memory. Returns whether all that the read may have seen is the cluster's.
    pub(crate) async fn confirm_read(&self) -> bool {
        let seen = self.unsettled.load(Ordering::Acquire);
        if seen == 0 {
            return true;
        }
        let mut settled = self.settled.subscribe();
        let end = settled.wait_for(|it| it.kept.max(it.discarded) >= seen).await;
        end.is_ok_and(|it| it.discarded < seen)
    }
}

/// The first index, and the number of indexes up to the last.
fn span(outcomes: &[Outcome]) -> Option<(LogIndex, usize)> {
    let first = outcomes.first()?.index;
    Some((first, offset(first, outcomes.last()?.index) + 1))
}

/// Both are in one batch.
pub(crate) fn offset(first: LogIndex, index: LogIndex) -> usize {
    usize::try_from(index.ahead_of(first)).expect("a batch fits in memory")
}
