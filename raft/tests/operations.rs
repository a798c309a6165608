//! What an operator and an embedding program do with a running server: restore from outside, submit without waiting,
//! add servers that lag, read snapshots; and how servers that do not keep up are held back.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Entry, SnapshotMeta};
use raft::sessions::{Session, SessionStateMachine};
use raft::storage::{FileSnapshots, LogStore, MemoryLog, MemorySnapshots, SnapshotStore, StorageError};
use raft::stream::ApplyMessage;
use raft::testing::{DiscardSnapshots, Faults, Operation};
use raft::transport::MemoryNetwork;
use raft::{
    ChangeError, Config, Configuration, ConfigurationChange, EntryId, Executor, Leadership, LogIndex,
    Operation as Executed, ProposeError, Raft, RestoreError, Role, Server, SnapshotError, SnapshotWriter,
    StateMachine,
};

use crate::cluster_support::{Cluster, Gate, GatedMachine, Journal, Node, address, lines};

/// Ends a test that hangs; nothing is expected to take that long.
const PATIENCE: Duration = Duration::from_secs(60);

async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("{what} never ended"))
}

fn outside(index: u64, state: &str) -> (SnapshotMeta, io::Cursor<Vec<u8>>) {
    let meta =
        SnapshotMeta { last: EntryId::new(3, index), size: state.len() as u64, ..SnapshotMeta::default() };
    (meta, io::Cursor::new(state.as_bytes().to_vec()))
}

fn follower(cluster: &Cluster) -> &Node {
    cluster.nodes.iter().find(|node| node.raft.stats().role == Role::Follower).unwrap()
}

/// Starts a single-voter cluster on the given stores. Also returns the gate that blocks its state machine.
async fn single(config: Config, log: impl LogStore, snapshots: impl SnapshotStore) -> (Raft, Journal, Gate) {
    let (journal, gate) = (Journal::default(), Gate::default());
    let raft = Raft::builder("a", GatedMachine(journal.clone(), gate.clone()))
        .config(config)
        .log_store(log)
        .snapshots(snapshots)
        .transport(MemoryNetwork::new().transport(address("a")))
        .start()
        .await
        .unwrap();
    if !raft.has_state() {
        let one = Configuration::new(vec![Server::voter("a", address("a"))]);
        raft.bootstrap(one).await.unwrap();
    }
    in_time("the election", raft.metrics().wait_for(|metrics| metrics.ready)).await.unwrap();
    (raft, journal, gate)
}

fn text(journal: &Journal) -> Vec<String> {
    journal.0.lock().unwrap().iter().map(crate::cluster_support::text).collect()
}

#[tokio::test]
async fn external_snapshot_is_restored_on_every_server() {
    let origin = Cluster::bootstrapped(&["x"], Config::default()).await;
    for n in 0..30 {
        origin.nodes[0].raft.propose(format!("old {n}")).await.unwrap();
    }
    let taken = origin.nodes[0].raft.snapshot().await.unwrap();
    let (meta, state) = origin.nodes[0].raft.open_snapshot(taken.last).await.unwrap();

    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    leader.raft.propose("gone").await.unwrap();
    let members = leader.raft.configuration();
    let restored = in_time("the restore", leader.raft.restore(meta.clone(), state)).await.unwrap();
    assert!(restored.index > meta.last.index);
    assert_eq!(restored.term, leader.raft.stats().term);
    assert_eq!(leader.raft.configuration(), members, "the restore changed the configuration");
    leader.raft.linearizable_read().await.unwrap();
    let applied = leader.raft.propose("new").await.unwrap();
    assert_eq!(
        applied.id.index,
        LogIndex(restored.index.0 + 2),
        "expected exactly one leader entry between the restore and the proposal"
    );
    let mut expected: Vec<String> = (0..30).map(|n| format!("old {n}")).collect();
    expected.push("new".to_owned());
    cluster.wait_for("the restore", |node| lines(node) == expected).await;
    cluster.wait_for("the snapshot", |node| node.raft.stats().last_snapshot == restored).await;
    for position in 0..3 {
        cluster.restart(position).await;
    }
    cluster.leader().await;
    cluster.wait_for("recovery", |node| lines(node) == expected).await;
    // Restores again, now from an index below the end of the log. Indexes keep increasing.
    let leader = cluster.leader().await;
    let before = leader.raft.stats().last.index;
    let (meta, state) = outside(2, "again\n");
    let restored = in_time("the restore", leader.raft.restore(meta, state)).await.unwrap();
    assert!(restored.index > before);
    cluster.wait_for("the restore", |node| lines(node) == ["again"]).await;
}

#[tokio::test]
async fn failed_restore_changes_nothing() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    cluster.leader().await;
    cluster.wait_for("a leader", |node| node.raft.metrics().borrow().leader.is_some()).await;
    let (meta, state) = outside(9, "x\n");
    let refused = follower(&cluster).raft.restore(meta, state).await;
    assert!(matches!(refused, Err(RestoreError::NotLeader { leader: Some(_) })), "{refused:?}");

    let faults = Faults::new();
    let snapshots = MemorySnapshots::default();
    let (raft, journal, _) =
        single(Config::default(), MemoryLog::new(), faults.store(snapshots.clone())).await;
    raft.propose("kept").await.unwrap();
    let (meta, _) = outside(9, "short\n");
    let refused = raft.restore(meta.clone(), io::empty()).await;
    assert!(matches!(refused, Err(RestoreError::WrongSize { expected: 6, read: 0 })), "{refused:?}");
    let refused = raft.restore(meta.clone(), io::repeat(b'x')).await;
    assert!(matches!(refused, Err(RestoreError::WrongSize { expected: 6, .. })), "{refused:?}");
    let broken = Read::chain(io::Cursor::new(b"sho".to_vec()), Broken);
    let refused = raft.restore(meta, broken).await;
    assert!(matches!(refused, Err(RestoreError::State(_))), "{refused:?}");
    let (meta, state) = outside(u64::MAX, "x\n");
    let refused = raft.restore(meta, state).await;
    assert!(matches!(refused, Err(RestoreError::Invalid)), "{refused:?}");
    for operation in [Operation::CreateSnapshot, Operation::WriteSnapshot, Operation::FinishSnapshot] {
        faults.fail(operation, 0);
        let (meta, state) = outside(9, "x\n");
        let refused = raft.restore(meta, state).await;
        assert!(matches!(refused, Err(RestoreError::Write(_) | RestoreError::Storage(_))), "{refused:?}");
    }
    assert_eq!(faults.failed(), 3);
    raft.propose("and more").await.expect("the server should keep accepting commands");
    assert_eq!(text(&journal), ["kept", "and more"]);
    assert_eq!(snapshots.latest().unwrap(), None);
    raft.shutdown().await;
    let (meta, state) = outside(9, "x\n");
    assert!(matches!(raft.restore(meta, state).await, Err(RestoreError::Stopped)));
}

/// A restore whose reader blocks forever stops blocking proposals once it is cancelled, and returns on shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_restore_can_be_cancelled() {
    let (raft, journal, _) = single(Config::default(), MemoryLog::new(), MemorySnapshots::default()).await;
    let never = Gate::default();
    never.set(true);
    let restore = |index| {
        let (raft, state) = (raft.clone(), Gated(never.clone()));
        tokio::spawn(async move { raft.restore(outside(index, "x\n").0, state).await })
    };
    let abandoned = restore(5);
    let refused = async {
        while raft.propose("x").await != Err(ProposeError::Overloaded) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    in_time("the restore", refused).await;
    abandoned.abort();
    let taken = async {
        while raft.propose("y").await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    in_time("room", taken).await;
    let waiting = restore(9);
    in_time("the restore", async {
        while raft.propose("x").await != Err(ProposeError::Overloaded) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    in_time("stopping", raft.shutdown()).await;
    let end = in_time("the answer", waiting).await.unwrap();
    assert!(matches!(end, Err(RestoreError::OutcomeUnknown)), "{end:?}");
    assert!(text(&journal).contains(&"y".to_owned()));
    never.set(false);
}

/// A cancelled restore stores nothing, however late its data arrives. The next start would load it as the newest snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_restore_stores_nothing() {
    let snapshots = MemorySnapshots::default();
    let (raft, journal, _) = single(Config::default(), MemoryLog::new(), snapshots.clone()).await;
    let never = Gate::default();
    never.set(true);
    let (late, whole) = (raft.clone(), io::Cursor::new(b"x\n".to_vec()).chain(Gated(never.clone())));
    let abandoned = tokio::spawn(async move { late.restore(outside(5, "x\n").0, whole).await });
    in_time("the restore", async {
        while raft.propose("x").await != Err(ProposeError::Overloaded) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    abandoned.abort();
    in_time("room", async {
        while raft.propose("y").await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    never.set(false);
    raft.shutdown().await;
    assert_eq!(snapshots.latest().unwrap(), None);
    assert!(text(&journal).contains(&"y".to_owned()));
}

/// The same backup is restored again after a cancelled attempt. Both have the same identity, and the first attempt's cleanup
/// runs after the second has been installed.
#[tokio::test(start_paused = true)]
async fn cancelled_restore_does_not_remove_retried_snapshot() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let slow = Arc::new(AtomicBool::new(true));
    let executor = {
        let slow = Arc::clone(&slow);
        Executor::tasks(move |at| match at {
            Executed::Store if slow.load(Ordering::SeqCst) => PATIENCE / 2,
            _ => Duration::ZERO,
        })
    };
    let (raft, _) = paced(log.clone(), snapshots.clone(), executor).await;
    let (late, (meta, _)) = (raft.clone(), outside(1000, "x\n"));
    let abandoned = tokio::spawn(async move { late.restore(meta, io::empty()).await });
    tokio::time::sleep(PATIENCE / 8).await;
    give_up(&raft, &abandoned).await;
    slow.store(false, Ordering::SeqCst);
    let (meta, state) = outside(1000, "x\n");
    let restored = in_time("the restore", raft.restore(meta, state)).await.unwrap();
    tokio::time::sleep(PATIENCE).await;
    assert_eq!(snapshots.latest().unwrap().map(|meta| meta.last), Some(restored));
    raft.propose("y").await.unwrap();
    raft.shutdown().await;
    let (raft, journal) = paced(log, snapshots, Executor::tasks(|_| Duration::ZERO)).await;
    raft.linearizable_read().await.unwrap();
    assert_eq!(text(&journal), ["x", "y"]);
}

/// The same while the retry is still being stored: no write may be acknowledged that a restart would replace with it.
#[tokio::test(start_paused = true)]
async fn cancelled_restore_does_not_unblock_writes_during_retry() {
    let times = Arc::new(Mutex::new(vec![PATIENCE / 2, PATIENCE / 4]));
    let executor = Executor::tasks(move |at| match at {
        Executed::Store => times.lock().unwrap().pop().unwrap_or_default(),
        _ => Duration::ZERO,
    });
    let (raft, _) = paced(MemoryLog::new(), MemorySnapshots::default(), executor).await;
    let (late, (meta, _)) = (raft.clone(), outside(1000, "x\n"));
    let abandoned = tokio::spawn(async move { late.restore(meta, io::empty()).await });
    tokio::time::sleep(PATIENCE / 8).await;
    give_up(&raft, &abandoned).await;
    let (next, (meta, state)) = (raft.clone(), outside(1000, "x\n"));
    let restored = tokio::spawn(async move { next.restore(meta, state).await });
    // Lets the first attempt finish.
    tokio::time::sleep(PATIENCE / 4).await;
    assert_eq!(raft.propose("y").await, Err(ProposeError::Overloaded));
    in_time("the restore", restored).await.unwrap().unwrap();
}

/// Cancels a running restore, and waits until the server accepts commands again.
async fn give_up<T>(raft: &Raft, restore: &tokio::task::JoinHandle<T>) {
    assert_eq!(raft.propose("x").await, Err(ProposeError::Overloaded));
    restore.abort();
    in_time("room", async {
        while raft.propose("gone").await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// One server that is its own quorum, on a paused clock.
async fn paced(log: MemoryLog, snapshots: MemorySnapshots, executor: Executor) -> (Raft, Journal) {
    let journal = Journal::default();
    let raft = Raft::builder("a", journal.clone())
        .log_store(log)
        .snapshots(snapshots)
        .transport(MemoryNetwork::new().transport(address("a")))
        .executor(executor)
        .start()
        .await
        .unwrap();
    if !raft.has_state() {
        let one = Configuration::new(vec![Server::voter("a", address("a"))]);
        raft.bootstrap(one).await.unwrap();
    }
    in_time("the election", raft.metrics().wait_for(|metrics| metrics.ready)).await.unwrap();
    (raft, journal)
}

struct Gated(Gate);

impl Read for Gated {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.pass();
        Ok(0)
    }
}

struct Broken;

impl Read for Broken {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("injected read error"))
    }
}

#[tokio::test]
async fn restore_aborts_proposals_waiting_to_be_applied() {
    let (raft, journal, gate) = single(Config::default(), MemoryLog::new(), MemorySnapshots::default()).await;
    raft.propose("first").await.unwrap();
    gate.set(true);
    // The first command blocks in the state machine, and the second is queued behind it.
    let at_work = raft.submit("at work").await.unwrap();
    let index = at_work.id.index;
    in_time("the commit", raft.metrics().wait_for(|m| m.commit_index >= index)).await.unwrap();
    let waiting = raft.submit("waiting").await.unwrap();
    let index = waiting.id.index;
    in_time("the commit", raft.metrics().wait_for(|m| m.commit_index >= index)).await.unwrap();
    let (meta, state) = outside(0, "restored\n");
    let restored = in_time("the restore", raft.restore(meta, state)).await.unwrap();
    assert!(restored.index > index);
    let aborted =
        in_time("the answer", waiting.applied()).await.expect_err("the command should not be applied");
    assert!(aborted == ProposeError::AbortedByRestore && aborted.may_be_applied(), "{aborted}");
    gate.set(false);
    at_work.applied().await.expect("the command being applied should succeed");
    raft.barrier().await.unwrap();
    assert_eq!(text(&journal), ["restored"]);
}

#[tokio::test]
async fn submit_returns_entry_id_before_apply() {
    let (raft, journal, gate) = single(Config::default(), MemoryLog::new(), MemorySnapshots::default()).await;
    gate.set(true);
    let one = in_time("the entry id", raft.submit("one")).await.unwrap();
    let two = in_time("the entry id", raft.submit("two")).await.unwrap();
    assert_eq!((two.id.term, two.id.index), (one.id.term, one.id.index.next()));
    drop(one);
    gate.set(false);
    let id = two.id;
    assert_eq!(in_time("the answer", two.applied()).await.unwrap().id, id);
    assert_eq!(text(&journal), ["one", "two"]);
    raft.shutdown().await;
    let stopped = raft.submit("three").await.expect_err("a stopped server should reject commands");
    assert!(stopped == ProposeError::Stopped && !stopped.may_be_applied());

    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    cluster.leader().await;
    let refused = follower(&cluster).raft.submit("x").await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { .. })), "{refused:?}");
}

#[tokio::test]
async fn open_snapshot_survives_newer_snapshots() {
    let (raft, _, _) = single(Config::default(), MemoryLog::new(), MemorySnapshots::new(1)).await;
    raft.propose("one").await.unwrap();
    let first = raft.snapshot().await.unwrap();
    let (meta, mut state) = raft.open_snapshot(first.last).await.unwrap();
    assert_eq!(meta, first);
    raft.propose("two").await.unwrap();
    let second = raft.snapshot().await.unwrap();
    assert!(second.last > first.last);
    let mut text = String::new();
    state.read_to_string(&mut text).unwrap();
    assert_eq!(text, "one\n");
    assert!(
        raft.open_snapshot(first.last).await.is_ok(),
        "two snapshots should be kept even if the retention is one"
    );
    raft.propose("three").await.unwrap();
    raft.snapshot().await.unwrap();
    let gone = raft.open_snapshot(first.last).await.err();
    assert!(matches!(gone, Some(StorageError::NoSnapshot { last }) if last == first.last), "{gone:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn unreachable_server_is_not_promoted() {
    let config = Config { append_entries_max: 8, ..Config::default() };
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let leader = cluster.leader().await.raft.clone();
    let dead = leader.add_voter("dead".into(), "dead:1".into(), None);
    let alive = async {
        for n in 0..40 {
            leader.propose(format!("{n}")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let (dead, ()) = in_time("the change", async { tokio::join!(dead, alive) }).await;
    assert!(
        matches!(&dead, Err(ChangeError::NotCaughtUp { server, .. }) if *server == "dead".into()),
        "{dead:?}"
    );
    let members = leader.configuration().configuration;
    assert!(!members.is_voter(&"dead".into()) && members.server(&"dead".into()).is_some());
    let why = leader.metrics().borrow().peers[&"dead".into()].last_failure.clone().unwrap();
    assert!(why.contains("cannot reach dead:1"), "{why}");
    // A reachable server catches up and is promoted.
    let node = cluster.start("d", MemoryLog::new(), MemorySnapshots::default()).await;
    cluster.nodes.push(node);
    in_time("the change", leader.add_voter("d".into(), address("d").into(), None)).await.unwrap();
    cluster.wait_for("replication", |node| lines(node).len() >= 40).await;

    let vote = |id: &str| ConfigurationChange::AddVoter { id: id.into(), address: format!("{id}:1").into() };
    let both = vec![vote("dead"), ConfigurationChange::RemoveServer { id: "d".into() }];
    let refused = leader.change_membership(both.clone(), None).await;
    assert!(
        matches!(&refused, Err(ChangeError::NotCaughtUp { server, .. }) if *server == "dead".into()),
        "{refused:?}"
    );
    assert!(!refused.unwrap_err().may_be_applied());
    let unheard = leader.change_membership_unchecked(both, None).await;
    assert!(
        matches!(unheard, Err(ChangeError::NotSpoken { .. })),
        "expected the next check to fail: {unheard:?}"
    );
    // The server's incarnation is unknown until it responds, so even the unchecked call fails.
    let forced =
        in_time("the change", leader.add_voter_unchecked("dead".into(), "dead:1".into(), None)).await;
    assert!(matches!(forced, Err(ChangeError::NotCaughtUp { .. })), "{forced:?}");
    let node = cluster.start("e", MemoryLog::new(), MemorySnapshots::default()).await;
    cluster.nodes.push(node);
    in_time("the change", leader.add_voter_unchecked("e".into(), address("e").into(), None)).await.unwrap();
    let members = leader.configuration().configuration;
    assert!(members.is_voter(&"e".into()) && !members.is_voter(&"dead".into()));
}

#[tokio::test]
async fn removed_server_stops_if_configured() {
    for shutdown_on_remove in [true, false] {
        let config = Config { shutdown_on_remove, ..Config::default() };
        let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
        let removed = cluster.leader().await.id;
        let raft = cluster.leader().await.raft.clone();
        // A leader becomes ready before all of its followers have responded.
        let gone = async {
            loop {
                match raft.remove_server(removed.into(), None).await {
                    Err(ChangeError::VotersUnheard) => tokio::time::sleep(Duration::from_millis(5)).await,
                    removed => return removed,
                }
            }
        };
        in_time("the removal", gone).await.unwrap();
        cluster.nodes.retain(|node| node.id != removed);
        cluster.leader().await.raft.propose("x").await.expect("the remaining servers should commit");
        if shutdown_on_remove {
            let metrics = raft.metrics();
            let end = async {
                while metrics.has_changed().is_ok() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            in_time("stopping", end).await;
            in_time("stopping", raft.shutdown()).await;
            assert_eq!(raft.stats().to_map()["state"], "Shutdown");
        } else {
            assert_ne!(raft.stats().to_map()["state"], "Shutdown");
            assert!(matches!(raft.propose("y").await, Err(ProposeError::NotLeader { .. })));
        }
    }
}

/// The server crashed after storing a leader's snapshot, but before resetting its log. No leader is left to resend it.
#[tokio::test]
async fn snapshot_received_before_crash_is_installed_on_restart() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let (raft, _, _) = single(Config::default(), log.clone(), snapshots.clone()).await;
    raft.propose("replaced").await.unwrap();
    let term = raft.stats().term;
    let (last, configuration) = (raft.stats().last, raft.configuration().configuration);
    raft.shutdown().await;
    let meta = SnapshotMeta {
        last: EntryId::new(term.0 + 1, last.index.0 + 20),
        configuration,
        configuration_index: LogIndex(1),
        size: 0,
    };
    let mut sink = snapshots.create(&meta).unwrap();
    io::Write::write_all(&mut sink, b"received\n").unwrap();
    sink.finish().unwrap();
    let (raft, journal, _) = single(Config::default(), log, snapshots).await;
    assert_eq!(text(&journal), ["received"]);
    raft.propose("and more").await.unwrap();
    assert_eq!(text(&journal), ["received", "and more"]);
    assert!(raft.stats().last.index > meta.last.index);
    raft.shutdown().await;
}

#[tokio::test]
async fn restore_on_start_controls_snapshot_restore() {
    for restore_on_start in [true, false] {
        let config = Config { restore_on_start, trailing_logs: 0, ..Config::default() };
        let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
        let (raft, _, _) = single(config.clone(), log.clone(), snapshots.clone()).await;
        raft.propose("in the snapshot").await.unwrap();
        raft.snapshot().await.unwrap();
        raft.propose("after it").await.unwrap();
        raft.shutdown().await;
        let (raft, journal, _) = single(config, log, snapshots).await;
        raft.barrier().await.unwrap();
        let expected: &[&str] =
            if restore_on_start { &["in the snapshot", "after it"] } else { &["after it"] };
        assert_eq!(text(&journal), expected);
    }
}

/// One server that does not restore its state machine, unless that must be.
async fn unrestored(machine: impl StateMachine, log: &MemoryLog, snapshots: &MemorySnapshots) -> Raft {
    let raft = Raft::builder("a", machine)
        .config(Config { restore_on_start: false, trailing_logs: 0, ..Config::default() })
        .log_store(log.clone())
        .snapshots(snapshots.clone())
        .transport(MemoryNetwork::new().transport(address("a")))
        .start()
        .await
        .unwrap();
    if !raft.has_state() {
        let one = Configuration::new(vec![Server::voter("a", address("a"))]);
        raft.bootstrap(one).await.unwrap();
    }
    in_time("the election", raft.metrics().wait_for(|metrics| metrics.ready)).await.unwrap();
    raft
}

#[tokio::test]
async fn sessions_survive_restart_without_restore_on_start() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let raft = unrestored(SessionStateMachine::new(Journal::default()), &log, &snapshots).await;
    let mut session = Session::open(&raft).await.unwrap();
    session.request("one").send(&raft).await.unwrap();
    raft.snapshot().await.unwrap();
    raft.shutdown().await;
    let raft = unrestored(SessionStateMachine::new(Journal::default()), &log, &snapshots).await;
    let answer = session.request("two").send(&raft).await.expect("the session should survive the restart");
    assert_eq!(answer.response, "1", "expected one earlier command");
}

#[tokio::test]
async fn stream_starts_with_snapshot_without_restore_on_start() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let (machine, _messages) = raft::stream::channel(64);
    let raft = unrestored(machine, &log, &snapshots).await;
    let id = raft.propose("in the snapshot").await.unwrap().id;
    raft.snapshot().await.unwrap();
    raft.shutdown().await;
    let (machine, mut messages) = raft::stream::channel(64);
    let _raft = unrestored(machine, &log, &snapshots).await;
    assert!(matches!(in_time("the capture", messages.next()).await, Some(ApplyMessage::Snapshot { .. })));
    let command = Bytes::from_static(b"in the snapshot");
    assert_eq!(in_time("the command", messages.next()).await, Some(ApplyMessage::Command { id, command }));
}

#[tokio::test]
async fn size_threshold_ignores_snapshot_interval() {
    let config =
        Config { snapshot_threshold: 5, snapshot_interval: Duration::from_secs(3600), ..Config::default() };
    let (raft, _, _) = single(config, MemoryLog::new(), MemorySnapshots::default()).await;
    for _ in 0..50 {
        raft.propose("x").await.unwrap();
    }
    assert_eq!(raft.stats().last_snapshot.index, LogIndex::ZERO);
    let now = raft.reloadable_config();
    raft.reload_config(raft::ReloadableConfig { snapshot_threshold_bytes: 1000, ..now }).await.unwrap();
    let at_once = raft.metrics().wait_for(|m| m.snapshot_index > LogIndex::ZERO).await.map(drop);
    in_time("the snapshot", async { at_once }).await.unwrap();
}

#[tokio::test]
async fn discarding_snapshot_store_keeps_log() {
    let config = Config { trailing_logs: 0, snapshot_threshold: 3, ..Config::default() };
    let (raft, _, _) = single(config, MemoryLog::new(), DiscardSnapshots).await;
    for _ in 0..20 {
        raft.propose("x").await.unwrap();
    }
    assert!(matches!(raft.snapshot().await, Err(SnapshotError::Storage(_))));
    in_time("metrics", raft.metrics().wait_for(|m| m.log_bytes > 20 * 48)).await.unwrap();
    assert_eq!(raft.metrics().borrow().snapshot_index, LogIndex::ZERO);
    raft.propose("x").await.expect("the server should keep accepting commands");
}

#[tokio::test]
async fn disk_failure_stops_participation() {
    let faults = Faults::new();
    let log = MemoryLog::new();
    let (raft, _, _) = single(Config::default(), faults.store(log.clone()), MemorySnapshots::default()).await;
    raft.propose("kept").await.unwrap();
    faults.fail(Operation::Write, 1);
    raft.propose("the last").await.expect("the fault should skip one write");
    let lost = in_time("the answer", raft.propose("lost")).await.expect_err("the write should fail");
    assert!(lost.may_be_applied(), "{lost}");
    in_time("the end", raft.metrics().wait_for(|m| m.storage_failed)).await.expect("the storage failure");
    assert_eq!(raft.propose("x").await, Err(ProposeError::Stopped));
    raft.shutdown().await;

    faults.fail(Operation::Recover, 0);
    let again = Raft::builder("a", Journal::default())
        .log_store(faults.store(log))
        .snapshots(MemorySnapshots::default())
        .transport(MemoryNetwork::new().transport(address("a")))
        .start()
        .await;
    assert!(matches!(again, Err(raft::StartError::Storage(_))), "{again:?}");
}

/// When the leader's state machine falls behind, proposals are rejected before memory fills up, and accepted again later.
#[tokio::test]
async fn slow_state_machine_applies_backpressure() {
    let limit = 64 << 10;
    let config = Config {
        log_bytes_max: limit,
        snapshot_threshold_bytes: limit / 4,
        trailing_logs: 0,
        ..Config::default()
    };
    let (raft, journal, gate) = single(config, MemoryLog::new(), MemorySnapshots::default()).await;
    gate.set(true);
    let mut taken = 0;
    let refused = loop {
        match raft.submit(vec![b'x'; 1000]).await {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
        assert!(taken < 1000, "proposals were never rejected");
    };
    assert_eq!(refused, ProposeError::Overloaded);
    in_time("metrics", raft.metrics().wait_for(|m| m.log_bytes >= limit)).await.unwrap();
    assert!(raft.metrics().borrow().log_bytes <= limit + 2000);
    gate.set(false);
    let again = async {
        while raft.propose("again").await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    in_time("room", again).await;
    assert_eq!(text(&journal).len(), taken + 1);
}

/// Simultaneous proposals reach the leader in a single actor iteration.
#[tokio::test]
async fn simultaneous_proposals_respect_memory_limit() {
    let limit = 64 << 10;
    let config = Config {
        log_bytes_max: limit,
        snapshot_threshold_bytes: limit / 4,
        append_bytes_max: 4 << 10,
        ..Config::default()
    };
    let (raft, _, gate) = single(config, MemoryLog::new(), MemorySnapshots::default()).await;
    gate.set(true);
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..500 {
        let raft = raft.clone();
        clients.spawn(async move { raft.submit(vec![b'x'; 1000]).await.is_ok() });
    }
    let taken = in_time("the answers", clients.join_all()).await.into_iter().filter(|taken| *taken).count();
    let bytes = taken * 1000;
    assert!(bytes > limit / 2 && bytes < limit + (5 << 10), "{bytes} bytes of {limit}");
    gate.set(false);
}

/// A follower whose state machine falls behind stays within its memory limit, does not slow the others, and catches up later.
#[tokio::test]
async fn slow_follower_is_bounded_and_catches_up() {
    let limit = 64 << 10;
    let config = Config {
        log_bytes_max: limit,
        snapshot_threshold_bytes: limit / 4,
        append_bytes_max: 4 << 10,
        trailing_logs: 0,
        ..Config::default()
    };
    let mut cluster = Cluster::bootstrapped(&["a", "b"], config.clone()).await;
    let (journal, gate) = (Journal::default(), Gate::default());
    let slow = Raft::builder("s", GatedMachine(journal.clone(), gate.clone()))
        .config(config)
        .log_store(MemoryLog::new())
        .snapshots(MemorySnapshots::default())
        .transport(cluster.network.transport(address("s")))
        .executor(Executor::threads().with_clock(cluster.clock.clone()))
        .start()
        .await
        .unwrap();
    let leader = cluster.leader().await.raft.clone();
    in_time("joining", leader.add_voter("s".into(), address("s").into(), None)).await.unwrap();
    gate.set(true);
    let mut most = 0;
    for n in 0..300 {
        let command = format!("{n} {}", "x".repeat(1000));
        let propose = async {
            while leader.propose(command.clone()).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        in_time("a commit", propose).await;
        most = most.max(slow.metrics().borrow().log_bytes);
    }
    assert!(most >= limit / 2, "the follower should have fallen behind: {most} bytes");
    assert!(most <= limit + (8 << 10), "{most} bytes");
    gate.set(false);
    let end = leader.barrier().await.unwrap().index;
    in_time("catching up", slow.metrics().wait_for(|m| m.applied_index >= end)).await.unwrap();
    assert_eq!(text(&journal).len(), 300);
    cluster.nodes.truncate(2);
}

#[tokio::test]
async fn snapshots_continue_through_membership_changes() {
    let config = Config {
        snapshot_threshold: 5,
        snapshot_interval: Duration::ZERO,
        trailing_logs: 0,
        ..Config::default()
    };
    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    for id in ["d", "e"] {
        let node = cluster.start(id, MemoryLog::new(), MemorySnapshots::default()).await;
        cluster.nodes.push(node);
    }
    let leader = cluster.leader().await.raft.clone();
    let load = async {
        for n in 0..300 {
            leader.propose(format!("{n}")).await.unwrap();
        }
    };
    let members = async {
        for _ in 0..3 {
            for id in ["d", "e"] {
                leader.add_nonvoter(id.into(), address(id).into(), None).await.unwrap();
                leader.add_voter(id.into(), address(id).into(), None).await.unwrap();
            }
            for id in ["d", "e"] {
                leader.remove_server(id.into(), None).await.unwrap();
            }
        }
        for id in ["d", "e"] {
            leader.add_voter(id.into(), address(id).into(), None).await.unwrap();
        }
    };
    in_time("the load", async { tokio::join!(load, members) }).await;
    let expected: Vec<String> = (0..300).map(|n| n.to_string()).collect();
    cluster.wait_for("agreement", |node| lines(node) == expected).await;
    let voters = |node: &Node| node.raft.configuration().configuration.voters_count();
    cluster
        .wait_for("the members", |node| {
            voters(node) == 5 && node.raft.stats().last_snapshot.index > LogIndex(200)
        })
        .await;
    for position in 0..5 {
        cluster.restart(position).await;
    }
    cluster.leader().await;
    cluster.wait_for("recovery", |node| lines(node) == expected && voters(node) == 5).await;
}

/// A [`Journal`] that also records extensions and configurations, and whose snapshot writer can be blocked.
#[derive(Clone, Default)]
struct Attentive {
    journal: Journal,
    extensions: Arc<Mutex<Vec<Bytes>>>,
    configurations: Arc<Mutex<Vec<(LogIndex, usize)>>>,
    writing: Gate,
}

impl StateMachine for Attentive {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.extensions.lock().unwrap().extend(commands.iter().map(|c| c.extensions.clone()));
        self.journal.apply(commands)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let (writer, writing) = (self.journal.snapshot(), self.writing.clone());
        Box::new(move |out| {
            writing.pass();
            writer(out)
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.journal.restore(state)
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        let members = configuration.servers().len();
        self.configurations.lock().unwrap().push((index, members));
    }
}

async fn attentive(machine: Attentive, log: MemoryLog, snapshots: MemorySnapshots) -> Raft {
    let raft = Raft::builder("a", machine)
        .config(Config { trailing_logs: 0, ..Config::default() })
        .log_store(log)
        .snapshots(snapshots)
        .transport(MemoryNetwork::new().transport(address("a")))
        .start()
        .await
        .unwrap();
    if !raft.has_state() {
        let one = Configuration::new(vec![Server::voter("a", address("a"))]);
        raft.bootstrap(one).await.unwrap();
    }
    in_time("the election", raft.metrics().wait_for(|metrics| metrics.ready)).await.unwrap();
    raft
}

#[tokio::test]
async fn state_machine_sees_extensions_and_configurations() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let machine = Attentive::default();
    let raft = attentive(machine.clone(), log.clone(), snapshots.clone()).await;
    let extensions = Bytes::from_static(b"trace 7");
    raft.propose_with("x", extensions.clone()).await.unwrap();
    raft.propose("y").await.unwrap();
    assert_eq!(*machine.extensions.lock().unwrap(), [extensions, Bytes::new()]);
    let added = raft.add_nonvoter("n".into(), address("n").into(), None).await.unwrap();
    raft.barrier().await.unwrap();
    let seen = machine.configurations.lock().unwrap().clone();
    assert_eq!(seen, [(LogIndex(1), 1), (added, 2)]);
    raft.snapshot().await.unwrap();
    raft.shutdown().await;

    let machine = Attentive::default();
    let _raft = attentive(machine.clone(), log, snapshots).await;
    let seen = machine.configurations.lock().unwrap().clone();
    assert_eq!(seen, [(added, 2)], "expected the snapshot's configuration");
}

#[tokio::test]
async fn commands_apply_during_snapshot_write() {
    let machine = Attentive::default();
    let raft = attentive(machine.clone(), MemoryLog::new(), MemorySnapshots::default()).await;
    raft.propose("in it").await.unwrap();
    machine.writing.set(true);
    let taking = tokio::spawn({
        let raft = raft.clone();
        async move { raft.snapshot().await }
    });
    for n in 0..20 {
        in_time("a command", raft.propose(format!("{n}"))).await.unwrap();
    }
    assert!(!taking.is_finished());
    machine.writing.set(false);
    let meta = in_time("the snapshot", taking).await.unwrap().unwrap();
    let (_, mut state) = raft.open_snapshot(meta.last).await.unwrap();
    let mut content = String::new();
    state.read_to_string(&mut content).unwrap();
    assert!(content.lines().count() <= 21 && content.starts_with("in it\n"), "{content}");
    assert_eq!(text(&machine.journal).len(), 21);
}

#[tokio::test]
async fn slow_leadership_watcher_sees_latest_state() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let first = cluster.leader().await;
    let mut watch = first.raft.leadership();
    assert!(matches!(watch.next().await, Some(Leadership::Leader { .. })));
    let others: Vec<&Node> = cluster.nodes.iter().filter(|node| node.id != first.id).collect();
    let mut from = first;
    for to in [others[0], first, others[1]] {
        in_time("the transfer", from.raft.transfer_leadership(Some(to.id.into()))).await.unwrap();
        in_time("being ready", to.raft.metrics().wait_for(|m| m.ready && m.has_current_term_entry()))
            .await
            .unwrap();
        from = to;
    }
    let follows = |m: &Arc<raft::Metrics>| m.leader.as_ref().is_some_and(|l| l.id == others[1].id.into());
    in_time("following", first.raft.metrics().wait_for(follows)).await.unwrap();
    let seen = in_time("the latest state", watch.next()).await;
    let Some(Leadership::Follower { leader: Some(leader) }) = seen else { panic!("{seen:?}") };
    assert_eq!((leader.id, leader.address), (others[1].id.into(), others[1].raft.address().clone()));
    // No older state is queued behind it.
    assert!(tokio::time::timeout(Duration::from_millis(50), watch.next()).await.is_err());
}

/// A follower that is stopped while receiving a snapshot gets a complete one after its restart.
#[tokio::test]
async fn interrupted_snapshot_is_sent_again() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config { trailing_logs: 0, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a"], config.clone()).await;
    let leader = cluster.leader().await.raft.clone();
    for n in 0..50 {
        leader.propose(format!("{n} {}", "x".repeat(10_000))).await.unwrap();
    }
    leader.snapshot().await.unwrap();
    let path = directory.path().join("snapshots");
    let faults = Faults::new();
    // The state arrives in several chunks. The second start finds the leftovers of the first.
    faults.fail(Operation::WriteSnapshot, 2);
    let mut lives = 0;
    loop {
        let journal = Journal::default();
        let store = FileSnapshots::open(&path, 2).unwrap();
        let follower = Raft::builder("b", journal.clone())
            .config(config.clone())
            .log_store(MemoryLog::new())
            .snapshots(faults.store(store))
            .transport(cluster.network.transport(address("b")))
            .start()
            .await
            .unwrap();
        lives += 1;
        if lives == 1 {
            leader.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
            while faults.failed() == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            follower.shutdown().await;
            std::fs::create_dir(path.join("2-9-1.tmp")).unwrap();
            continue;
        }
        in_time("the snapshot", follower.metrics().wait_for(|m| m.applied_index >= LogIndex(52)))
            .await
            .unwrap();
        assert_eq!(text(&journal).len(), 50);
        break;
    }
    assert!(!path.join("2-9-1.tmp").exists());
}

/// The style of the MIT labs: the application reads from a channel and keeps its own state.
#[tokio::test]
async fn apply_stream_delivers_commands_and_snapshots() {
    let network = MemoryNetwork::new();
    let start = async |id: &'static str, log: MemoryLog, snapshots: MemorySnapshots| {
        let (machine, messages) = raft::stream::channel(64);
        let raft = Raft::builder(id, machine)
            .config(Config { trailing_logs: 0, ..Config::default() })
            .log_store(log)
            .snapshots(snapshots)
            .transport(network.transport(address(id)))
            .start()
            .await
            .unwrap();
        (raft, messages)
    };
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let (a, mut messages) = start("a", log.clone(), snapshots.clone()).await;
    a.bootstrap(Configuration::new(vec![Server::voter("a", address("a"))])).await.unwrap();
    in_time("the election", a.metrics().wait_for(|m| m.ready)).await.unwrap();
    let mut ids = Vec::new();
    for n in 0..6 {
        ids.push(a.submit(format!("{n}")).await.unwrap().id);
    }
    let mut captured = None;
    for (n, id) in ids.iter().enumerate() {
        let command = Bytes::from(n.to_string());
        let expected = ApplyMessage::Command { id: *id, command };
        assert_eq!(in_time("a command", messages.next()).await, Some(expected));
        if n == 3 {
            captured = Some(messages.position());
        }
    }
    let early = log.copy();
    assert!(early.bytes() > 0);
    assert!(messages.compact(captured.unwrap(), "zero to three"));
    a.snapshot().await.unwrap();
    let whole = early.bytes();
    in_time("a shorter log", async {
        while log.bytes() >= whole {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    a.shutdown().await;

    let (a, mut messages) = start("a", log, snapshots).await;
    in_time("the election", a.metrics().wait_for(|m| m.ready)).await.unwrap();
    let (b, mut others) = start("b", MemoryLog::new(), MemorySnapshots::default()).await;
    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    for stream in [&mut messages, &mut others] {
        let state = Bytes::from_static(b"zero to three");
        let expected = ApplyMessage::Snapshot { index: ids[3].index, state };
        assert_eq!(in_time("the capture", stream.next()).await, Some(expected));
        assert!(stream.install_if_newer(ids[3].index));
        for n in [4, 5] {
            let expected = ApplyMessage::Command { id: ids[n], command: Bytes::from(n.to_string()) };
            assert_eq!(in_time("a command", stream.next()).await, Some(expected));
        }
        assert!(!stream.install_if_newer(ids[3].index), "newer commands were already read");
    }
    for raft in [a, b] {
        raft.shutdown().await;
    }
    assert_eq!(messages.next().await, None);
}

#[tokio::test]
async fn proposal_for_earlier_term_is_rejected() {
    let cluster = Cluster::bootstrapped(&["a", "b"], Config::default()).await;
    let first = cluster.leader().await;
    let term = first.raft.current_metrics().term;
    first.raft.propose_in_term(term, "kept", Bytes::new()).await.unwrap();
    for _ in 0..2 {
        cluster.leader().await.raft.transfer_leadership(None).await.unwrap();
    }
    let leader = cluster.leader().await;
    let refused = leader.raft.propose_in_term(term, "late", Bytes::new()).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { .. })), "{refused:?}");
    leader.raft.barrier().await.unwrap();
    assert_eq!(lines(leader), ["kept"]);
}

#[tokio::test]
async fn new_server_gets_snapshot_after_compaction() {
    let cluster = Cluster::bootstrapped(&["a"], Config::default()).await;
    let leader = &cluster.leader().await.raft;
    leader.propose("old").await.unwrap();
    let snapshot = leader.snapshot().await.unwrap();
    leader.compact_log().await;
    let added = cluster.start("b", MemoryLog::new(), MemorySnapshots::default()).await;
    leader.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    let mut metrics = added.raft.metrics();
    let caught_up = metrics.wait_for(|metrics| metrics.applied_index > snapshot.last.index);
    let installed = in_time("the catch-up", caught_up).await.unwrap().snapshot_index;
    assert_eq!((installed, lines(&added)), (snapshot.last.index, vec!["old".to_owned()]));
}
