//! State machines that keep their state on disk, through restarts, crashes and failures.

#[path = "../examples/durable/server.rs"]
mod server;
#[path = "../examples/durable/store.rs"]
mod store;

use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raft::core::Entry;
use raft::sessions::{Session, SessionStateMachine};
use raft::storage::{DataDirectory, LogOptions};
use raft::transport::MemoryNetwork;
use raft::{Checkpoint, Config, Configuration, Raft, Server, SnapshotWriter, StartError, StateMachine};

use crate::support::{Cluster, CommandRecorder, RaftExt as _, Stores, address, process, run_in_own_process};
use store::Store;

type Hook = Arc<dyn Fn(&'static str) -> io::Result<()> + Send + Sync>;

/// Calls a hook around every step of the inner state machine.
struct HookedMachine<S>(S, Hook);

impl<S> HookedMachine<S> {
    fn around<T>(&mut self, step: &'static str, call: impl FnOnce(&mut S) -> io::Result<T>) -> io::Result<T> {
        self.1(step)?;
        let result = call(&mut self.0)?;
        self.1("done").map(|()| result)
    }
}

impl<S: StateMachine> StateMachine for HookedMachine<S> {
    fn apply(&mut self, _: &[Entry]) -> Vec<Bytes> {
        unreachable!("the server calls try_apply")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        self.around("apply", |inner| inner.try_apply(commands))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.0.load_checkpoint()
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.around("commit", |inner| inner.commit_checkpoint(checkpoint))
    }

    fn snapshot(&self) -> SnapshotWriter {
        let (write, hook) = (self.0.snapshot(), Arc::clone(&self.1));
        Box::new(move |out| hook("snapshot").and_then(|()| write(out)).and_then(|()| hook("done")))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.around("restore", |inner| inner.restore(state))
    }
}

type Steps = Arc<Mutex<Vec<&'static str>>>;

/// A hook that records the steps and fails in the step `failing`, or in none if that is empty.
fn recording_hook(failing: &'static str) -> (Hook, Steps) {
    let steps = Steps::default();
    let recorded = Arc::clone(&steps);
    let hook = move |step| {
        recorded.lock().unwrap().push(step);
        if step == failing { Err(io::Error::other("disk full")) } else { Ok(()) }
    };
    (Arc::new(hook), steps)
}

fn count(steps: &Steps, step: &str) -> usize {
    steps.lock().unwrap().iter().filter(|recorded| **recorded == step).count()
}

async fn start(dir: &Path, database: &str, hook: Hook) -> Result<Raft, server::Error> {
    let store = Store::open(&dir.join(database))?;
    server::start(dir, SessionStateMachine::new(HookedMachine(store, hook))).await
}

#[tokio::test]
async fn restart_skips_restore_and_replay_but_keeps_sessions() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    let raft = start(dir.path(), "db", recording_hook("").0).await.unwrap();
    let mut session = Session::open(&raft).await.unwrap();
    session.request("a=1").send(&raft).await.unwrap();
    // The snapshot ends in an entry that the state machine never sees.
    raft.barrier().await.unwrap();
    raft.snapshot().await.unwrap();
    raft.shutdown().await;

    let request = session.request("a=2");
    for applies in [1, 0, 0] {
        let (hook, steps) = recording_hook("");
        let raft = start(dir.path(), "db", hook).await.unwrap();
        assert_eq!(request.send(&raft).await.expect("the session should survive the restart").response, "2");
        assert_eq!((count(&steps, "restore"), count(&steps, "apply")), (0, applies));
        raft.shutdown().await;
    }
}

#[tokio::test]
async fn failed_apply_stops_server_and_repeats_after_restart() {
    run_in_own_process!();
    for failing in ["apply", "commit"] {
        let dir = tempfile::tempdir().unwrap();
        let raft = start(dir.path(), "db", recording_hook(failing).0).await.unwrap();
        assert!(
            raft.propose("a=1")
                .await
                .expect_err("the injected error should fail the proposal")
                .may_be_applied()
        );
        raft.wait_for("the storage failure", |metrics| metrics.storage_failed).await;
        raft.shutdown().await;
        let raft = start(dir.path(), "db", recording_hook("").0).await.unwrap();
        assert_eq!(raft.propose("a=2").await.unwrap().response, "2", "{failing}");
        raft.shutdown().await;
    }
}

#[tokio::test]
async fn database_without_log_is_rejected() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    let raft = start(dir.path(), "db", recording_hook("").0).await.unwrap();
    raft.propose("a=1").await.unwrap();
    raft.shutdown().await;
    std::fs::remove_dir_all(dir.path().join("raft")).unwrap();
    // The database has applied an entry that is not in the log, so it belongs to another server.
    let error = start(dir.path(), "db", recording_hook("").0)
        .await
        .expect_err("the state should be rejected as foreign");
    assert!(matches!(error.downcast_ref(), Some(StartError::ForeignState { .. })), "{error}");
}

#[tokio::test]
async fn forced_recovery_applies_nothing_twice() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    let raft = start(dir.path(), "db", recording_hook("").0).await.unwrap();
    raft.propose("a=1").await.unwrap();
    raft.shutdown().await;
    {
        let mut directory = DataDirectory::open(dir.path().join("raft")).unwrap();
        let mut log = directory.log(LogOptions::default()).unwrap();
        let snapshots = directory.snapshots(2).unwrap();
        let mut machine = SessionStateMachine::new(Store::open(&dir.path().join("db")).unwrap());
        let alone = Configuration::new(vec![Server::voter("n1", "n1:1")]);
        raft::recovery::recover_cluster(&mut log, &snapshots, &mut machine, &alone).unwrap();
    }
    let raft = start(dir.path(), "db", recording_hook("").0).await.unwrap();
    assert_eq!(raft.propose("a=2").await.unwrap().response, "2");
    raft.shutdown().await;
}

/// Applies, takes a snapshot, applies, restores that snapshot and applies again. Aborts the process at the hook call
/// with the number `crash_step`.
async fn run_until_crash(dir: &Path, crash_step: usize) -> Result<(), server::Error> {
    let steps = Mutex::new(0..);
    let crash = move |step| {
        if steps.lock().unwrap().next() == Some(crash_step) {
            println!("crashed in {step}");
            std::process::abort();
        }
        Ok(())
    };
    let raft = start(dir, "db", Arc::new(crash)).await?;
    let mut session = Session::open(&raft).await?;
    session.request("a=1").send(&raft).await?;
    let last = raft.snapshot().await?.last;
    Session::open(&raft).await?.request("b=2").send(&raft).await?;
    let (meta, state) = raft.open_snapshot(last).await?;
    raft.restore(meta, state).await?;
    session.request("a=3").send(&raft).await?;
    raft.shutdown().await;
    Ok(())
}

/// Restarts the server and returns its state with the sessions.
async fn state_after_restart(dir: &Path, database: &str) -> Vec<u8> {
    let open = || SessionStateMachine::new(Store::open(&dir.join(database)).unwrap());
    server::start(dir, open()).await.unwrap().shutdown().await;
    let mut machine = open();
    machine.load_checkpoint().unwrap();
    let mut state = Vec::new();
    machine.snapshot()(&mut state).unwrap();
    state
}

/// The test runs itself as a child process that crashes. The database must then equal one rebuilt from the log.
#[tokio::test]
async fn crash_at_any_step_applies_commands_exactly_once() {
    run_in_own_process!();
    if let (Ok(crash_step), Some(dir)) = (std::env::var("CRASH_AT"), std::env::var_os("CRASH_IN")) {
        return run_until_crash(dir.as_ref(), crash_step.parse().unwrap()).await.unwrap();
    }
    let mut printed = String::new();
    for crash_step in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let mut child = process::this_test();
        child.current_dir(dir.path());
        let output =
            child.env("CRASH_AT", crash_step.to_string()).env("CRASH_IN", dir.path()).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() || stdout.contains("crashed in"), "step {crash_step}: {output:?}");
        printed += &stdout;
        let recovered = state_after_restart(dir.path(), "db").await;
        assert_eq!(recovered, state_after_restart(dir.path(), "rebuilt").await, "step {crash_step}");
        if output.status.success() {
            assert!(recovered.ends_with(b"a\x02\0\0\x0013"), "{recovered:?}");
            break;
        }
    }
    for step in ["apply", "commit", "snapshot", "restore"] {
        assert!(printed.contains(&format!("crashed in {step}")), "{step}");
    }
}

/// A restore that failed is repeated at the next start, and only at that one, although `restore_on_start` is off. This
/// state machine has no checkpoints.
#[tokio::test(start_paused = true)]
async fn failed_restore_repeats_once_without_restore_on_start() {
    let cluster = Cluster::bootstrapped(&["a"], Config { trailing_logs: 0, ..Config::default() }).await;
    let leader = &cluster.leader().await.raft;
    leader.propose("one").await.unwrap();
    leader.snapshot().await.unwrap();

    let recorder = CommandRecorder::default();
    let stores = Stores::on_disk();
    let follower = async |network: &MemoryNetwork, hook| {
        let builder = stores.builder("b", HookedMachine(recorder.clone(), hook));
        let builder = builder.config(Config { restore_on_start: false, ..Config::default() });
        builder.transport(network.transport(address("b"))).start().await.unwrap()
    };
    let failing = follower(&cluster.network, recording_hook("restore").0).await;
    leader.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    failing.wait_for("the storage failure", |metrics| metrics.storage_failed).await;
    failing.shutdown().await;

    for restores in [1, 0] {
        let (hook, steps) = recording_hook("");
        follower(&MemoryNetwork::new(), hook).await.shutdown().await;
        assert_eq!(count(&steps, "restore"), restores);
        assert_eq!(recorder.commands(), ["one"]);
    }
}
