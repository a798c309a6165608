//! A data directory with a ledger, in a recovery and under a program without the wrapper. `Ping` fails on a record.

use std::path::Path;

use raft::core::Entry;
use raft::recovery::{PEERS_FILE, recover_from_file};
use raft::storage::{DataDirectory, LogOptions};
use raft::{Bytes, SnapshotWriter, StartError, StateMachine};

use super::*;

/// A program's own wrapper, which forwards only what it must.
struct Outer<S>(S);

impl<S: StateMachine> StateMachine for Outer<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.0.apply(commands)
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.0.snapshot()
    }

    fn restore(&mut self, state: &mut dyn std::io::Read) -> std::io::Result<()> {
        self.0.restore(state)
    }
}

fn parts(path: &Path, machine: impl StateMachine) -> RaftBuilder {
    Machines::default().parts("n1", "n1", machine).data_directory(DataDirectory::open(path).unwrap())
}

/// Leaves the data of a voter whose only peer is gone.
async fn survivor(has_snapshot: bool) -> tempfile::TempDir {
    let (directory, mut machines) = (tempfile::tempdir().unwrap(), Machines::default());
    let builder = ManagedRaft::builder(machines.parts("n1", "n1", Ping));
    let n1 = builder.data_directory(DataDirectory::open(directory.path()).unwrap()).start().await.unwrap();
    let n2 = machines.start("n2").await;
    let founders = [("n1", "n1"), ("n2", "n2")];
    tokio::try_join!(n1.form_or_join(founders, &[("rack", "a")]), n2.form_or_join(founders, &[])).unwrap();
    n1.propose("ping").await.unwrap();
    if has_snapshot {
        n1.raft().snapshot().await.unwrap();
    }
    tokio::join!(n1.raft().shutdown(), n2.raft().shutdown());
    std::fs::write(directory.path().join(PEERS_FILE), r#"[{"id": "n1", "address": "n1"}]"#).unwrap();
    directory
}

#[tokio::test(start_paused = true)]
async fn recovery_keeps_the_ledger_from_the_programs_state_machine() {
    for has_snapshot in [false, true] {
        let directory = survivor(has_snapshot).await;
        let mut data = DataDirectory::open(directory.path()).unwrap();
        let error = recover_from_file(&mut data, &id("n1"), LogOptions::default(), 2, &mut Ping).unwrap_err();
        assert!(error.to_string().contains("has autopilot's ledger"), "{error}");
        drop(data);

        let server = ManagedRaft::builder(parts(directory.path(), Ping)).start().await.unwrap();
        assert!(!directory.path().join(PEERS_FILE).exists());
        server.propose("ping").await.unwrap();
        wait_for(&server, |state| state.voters.len() == 1 && rack(state, "n1").is_some()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_state_machine_that_contains_the_wrapper_starts() {
    for has_snapshot in [false, true] {
        let directory = survivor(has_snapshot).await;
        let peers = directory.path().join(PEERS_FILE);
        std::fs::rename(&peers, directory.path().join("later")).unwrap();
        let error = parts(directory.path(), Outer(Ping)).start().await.unwrap_err();
        assert!(matches!(error, StartError::NoLedgerWrapper) || has_snapshot, "{error:?}");
        assert!(error.to_string().contains("has autopilot's ledger"), "{error}");

        std::fs::rename(directory.path().join("later"), peers).unwrap();
        let raft = parts(directory.path(), Outer(LedgerStateMachine::new(Ping).0)).start().await.unwrap();
        raft.propose_to_leader("ping").await.unwrap();
    }
}
