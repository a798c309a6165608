//! An embedding application may hold borrowed metrics, write during a leadership transfer, and call the server from its
//! state machine. None of this blocks the server, and the metrics reflect every call that has returned.

use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use raft::core::Entry;
use raft::{
    Config, Leadership, ProposeError, Raft, ReadError, Role, SnapshotError, SnapshotWriter, StateMachine,
    TransferError,
};
use tokio::runtime::Handle;

use crate::support::{
    Cluster, CommandRecorder, TIMEOUT, address, memory_builder, no_elections, start_single, with_timeout,
};

/// Exits the process after [`TIMEOUT`] unless the result is dropped. Uses a thread, because timers do not fire on a
/// blocked runtime.
fn watchdog(what: &'static str) -> std::sync::mpsc::Sender<()> {
    let (guard, dropped) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        if dropped.recv_timeout(TIMEOUT) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            eprintln!("timed out waiting for {what}");
            std::process::exit(1);
        }
    });
    guard
}

async fn start() -> Raft {
    start_single(memory_builder("a", CommandRecorder::default())).await
}

/// Checks that neither calls nor other subscribers block while metrics are borrowed.
async fn assert_borrow_does_not_block() {
    let raft = start().await;
    let _watchdog = watchdog("a call while metrics are borrowed");
    let (first, second) = (raft.metrics(), raft.metrics());
    let (mut watch, mut leadership) = (raft.metrics(), raft.leadership());
    assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
    let (borrowed, also_borrowed) = (first.borrow(), second.borrow());
    for _ in 0..10 {
        raft.propose("x").await.unwrap();
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    assert!(borrowed.last.index.0 <= 3 && also_borrowed.last.index.0 <= 3, "borrowed metrics changed");
    watch.wait_for(|metrics| metrics.applied_index.0 >= 12).await.unwrap();
    assert!(raft.metrics().borrow().last > borrowed.last, "a new subscriber should see the latest metrics");
    raft.linearizable_read().await.unwrap();
    raft.reload_config(raft.reloadable_config()).await.unwrap();
    raft.snapshot().await.unwrap();
    let index = raft.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    assert_eq!((watch.borrow().configuration_index, raft.configuration().index), (index, index));
    assert_eq!(raft.transfer_leadership(None).await, Err(TransferError::InvalidTarget));
    raft.shutdown().await;
    assert_eq!(watch.borrow().role, Role::Follower);
    assert!(leadership.next().await.is_none_or(|change| change == Leadership::Follower { leader: None }));
    drop((borrowed, also_borrowed));
    let mut first = first;
    first.wait_for(|metrics| metrics.role == Role::Follower).await.unwrap();
    while first.changed().await.is_ok() {}
}

#[tokio::test]
async fn borrowed_metrics_do_not_block() {
    assert_borrow_does_not_block().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn borrowed_metrics_do_not_block_multi_threaded() {
    assert_borrow_does_not_block().await;
}

#[tokio::test]
async fn status_changes_skip_writes() {
    let raft = start().await;
    let write = async || {
        let index = raft.propose("x").await.unwrap().id.index;
        let mut metrics = raft.metrics();
        metrics.wait_for(|metrics| metrics.applied_index >= index).await.unwrap();
        metrics.changed().await.unwrap();
    };
    write().await;
    let mut status = raft.status_changes();
    status.mark_unchanged();
    write().await;
    assert!(!status.has_changed().unwrap());
    let index = raft.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    assert_eq!(status.borrow().configuration_index, index);
    raft.shutdown().await;
    assert_eq!(status.borrow().role, Role::Follower);
}

#[tokio::test]
async fn completed_transfer_is_visible_in_metrics() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], no_elections()).await;
    for _ in 0..20 {
        let old = cluster.leader().await.raft.clone();
        let (mut watch, mut leadership) = (old.metrics(), old.leadership());
        watch.mark_unchanged();
        assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
        old.transfer_leadership(None).await.unwrap();
        assert_ne!(watch.borrow().role, Role::Leader);
        assert_ne!(old.metrics().borrow().role, Role::Leader);
        assert!(!matches!(old.leadership().next().await, Some(Leadership::Leader { .. })));
        assert!(matches!(leadership.next().await, Some(Leadership::Follower { .. })));
    }
}

#[tokio::test]
async fn stopped_server_reports_follower_role() {
    let raft = start().await;
    let (mut watch, mut leadership) = (raft.metrics(), raft.leadership());
    assert!(matches!(leadership.next().await, Some(Leadership::Leader { .. })));
    raft.shutdown().await;
    for metrics in [watch.borrow().clone(), raft.metrics().borrow().clone()] {
        assert_eq!((metrics.role, metrics.ready, &metrics.leader), (Role::Follower, false, &None));
    }
    assert_eq!(raft.stats().role, Role::Follower);
    assert_eq!(raft.leadership().next().await, None);
    while let Some(change) = leadership.next().await {
        assert_eq!(change, Leadership::Follower { leader: None });
    }
    assert!(
        watch.wait_for(|metrics| metrics.role == Role::Leader).await.is_err(),
        "a stopped server became leader"
    );
}

/// The target is isolated, so the transfer times out.
#[tokio::test(start_paused = true)]
async fn proposals_wait_out_failed_transfer() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    let target = cluster.other_than(leader);
    cluster.network.isolate(address(target.id));
    let raft = &leader.raft;
    let transfer = raft.transfer_leadership(Some(target.id.into()));
    let writes = async {
        let first = raft.propose("first");
        let (first, submitted, barrier) = tokio::join!(first, raft.submit("second"), raft.barrier());
        (first, submitted.unwrap().applied().await, barrier)
    };
    let (transfer, (first, second, barrier)) =
        with_timeout("the transfer and the writes", async { tokio::join!(transfer, writes) }).await;
    assert_eq!(transfer, Err(TransferError::Failed));
    let ids = [
        first.expect("the leader should stay").id,
        second.expect("the leader should stay").id,
        barrier.expect("the leader should stay"),
    ];
    assert!(ids.is_sorted(), "{ids:?}");
    assert_eq!(leader.commands(), ["first", "second"]);
}

#[tokio::test(start_paused = true)]
async fn proposal_during_transfer_is_redirected_to_target() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    for number in 0..20 {
        let old = cluster.leader().await;
        let target = cluster.other_than(old);
        let transfer = old.raft.transfer_leadership(Some(target.id.into()));
        let write = old.raft.propose(number.to_string());
        let (transfer, write) =
            with_timeout("the transfer and the write", async { tokio::join!(transfer, write) }).await;
        assert_eq!(transfer, Ok(()));
        let Err(ProposeError::NotLeader { leader: Some(leader) }) = write else { panic!("{write:?}") };
        assert_eq!(leader.id, target.id.into());
    }
}

type CallResults = (
    Result<(), ProposeError>,
    Result<(), ProposeError>,
    Result<(), ReadError>,
    Result<(), ReadError>,
    Result<(), SnapshotError>,
);

/// Makes every call that waits for the state machine.
async fn call_server(raft: Raft) -> CallResults {
    tokio::join!(
        async { raft.propose("more").await.map(drop) },
        async { raft.barrier().await.map(drop) },
        async { raft.linearizable_read().await.map(drop) },
        async { raft.lease_read().await.map(drop) },
        async { raft.snapshot().await.map(drop) },
    )
}

/// Calls its own server while applying the command `reenter`, and waits for the results.
#[derive(Clone, Default)]
struct ReentrantMachine {
    server: Arc<OnceLock<(Raft, Handle)>>,
    /// Whether the calls are made from a separate task.
    via_task: bool,
    results: Arc<Mutex<Option<CallResults>>>,
}

impl StateMachine for ReentrantMachine {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        if commands.iter().any(|command| command.data == "reenter") {
            let (raft, runtime) = self.server.get().unwrap().clone();
            let results = if self.via_task {
                let (sender, receiver) = std::sync::mpsc::channel();
                runtime.spawn(async move { sender.send(call_server(raft).await) });
                receiver.recv().unwrap()
            } else {
                let submitted =
                    runtime.block_on(raft.submit("later")).expect("submit should only wait for the log");
                std::assert_matches!(
                    runtime.block_on(submitted.applied()),
                    Err(ProposeError::OutcomeUnknown { .. })
                );
                runtime.block_on(call_server(raft))
            };
            *self.results.lock().unwrap() = Some(results);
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

async fn reentrant_results(machine: ReentrantMachine, config: Config) -> CallResults {
    let raft = start_single(memory_builder("a", machine.clone()).config(config).seed(1)).await;
    assert!(machine.server.set((raft.clone(), Handle::current())).is_ok());
    let result = with_timeout("the reentrant command", raft.propose("reenter")).await;
    assert_eq!(result.err().map(|it| it.may_be_applied()), machine.via_task.then_some(true));
    // Commands fail until the stall has ended.
    with_timeout("the next command", async {
        while matches!(raft.propose("x").await, Err(ProposeError::OutcomeUnknown { .. })) {}
    })
    .await;
    assert!(raft.current_metrics().ready, "the server should keep accepting commands");
    raft.shutdown().await;
    let results = machine.results.lock().unwrap().take();
    results.unwrap()
}

#[tokio::test]
async fn reentrant_calls_from_state_machine_are_rejected() {
    let results = reentrant_results(
        ReentrantMachine::default(),
        Config { apply_stall_limit: None, ..Config::default() },
    )
    .await;
    assert_eq!(
        (results.0, results.1),
        (Err(ProposeError::WithinStateMachine), Err(ProposeError::WithinStateMachine))
    );
    assert_eq!(
        (results.2, results.3),
        (Err(ReadError::WithinStateMachine), Err(ReadError::WithinStateMachine))
    );
    assert!(matches!(results.4, Err(SnapshotError::StateMachineBusy)), "{:?}", results.4);
}

#[tokio::test]
async fn reentrant_calls_via_task_do_not_deadlock() {
    let machine = ReentrantMachine { via_task: true, ..ReentrantMachine::default() };
    let results =
        reentrant_results(machine, Config { apply_stall_limit: Some(Duration::ZERO), ..Config::default() })
            .await;
    std::assert_matches!(
        (results.0, results.1),
        (Err(ProposeError::OutcomeUnknown { .. }), Err(ProposeError::OutcomeUnknown { .. }))
    );
    assert_eq!((results.2, results.3), (Err(ReadError::Unconfirmed), Err(ReadError::Unconfirmed)));
    assert!(matches!(results.4, Err(SnapshotError::StateMachineBusy)), "{:?}", results.4);
}
