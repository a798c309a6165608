//! The `Raft` handle and the tasks behind it: one actor that owns the core, a disk thread, an apply thread.
//!
//! The actor is the only place where the core is stepped. Everything else reaches it through three bounded
//! queues: what clients ask, what the transport brings, what disk and state machine report. This is the only
//! part of the crate that reads a clock or starts tasks.
#![allow(clippy::disallowed_methods, reason = "the driver is where clock, tasks and threads belong")]

mod actor;
mod apply;
mod batches;
mod builder;
mod disk;
mod due;
mod executor;
mod log_age;
mod members;
mod metrics;
mod observe;
mod proposals;
mod queues;
mod reads;
mod requests;
mod restores;
mod resume;
mod snapshots;
mod stats;
mod strangers;
mod weak;

use std::fmt;
use std::sync::{Arc, Weak};

use raft_types::{Clock, Configuration, EntryId, LogIndex, ServerAddress, ServerId, Time};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::config::ReloadableConfig;
use crate::core::{Peer, SnapshotMeta};
use crate::error::{BootstrapError, ReadError, ReloadError, SnapshotError, TransferError};
use crate::storage::{SnapshotStore, StorageError};
use crate::transport::SnapshotState;

pub use self::metrics::{Leadership, LeadershipWatch, Metrics, PeerMetrics};
pub use self::observe::observers::{Observation, Observer};
pub use builder::RaftBuilder;
pub use executor::{Executor, Operation};
pub use members::ConfigurationState;
pub use proposals::{Applied, Proposed};
pub use stats::Stats;
pub use weak::WeakRaft;

pub(crate) use strangers::shown;

use self::observe::views::Views;
use queues::{Command, NoAnswer};

/// Requests of other servers that may wait before the core.
const INBOX: usize = 1024;

/// One server of a cluster. A handle: cheap to clone, usable from any task; the server stops when the last
/// one is dropped or [`Raft::shutdown`] is called. A [`WeakRaft`] does not count.
#[derive(Clone)]
pub struct Raft {
    inner: Arc<Inner>,
}

struct Inner {
    me: Peer,
    command_bytes_max: usize,
    /// Gone once the server has stopped, so that its directory can be opened again.
    snapshots: Weak<dyn SnapshotStore>,
    commands: mpsc::Sender<Command>,
    /// Commands that may wait in batches.
    batched: Arc<Semaphore>,
    batch_max: usize,
    /// The bytes of a batch that are appended at once.
    piece_bytes: usize,
    clock: Clock,
    views: Views,
    stop: CancellationToken,
    stopped: watch::Receiver<bool>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Permission to read the state machine, see [`Raft::lease_read`].
#[derive(Clone, Debug)]
pub struct LeaseRead {
    /// The state machine has applied everything up to here.
    pub index: LogIndex,
    lease: Option<Lease>,
}

/// By what it may be read, and by which clock.
#[derive(Clone, Debug)]
struct Lease {
    since: Time,
    until: Time,
    clock: Clock,
}

impl LeaseRead {
    /// Whether the lease still holds; to be asked after the state was read, for the process may have been
    /// paused in between or the machine suspended. Good for the reads that began before [`Raft::lease_read`]
    /// was called: leadership may have been handed over since, so a later read needs a permission of its own.
    ///
    /// A clock that shows less than when the permission was given went back, and the lease does not hold.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| (lease.since..lease.until).contains(&lease.clock.now()))
    }
}

impl Raft {
    /// This server's id.
    #[must_use]
    pub fn id(&self) -> &ServerId {
        &self.inner.me.id
    }

    /// The address under which the others reach this server.
    #[must_use]
    pub fn address(&self) -> &ServerAddress {
        &self.inner.me.address
    }

    /// Writes the first configuration of a new cluster. Call it on one server; the other members receive it.
    ///
    /// Called on several servers with the same members, it makes one cluster too. Different members may make
    /// several clusters: their servers refuse each other, and say so ([`Observation::OtherCluster`]). One
    /// that is to join another cluster must be cleared first.
    ///
    /// # Errors
    /// See [`BootstrapError`]. Dropping the future does not undo the call.
    pub async fn bootstrap(&self, configuration: Configuration) -> Result<(), BootstrapError> {
        self.ask(|reply| Command::Bootstrap { configuration, reply })
            .await
            .unwrap_or(Err(BootstrapError::Stopped))
    }

    /// Whether this server has a term, a log or a snapshot: it was bootstrapped, or joined a cluster.
    #[must_use]
    pub fn has_state(&self) -> bool {
        let metrics = self.inner.views.metrics.newest();
        metrics.term.0 > 0 || metrics.last.index.0 > 0
    }

    /// After this, reads of this server's state machine see every command acknowledged before the call, on
    /// any server of the cluster, voter or not: the leader has a quorum confirm that it still leads; any
    /// other server asks the leader to do so for it, then waits until it has applied what the leader had
    /// committed. Reads so never go back, also where one client asks several servers. Writes nothing; costs
    /// one round trip on the leader, two elsewhere. Reads that wait share rounds, so many cost hardly more
    /// than one.
    ///
    /// On a server that does not lead this ends within two election timeouts, or once what was confirmed is
    /// applied.
    ///
    /// # Errors
    /// See [`ReadError`]; where the leader is of another implementation, only it can serve. Cancel safe.
    pub async fn linearizable_read(&self) -> Result<LogIndex, ReadError> {
        if self.inner.views.within.is_caller() {
            return Err(ReadError::WithinStateMachine);
        }
        self.ask_now(|reply| Command::Read { reply }, ReadError::Overloaded, ReadError::Stopped).await
    }

    /// Has a quorum confirm that this server leads now. Unlike [`Raft::linearizable_read`] it does not wait
    /// for the state machine.
    ///
    /// # Errors
    /// See [`ReadError`]. Cancel safe.
    pub async fn verify_leader(&self) -> Result<(), ReadError> {
        self.ask_now(|reply| Command::Verify { reply }, ReadError::Overloaded, ReadError::Stopped).await
    }

    /// The tunables that can be changed now, as they are.
    #[must_use]
    pub fn reloadable_config(&self) -> ReloadableConfig {
        self.inner.views.reloadable.borrow().clone()
    }

    /// Changes tunables without a restart. They last until the process ends. The election timeout stays as it
    /// is while [`Config::lease_reads`](crate::Config::lease_reads) is on.
    ///
    /// # Errors
    /// See [`ReloadError`]. Dropping the future does not undo the call.
    pub async fn reload_config(&self, config: ReloadableConfig) -> Result<(), ReloadError> {
        let reload = self.ask(|reply| Command::Reload { config, reply });
        Ok(reload.await.map_err(|_| ReloadError::Stopped)??)
    }

    /// Like [`Raft::linearizable_read`], but by lease where this server holds one
    /// ([`Config::lease_reads`](crate::Config::lease_reads)): no message is sent. Read the state, then ask
    /// [`LeaseRead::is_valid`]; if it says no, what was read may be stale: ask again.
    ///
    /// # Errors
    /// See [`ReadError`]. Cancel safe.
    pub async fn lease_read(&self) -> Result<LeaseRead, ReadError> {
        if self.inner.views.within.is_caller() {
            return Err(ReadError::WithinStateMachine);
        }
        self.ask_now(|reply| Command::LeaseRead { reply }, ReadError::Overloaded, ReadError::Stopped).await
    }

    /// Hands leadership to a voter, by default the one with the longest log. Proposals wait meanwhile, and
    /// are then told who leads; where this server leads on, it takes them.
    ///
    /// # Errors
    /// See [`TransferError`]. Dropping the future does not undo the call.
    pub async fn transfer_leadership(&self, to: Option<ServerId>) -> Result<(), TransferError> {
        let transfer = self.ask(|reply| Command::Transfer { to, reply });
        transfer.await.unwrap_or(Err(TransferError::Stopped))
    }

    /// Takes a snapshot of everything applied so far, and shortens the log behind it.
    ///
    /// # Errors
    /// See [`SnapshotError`]. Dropping the future does not undo the call.
    pub async fn snapshot(&self) -> Result<SnapshotMeta, SnapshotError> {
        if self.inner.views.within.is_caller() {
            return Err(SnapshotError::StateMachineBusy);
        }
        self.ask(|reply| Command::Snapshot { reply }).await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Opens a stored snapshot to read its state, from blocking code: the one that [`Raft::snapshot`]
    /// answered, or the newest, whose last entry the [`Metrics`] name. It can be read to its end even if it
    /// is no longer kept. Cancel safe.
    ///
    /// # Errors
    /// It is not kept any more, or cannot be read; or the server has stopped. Nothing was changed.
    pub async fn open_snapshot(&self, last: EntryId) -> Result<(SnapshotMeta, SnapshotState), StorageError> {
        let failed = |error: Box<dyn std::error::Error + Send + Sync>| {
            StorageError::io("open", "a snapshot", std::io::Error::other(error))
        };
        let snapshots =
            self.inner.snapshots.upgrade().ok_or_else(|| failed("the server has stopped".into()))?;
        let open = tokio::task::spawn_blocking(move || snapshots.open(last)).await;
        open.unwrap_or_else(|error| Err(failed(error.into())))
    }

    /// The present on the clock by which this server judges, and of the times in its [`Metrics`].
    #[must_use]
    pub fn now(&self) -> Time {
        self.inner.clock.now()
    }

    /// What this server knows and does; changes at least 20 ms apart, except for role, leader and
    /// configuration, which show at once, and before a call is answered that changed them.
    ///
    /// What is borrowed from it may be kept: the server goes on, and whoever calls this again sees the
    /// newest. Only the same receiver and its clones show nothing new meanwhile.
    #[must_use]
    pub fn metrics(&self) -> watch::Receiver<Arc<Metrics>> {
        self.inner.views.metrics.watch()
    }

    /// This server's figures, under the names that hashicorp/raft gives them.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let stopped = *self.inner.stopped.borrow();
        Stats::new(&self.inner.views.metrics.newest(), self.id(), self.now(), stopped)
    }

    /// What happens from now on in this server, as far as `filter` lets it pass. An observer that is 256
    /// observations behind misses the oldest and is told how many; the server never waits for it.
    #[must_use]
    pub fn observe(&self, filter: impl FnMut(&Observation) -> bool + Send + 'static) -> Observer {
        self.inner.views.observations.observe(Box::new(filter))
    }

    /// Whether this server leads, as a stream whose first item is the present.
    #[must_use]
    pub fn leadership(&self) -> LeadershipWatch {
        LeadershipWatch::new(self.inner.views.leadership.clone())
    }

    /// Stops the server: not gracefully, see [`Raft::transfer_leadership`] for that. Resolves when all its
    /// tasks have ended, or after five seconds when disk or state machine do not return; what clients still
    /// wait for ends as stopped. The stores are free by then, and can be opened again. May be called more
    /// than once. Dropping the future does not undo the call.
    pub async fn shutdown(&self) {
        self.inner.stop.cancel();
        let mut stopped = self.inner.stopped.clone();
        let _ = stopped.wait_for(|stopped| *stopped).await;
        self.inner.views.metrics.shown().await;
    }

    /// Queues a request, waiting for room.
    async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Result<T, NoAnswer> {
        let (sender, receiver) = oneshot::channel();
        self.inner.commands.send(command(sender)).await.map_err(|_| NoAnswer::Unsent)?;
        let answer = receiver.await.map_err(|_| NoAnswer::Unanswered);
        self.inner.views.metrics.shown().await;
        answer
    }

    /// Who is told that this server does not lead, or has stopped, finds it so.
    async fn answer<T, E>(&self, answer: Result<T, E>) -> Result<T, E> {
        if answer.is_err() {
            self.inner.views.metrics.shown().await;
        }
        answer
    }

    /// Queues a request, or fails at once if there is no room.
    async fn ask_now<T, E>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T, E>>) -> Command,
        full: E,
        stopped: E,
    ) -> Result<T, E> {
        let (sender, receiver) = oneshot::channel();
        match self.inner.commands.try_send(command(sender)) {
            Ok(()) => self.answer(receiver.await.unwrap_or(Err(stopped))).await,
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
