//! Until the leader's state machine has loaded a backup, no log changes, and no read or restart sees it.

use std::io::{self, Read};
use std::time::Duration;

use raft::core::{Entry, SnapshotMeta};
use raft::{Bytes, Config, RestoreError, SnapshotWriter, StateMachine};

use crate::support::{
    Cluster, CommandRecorder, Gate, RaftExt as _, Stores, address, start_single, wait_until, with_timeout,
};

/// Takes a snapshot's state before it looks at it. It then waits at the gate, and rejects the line `damaged`.
#[derive(Clone, Default)]
struct Loader {
    recorder: CommandRecorder,
    gate: Gate,
}

impl StateMachine for Loader {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.recorder.apply(commands)
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.recorder.snapshot()
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.recorder.restore(state)?;
        self.gate.wait();
        let lines = self.recorder.commands();
        assert_ne!(lines, ["panic"], "injected panic");
        if lines == ["damaged"] { Err(io::ErrorKind::InvalidData.into()) } else { Ok(()) }
    }
}

fn backup(state: &'static str) -> (SnapshotMeta, &'static [u8]) {
    (SnapshotMeta { size: state.len() as u64, ..SnapshotMeta::default() }, state.as_bytes())
}

/// Three voters that have applied `kept`.
async fn three() -> Cluster<Loader> {
    let mut cluster = Cluster::in_memory(Config::default());
    for id in ["a", "b", "c"] {
        cluster.add_with(id, Stores::on_disk(), Loader::default(), |builder| builder).await;
    }
    crate::support::bootstrap_all(&cluster.servers).await;
    cluster.leader().await.raft.propose("kept").await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn rejected_backup_changes_no_log_and_every_server_starts_again() {
    for state in ["damaged\n", "panic\n"] {
        let mut cluster = three().await;
        let leader = cluster.leader().await;
        let last = leader.raft.current_metrics().last;
        let (meta, state) = backup(state);
        let result = leader.raft.restore(meta, state).await;
        assert!(matches!(result, Err(RestoreError::Rejected(_))), "{result:?}");
        assert_eq!(leader.machine.recorder.commands(), ["kept"]);
        assert_eq!(leader.raft.current_metrics().last, last);
        leader.raft.propose("later").await.unwrap();

        for id in ["a", "b", "c"] {
            cluster.stop(id).await;
            cluster[id].machine = Loader::default();
            cluster.resume(id).await.unwrap();
        }
        cluster.wait_for("the state", |it| it.machine.recorder.commands() == ["kept", "later"]).await;
    }
}

#[tokio::test]
async fn neither_a_read_nor_a_restart_sees_a_backup_that_is_being_loaded() {
    let (stores, machine) = (Stores::default(), Loader::default());
    let raft = start_single(stores.builder("a", machine.clone())).await;
    raft.propose("kept").await.unwrap();
    machine.gate.close();
    let (meta, state) = backup("damaged\n");
    let restoring = raft.spawn(async move |raft| raft.restore(meta, state).await);
    machine.gate.reached().await;
    let recorder = machine.recorder.clone();
    let reading = raft.spawn(async move |raft| raft.linearizable_read().await.map(|_| recorder.commands()));
    tokio::time::sleep(Duration::from_millis(50)).await;

    // The stores are as a crash would leave them.
    let restarted = Loader::default();
    start_single(stores.builder("a", restarted.clone())).await.shutdown().await;
    assert_eq!(restarted.recorder.commands(), ["kept"]);

    machine.gate.open();
    with_timeout("the restore", restoring).await.unwrap().unwrap_err();
    let read = with_timeout("the read", reading).await.unwrap();
    assert!(read.as_ref().map_or(true, |commands| *commands == ["kept"]), "{read:?}");
}

#[tokio::test]
async fn leader_that_is_deposed_during_the_load_returns_to_its_state() {
    let cluster = three().await;
    let old = cluster.leader().await;
    old.machine.gate.close();
    let (meta, state) = backup("restored\n");
    let restoring = old.raft.spawn(async move |raft| raft.restore(meta, state).await);
    old.machine.gate.reached().await;
    cluster.network.isolate(address(old.id));
    wait_until("the step down", || !old.raft.current_metrics().ready).await;
    cluster.leader().await.raft.propose("later").await.unwrap();

    cluster.network.heal();
    old.machine.gate.open();
    let result = with_timeout("the restore", restoring).await.unwrap();
    assert!(matches!(result, Err(RestoreError::NotLeader { .. })), "{result:?}");
    cluster.wait_for("the state", |it| it.machine.recorder.commands() == ["kept", "later"]).await;
}
