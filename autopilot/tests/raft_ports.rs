//! What the adapter, the ready-made application and its state machine pass on, above all errors.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use autopilot::capacity::CapacityConfig;
use autopilot::ledger::{LedgerStateMachine, SetTagsError};
use autopilot::membership::{ConfigurationError, EntryId};
use autopilot::{ApplicationIntegration, Cluster, ClusterError, LogIndex, NodeStatus, RaftApplication};
use bytes::Bytes;
use raft::core::{Entry, EntryKind};
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::testing::{Faults, Operation};
use raft::transport::MemoryNetwork;
use raft::{
    ChangeError, Configuration, Digester, Executor, Raft, ReadError, SnapshotWriter, StateMachine,
    TransferError,
};

use crate::support::fakes::{address, members};
use crate::support::servers::{Ping, Servers};
use crate::support::{finding_codes, first_run, id, sleep_secs, wait_until};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn errors_of_the_engine_keep_their_meaning() {
    let (index, invalid) = (LogIndex(7), || ConfigurationError::EmptyId { address: "n2:1".into() });
    let cases: [(ClusterError, _); 6] = [
        (ChangeError::NotReady.into(), ClusterError::NotReady),
        (ChangeError::ChangeInProgress { index }.into(), ClusterError::ChangeInProgress { index }),
        (ChangeError::Invalid(invalid()).into(), ClusterError::Invalid(invalid())),
        (ReadError::NotLeader { leader: None }.into(), ClusterError::NotLeader { leader: None }),
        (TransferError::NotLeader { leader: None }.into(), ClusterError::NotLeader { leader: None }),
        (TransferError::InProgress.into(), ClusterError::NotReady),
    ];
    for (converted, expected) in cases {
        assert_eq!(converted, expected);
    }
    assert!(matches!(ChangeError::NotSpoken { server: id("n2") }.into(), ClusterError::Unsupported { .. }));
    assert!(matches!(ChangeError::Stopped.into(), ClusterError::Unavailable { .. }));
}

#[tokio::test(start_paused = true)]
async fn adapter_fails_once_the_storage_has_failed_or_the_server_is_gone() {
    let faults = Faults::new();
    let builder = Raft::builder("n1", Ping).executor(Executor::tasks(|_| Duration::ZERO));
    let builder = builder.log_store(faults.store(MemoryLog::new())).snapshots(MemorySnapshots::default());
    let raft = builder.transport(MemoryNetwork::new().transport(address("n1"))).start().await.unwrap();
    raft.bootstrap(Configuration::new(members(1, 0))).await.unwrap();
    let weak = raft.downgrade();
    wait_until("n1 leads", async || weak.view().await.unwrap().ready).await;
    assert_ne!(weak.identify(id("n9"), address("n9").into()).await, Ok(true));
    assert!(matches!(weak.demote_voter(id("n1"), None).await, Err(ClusterError::Invalid(_))));
    faults.fail(Operation::Write, 0);
    assert!(weak.write_noop().await.unwrap_err().may_have_changed());
    weak.caught_up().await.unwrap_err();
    let unavailable = |reason: &str| Err(ClusterError::Unavailable { reason: reason.into() });
    assert_eq!(weak.view().await, unavailable("this server's storage has failed"));
    drop(raft);
    assert_eq!(weak.view().await, unavailable("the server has stopped"));
}

#[tokio::test(start_paused = true)]
async fn application_reports_silent_followers_and_its_settings() {
    let servers = Servers::start(3, 0).await;
    let capacity = CapacityConfig::default().with_wanted_servers(5);
    let application = RaftApplication::new(&servers["n1"].raft, SECOND * 2).capacity(capacity);
    servers["n3"].shutdown().await;
    for (seconds, status) in [(0, NodeStatus::Alive), (3, NodeStatus::Failed)] {
        sleep_secs(seconds).await;
        let known = application.known_servers().await.unwrap();
        let statuses: Vec<_> = known.iter().map(|it| it.node_status).collect();
        assert_eq!(statuses, [NodeStatus::Alive, NodeStatus::Alive, status]);
    }
    assert_eq!(application.capacity_config().await, capacity);
    assert!(application.may_readmit(&id("n9")).await);
    assert!(format!("{application:?}").contains("dead_after: 2s"));
}

#[tokio::test(start_paused = true)]
async fn ledger_and_tags_that_are_not_stored_are_reported() {
    let servers = Servers::start(1, 0).await;
    let (raft, ledger) = (&servers["n1"].raft, &servers["n1"].ledger);
    let autopilot = first_run(servers["n1"].supervise(RaftApplication::new(raft, SECOND))).await;
    autopilot.cordon("n9", "").await.unwrap();
    assert!(finding_codes(&autopilot).contains(&"ledger-not-stored".to_owned()));
    let exported = Arc::new(autopilot.ledger().await.unwrap());
    let largest = || [("k", "v".repeat(4_096 - "n1k".len()))];
    let unused = LedgerStateMachine::new(Ping).1;
    assert!(matches!(unused.set_tags(raft, "n1", largest()).await, Err(SetTagsError::NotInstalled)));
    servers["n1"].shutdown().await;
    assert!(matches!(ledger.set_tags(raft, "n1", largest()).await, Err(SetTagsError::Propose(_))));
    RaftApplication::new(raft, SECOND).ledger(ledger.clone()).store_ledger(&exported).await.unwrap_err();
}

/// Responds with the size of the batch. Its digest is the index of the configuration.
struct Batches(LogIndex);

impl StateMachine for Batches {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![commands.len().to_string().into(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|out| out.write_all(b"longer than the marker").and_then(|()| out.flush()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }

    fn configuration_committed(&mut self, index: LogIndex, _: &Configuration) {
        self.0 = index;
    }

    fn digest(&self) -> Option<Digester> {
        let index = self.0;
        Some(Box::new(move || Ok(index.0)))
    }

    fn never_blocks(&self) -> bool {
        true
    }
}

fn entry(extensions: &'static str) -> Entry {
    Entry {
        extensions: extensions.into(),
        ..Entry::new(EntryId::new(1, 1), EntryKind::Command, vec![7; 64].into())
    }
}

#[test]
fn wrapper_passes_on_everything_but_its_records() {
    let (mut machine, _) = LedgerStateMachine::new(Batches(LogIndex(0)));
    assert_eq!(machine.apply(&["", "", "APLEDGR1", ""].map(entry)), ["2", "2", "", "1"]);
    machine.configuration_committed(LogIndex(7), &Configuration::default());
    assert_eq!(machine.digest().unwrap()().unwrap(), 7);
    assert!(machine.never_blocks() && !LedgerStateMachine::new(Ping).0.never_blocks());
    assert!(machine.needs_restore(), "the server has not asked for the header");
}

/// Fails once, after this many calls.
struct FailsOnce(i32);

impl Write for FailsOnce {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush().map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0 -= 1;
        if self.0 == -1 { Err(io::Error::other("on purpose")) } else { Ok(()) }
    }
}

impl Read for FailsOnce {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.flush().map(|()| 0)
    }
}

#[test]
fn any_io_error_fails_a_snapshot_or_a_restore() {
    let (mut machine, _) = LedgerStateMachine::new(Batches(LogIndex(0)));
    machine.apply(&[entry("APLEDGR1")]);
    // The calls write the header, the state's prefix and its rest, and flush.
    for calls in 0..4 {
        machine.snapshot()(&mut FailsOnce(calls)).unwrap_err();
    }
    let mut snapshot = Vec::new();
    machine.snapshot()(&mut snapshot).unwrap();
    for length in [4, 60] {
        let error = machine.restore(&mut snapshot[..length].chain(FailsOnce(0))).unwrap_err();
        assert_eq!(error.to_string(), "on purpose");
    }
}
