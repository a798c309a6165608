//! The [`Raft`] handle and its basic requests. Other modules add the methods for their own features.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use raft_types::{Configuration, EntryId, LogIndex, ServerAddress, ServerId, Time};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::calls::outstanding::Outstanding;
use super::executor::Executor;
use super::metrics::{LeadershipWatch, Metrics};
use super::observe::observers::{Observation, Observer};
use super::observe::views::Views;
use super::observe::watchers::Interest;
use super::queues::{Command, NoReply};
use super::reads::LeaseRead;
use super::stats::Stats;
use crate::config::{ReloadableConfig, SnapshotSchedule};
use crate::core::{Peer, SnapshotMeta};
use crate::error::{BootstrapError, ReadError, ReloadError, SnapshotError, TransferError};
use crate::storage::{SnapshotStore, StorageError};
use crate::transport::{CallHandler, SnapshotState, Transport};

/// A handle to a running server. Cheap to clone and usable from any task. The server stops when the last
/// handle is dropped or [`Raft::shutdown`] is called; a [`WeakRaft`](crate::WeakRaft) does not count.
///
/// # Guarantees
///
/// * **Every call returns**, at the latest on shutdown: succeeded, definitely not applied, or unknown.
///   `ProposeError::may_be_applied` and `ChangeError::may_be_applied` distinguish the last two.
/// * **Shutdown is bounded.** `shutdown` gives the disk and state machine five seconds, then detaches their
///   threads. The directory is then free, and the server is no longer leader.
/// * **Backpressure bounds memory.** A leader rejects proposals while too much is uncommitted
///   (`uncommitted_bytes_max`), or while its state machine and snapshots lag (`log_bytes_max`). A follower with a
///   full log rejects entries until it has capacity. The others continue, and the leader retries with
///   each heartbeat.
/// * **Each payload has its own buffer**, shared by log and state machine. To retain a small part, copy it: a slice
///   keeps the whole buffer alive.
/// * **Panics are failures.** A panic in the state machine or log counts as a storage failure; one while storing a
///   snapshot fails only that snapshot.
/// * **Commands are applied on a dedicated thread**, so a state machine may block. One that returns true from
///   `never_blocks` is applied on the server's own task, which is faster over TCP.
/// * **A state machine cannot wait for its own server.** Such a call fails immediately. If the state machine waits
///   for another thread making the call, all blocked calls return after `apply_stall_limit`.
/// * **Snapshots include every write acknowledged** before `snapshot` was called. A snapshot found corrupt when a
///   follower needs it is retaken.
///
/// # Other operations
///
/// | call | purpose |
/// |---|---|
/// | `restore` | replaces the cluster's state with a backup, which `snapshot` and `open_snapshot` create |
/// | `sessions` | applies each request exactly once. A session is identified by its opening index and a client-chosen random number. Its last request and response are replicated |
/// | `metrics`, `leadership` | show the latest state, at least as recent as any completed call. Readers never block the server |
/// | `observe` | a bounded event stream; slow readers miss the oldest events and are told how many |
/// | `request_digests`, `digest` | hash every state machine at one index. The request is a barrier with the extension `RDg1`, which older servers ignore. `set_quarantined` takes a server whose state differs out of service, and `begin_rebuild` replaces its state |
/// | `verify_leader` | confirms leadership with a quorum, without waiting for the state machine |
/// | `reload_config` | changes timeouts and snapshot thresholds until shutdown |
/// | `propose_all` | proposes a batch at lower cost, waiting for capacity. The applied commands are always a prefix, except that commands above `command_bytes_max` fail individually |
/// | `submit` | returns once a command has a log index |
/// | `stream` | delivers committed commands to an application that keeps its own state. A snapshot replaces that state, even if the state is newer |
/// | `testing` | stores with fault injection |
#[derive(Clone)]
pub struct Raft {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) me: Peer,
    pub(super) command_bytes_max: usize,
    /// Released when the server stops, so that its directory can be reopened.
    pub(super) snapshots: Weak<dyn SnapshotStore>,
    /// Released when the server stops, like `snapshots`.
    pub(super) transport: Weak<dyn Transport>,
    /// Handles this server's own calls while it leads.
    pub(super) call_handler: CallHandler,
    pub(super) call_timeout: Duration,
    /// One permit for each byte of the calls that wait for a response.
    pub(super) call_bytes: Semaphore,
    pub(super) outstanding: Outstanding,
    pub(super) apply_stall_limit: Option<Duration>,
    pub(super) commands: mpsc::Sender<Command>,
    /// One permit for each command of `propose_all` that may be queued.
    pub(super) batch_permits: Arc<Semaphore>,
    pub(super) batch_max: usize,
    /// The maximum number of bytes that `propose_all` appends at once.
    pub(super) chunk_bytes: usize,
    pub(super) chosen_schedule: Option<SnapshotSchedule>,
    pub(super) executor: Executor,
    pub(super) views: Views,
    pub(super) stop: CancellationToken,
    pub(super) stopped: watch::Receiver<bool>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// # Read
impl Raft {
    /// Waits until reads of the local state machine see every command that was acknowledged before the call
    /// (`ReadIndex`). Works on any server, voter or not: the leader confirms its leadership with a quorum;
    /// another server asks the leader to do so, then waits until it has applied the leader's commit index.
    /// Reads are therefore monotonic, even across servers. Writes nothing, and costs one round trip on the
    /// leader, two elsewhere. Concurrent reads share rounds, so many cost little more than one.
    ///
    /// On a follower, this returns within two election timeouts, or once the confirmed index is applied.
    ///
    /// # Errors
    /// See [`ReadError`]. If the leader runs another implementation, only the leader can serve reads. Cancel
    /// safe.
    pub async fn linearizable_read(&self) -> Result<LogIndex, ReadError> {
        if self.inner.views.reentry_guard.is_caller() {
            return Err(ReadError::WithinStateMachine);
        }
        let _outstanding = self.inner.outstanding.begin().ok_or(ReadError::Stopped)?;
        self.try_request(|reply| Command::Read { reply }, ReadError::Overloaded, ReadError::Stopped).await
    }

    /// Like [`Raft::linearizable_read`], but sends no message if this server holds a lease
    /// ([`Config::lease_reads`](crate::Config::lease_reads)). Read the state, then call
    /// [`LeaseRead::is_valid`]; if it returns false, the read may be stale and must be repeated.
    ///
    /// # Errors
    /// See [`ReadError`]. Cancel safe.
    pub async fn lease_read(&self) -> Result<LeaseRead, ReadError> {
        if self.inner.views.reentry_guard.is_caller() {
            return Err(ReadError::WithinStateMachine);
        }
        // Without this, a loop of shared reads would never yield.
        tokio::task::coop::consume_budget().await;
        if let Some(read) = self.inner.views.lease.get() {
            return Ok(read);
        }
        self.try_request(|reply| Command::LeaseRead { reply }, ReadError::Overloaded, ReadError::Stopped)
            .await
    }

    /// Confirms with a quorum that this server is still the leader. Unlike [`Raft::linearizable_read`] it
    /// does not wait for the state machine.
    ///
    /// # Errors
    /// See [`ReadError`]. Cancel safe.
    pub async fn verify_leader(&self) -> Result<(), ReadError> {
        self.try_request(|reply| Command::Verify { reply }, ReadError::Overloaded, ReadError::Stopped).await
    }
}

/// # Create a cluster
impl Raft {
    /// Writes the first configuration of a new cluster. Call it on one server; the other members receive it. The first
    /// election then waits for every voter, because an empty one cannot be told from one that has lost its disk.
    ///
    /// Calling it on several servers with the same members also creates one cluster, and a quorum of those is enough.
    /// Different members may create several clusters, whose servers reject each other and report
    /// [`Observation::OtherCluster`]. A server's data must be cleared before it can join another cluster.
    ///
    /// # Errors
    /// See [`BootstrapError`]. Dropping the future does not undo the call.
    pub async fn bootstrap(&self, configuration: Configuration) -> Result<(), BootstrapError> {
        self.request(|reply| Command::Bootstrap { configuration, reply })
            .await
            .unwrap_or(Err(BootstrapError::Stopped))
    }

    /// Whether this server has a term, a log or a snapshot: it was bootstrapped, or joined a cluster.
    #[must_use]
    pub fn has_state(&self) -> bool {
        let metrics = self.inner.views.metrics.newest();
        metrics.term.0 > 0 || metrics.last.index.0 > 0
    }
}

/// # Follow this server
impl Raft {
    /// This server's id.
    #[must_use]
    pub fn id(&self) -> &ServerId {
        &self.inner.me.id
    }

    /// The address at which other servers reach this one.
    #[must_use]
    pub fn address(&self) -> &ServerAddress {
        &self.inner.me.address
    }

    /// Returns a stream of leadership changes, starting with the current state.
    #[must_use]
    pub fn leadership(&self) -> LeadershipWatch {
        LeadershipWatch::new(self.inner.views.leadership.clone())
    }

    /// Watches this server's state. Updates are at least 20 ms apart, except that changes of role, leader and
    /// configuration are published immediately, before the call that caused them returns.
    ///
    /// Holding a borrow does not block the server or other callers of this method. Only the same receiver and
    /// its clones get no updates meanwhile.
    #[must_use]
    pub fn metrics(&self) -> watch::Receiver<Arc<Metrics>> {
        self.inner.views.metrics.watch(Interest::Everything)
    }

    /// Like [`Raft::metrics`], but not woken by heartbeats or writes. It is updated when the role, term, leader, readiness or
    /// configuration changes, and for a storage failure, quarantine, fence, conflict or restore. The other fields may be old.
    #[must_use]
    pub fn status_changes(&self) -> watch::Receiver<Arc<Metrics>> {
        self.inner.views.metrics.watch(Interest::Status)
    }

    /// Returns the latest value of [`Raft::metrics`]. This is much cheaper than subscribing to read it once.
    #[must_use]
    pub fn current_metrics(&self) -> Arc<Metrics> {
        self.inner.views.metrics.newest()
    }

    /// Returns this server's statistics, under the names used by hashicorp/raft.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let stopped = *self.inner.stopped.borrow();
        Stats::new(&self.inner.views.metrics.newest(), self.id(), self.now(), stopped)
    }

    /// Subscribes to this server's future events that pass `filter`. An observer that is 256 observations
    /// behind loses the oldest and can query how many; the server never waits for it.
    #[must_use]
    pub fn observe(&self, filter: impl FnMut(&Observation) -> bool + Send + 'static) -> Observer {
        self.inner.views.observations.observe(Box::new(filter))
    }

    /// Returns the executor, which has this server's clock and its recorder for metrics.
    #[must_use]
    pub fn executor(&self) -> &Executor {
        &self.inner.executor
    }

    /// Returns the current time of this server's clock, which the times in its [`Metrics`] also use.
    #[must_use]
    pub fn now(&self) -> Time {
        self.inner.executor.clock().now()
    }
}

/// # Transfer leadership and stop
impl Raft {
    /// Transfers leadership to a voter, by default the one with the longest log. Proposals wait during the
    /// transfer and then fail with the name of the new leader, or proceed if this server remains the leader.
    ///
    /// # Errors
    /// See [`TransferError`]. Dropping the future does not undo the call.
    pub async fn transfer_leadership(&self, to: Option<ServerId>) -> Result<(), TransferError> {
        let transfer = self.request(|reply| Command::Transfer { to, reply });
        transfer.await.unwrap_or(Err(TransferError::Stopped))
    }

    /// Prepares a [shutdown](Raft::shutdown) that fails no request. From now on, [`Raft::propose_to_leader`],
    /// [`Raft::call_leader`] and [`Raft::linearizable_read`] fail as stopped. Resolves when those that began earlier have
    /// returned, so give it a timeout. Dropping the future does not undo the call.
    pub async fn drain(&self) {
        self.inner.outstanding.drain().await;
    }

    /// Stops the server without a leadership transfer; call [`Raft::transfer_leadership`] first for a
    /// graceful shutdown. Resolves when all its tasks have exited, or after five seconds if the disk or the
    /// state machine hangs. Pending requests fail as stopped. The stores are released by then and can be
    /// reopened. May be called more than once. Dropping the future does not undo the call.
    pub async fn shutdown(&self) {
        self.inner.stop.cancel();
        let mut stopped = self.inner.stopped.clone();
        let _ = stopped.wait_for(|stopped| *stopped).await;
        self.inner.views.metrics.wait_until_visible().await;
    }
}

/// # Change settings
impl Raft {
    /// Returns the current values of the reloadable settings.
    #[must_use]
    pub fn reloadable_config(&self) -> ReloadableConfig {
        self.inner.views.reloadable.borrow().clone()
    }

    /// Changes settings without a restart, until the process exits. The election timeout cannot be changed
    /// while [`Config::lease_reads`](crate::Config::lease_reads) is on.
    ///
    /// # Errors
    /// See [`ReloadError`]. Dropping the future does not undo the call.
    pub async fn reload_config(&self, config: ReloadableConfig) -> Result<(), ReloadError> {
        let reload = self.request(|reply| Command::Reload { config, reply });
        Ok(reload.await.map_err(|_| ReloadError::Stopped)??)
    }

    /// Returns [`Config::apply_stall_limit`](crate::Config::apply_stall_limit) as it applies now.
    #[must_use]
    pub fn apply_stall_limit(&self) -> Option<Duration> {
        Some(self.inner.apply_stall_limit?.max(self.reloadable_config().election_timeout))
    }

    /// Returns how the snapshot thresholds apply now.
    #[must_use]
    pub fn snapshot_schedule(&self) -> SnapshotSchedule {
        let config = self.reloadable_config();
        let implied = SnapshotSchedule::implied(config.snapshot_threshold, config.snapshot_threshold_bytes);
        self.inner.chosen_schedule.unwrap_or(implied)
    }
}

/// # Take snapshots
impl Raft {
    /// Takes a snapshot of everything applied so far, and compacts the log.
    ///
    /// # Errors
    /// See [`SnapshotError`]. Dropping the future does not undo the call.
    pub async fn snapshot(&self) -> Result<SnapshotMeta, SnapshotError> {
        if self.inner.views.reentry_guard.is_caller() {
            return Err(SnapshotError::StateMachineBusy);
        }
        self.request(|reply| Command::Snapshot { reply }).await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Discards the log up to the newest snapshot, including the [trailing entries](crate::Config::trailing_logs). A
    /// follower that needs one of them gets the snapshot, so it does not apply old commands with newer code.
    ///
    /// Does nothing on a server that has stopped.
    pub async fn compact_log(&self) {
        let _ = self.request(|reply| Command::Compact { reply }).await;
    }

    /// Opens a stored snapshot for reading from blocking code: one that [`Raft::snapshot`] returned, or the
    /// newest, whose last entry is in the [`Metrics`]. It stays readable even if the store removes it. Cancel
    /// safe.
    ///
    /// # Errors
    /// The snapshot was removed or cannot be read, or the server has stopped. Nothing was changed.
    pub async fn open_snapshot(&self, last: EntryId) -> Result<(SnapshotMeta, SnapshotState), StorageError> {
        let failed = |error: Box<dyn std::error::Error + Send + Sync>| {
            StorageError::io("open", "a snapshot", std::io::Error::other(error))
        };
        let snapshots =
            self.inner.snapshots.upgrade().ok_or_else(|| failed("the server has stopped".into()))?;
        let open = tokio::task::spawn_blocking(move || snapshots.open(last)).await;
        open.unwrap_or_else(|error| Err(failed(error.into())))
    }
}

impl Raft {
    /// Queues a request, waiting for capacity.
    pub(super) async fn request<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, NoReply> {
        let (sender, receiver) = oneshot::channel();
        self.inner.commands.send(command(sender)).await.map_err(|_| NoReply::Unsent)?;
        let result = receiver.await.map_err(|_| NoReply::Dropped);
        self.inner.views.metrics.wait_until_visible().await;
        result
    }

    /// Delays an error until the metrics show its cause, such as lost leadership or a shutdown.
    pub(super) async fn sync_metrics_on_error<T, E>(&self, result: Result<T, E>) -> Result<T, E> {
        if result.is_err() {
            self.inner.views.metrics.wait_until_visible().await;
        }
        result
    }

    /// Queues a request, or fails immediately if the queue is full.
    async fn try_request<T, E>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T, E>>) -> Command,
        full: E,
        stopped: E,
    ) -> Result<T, E> {
        let (sender, receiver) = oneshot::channel();
        match self.inner.commands.try_send(command(sender)) {
            Ok(()) => self.sync_metrics_on_error(receiver.await.unwrap_or(Err(stopped))).await,
            Err(mpsc::error::TrySendError::Full(_)) => Err(full),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(stopped),
        }
    }
}

impl fmt::Debug for Raft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Raft").field("id", &self.inner.me.id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::sync::oneshot;

    use super::{Command, Raft};
    use crate::core::Entry;
    use crate::storage::{MemoryLog, MemorySnapshots};
    use crate::transport::MemoryNetwork;
    use crate::{SnapshotWriter, StateMachine};

    struct Stateless;

    impl StateMachine for Stateless {
        fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
            vec![Bytes::new(); commands.len()]
        }

        fn snapshot(&self) -> SnapshotWriter {
            Box::new(|_| Ok(()))
        }

        fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn request_that_races_with_shutdown_completes() {
        let builder = Raft::builder("a", Stateless).log_store(MemoryLog::new());
        let builder = builder.snapshots(MemorySnapshots::default());
        let raft = builder.transport(MemoryNetwork::new().transport("a:1")).start().await.unwrap();
        // Every send reserves a slot and then fills it. Here the queue closes in between.
        let slot = raft.inner.commands.reserve().await.unwrap();
        raft.inner.stop.cancel();
        raft.inner.commands.closed().await;
        let (reply, response) = oneshot::channel();
        slot.send(Command::Read { reply });

        let response = tokio::time::timeout(Duration::from_secs(60), response).await;
        assert!(response.is_ok(), "the caller is still waiting");
    }
}
