//! The conformance suite for faults: autopilot runs on real servers while disks hang and links fail.
//!
//! The application reports every server as alive, so all evidence of a fault must come from the adapter.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use raft_types::{ConfigurationChange, Server, ServerAddress};
use tokio::time::{sleep, timeout};

use super::autopilots::Autopilots;
use super::engine::{TestCluster, add_new_server, followers, in_contact, leader, wait_for};
use crate::model::{ClusterView, State};

/// How long one write or membership change is awaited.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a faulty non-voter is watched: a reconcile interval, a failed test write, and a margin.
const OBSERVATION_TIME: Duration = Duration::from_secs(8);

/// A [`TestCluster`] with fault injection, for [`fault_conformance`]. Dropping it must clear its faults.
/// *For authors of engines.*
/// *Requires feature `tokio`.*
///
/// [`write`](Self::write) and [`voters`](Self::voters) are the ground truth: they must not use the adapter.
#[async_trait]
pub trait FaultyCluster: TestCluster {
    /// Sends one client write to this server and returns whether it committed. A follower may refuse or
    /// forward it. The suite drops the call if it takes too long.
    async fn write(&self, server: &Server) -> bool;

    /// The addresses of the voters according to this server. `None` if the configuration is joint or the
    /// server does not respond.
    async fn voters(&self, server: &Server) -> Option<BTreeSet<ServerAddress>>;

    /// From now on, no write to this server's log becomes durable. Its process and network keep running.
    async fn hang_disk(&mut self, server: &Server);

    /// Partitions the server: drops the Raft traffic between this server and all others, in both directions.
    async fn cut_off(&mut self, server: &Server);

    /// Undoes [`cut_off`](Self::cut_off) for all servers.
    async fn reconnect(&mut self);

    /// Kills the server and starts it on the same data, without waiting for a quorum.
    /// [`TestCluster::adapters`] may return a new adapter for it afterwards.
    async fn restart(&mut self, server: &Server);
}

/// One scenario of [`fault_conformance`]. Each fault starts while the cluster is idle.
/// *For authors of engines.*
/// *Requires feature `tokio`.*
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultScenario {
    /// A non-voter's disk hangs just before its promotion is due. It must not be promoted.
    HungNonvoter,
    /// A follower's disk hangs. It must become unhealthy, and the other follower is not safe to stop.
    HungFollower,
    /// The leader's disk hangs. Another server must take over, and no autopilot may report a healthy cluster.
    HungLeader,
    /// A non-voter is partitioned just before its promotion is due. It must be promoted only after it is back.
    CutOffNonvoter,
    /// Like [`HungFollower`](Self::HungFollower), but the follower is partitioned.
    CutOffFollower,
    /// Like [`HungLeader`](Self::HungLeader), but the leader is partitioned.
    CutOffLeader,
    /// The leader restarts during a promotion. The promotion must complete, leaving no joint configuration.
    RestartWithinChange,
}

impl FaultScenario {
    /// Every scenario.
    pub const ALL: &[Self] = &[
        Self::HungNonvoter,
        Self::HungFollower,
        Self::HungLeader,
        Self::CutOffNonvoter,
        Self::CutOffFollower,
        Self::CutOffLeader,
        Self::RestartWithinChange,
    ];
}

/// Runs autopilot on every adapter, injects a fault, and checks directly in the Raft engine that writes still
/// commit and that the right servers vote. Each scenario needs a new cluster of three voters.
/// *For authors of engines.*
/// *Requires feature `tokio`.*
///
/// The suite uses tokio's clock, so an engine that does the same can be tested with time paused.
///
/// # Panics
/// With the rule that is broken.
pub async fn fault_conformance(servers: &mut dyn FaultyCluster, scenario: FaultScenario) {
    let view = wait_for_contact(servers, 3).await;
    assert_eq!(view.configuration.voters_count(), 3, "the suite begins with three voters");
    match scenario {
        FaultScenario::HungNonvoter => nonvoter_fails(servers, Fault::HungDisk).await,
        FaultScenario::HungFollower => follower_fails(servers, Fault::HungDisk).await,
        FaultScenario::HungLeader => leader_fails(servers, Fault::HungDisk).await,
        FaultScenario::CutOffNonvoter => nonvoter_fails(servers, Fault::Partition).await,
        FaultScenario::CutOffFollower => follower_fails(servers, Fault::Partition).await,
        FaultScenario::CutOffLeader => leader_fails(servers, Fault::Partition).await,
        FaultScenario::RestartWithinChange => leader_restarts(servers).await,
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    HungDisk,
    Partition,
}

impl Fault {
    async fn inject(self, servers: &mut dyn FaultyCluster, server: &Server) {
        match self {
            Self::HungDisk => servers.hang_disk(server).await,
            Self::Partition => servers.cut_off(server).await,
        }
    }
}

async fn nonvoter_fails(servers: &mut dyn FaultyCluster, fault: Fault) {
    let new_server = add_new_server(servers).await;
    let autopilots = start_healthy(servers, 4).await;
    let [leader, first, second] = roles(&wait_for_contact(servers, 4).await);
    fault.inject(servers, &new_server).await;
    autopilots.allow_promotions();
    let promoted = async {
        while !servers.voters(&leader).await.is_some_and(|voters| voters.contains(&new_server.address)) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(timeout(OBSERVATION_TIME, promoted).await.is_err(), "a faulty non-voter must not be promoted");
    autopilots
        .wait_until("the faulty non-voter is unhealthy", |state| only_unhealthy(state, &new_server))
        .await;
    expect_voters(servers, &[&leader, &first, &second]).await;
    if fault == Fault::Partition {
        servers.reconnect().await;
        expect_voters(servers, &[&leader, &first, &second, &new_server]).await;
    }
    servers.kill(&second).await;
    expect_commit(servers, "writes survive the loss of a voter", &[&leader, &first, &new_server]).await;
    autopilots.stop().await;
}

async fn follower_fails(servers: &mut dyn FaultyCluster, fault: Fault) {
    let autopilots = start_healthy(servers, 3).await;
    let [leader, faulty, other] = roles(&wait_for_contact(servers, 3).await);
    wait_for("a follower of a healthy cluster is safe to stop", async || {
        autopilots.safe_to_stop(&other).await
    })
    .await;
    fault.inject(servers, &faulty).await;
    // No health check has seen the fault yet.
    if autopilots.safe_to_stop(&other).await.is_ok() {
        servers.kill(&other).await;
        expect_commit(servers, "writes commit after a stop that autopilot approved", &[&leader]).await;
        panic!("the injected fault has no effect: writes commit without a second working voter");
    }
    let reported = |state: &State| only_unhealthy(state, &faulty) && state.failure_tolerance == 0;
    autopilots.wait_until("the faulty follower is unhealthy and the failure tolerance is 0", reported).await;
    expect_commit(servers, "two voters commit writes", &[&leader, &other]).await;
    assert!(autopilots.safe_to_stop(&other).await.is_err(), "the last working follower is not safe to stop");
    expect_voters(servers, &[&leader, &other, &faulty]).await;
    autopilots.stop().await;
}

async fn leader_fails(servers: &mut dyn FaultyCluster, fault: Fault) {
    let autopilots = start_healthy(servers, 3).await;
    let [faulty, first, second] = roles(&wait_for_contact(servers, 3).await);
    fault.inject(servers, &faulty).await;
    let replaced =
        |state: &State| state.leader.as_ref() != Some(&faulty.id) && only_unhealthy(state, &faulty);
    autopilots.wait_until("a new leader reports the old one as unhealthy", replaced).await;
    expect_commit(servers, "the new leader commits writes", &[&first, &second]).await;
    // Some engines never depose a leader that is partitioned, so its autopilot may still be running.
    wait_for("no autopilot reports a healthy cluster or any failure tolerance", async || {
        autopilots
            .states()
            .into_iter()
            .find(|state| state.healthy || state.failure_tolerance > 0)
            .map_or(Ok(()), Err)
    })
    .await;
    for needed in [&first, &second] {
        assert!(autopilots.safe_to_stop(needed).await.is_err(), "neither working voter is safe to stop");
    }
    if fault == Fault::Partition {
        servers.reconnect().await;
        autopilots.wait_until("the cluster is healthy again", |state| state.healthy).await;
    }
    expect_voters(servers, &[&first, &second, &faulty]).await;
    autopilots.stop().await;
}

async fn leader_restarts(servers: &mut dyn FaultyCluster) {
    let new_server = add_new_server(servers).await;
    let view = begin_promotion(servers, &new_server).await;
    let [leader, first, second] = roles(&view);
    servers.restart(&leader).await;
    servers.reconnect().await;
    let autopilots = Autopilots::start(servers.adapters(), view.configuration.servers());
    autopilots.allow_promotions();
    let all = [&leader, &first, &second, &new_server];
    expect_voters(servers, &all).await;
    autopilots.wait_until("four voters are healthy", |state| state.healthy && state.voters.len() == 4).await;
    expect_commit(servers, "writes commit after the restart", &all).await;
    autopilots.stop().await;
}

/// Leaves a promotion in flight by partitioning both followers. Returns the view from before the change.
async fn begin_promotion(servers: &mut dyn FaultyCluster, new_server: &Server) -> ClusterView {
    let mut refusals = Vec::new();
    for _ in 0..5 {
        let (adapter, view) =
            leader(servers, "all members are in contact", |view| in_contact(view) == 4).await;
        let [_, first, second] = roles(&view);
        servers.cut_off(&first).await;
        servers.cut_off(&second).await;
        let Server { id, address, .. } = new_server.clone();
        // Some engines use a joint configuration only for a swap.
        let change = if adapter.capabilities().atomic {
            let demote = ConfigurationChange::DemoteVoter { id: second.id };
            adapter.change_members(vec![ConfigurationChange::AddVoter { id, address }, demote], None)
        } else {
            adapter.add_voter(id, address, None)
        };
        match timeout(ATTEMPT_TIMEOUT, change).await {
            Ok(Ok(_)) => panic!("no change succeeds without a quorum"),
            // The engine or the adapter noticed the partition first.
            Ok(Err(error)) if !error.may_have_changed() => refusals.push(error),
            _ => return view,
        }
        servers.reconnect().await;
        sleep(ATTEMPT_TIMEOUT).await;
    }
    panic!("the leader never began the promotion: {refusals:#?}")
}

async fn wait_for_contact(servers: &dyn FaultyCluster, members: usize) -> ClusterView {
    leader(servers, "all members are in contact", |view| in_contact(view) == members).await.1
}

async fn start_healthy(servers: &dyn FaultyCluster, members: usize) -> Autopilots {
    let view = wait_for_contact(servers, members).await;
    let autopilots = Autopilots::start(servers.adapters(), view.configuration.servers());
    let healthy = |state: &State| state.healthy && state.failure_tolerance == 1;
    autopilots.wait_until("the cluster is healthy and tolerates one failure", healthy).await;
    autopilots
}

/// The leader and its two followers.
fn roles(view: &ClusterView) -> [Server; 3] {
    let voters = view.configuration.server(&view.id).into_iter().chain(followers(view));
    voters.cloned().collect::<Vec<_>>().try_into().expect("there are three voters")
}

fn only_unhealthy(state: &State, faulty: &Server) -> bool {
    state.servers.values().filter(|server| !server.health.healthy).map(|server| &server.id).eq([&faulty.id])
}

/// Waits until the first of these servers lists exactly these voters.
async fn expect_voters(servers: &dyn FaultyCluster, voters: &[&Server]) {
    let expected: BTreeSet<_> = voters.iter().map(|voter| voter.address.clone()).collect();
    wait_for(&format!("the voters are {expected:?}"), async || match servers.voters(voters[0]).await {
        Some(actual) if actual == expected => Ok(()),
        actual => Err(actual),
    })
    .await;
}

/// Waits until one of these servers commits a write.
async fn expect_commit(servers: &dyn FaultyCluster, what: &str, targets: &[&Server]) {
    wait_for(what, async || {
        for server in targets {
            if timeout(ATTEMPT_TIMEOUT, servers.write(server)).await == Ok(true) {
                return Ok(());
            }
        }
        Err("no write commits")
    })
    .await;
}
