//! The apply thread, which runs the state machine. If the state machine never blocks, the actor applies entries itself.
//!
//! Any other state machine needs the thread, because each call may block. On the actor, that would stop the heartbeats, and
//! `blocking_send` would panic. The cost is one thread wakeup per batch.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_types::{EntryId, LogIndex};
use tokio::sync::mpsc;

use super::digest_worker::{self, Digests};
use super::executor::{Jobs, Operation, catch_panic};
use super::queues::Report;
use super::requests::replies::{Applied, ApplyReply};
use super::snapshot_worker::{SnapshotJob, SnapshotWorker};
use super::staged_restore::{Decision, Staged};
use crate::core::{Entry, EntryKind, RequestId, SnapshotMeta};
use crate::repair::Blocked;
use crate::state_machine::ledger_guard::LedgerGuard;
use crate::state_machine::persistence::{self, Persistence, RestoreFailure};
use crate::state_machine::{Checkpoint, StateMachine};
use crate::storage::{SnapshotStore, StorageError};
use crate::telemetry::{self, Saturation};

/// After this many single entries, each within [`SPIN_TIMEOUT`] of the previous one, the thread spins instead
/// of sleeping: a single client is writing at full speed, and waking the thread would take half of its time.
/// With several clients, spinning would waste CPU.
const SPIN_AFTER_ENTRIES: u32 = 8;
const SPIN_TIMEOUT: Duration = Duration::from_micros(100);
/// The pauses between attempts at a restore that lacks disk space double, within these limits.
const RESTORE_PAUSE_MIN: Duration = Duration::from_secs(1);
const RESTORE_PAUSE_MAX: Duration = Duration::from_secs(32);

/// The `action` values that mark a [`StorageError`] as a failure of the state machine.
const RUN: &str = "run";
const APPLY: &str = "apply the commands through";
const RESTORE: &str = "restore";

/// Whether the state machine caused this error, and not the log or snapshot store.
pub(super) fn is_from_state_machine(error: &StorageError) -> bool {
    matches!(error, StorageError::Io { action: RUN | APPLY | RESTORE, .. })
}

pub(super) enum Work {
    /// Consecutive committed entries.
    Entries(Vec<Entry>),
    /// Replace the state by this stored snapshot.
    Restore(SnapshotMeta),
    /// Load a backup, which becomes the snapshot `last`. `previous` is the snapshot of the present state.
    Load { staged: Staged, previous: EntryId, request: RequestId, last: EntryId, decision: Decision },
    /// Like `Restore`, for the backup that is loaded already.
    Adopt(SnapshotMeta),
    /// Store the current state as this snapshot.
    Snapshot(SnapshotMeta),
    /// Store this checkpoint, then remove the snapshots that end before this index.
    Checkpoint(SnapshotMeta, LogIndex),
    /// Like `Entries`, for old ones that were on disk at the start.
    Replay(Vec<Entry>),
}

thread_local! {
    /// The server whose state machine runs on this thread now; zero for none.
    static RUNNING: Cell<u64> = const { Cell::new(0) };
}

/// Detects calls from a server's own state machine, which would deadlock.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReentryGuard(u64);

impl ReentryGuard {
    pub(super) fn new() -> Self {
        static SERVERS: AtomicU64 = AtomicU64::new(1);
        Self(SERVERS.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether the state machine of this server makes this call.
    pub(super) fn is_caller(self) -> bool {
        RUNNING.get() == self.0
    }

    /// Runs the state machine.
    fn run<T>(self, work: impl FnOnce() -> T) -> T {
        struct RestoreOnDrop(u64);
        impl Drop for RestoreOnDrop {
            fn drop(&mut self) {
                RUNNING.set(self.0);
            }
        }
        let _guard = RestoreOnDrop(RUNNING.replace(self.0));
        work()
    }
}

/// The replies for the entries being applied, by position. Kept outside the thread, so that a hung state
/// machine blocks no client after the server has stopped.
#[derive(Clone, Default)]
struct InFlightReplies(Arc<Mutex<VecDeque<(usize, ApplyReply)>>>);

impl InFlightReplies {
    fn replace(&self, replies: VecDeque<(usize, ApplyReply)>) {
        let old = std::mem::replace(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner), replies);
        drop(old);
    }

    /// Sends the replies for these entries, the first of which is at `position`.
    fn complete(&self, position: usize, entries: &[Entry], responses: &mut [Bytes]) {
        let completed = {
            let mut replies = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            match replies.partition_point(|(first, _)| *first < position + entries.len()) {
                all if all == replies.len() => std::mem::take(&mut *replies),
                some => replies.drain(..some).collect(),
            }
        };
        for (first, reply) in completed {
            let covered = entries[first - position..].iter().zip(&mut responses[first - position..]);
            reply.complete(
                covered.map(|(entry, response)| Applied::local(entry.id, std::mem::take(response))),
            );
        }
    }
}

/// Fails the remaining replies when dropped, because the server has stopped.
pub(super) struct ReplyGuard(InFlightReplies);

impl Drop for ReplyGuard {
    fn drop(&mut self) {
        self.0.replace(VecDeque::new());
    }
}

/// The last applied index of the current batch; zero until the batch is done. The thread wakes the actor only
/// if the actor asked for it.
#[derive(Default)]
struct ApplyProgress {
    index: AtomicU64,
    report_requested: AtomicBool,
    /// The nanoseconds spent on commands since the last snapshot or restore.
    busy_nanos: AtomicU64,
    /// The nanoseconds that the thread took for its last work item.
    work_nanos: AtomicU64,
}

impl ApplyProgress {
    /// Records that the entries are applied. Returns true if the actor must be woken.
    fn record(&self, index: LogIndex) -> bool {
        self.index.store(index.0, Ordering::SeqCst);
        self.report_requested.swap(false, Ordering::SeqCst)
    }
}

/// The handle of the apply thread, which takes one work item at a time.
pub(super) struct Apply {
    work: mpsc::Sender<Work>,
    reply_guard: ReplyGuard,
    progress: Arc<ApplyProgress>,
    /// The lock is uncontended, because one work item runs at a time.
    worker: Arc<Mutex<ApplyWorker>>,
    /// Whether the actor may apply entries itself, because the state machine never blocks.
    inline: bool,
    pub(super) digests: Digests,
}

/// The state machine and the resources needed to run it.
struct ApplyWorker {
    state_machine: Box<dyn StateMachine>,
    persistence: Persistence,
    ledger_guard: LedgerGuard,
    snapshots: Arc<dyn SnapshotStore>,
    snapshot_worker: SnapshotWorker,
    in_flight: InFlightReplies,
    jobs: Jobs,
    reentry_guard: ReentryGuard,
    digests: Digests,
    progress: Arc<ApplyProgress>,
}

impl Apply {
    pub(super) fn start(
        state_machine: Box<dyn StateMachine>,
        persistence: Persistence,
        snapshots: Arc<dyn SnapshotStore>,
        reports: mpsc::Sender<Report>,
        jobs: &Jobs,
        reentry_guard: ReentryGuard,
    ) -> Result<Self, StorageError> {
        let (work, receiver) = mpsc::channel(1);
        let in_flight = InFlightReplies::default();
        let progress = Arc::new(ApplyProgress::default());
        // A test may inject an apply delay.
        let inline = state_machine.never_blocks()
            && persistence != Persistence::Checkpointed
            && !jobs.run_as_test_tasks();
        let digests = Digests::new();
        let worker = ApplyWorker {
            digests: digests.clone(),
            progress: Arc::clone(&progress),
            state_machine,
            persistence,
            ledger_guard: LedgerGuard::default(),
            snapshot_worker: SnapshotWorker::start(
                Arc::clone(&snapshots),
                persistence,
                reports.clone(),
                jobs,
            )?,
            snapshots,
            in_flight: in_flight.clone(),
            jobs: jobs.clone(),
            reentry_guard,
        };
        let worker = Arc::new(Mutex::new(worker));
        jobs.start(
            "raft-apply",
            serve(Arc::clone(&worker), receiver, Arc::clone(&progress), reports, jobs.clone()),
        )?;
        Ok(Self { work, reply_guard: ReplyGuard(in_flight), progress, worker, inline, digests })
    }

    pub(super) const fn is_inline(&self) -> bool {
        self.inline
    }

    /// Returns a blocking call of `work` on the state machine. No other work may be submitted until it returns.
    pub(super) fn exclusive<T, F: FnOnce(&mut dyn StateMachine) -> Result<T, StorageError>>(
        &self,
        work: F,
    ) -> impl FnOnce() -> Result<T, StorageError> + use<T, F> {
        let worker = Arc::clone(&self.worker);
        move || {
            let mut worker = worker.lock().unwrap_or_else(PoisonError::into_inner);
            let reentry_guard = worker.reentry_guard;
            catch_panic(RUN, "the state machine", || reentry_guard.run(|| work(&mut *worker.state_machine)))
                .flatten()
        }
    }

    /// Takes the last index of the submitted entries, if they are applied.
    pub(super) fn take_applied_index(&self) -> Option<LogIndex> {
        let index = self.progress.index.swap(0, Ordering::SeqCst);
        (index > 0).then_some(LogIndex(index))
    }

    /// Takes the time that those entries took; zero if they were applied inline.
    pub(super) fn take_work_time(&self) -> Duration {
        Duration::from_nanos(self.progress.work_nanos.swap(0, Ordering::Relaxed))
    }

    /// Estimates how long a restart would take to apply the log, by how long that took before.
    pub(super) fn replay_time(&self) -> Duration {
        Duration::from_nanos(self.progress.busy_nanos.load(Ordering::Relaxed))
    }

    /// Asks the thread to report when it is done. Returns false if it already is.
    pub(super) fn request_report(&self) -> bool {
        self.progress.report_requested.store(true, Ordering::SeqCst);
        self.progress.index.load(Ordering::SeqCst) == 0
    }

    /// Submits work. The actor sends the next item only after this one is done, so the channel is never full.
    pub(super) fn submit(&self, work: Work) {
        let _ = self.work.try_send(work);
    }

    /// Submits entries with their replies, or applies them inline if possible. With `has_backlog`, more entries follow,
    /// so they go to the thread and the actor stays free to handle messages.
    pub(super) fn submit_entries(
        &self,
        entries: Vec<Entry>,
        replies: VecDeque<(usize, ApplyReply)>,
        has_backlog: bool,
    ) -> Result<(), StorageError> {
        self.reply_guard.0.replace(replies);
        if !self.inline || has_backlog || entries.iter().any(digest_worker::is_digest_request) {
            self.submit(Work::Entries(entries));
        } else if let WorkResult::Entries(through) = run(&self.worker, Work::Entries(entries))? {
            self.progress.record(through);
        }
        Ok(())
    }

    /// Ends the wait for the entries that are being applied, with an unknown outcome.
    pub(super) fn abandon_replies(&self) {
        self.reply_guard.0.replace(VecDeque::new());
    }

    /// Lets the thread finish its work. The remaining replies fail when the returned value is dropped.
    pub(super) fn close(self) -> ReplyGuard {
        self.reply_guard
    }
}

enum WorkResult {
    /// The entries through this one are applied.
    Entries(LogIndex),
    /// This snapshot could not be restored yet.
    NoSpace(SnapshotMeta),
    Other(Report),
}

/// The loop of the apply thread.
async fn serve(
    worker: Arc<Mutex<ApplyWorker>>,
    mut work: mpsc::Receiver<Work>,
    progress: Arc<ApplyProgress>,
    reports: mpsc::Sender<Report>,
    jobs: Jobs,
) {
    let mut back_to_back_entries = 0;
    let mut saturation = Saturation::new(telemetry::FSM_SATURATION);
    loop {
        saturation.idle();
        let idle_since = Instant::now();
        while back_to_back_entries >= SPIN_AFTER_ENTRIES
            && work.is_empty()
            && idle_since.elapsed() < SPIN_TIMEOUT
        {
            std::thread::yield_now();
        }
        let Some(work) = work.recv().await else { break };
        let single = matches!(&work, Work::Entries(entries) if entries.len() == 1);
        let is_back_to_back = single && idle_since.elapsed() < SPIN_TIMEOUT && !jobs.run_as_test_tasks();
        back_to_back_entries =
            if is_back_to_back { SPIN_AFTER_ENTRIES.min(back_to_back_entries + 1) } else { 0 };
        saturation.busy();
        let began = tokio::time::Instant::now();
        jobs.inject_delay(Operation::Apply).await;
        let mut result = run(&worker, work);
        let mut pause = RESTORE_PAUSE_MIN;
        while let Ok(WorkResult::NoSpace(meta)) = &result
            && sleep_unless_stopped(pause, &reports, &jobs).await
        {
            result = run(&worker, Work::Restore(meta.clone()));
            pause = RESTORE_PAUSE_MAX.min(pause * 2);
        }
        jobs.inject_delay(Operation::Applied).await;
        progress.work_nanos.store(u64::try_from(began.elapsed().as_nanos()).unwrap_or(0), Ordering::Relaxed);
        let failed = result.is_err();
        let report = match result {
            Ok(WorkResult::Entries(through)) if !progress.record(through) => continue,
            Ok(WorkResult::Entries(_)) => Report::Applied,
            Ok(WorkResult::NoSpace(_)) => break,
            Ok(WorkResult::Other(report)) => report,
            Err(error) => Report::StorageFailed { error },
        };
        if reports.send(report).await.is_err() || failed {
            break;
        }
    }
}

/// Returns whether the server still runs.
async fn sleep_unless_stopped(mut pause: Duration, reports: &mpsc::Sender<Report>, jobs: &Jobs) -> bool {
    const STEP: Duration = Duration::from_millis(100);
    while !pause.is_zero() && !reports.is_closed() {
        jobs.sleep(STEP).await;
        pause = pause.saturating_sub(STEP);
    }
    !reports.is_closed()
}

/// Performs one work item. A failure also fails the remaining replies.
fn run(worker: &Mutex<ApplyWorker>, work: Work) -> Result<WorkResult, StorageError> {
    let mut worker = worker.lock().unwrap_or_else(PoisonError::into_inner);
    let reentry_guard = worker.reentry_guard;
    let result =
        catch_panic(RUN, "the state machine", || reentry_guard.run(|| worker.perform(work))).flatten();
    match result.inspect_err(|_| worker.in_flight.replace(VecDeque::new())) {
        Err(StorageError::Io { action: APPLY, source, .. })
            if Blocked::is(&source) && !worker.state_machine.never_blocks() =>
        {
            Ok(WorkResult::Other(Report::Blocked))
        }
        result => result,
    }
}

impl ApplyWorker {
    fn perform(&mut self, work: Work) -> Result<WorkResult, StorageError> {
        if matches!(work, Work::Restore(_) | Work::Adopt(_) | Work::Snapshot(_)) {
            self.progress.busy_nanos.store(0, Ordering::Relaxed);
        }
        Ok(match work {
            Work::Entries(entries) => self.apply(&entries, true)?,
            Work::Replay(entries) => self.apply(&entries, false)?,
            Work::Checkpoint(meta, removed_before) => {
                self.commit(&meta)?;
                self.snapshot_worker.submit(SnapshotJob::Checkpoint { meta, removed_before });
                WorkResult::Other(Report::SnapshotStarted)
            }
            Work::Restore(meta) => self.restore(&meta)?,
            Work::Load { staged, previous, request, last, decision } => {
                let machine = (&mut *self.state_machine, self.persistence);
                let loaded = staged.load(machine, &*self.snapshots, previous, &decision);
                WorkResult::Other(Report::RestoreLoaded { request, last, loaded })
            }
            Work::Adopt(meta) => {
                let since = Instant::now();
                let adopted = self.persistence.adopt(&mut *self.state_machine, &meta);
                adopted.map_err(|error| StorageError::io(RESTORE, meta.last, error))?;
                self.finish_restore(meta.last, since)
            }
            Work::Snapshot(meta) => {
                let started_at = Instant::now();
                self.commit(&meta)?;
                let (meta, writer) = persistence::capture(&*self.state_machine, meta);
                telemetry::record_elapsed(telemetry::FSM_SNAPSHOT, started_at);
                self.snapshot_worker.submit(SnapshotJob::Snapshot { meta, writer, started_at });
                WorkResult::Other(Report::SnapshotStarted)
            }
        })
    }

    /// Commits a checkpoint at `meta`. The last applied entries may not be commands, so without it the state machine
    /// would seem to be behind `meta`.
    fn commit(&mut self, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let committed = self.persistence.commit(&mut *self.state_machine, meta.last);
        committed.map_err(|error| StorageError::io("commit the checkpoint at", meta.last, error))
    }

    /// Applies a batch. Digest requests are served only if the entries `are_recent`, because the leader no longer waits
    /// for those that are replayed from the disk.
    fn apply(&mut self, entries: &[Entry], are_recent: bool) -> Result<WorkResult, StorageError> {
        let is_command = |entry: &Entry| matches!(entry.kind, EntryKind::Command);
        let mut position = 0;
        for run in entries.chunk_by(|one, next| is_command(one) && is_command(next)) {
            let id = run[0].id;
            match &run[0].kind {
                EntryKind::Command => {
                    let mut responses = self.apply_commands(run)?;
                    self.in_flight.complete(position, run, &mut responses);
                }
                EntryKind::Configuration(configuration) => {
                    self.state_machine.configuration_committed(id.index, configuration);
                }
                EntryKind::Noop => {}
                EntryKind::Barrier => {
                    // Serve only the last request of the batch.
                    if are_recent
                        && digest_worker::is_digest_request(&run[0])
                        && !entries[position + 1..].iter().any(digest_worker::is_digest_request)
                    {
                        self.digests.begin(id.index, &*self.state_machine, &self.jobs);
                    }
                    self.in_flight.complete(position, run, &mut [Bytes::new()]);
                }
            }
            position += run.len();
        }
        Ok(WorkResult::Entries(entries.last().map_or(LogIndex::ZERO, |entry| entry.id.index)))
    }

    fn apply_commands(&mut self, commands: &[Entry]) -> Result<Vec<Bytes>, StorageError> {
        // This time decides when a snapshot is due, so it must stand still with a paused runtime.
        let since = tokio::time::Instant::now();
        let machine = &mut *self.state_machine;
        let last = commands[commands.len() - 1].id;
        let failed = |error| StorageError::io(APPLY, last, error);
        self.ledger_guard.check_entries(machine, commands).map_err(|error| failed(error.into()))?;
        let responses = persistence::apply(machine, commands).map_err(failed)?;
        if self.persistence == Persistence::Checkpointed {
            let checkpoint = Checkpoint { may_skip_sync: true, ..Checkpoint::new(last) };
            machine.commit_checkpoint(&checkpoint).map_err(failed)?;
        }
        let elapsed = since.elapsed();
        metrics::histogram!(telemetry::FSM_APPLY).record(telemetry::millis(elapsed));
        if self.persistence != Persistence::Checkpointed {
            self.progress
                .busy_nanos
                .fetch_add(u64::try_from(elapsed.as_nanos()).unwrap_or(0), Ordering::Relaxed);
        }
        metrics::histogram!(telemetry::FSM_APPLY_NUM).record(telemetry::count(commands.len()));
        Ok(responses)
    }

    fn restore(&mut self, meta: &SnapshotMeta) -> Result<WorkResult, StorageError> {
        let since = Instant::now();
        let restored = self.persistence.restore(&mut *self.state_machine, &*self.snapshots, meta);
        if let Err(RestoreFailure::Machine(error)) = &restored
            && error.kind() == io::ErrorKind::StorageFull
            && self.persistence == Persistence::Checkpointed
        {
            tracing::warn!(%error, snapshot = %meta.last, "waiting for disk space to restore the snapshot");
            return Ok(WorkResult::NoSpace(meta.clone()));
        }
        restored.map_err(|failure| match failure {
            RestoreFailure::Store(error) => error,
            RestoreFailure::Machine(error) => StorageError::io(RESTORE, meta.last, error),
        })?;
        Ok(self.finish_restore(meta.last, since))
    }

    fn finish_restore(&self, last: EntryId, since: Instant) -> WorkResult {
        self.persistence.mark_applied(&*self.snapshots, last);
        self.digests.reset(last.index);
        telemetry::record_restore(since);
        WorkResult::Other(Report::Restored { last })
    }
}
