//! Memory stays bounded when a state machine falls behind.

use raft::{Config, ProposeError};

use super::start;
use crate::support::{Cluster, RaftExt as _, Stores, TestServer, address, no_elections, retry, with_timeout};

/// When the leader's state machine falls behind, proposals are rejected before memory fills up, and accepted again
/// later.
#[tokio::test]
async fn slow_state_machine_applies_backpressure() {
    let limit = 64 << 10;
    let config = Config {
        log_bytes_max: limit,
        snapshot_threshold_bytes: limit / 4,
        trailing_logs: 0,
        ..Config::default()
    };
    let (raft, recorder) = start(config, &Stores::default()).await;
    recorder.apply_gate.close();
    let mut accepted = 0;
    let refused = loop {
        match raft.submit(vec![b'x'; 1000]).await {
            Ok(_) => accepted += 1,
            Err(error) => break error,
        }
        assert!(accepted < 1000, "proposals were never rejected");
    };
    assert_eq!(refused, ProposeError::Overloaded);
    raft.wait_for("the metrics", |m| m.log_bytes >= limit).await;
    assert!(raft.metrics().borrow().log_bytes <= limit + 2000);
    recorder.apply_gate.open();
    retry("a proposal", async || raft.propose("again").await).await;
    assert_eq!(recorder.commands().len(), accepted + 1);
}

/// Simultaneous proposals reach the leader in a single iteration of its event loop.
#[tokio::test]
async fn simultaneous_proposals_respect_memory_limit() {
    let limit = 64 << 10;
    let config = Config {
        log_bytes_max: limit,
        snapshot_threshold_bytes: limit / 4,
        append_bytes_max: 4 << 10,
        ..Config::default()
    };
    let (raft, recorder) = start(config, &Stores::default()).await;
    recorder.apply_gate.close();
    let submit = |_| raft.spawn(async |raft| raft.submit(vec![b'x'; 1000]).await.is_ok());
    let mut accepted = 0;
    for client in (0..500).map(submit).collect::<Vec<_>>() {
        accepted += usize::from(with_timeout("a response", client).await.unwrap());
    }
    let bytes = accepted * 1000;
    assert!(bytes > limit / 2 && bytes < limit + (5 << 10), "{bytes} bytes of {limit}");
    recorder.apply_gate.open();
}

/// A follower whose state machine falls behind stays within its memory limit, does not slow the others, and catches up
/// later.
#[tokio::test]
async fn slow_follower_is_bounded_and_catches_up() {
    let limit = 64 << 10;
    let config = Config {
        log_bytes_max: limit,
        snapshot_threshold_bytes: limit / 4,
        append_bytes_max: 4 << 10,
        trailing_logs: 0,
        ..no_elections()
    };
    let cluster = Cluster::bootstrapped(&["a", "b"], config).await;
    let TestServer { raft: slow, machine: recorder, .. } = cluster.start("s", Stores::default()).await;
    let leader = cluster.leader().await.raft.clone();
    with_timeout("the promotion", leader.add_voter("s".into(), address("s").into(), None)).await.unwrap();
    recorder.apply_gate.close();
    let mut peak_bytes = 0;
    for n in 0..300 {
        let command = format!("{n} {}", "x".repeat(1000));
        retry("a commit", async || leader.propose(command.clone()).await).await;
        peak_bytes = peak_bytes.max(slow.metrics().borrow().log_bytes);
    }
    assert!(peak_bytes >= limit / 2, "the follower should have fallen behind: {peak_bytes} bytes");
    assert!(peak_bytes <= limit + (8 << 10), "{peak_bytes} bytes");
    recorder.apply_gate.open();
    let end = leader.barrier().await.unwrap().index;
    slow.wait_for("catching up", |m| m.applied_index >= end).await;
    assert_eq!(recorder.commands().len(), 300);
}
