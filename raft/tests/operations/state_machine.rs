//! What a state machine or an apply stream receives, also after a restart.

use std::io::Read;

use bytes::Bytes;
use raft::sessions::{Session, SessionStateMachine};
use raft::stream::ApplyMessage;
use raft::{Config, LogIndex, Raft, StateMachine};

use super::start;
use crate::support::{
    Cluster, CommandRecorder, RaftExt as _, Stores, address, start_single, voters, wait_until, with_timeout,
};

#[tokio::test(start_paused = true)]
async fn restore_on_start_controls_snapshot_restore() {
    for restore_on_start in [true, false] {
        let config = Config { restore_on_start, trailing_logs: 0, ..Config::default() };
        let stores = Stores::default();
        let (raft, _) = start(config.clone(), &stores).await;
        raft.propose("in the snapshot").await.unwrap();
        raft.snapshot().await.unwrap();
        raft.propose("after it").await.unwrap();
        raft.shutdown().await;
        let (raft, recorder) = start(config, &stores).await;
        raft.barrier().await.unwrap();
        let expected: &[&str] =
            if restore_on_start { &["in the snapshot", "after it"] } else { &["after it"] };
        assert_eq!(recorder.commands(), expected);
    }
}

/// Starts a single-voter cluster with `restore_on_start` disabled.
async fn start_without_restore(machine: impl StateMachine, stores: &Stores) -> Raft {
    let config = Config { restore_on_start: false, trailing_logs: 0, ..Config::default() };
    start_single(stores.builder("a", machine).config(config)).await
}

/// Sessions are stored in the snapshot and must still be loaded from it.
#[tokio::test(start_paused = true)]
async fn sessions_survive_restart_without_restore_on_start() {
    let stores = Stores::default();
    let raft = start_without_restore(SessionStateMachine::new(CommandRecorder::default()), &stores).await;
    let mut session = Session::open(&raft).await.unwrap();
    session.request("one").send(&raft).await.unwrap();
    raft.snapshot().await.unwrap();
    raft.shutdown().await;
    let raft = start_without_restore(SessionStateMachine::new(CommandRecorder::default()), &stores).await;
    let response = session.request("two").send(&raft).await.expect("the session should survive the restart");
    assert_eq!(response.response, "1", "expected one earlier command");
}

#[tokio::test(start_paused = true)]
async fn stream_starts_with_snapshot_without_restore_on_start() {
    let stores = Stores::default();
    let (machine, _messages) = raft::stream::channel(64);
    let raft = start_without_restore(machine, &stores).await;
    let id = raft.propose("in the snapshot").await.unwrap().id;
    raft.snapshot().await.unwrap();
    raft.shutdown().await;
    let (machine, mut messages) = raft::stream::channel(64);
    let _raft = start_without_restore(machine, &stores).await;
    assert!(matches!(
        with_timeout("the snapshot message", messages.next()).await,
        Some(ApplyMessage::Snapshot { .. })
    ));
    let command = Bytes::from_static(b"in the snapshot");
    assert_eq!(
        with_timeout("the command", messages.next()).await,
        Some(ApplyMessage::Command { id, command })
    );
}

#[tokio::test(start_paused = true)]
async fn state_machine_sees_extensions_and_configurations() {
    let stores = Stores::default();
    let (raft, machine) = start(Config { trailing_logs: 0, ..Config::default() }, &stores).await;
    let extensions = Bytes::from_static(b"trace 7");
    raft.propose_with("x", extensions.clone()).await.unwrap();
    raft.propose("y").await.unwrap();
    assert_eq!(*machine.extensions.lock().unwrap(), [extensions, Bytes::new()]);
    let added = raft.add_nonvoter("n".into(), address("n").into(), None).await.unwrap();
    raft.barrier().await.unwrap();
    let observed = machine.configurations.lock().unwrap().clone();
    assert_eq!(observed, [(LogIndex(1), 1), (added, 2)]);
    raft.snapshot().await.unwrap();
    raft.shutdown().await;

    let (_raft, machine) = start(Config { trailing_logs: 0, ..Config::default() }, &stores).await;
    let observed = machine.configurations.lock().unwrap().clone();
    assert_eq!(observed, [(added, 2)], "expected the snapshot's configuration");
}

#[tokio::test]
async fn commands_apply_during_snapshot_write() {
    let (raft, machine) = start(Config { trailing_logs: 0, ..Config::default() }, &Stores::default()).await;
    raft.propose("in it").await.unwrap();
    machine.snapshot_gate.close();
    let snapshot_task = raft.spawn(async |raft| raft.snapshot().await);
    machine.snapshot_gate.reached().await;
    for n in 0..20 {
        with_timeout("a command", raft.propose(format!("{n}"))).await.unwrap();
    }
    assert!(!snapshot_task.is_finished());
    machine.snapshot_gate.open();
    let meta = with_timeout("the snapshot", snapshot_task).await.unwrap().unwrap();
    let (_, mut state) = raft.open_snapshot(meta.last).await.unwrap();
    let mut content = String::new();
    state.read_to_string(&mut content).unwrap();
    assert_eq!(content, "in it\n");
    assert_eq!(machine.count(), 21);
}

/// The application reads committed commands from a channel and keeps its own state, as with `applyCh` in MIT 6.824.
#[tokio::test]
async fn apply_stream_delivers_commands_and_snapshots() {
    let cluster = Cluster::new(&[], Config { trailing_logs: 0, ..Config::default() }).await;
    let start = async |id: &str, stores: &Stores| {
        let (machine, messages) = raft::stream::channel(64);
        (cluster.builder(id, stores, machine).await.start().await.unwrap(), messages)
    };
    let stores = Stores::default();
    let log = &stores.log;
    let (a, mut messages) = start("a", &stores).await;
    a.bootstrap(voters(&["a"])).await.unwrap();
    a.wait_until_ready().await;
    let mut ids = Vec::new();
    for n in 0..6 {
        ids.push(a.submit(format!("{n}")).await.unwrap().id);
    }
    let mut captured = None;
    for (n, id) in ids.iter().enumerate() {
        let command = Bytes::from(n.to_string());
        let expected = ApplyMessage::Command { id: *id, command };
        assert_eq!(with_timeout("a command", messages.next()).await, Some(expected));
        if n == 3 {
            captured = Some(messages.position());
        }
    }
    let uncompacted = log.copy();
    assert!(uncompacted.bytes() > 0);
    assert!(messages.compact(captured.unwrap(), "zero to three"));
    a.snapshot().await.unwrap();
    let full_size = uncompacted.bytes();
    wait_until("a shorter log", || log.bytes() < full_size).await;
    a.shutdown().await;

    let (a, mut messages) = start("a", &stores).await;
    a.wait_until_ready().await;
    let (b, mut others) = start("b", &Stores::default()).await;
    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    for stream in [&mut messages, &mut others] {
        let state = Bytes::from_static(b"zero to three");
        let expected = ApplyMessage::Snapshot { index: ids[3].index, state };
        assert_eq!(with_timeout("the snapshot message", stream.next()).await, Some(expected));
        assert!(stream.install_if_newer(ids[3].index));
        for n in [4, 5] {
            let expected = ApplyMessage::Command { id: ids[n], command: Bytes::from(n.to_string()) };
            assert_eq!(with_timeout("a command", stream.next()).await, Some(expected));
        }
        assert!(!stream.install_if_newer(ids[3].index), "newer commands were already read");
    }
    for raft in [a, b] {
        raft.shutdown().await;
    }
    assert_eq!(messages.next().await, None);
}
