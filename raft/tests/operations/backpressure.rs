//! Memory stays bounded when a state machine falls behind.

use raft::{Config, ProposeError};

use super::start;
use crate::support::{RaftExt as _, Stores, retry, with_timeout};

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
