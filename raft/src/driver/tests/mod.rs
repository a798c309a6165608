//! Tests that call the actor without its event loop, for states that a running server passes too quickly.

mod applying;
mod compaction;
mod observe;
mod repair;
mod requests;
mod snapshots;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::executor::Jobs;
use super::reads::Reader;
use super::resume::StorageInfo;
use super::state::restore::{PendingRestore, Stage};
use super::state::snapshots::{InboundTransfer, SnapshotWaiter};
use super::state::{Actor, Parts};
use crate::core::{
    Effect, Entry, EntryKind, HardState, Input, Peer, Persisted, RaftCore, Request, RequestId, Response,
    SnapshotMeta,
};
use crate::state_machine::persistence::Persistence;
use crate::storage::{MemoryLog, MemorySnapshots, StorageError};
use crate::transport::{MemoryNetwork, Responder};
use crate::{
    Clock, ClusterId, Config, Configuration, EntryId, Executor, Incarnation, LogIndex, Server,
    SnapshotSchedule, SnapshotWriter, StateMachine, Term, Time,
};

const CLUSTER: ClusterId = ClusterId::bootstrapped(0x1234_5678_9abc_def0);
/// The snapshot from which each server starts.
const BASE: EntryId = EntryId::new(2, 256);

type Change = fn(&mut Actor);

#[derive(Default)]
struct Machine {
    /// By how much each batch advances the paused clock.
    batch_time: Option<Duration>,
}

impl StateMachine for Machine {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        if let Some(time) = self.batch_time {
            let _ = pin!(tokio::time::advance(time)).poll(&mut Context::from_waker(Waker::noop()));
        }
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

/// One of the voters a to d, without a leader. Its snapshot thresholds are 16 entries, and the bytes of 64.
#[derive(Default)]
struct Setup {
    rank: usize,
    state_bytes: u64,
    has_threads: bool,
    machine: Machine,
}

impl Setup {
    fn start(self) -> Actor {
        let config = Config {
            snapshot_threshold: 16,
            snapshot_threshold_bytes: 6400,
            snapshot_interval: Duration::ZERO,
            trailing_logs: 0,
            ..Config::default()
        };
        let persisted = Persisted {
            hard_state: HardState { term: BASE.term, ..HardState::default() },
            snapshot: Some(SnapshotMeta { size: self.state_bytes, ..meta(BASE) }),
            base: BASE,
            ..Persisted::default()
        };
        let id = ["a", "b", "c", "d"][self.rank];
        let mut core =
            RaftCore::restore(peer(id), &config, 1, Time::ZERO, persisted, &mut Vec::new()).unwrap();
        core.set_snapshot_schedule(Some(SnapshotSchedule::Adaptive));
        let executor =
            if self.has_threads { Executor::threads() } else { Executor::tasks(|_| Duration::ZERO) };
        let (persistence, promise) = (Persistence::Memory, Duration::ZERO);
        let parts = Parts {
            log_store: Box::new(MemoryLog::new()),
            state_machine: Box::new(self.machine),
            storage: StorageInfo { persistence, promise, reader: None, header: None },
            snapshots: Arc::new(MemorySnapshots::default()),
            transport: Arc::new(MemoryNetwork::new().transport(id)),
            jobs: Jobs::new(executor.with_clock(Clock::new(|| Time::ZERO))),
        };
        Actor::new(core, config, 1, parts).unwrap().0
    }
}

fn actor() -> Actor {
    Setup::default().start()
}

fn actor_after(changes: &[Change]) -> Actor {
    let mut actor = actor();
    changes.iter().for_each(|change| change(&mut actor));
    actor
}

fn peer(id: &str) -> Peer {
    Peer::new(id, id)
}

fn voters(ids: &[&str]) -> Configuration {
    Configuration::new(ids.iter().map(|id| Server::voter(*id, *id)).collect())
}

fn meta(last: EntryId) -> SnapshotMeta {
    let configuration = voters(&["a", "b", "c", "d"]).with_raw_cluster_id(CLUSTER.0);
    SnapshotMeta { last, configuration, configuration_index: LogIndex(1), size: 0, annex: Default::default() }
}

const fn after_base(count: u64) -> EntryId {
    EntryId::new(BASE.term.0, BASE.index.0 + count)
}

fn disk_error() -> StorageError {
    StorageError::io("write", "a file", io::Error::other("injected"))
}

/// Lets the jobs on a paused runtime finish.
async fn run_jobs() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// Confirms the core's writes, grants its requests for votes if `is_elected`, and drops its other effects.
fn settle(actor: &mut Actor, is_elected: bool) {
    let (granted, incarnation) = (true, Incarnation::BOOTSTRAP);
    while !actor.effects.is_empty() {
        match actor.effects.remove(0) {
            Effect::Persist(write) => actor.step(Input::Persisted { through: write.id }),
            Effect::Send { to, sequence, request, .. } if is_elected => {
                let response = match request {
                    Request::PreVote { term, .. } => {
                        Response::PreVote { term, granted, incarnation, is_empty: false }
                    }
                    Request::Vote { term, .. } => Response::Vote { term, granted, incarnation },
                    _ => continue,
                };
                actor.step(Input::Response { from: to.id, sequence, response });
            }
            _ => {}
        }
    }
}

fn campaign(actor: &mut Actor, is_elected: bool) {
    actor.now = actor.core.next_wake().max(actor.now + Duration::from_millis(800));
    actor.step(Input::Tick);
    settle(actor, is_elected);
}

fn receive(actor: &mut Actor, request: Request) {
    actor.on_request(peer("leader"), request, None, Responder::new().0);
    settle(actor, false);
}

/// Commits commands whose entries take 100 bytes, and appends one more.
fn commit(actor: &mut Actor, count: u64) {
    let data = Bytes::from(vec![0; 100 - Entry::new(BASE, EntryKind::Command, Bytes::new()).size()]);
    let entries =
        (1..=count + 1).map(|n| Entry::new(after_base(n), EntryKind::Command, data.clone())).collect();
    receive(actor, Request::Append { term: BASE.term, prev: BASE, entries, commit: after_base(count).index });
}

fn set_applied(actor: &mut Actor, count: u64) {
    let index = after_base(count).index;
    actor.feed.set_dispatched(index);
    actor.step(Input::Applied { index });
}

const COMMITTED: Change = |it| commit(it, 2);
const APPLIED: Change = |it| {
    commit(it, 2);
    set_applied(it, 2);
};
const EVICTED: Change = |it| {
    APPLIED(it);
    it.core.evict_applied();
    it.step(Input::Tick);
    settle(it, false);
};
const BUSY: Change = |it| it.feed.begin(None);
const FAILED: Change = |it| it.on_storage_failed(&disk_error());
const CHECKPOINTS: Change = |it| it.has_checkpoints = true;
const TAKING: Change = |it| it.snapshot_tasks.is_taking = true;
const RECEIVING: Change = |it| {
    it.snapshot_tasks.receiving =
        Some(InboundTransfer { term: BASE.term, cancel_token: CancellationToken::new() });
};
const STORING_BACKUP: Change = |it| {
    let (request, last) = (RequestId(1), after_base(9));
    it.pending_restore =
        Some(PendingRestore { request, last, decision: Default::default(), stage: Stage::Job });
};
const ROLLED_BACK: Change = |it| {
    let (term, prev) = (Term(3), EntryId::new(3, 20));
    receive(it, Request::Append { term, prev, entries: Vec::new(), commit: prev.index });
    receive(it, Request::InstallSnapshot { term, meta: meta(EntryId::new(1, 10)) });
};
const RESTORE_WAITS: Change = |it| it.feed.queue_restore(meta(BASE));
const REWRITE_WAITS: Change = |it| _ = it.request_rewrite();
const READ_WAITS: Change = |it| it.reads.wait(BASE.index, Reader::Index(oneshot::channel().0));
const CHECKPOINT_WAITS: Change = |it| it.snapshot_tasks.checkpoint_reply = Some(oneshot::channel().0);
const SNAPSHOT_WAITS: Change = |it| {
    it.snapshot_tasks.waiters.push(SnapshotWaiter { min_index: BASE.index, reply: oneshot::channel().0 });
};
