//! Proposing batches of commands with `propose_all`.

use bytes::Bytes;
use raft::{Config, Proposal, ProposeError, Term};

use crate::support::{Cluster, RaftExt as _};

#[tokio::test(start_paused = true)]
async fn batch_is_applied_in_order_with_individual_responses() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    let commands: Vec<String> = (0..100).map(|n| format!("command {n}")).collect();
    let results = leader.raft.propose_all(commands.clone()).await;
    let results: Vec<_> = results.into_iter().map(|result| result.unwrap()).collect();
    assert!(results.iter().enumerate().all(|(n, applied)| applied.response == n.to_string()));
    assert_eq!(results.len(), 100);
    assert!(results.windows(2).all(|pair| pair[0].id < pair[1].id));
    cluster.wait_for("replication", |server| server.commands() == commands).await;
    assert!(leader.raft.propose_all(Vec::<Bytes>::new()).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn oversized_command_is_excluded_from_batch() {
    let config = Config { command_bytes_max: 10, proposal_queue: 4, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a"], config).await;
    let leader = cluster.leader().await;
    // The batch exceeds the proposal queue, so it is submitted in parts.
    let commands = (0..11).map(|n| if n % 5 == 2 { "x".repeat(11) } else { n.to_string() });
    let results = leader.raft.propose_all(commands).await;
    for (n, result) in results.iter().enumerate() {
        let expected = (n % 5 == 2).then_some(ProposeError::TooLarge { size: 11, limit: 10 });
        assert_eq!(result.as_ref().err(), expected.as_ref(), "{n}");
    }
    assert_eq!(leader.commands(), ["0", "1", "3", "4", "5", "6", "8", "9", "10"]);
}

#[tokio::test(start_paused = true)]
async fn batch_keeps_extensions_and_ends_at_a_command_for_another_term() {
    let cluster = Cluster::bootstrapped(&["a"], Config::default()).await;
    let leader = cluster.leader().await;
    let term = leader.raft.current_metrics().term;
    let batch = [
        Proposal::new("one").with_extensions("trace"),
        Proposal::new("two").in_term(term),
        Proposal::new("three").in_term(Term(term.0 + 1)),
        Proposal::new("four"),
    ];
    let results = leader.raft.propose_all(batch).await;
    let first = results[0].as_ref().unwrap().id.index;
    assert_eq!(leader.raft.entry(first).await.unwrap().extensions, "trace");
    assert!(results[2..].iter().all(|it| matches!(it, Err(ProposeError::NotLeader { .. }))), "{results:?}");
    assert_eq!(leader.commands(), ["one", "two"]);
}

#[tokio::test(start_paused = true)]
async fn follower_rejects_every_command_of_batch() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let follower = cluster.other_than(cluster.leader().await);
    let results = follower.raft.propose_all(["one", "two"]).await;
    assert_eq!(results.len(), 2);
    for result in results {
        let error = result.expect_err("a follower should reject commands");
        assert!(matches!(error, ProposeError::NotLeader { .. }) && !error.may_be_applied(), "{error}");
    }
    follower.raft.shutdown().await;
    assert_eq!(follower.raft.propose_all(["three"]).await, [Err(ProposeError::Stopped)]);
}

/// Limits that a batch exceeds many times over.
fn small_limits() -> Config {
    Config {
        append_bytes_max: 1 << 10,
        uncommitted_bytes_max: 4 << 10,
        proposal_queue: 64,
        ..Config::default()
    }
}

fn numbered(name: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{name} {n:0200}")).collect()
}

#[tokio::test]
async fn concurrent_batches_beyond_every_limit_wait_for_capacity() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], small_limits()).await;
    let leader = cluster.leader().await;
    let names: Vec<String> = (0..20).map(|n| format!("batch {n:02}")).collect();
    let propose = |name: &String| {
        let commands = numbered(name, 100);
        leader.raft.spawn(async move |raft| raft.propose_all(commands).await)
    };
    for batch in names.iter().map(propose).collect::<Vec<_>>() {
        assert_eq!(batch.await.unwrap().into_iter().find_map(Result::err), None);
    }
    let applied = leader.commands();
    for name in &names {
        assert!(applied.iter().filter(|line| line.starts_with(name)).eq(&numbered(name, 100)));
    }
}

#[tokio::test]
async fn batch_applies_prefix_across_leadership_changes() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], small_limits()).await;
    let first = cluster.leader().await;
    let commands = numbered("command", 5000);
    let transfer_away_and_back = async {
        cluster.wait_for("the first commands", |server| server.machine.count() > 0).await;
        first.raft.transfer_leadership(None).await.unwrap();
        cluster.leader().await.raft.transfer_leadership(Some(first.id.into())).await.unwrap();
    };
    let (results, ()) = tokio::join!(first.raft.propose_all(commands.clone()), transfer_away_and_back);
    let leader = cluster.leader().await;
    leader.raft.barrier().await.unwrap();
    let applied = leader.commands();
    assert_eq!(applied, commands[..applied.len()]);
    let (before, after) = results.split_at(applied.len());
    assert!(before.iter().all(|result| result.as_ref().err().is_none_or(ProposeError::may_be_applied)));
    assert!(after.iter().all(Result::is_err));
}
