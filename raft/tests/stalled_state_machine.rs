//! Leaders whose state machine hangs or fails (catalogue L12).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Config, Configuration, Executor, Observation, Operation, Raft, Role, Server};

use crate::cluster_support::{Gate, GatedMachine, Journal, address, steady_clock};

/// Ends a test that hangs; nothing is expected to take that long.
const PATIENCE: Duration = Duration::from_secs(60);

async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("{what} never ended"))
}

struct Node {
    raft: Raft,
    journal: Journal,
    gate: Gate,
}

async fn three(network: &MemoryNetwork, config: &Config) -> Vec<Node> {
    let clock = steady_clock();
    three_on(network, config, [(); 3].map(|()| Executor::threads().with_clock(clock.clone()))).await
}

async fn three_on(network: &MemoryNetwork, config: &Config, executors: [Executor; 3]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for (id, executor) in ["a", "b", "c"].into_iter().zip(executors) {
        let (journal, gate) = (Journal::default(), Gate::default());
        let raft = Raft::builder(id, GatedMachine(journal.clone(), gate.clone()))
            .config(config.clone())
            .log_store(MemoryLog::new())
            .snapshots(MemorySnapshots::default())
            .transport(network.transport(address(id)))
            .executor(executor)
            .start()
            .await
            .unwrap();
        nodes.push(Node { raft, journal, gate });
    }
    let members = ["a", "b", "c"].map(|id| Server::voter(id, address(id)));
    nodes[0].raft.bootstrap(Configuration::new(members.to_vec())).await.unwrap();
    nodes
}

async fn leader(nodes: &[Node]) -> usize {
    let find = async {
        loop {
            let leads = |node: &Node| {
                let metrics = node.raft.metrics().borrow().clone();
                metrics.role == Role::Leader && metrics.ready && !metrics.storage_failed
            };
            if let Some(leader) = nodes.iter().position(leads) {
                return leader;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    in_time("an election", find).await
}

fn lines(node: &Node) -> Vec<String> {
    node.journal.0.lock().unwrap().iter().map(crate::cluster_support::text).collect()
}

/// The machine of a new leader hangs over what earlier leaders committed: for as long as it leads all the same it serves no read of any
/// kind; then every one of them sees everything.
#[tokio::test]
async fn l12_leader_serves_no_read_until_caught_up() {
    let config = Config { lease_reads: true, ..Config::default() };
    let network = MemoryNetwork::new();
    let nodes = three(&network, &config).await;
    let old = leader(&nodes).await;
    let heir = (old + 1) % 3;
    nodes[heir].gate.set(true);
    for n in 0..5 {
        nodes[old].raft.propose(format!("{n}")).await.unwrap();
    }
    let id = nodes[heir].raft.id().clone();
    nodes[old].raft.transfer_leadership(Some(id)).await.unwrap();
    let new = in_time("the heir leads", async {
        let mut metrics = nodes[heir].raft.metrics();
        metrics
            .wait_for(|metrics| metrics.role == Role::Leader && metrics.ready)
            .await
            .map(|m| m.commit_index)
    });
    let committed = new.await.unwrap();
    let (confirmed, leased, barrier) = {
        let raft = nodes[heir].raft.clone();
        let (for_lease, for_barrier) = (raft.clone(), raft.clone());
        (
            tokio::spawn(async move { raft.linearizable_read().await.expect("the leader should stay") }),
            tokio::spawn(async move { for_lease.lease_read().await.expect("the leader should stay").index }),
            tokio::spawn(async move { for_barrier.barrier().await.is_ok() }),
        )
    };
    tokio::time::sleep(config.election_timeout / 2).await;
    assert!(!confirmed.is_finished() && !leased.is_finished() && !barrier.is_finished());
    assert_eq!(lines(&nodes[heir]), Vec::<String>::new());
    nodes[heir].gate.set(false);
    let confirmed = in_time("the read", confirmed).await.unwrap();
    let leased = in_time("the lease read", leased).await.unwrap();
    assert!(confirmed >= committed && leased >= committed, "{confirmed}, {leased}, {committed}");
    assert!(in_time("the barrier", barrier).await.unwrap());
    assert_eq!(lines(&nodes[heir]), ["0", "1", "2", "3", "4"]);
    for node in &nodes {
        node.raft.shutdown().await;
    }
}

/// Only the leader's state machine hangs, so leadership moves to a follower, which serves. The stalled command still gets its
/// response once it is applied.
#[tokio::test(start_paused = true)]
async fn l12_hung_state_machine_transfers_leadership() {
    let config = Config::default();
    let limit = config.apply_stall_limit.unwrap();
    let hangs: [Arc<AtomicBool>; 3] = Default::default();
    let executors = hangs.clone().map(|hangs| {
        Executor::tasks(move |at| match at {
            Operation::Apply if hangs.load(Ordering::SeqCst) => limit * 3 / 2,
            _ => Duration::ZERO,
        })
    });
    let nodes = three_on(&MemoryNetwork::new(), &config, executors).await;
    let old = leader(&nodes).await;
    let mut stalls = nodes[old].raft.observe(|seen| matches!(seen, Observation::ApplyStalled { .. }));
    hangs[old].store(true, Ordering::SeqCst);
    let raft = nodes[old].raft.clone();
    let command = tokio::spawn(async move { raft.propose("slow").await });
    let Some(Observation::ApplyStalled { stalled, to }) = in_time("the stall", stalls.next()).await else {
        panic!("the leader stopped");
    };
    assert!(stalled > limit);
    let heir = nodes.iter().find(|node| *node.raft.id() == to).unwrap();
    let mut metrics = heir.raft.metrics();
    let leads = metrics.wait_for(|metrics| metrics.role == Role::Leader && metrics.ready);
    drop(in_time("the heir leads", leads).await.unwrap());
    in_time("a read on the new leader", heir.raft.linearizable_read()).await.unwrap();
    assert_eq!(lines(heir), ["slow"]);
    assert!(!command.is_finished(), "the proposal returned before it was applied");
    hangs[old].store(false, Ordering::SeqCst);
    in_time("the command", command).await.unwrap().expect("the stalled command should succeed");
    for node in &nodes {
        node.raft.shutdown().await;
    }
}

/// Only the leader's state machine fails, so leadership moves to a follower.
#[tokio::test]
async fn l12_failed_state_machine_steps_leader_down() {
    let network = MemoryNetwork::new();
    let nodes = three(&network, &Config::default()).await;
    let old = leader(&nodes).await;
    nodes[old].raft.propose("kept").await.unwrap();
    // Holds the followers back, so that only the leader panics on the next command.
    let others = [(old + 1) % 3, (old + 2) % 3];
    others.iter().for_each(|other| nodes[*other].gate.set(true));
    let raft = nodes[old].raft.clone();
    let outcome = in_time("the command", raft.propose("panic")).await;
    assert!(outcome.is_err_and(|error| error.may_be_applied()), "the outcome should be unknown");
    in_time("it gives up", async {
        let mut metrics = raft.metrics();
        metrics.wait_for(|metrics| metrics.storage_failed && metrics.role != Role::Leader).await.map(drop)
    })
    .await
    .unwrap();
    assert!(raft.linearizable_read().await.is_err(), "a failed server served a read");
    assert!(raft.lease_read().await.is_err());
    let new = leader(&nodes).await;
    assert_ne!(new, old);
    others.iter().for_each(|other| nodes[*other].gate.set(false));
    for node in &nodes {
        node.raft.shutdown().await;
    }
}
