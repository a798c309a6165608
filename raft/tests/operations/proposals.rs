//! Submitting without waiting, and proposing in a given term.

use raft::{Config, ProposeError};

use super::start;
use crate::support::{Cluster, Stores, with_timeout};

#[tokio::test]
async fn submit_returns_entry_id_before_apply() {
    let (raft, recorder) = start(Config::default(), &Stores::default()).await;
    recorder.apply_gate.close();
    let one = with_timeout("the entry id", raft.submit("one")).await.unwrap();
    let two = with_timeout("the entry id", raft.submit("two")).await.unwrap();
    assert_eq!((two.id.term, two.id.index), (one.id.term, one.id.index.next()));
    drop(one);
    recorder.apply_gate.open();
    let id = two.id;
    assert_eq!(with_timeout("the response", two.applied()).await.unwrap().id, id);
    assert_eq!(recorder.commands(), ["one", "two"]);
    raft.shutdown().await;
    let stopped = raft.submit("three").await.expect_err("a stopped server should reject commands");
    assert!(stopped == ProposeError::Stopped && !stopped.may_be_applied());

    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let refused = cluster["b"].raft.submit("x").await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { .. })), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn proposal_for_earlier_term_is_rejected() {
    let cluster = Cluster::bootstrapped(&["a", "b"], Config::default()).await;
    let first = cluster.leader().await;
    let term = first.raft.current_metrics().term;
    first.raft.propose(raft::Proposal::new("kept").in_term(term)).await.unwrap();
    for _ in 0..2 {
        cluster.leader().await.raft.transfer_leadership(None).await.unwrap();
    }
    let leader = cluster.leader().await;
    let refused = leader.raft.propose(raft::Proposal::new("late").in_term(term)).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { .. })), "{refused:?}");
    leader.raft.barrier().await.unwrap();
    assert_eq!(leader.commands(), ["kept"]);
}
