//! An embedding application may hold borrowed metrics, write during a leadership transfer, and call the server from its
//! state machine. None of this blocks the server, and the metrics reflect every call that has returned.

use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use raft::core::Entry;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{
    Config, Configuration, Executor, Leadership, ProposeError, Raft, ReadError, Role, Server, SnapshotError,
    SnapshotWriter, StateMachine, TransferError,
};
use tokio::runtime::Handle;

use crate::cluster_support::{Cluster, Journal, address, lines};

/// Ends a test that hangs; nothing is expected to take that long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Leaves the test from a thread of its own, for a runtime that stands still ends nothing.
fn watchdog(what: &'static str) -> std::sync::mpsc::Sender<()> {
    let (alive, dead) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        if dead.recv_timeout(PATIENCE) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            eprintln!("{what} never ended");
            std::process::exit(1);
        }
    });
    alive
}

async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("{what} never ended"))
}

async fn alone(executor: Executor) -> Raft {
    alone_with(Journal::default(), executor, Config::default()).await
}

async fn alone_with(machine: impl StateMachine, executor: Executor, config: Config) -> Raft {
    let raft = Raft::builder("a", machine)
        .config(config)
        .log_store(MemoryLog::new())
        .snapshots(MemorySnapshots::default())
        .transport(MemoryNetwork::new().transport(address("a")))
        .executor(executor)
        .seed(1)
        .start()
        .await
        .unwrap();
    let one = Configuration::new(vec![Server::voter("a", address("a"))]);
    raft.bootstrap(one).await.unwrap();
    raft.metrics().wait_for(|metrics| metrics.ready).await.unwrap();
    raft
}

/// Checks that neither calls nor other watchers block while metrics are borrowed.
async fn holds_nothing_up(raft: Raft) {
    let _alive = watchdog("a call while metrics are borrowed");
    let (first, second) = (raft.metrics(), raft.metrics());
    let (mut kept, mut leadership) = (raft.metrics(), raft.leadership());
    assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
    let (seen, seen_too) = (first.borrow(), second.borrow());
    for _ in 0..10 {
        raft.propose("x").await.unwrap();
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    assert!(seen.last.index.0 <= 3 && seen_too.last.index.0 <= 3, "what was borrowed stays as it was");
    kept.wait_for(|metrics| metrics.applied_index.0 >= 12).await.unwrap();
    assert!(raft.metrics().borrow().last > seen.last, "and who looks again sees the newest");
    raft.linearizable_read().await.unwrap();
    raft.reload_config(raft.reloadable_config()).await.unwrap();
    raft.snapshot().await.unwrap();
    let index = raft.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    assert_eq!((kept.borrow().configuration_index, raft.configuration().index), (index, index));
    assert_eq!(raft.transfer_leadership(None).await, Err(TransferError::InvalidTarget));
    raft.shutdown().await;
    assert_eq!(kept.borrow().role, Role::Follower);
    assert!(leadership.next().await.is_none_or(|seen| seen == Leadership::Follower { leader: None }));
    drop((seen, seen_too));
    let mut first = first;
    first.wait_for(|metrics| metrics.role == Role::Follower).await.unwrap();
    while first.changed().await.is_ok() {}
}

#[tokio::test]
async fn borrowed_metrics_do_not_block() {
    holds_nothing_up(alone(Executor::threads()).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn borrowed_metrics_do_not_block_multi_threaded() {
    holds_nothing_up(alone(Executor::threads()).await).await;
}

#[tokio::test(start_paused = true)]
async fn borrowed_metrics_do_not_block_with_paused_clock() {
    holds_nothing_up(alone(Executor::tasks(|_| Duration::ZERO)).await).await;
}

#[tokio::test]
async fn completed_transfer_is_visible_in_metrics() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for _ in 0..20 {
        let old = cluster.leader().await.raft.clone();
        let (mut kept, mut leadership) = (old.metrics(), old.leadership());
        kept.mark_unchanged();
        assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
        if old.transfer_leadership(None).await.is_ok() {
            assert_ne!(kept.borrow().role, Role::Leader);
            assert_ne!(old.metrics().borrow().role, Role::Leader);
            assert!(!matches!(old.leadership().next().await, Some(Leadership::Leader { .. })));
            assert!(matches!(leadership.next().await, Some(Leadership::Follower { .. })));
        }
    }
}

#[tokio::test]
async fn not_leader_error_is_visible_in_metrics() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let old = cluster.leader().await;
    let kept = old.raft.metrics();
    cluster.network.isolate(address(old.id));
    while !matches!(old.raft.verify_leader().await, Err(ReadError::NotLeader { .. })) {}
    assert_ne!(kept.borrow().role, Role::Leader);
    assert!(matches!(old.raft.propose("x").await, Err(ProposeError::NotLeader { .. })));
}

#[tokio::test]
async fn stopped_server_reports_follower_role() {
    let raft = alone(Executor::threads()).await;
    let (mut kept, mut leadership) = (raft.metrics(), raft.leadership());
    assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
    raft.shutdown().await;
    for metrics in [kept.borrow().clone(), raft.metrics().borrow().clone()] {
        assert_eq!((metrics.role, metrics.ready, &metrics.leader), (Role::Follower, false, &None));
    }
    assert_eq!(raft.stats().role, Role::Follower);
    assert_eq!(raft.leadership().next().await, None);
    while let Some(seen) = leadership.next().await {
        assert_eq!(seen, Leadership::Follower { leader: None });
    }
    assert!(
        kept.wait_for(|metrics| metrics.role == Role::Leader).await.is_err(),
        "a stopped server became leader"
    );
}

/// The target is isolated, so the transfer times out.
#[tokio::test]
async fn proposals_wait_out_failed_transfer() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    let heir = cluster.nodes.iter().find(|node| node.id != leader.id).unwrap();
    cluster.network.isolate(address(heir.id));
    let raft = &leader.raft;
    let transfer = raft.transfer_leadership(Some(heir.id.into()));
    let writes = async {
        let first = raft.propose("first");
        let (first, placed, barrier) = tokio::join!(first, raft.submit("second"), raft.barrier());
        (first, placed.expect("the leader should stay").applied().await, barrier)
    };
    let (transfer, (first, second, barrier)) =
        in_time("the transfer and the writes", async { tokio::join!(transfer, writes) }).await;
    assert_eq!(transfer, Err(TransferError::Failed));
    let ids = [
        first.expect("the leader should stay").id,
        second.expect("the leader should stay").id,
        barrier.expect("the leader should stay"),
    ];
    assert!(ids.is_sorted(), "{ids:?}");
    assert_eq!(lines(leader), ["first", "second"]);
}

#[tokio::test]
async fn proposal_during_transfer_is_redirected_to_target() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for number in 0..20 {
        let old = cluster.leader().await;
        let heir = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
        let transfer = old.raft.transfer_leadership(Some(heir.id.into()));
        let write = old.raft.propose(number.to_string());
        let (transfer, write) =
            in_time("the transfer and the write", async { tokio::join!(transfer, write) }).await;
        if transfer.is_ok() {
            let Err(ProposeError::NotLeader { leader: Some(leader) }) = write else { panic!("{write:?}") };
            assert_eq!(leader.id, heir.id.into());
        }
    }
}

type Answers = (
    Result<(), ProposeError>,
    Result<(), ProposeError>,
    Result<(), ReadError>,
    Result<(), ReadError>,
    Result<(), SnapshotError>,
);

/// Makes every call that waits for the state machine.
async fn ask(raft: Raft) -> Answers {
    tokio::join!(
        async { raft.propose("more").await.map(drop) },
        async { raft.barrier().await.map(drop) },
        async { raft.linearizable_read().await.map(drop) },
        async { raft.lease_read().await.map(drop) },
        async { raft.snapshot().await.map(drop) },
    )
}

/// Calls its own server while applying the command `ask`, and waits for the results.
#[derive(Clone, Default)]
struct Asking {
    server: Arc<OnceLock<(Raft, Handle)>>,
    /// Whether the calls are made from a separate task.
    elsewhere: bool,
    answers: Arc<Mutex<Option<Answers>>>,
}

impl StateMachine for Asking {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        if commands.iter().any(|command| command.data == "ask") {
            let (raft, runtime) = self.server.get().unwrap().clone();
            let answers = if self.elsewhere {
                let (sender, answers) = std::sync::mpsc::channel();
                runtime.spawn(async move { sender.send(ask(raft).await) });
                answers.recv().unwrap()
            } else {
                let placed = runtime.block_on(raft.submit("later")).unwrap();
                assert_eq!(runtime.block_on(placed.applied()), Err(ProposeError::OutcomeUnknown));
                runtime.block_on(ask(raft))
            };
            *self.answers.lock().unwrap() = Some(answers);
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

async fn answers_to(machine: Asking, config: Config) -> Answers {
    let raft = alone_with(machine.clone(), Executor::threads(), config).await;
    assert!(machine.server.set((raft.clone(), Handle::current())).is_ok());
    in_time("the reentrant command", raft.propose("ask")).await.unwrap();
    in_time("the next command", raft.propose("x")).await.expect("the server should keep accepting commands");
    raft.shutdown().await;
    let answers = machine.answers.lock().unwrap().take();
    answers.unwrap()
}

#[tokio::test]
async fn reentrant_calls_from_state_machine_are_rejected() {
    let answers =
        answers_to(Asking::default(), Config { apply_stall_limit: None, ..Config::default() }).await;
    assert_eq!(
        (answers.0, answers.1),
        (Err(ProposeError::WithinStateMachine), Err(ProposeError::WithinStateMachine))
    );
    assert_eq!(
        (answers.2, answers.3),
        (Err(ReadError::WithinStateMachine), Err(ReadError::WithinStateMachine))
    );
    assert!(matches!(answers.4, Err(SnapshotError::StateMachineBusy)), "{:?}", answers.4);
}

#[tokio::test]
async fn reentrant_calls_via_task_do_not_deadlock() {
    let machine = Asking { elsewhere: true, ..Asking::default() };
    let answers =
        answers_to(machine, Config { apply_stall_limit: Some(Duration::ZERO), ..Config::default() }).await;
    assert_eq!(
        (answers.0, answers.1),
        (Err(ProposeError::OutcomeUnknown), Err(ProposeError::OutcomeUnknown))
    );
    assert_eq!((answers.2, answers.3), (Err(ReadError::Unconfirmed), Err(ReadError::Unconfirmed)));
    assert!(matches!(answers.4, Err(SnapshotError::StateMachineBusy)), "{:?}", answers.4);
}
