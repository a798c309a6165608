//! Tests the gate against real Raft servers. The tests send requests and false failure reports, then check the
//! configuration and that writes still commit.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::error::{AddServerError, RemoveServerError};
use autopilot::health::ServerStats;
use autopilot::membership::Configuration;
use autopilot::testing::FakeApplication;
use autopilot::{
    ApplicationError, ApplicationIntegration, Autopilot, Config, EventKind, KnownServer, LogIndex,
    NodeStatus, Reason, Server, ServerId, Term,
};
use raft::Raft;
use raft::transport::MemoryNetwork;

use crate::support::fakes::fake_application;
use crate::support::server::TestServer;
use crate::support::wait_until;

const IDS: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// Starts the first servers of [`IDS`] as voters. The first one leads.
async fn cluster(count: usize) -> Vec<Raft> {
    let (network, mut servers) = (MemoryNetwork::new(), Vec::new());
    for id in &IDS[..count] {
        servers.push(TestServer::start(&network, id).await.raft);
    }
    let voters = IDS[..count].iter().map(|id| Server::voter(*id, format!("{id}:1")));
    servers[0].bootstrap(Configuration::new(voters.collect())).await.unwrap();
    wait_until("all servers have the first entry", async || {
        let metrics = servers[0].current_metrics();
        metrics.ready && metrics.peers.values().all(|peer| peer.match_id == metrics.last)
    })
    .await;
    servers
}

/// Generous, because the machine may be busy.
fn config() -> Config {
    Config { last_contact_threshold: Duration::from_secs(3), ..Config::default() }
}

async fn start(leader: &Raft, application: impl ApplicationIntegration) -> Autopilot {
    let builder = Autopilot::builder(leader.clone(), application)
        .update_interval(Duration::from_millis(500))
        .reconcile_interval(Duration::from_millis(500));
    builder.start(leader.current_metrics().term).await
}

async fn start_with_all_alive(servers: &[Raft]) -> (FakeApplication, Autopilot) {
    let application = fake_application(&IDS[..servers.len()]);
    application.set_config(Some(config()));
    (application.clone(), start(&servers[0], application).await)
}

fn member_count(leader: &Raft) -> usize {
    leader.current_metrics().configuration.servers().len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_that_loses_quorum_requires_force() {
    let servers = cluster(3).await;
    let (_, autopilot) = start_with_all_alive(&servers).await;
    // Neither the application nor a health check has noticed yet.
    servers[2].shutdown().await;
    for needed in ["n1", "n2"] {
        let reason = Reason::QuorumAfter { healthy: 1, quorum: 2 };
        assert_eq!(
            autopilot.remove_server(needed).await,
            Err(RemoveServerError::Refused { id: needed.into(), reason })
        );
    }
    servers[0].propose("still commits").await.unwrap();
    autopilot.check_removal("n3").await.unwrap();

    let forced = autopilot.force();
    tokio::spawn(async move { forced.remove_server("n2").await });
    wait_until("the forced removal is appended", async || member_count(&servers[0]) == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_change_is_audited_as_forced() {
    let servers = cluster(5).await;
    let (application, autopilot) = start_with_all_alive(&servers).await;
    autopilot.remove_server("n4").await.unwrap();
    autopilot.force().remove_server("n5").await.unwrap();
    let causes = || {
        let removals = application.events().into_iter().filter(|it| it.what == EventKind::Removed);
        removals.map(|it| it.reason.code()).collect::<Vec<_>>()
    };
    wait_until("both removals are events", async || causes().len() == 2).await;
    assert_eq!(causes(), ["requested", "forced"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_and_surplus_voters_are_removed_on_request() {
    let servers = cluster(4).await;
    let (_, autopilot) = start_with_all_alive(&servers).await;
    servers[3].shutdown().await;
    for id in ["n3", "n4", "n2"] {
        autopilot.remove_server(id).await.unwrap();
        servers[0].propose("still commits").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cleanup_removes_only_servers_that_stopped_replicating() {
    let servers = cluster(5).await;
    let (application, autopilot) = start_with_all_alive(&servers).await;
    // The application no longer lists n4, so autopilot considers it dead.
    application.forget("n4");
    application.status("n5", NodeStatus::Failed);
    servers[4].shutdown().await;
    let report = autopilot.remove_dead_servers().await.unwrap();
    let removed: Vec<_> = report.removed.iter().map(|it| it.id.as_str()).collect();
    let kept: Vec<_> = report.kept.iter().map(|it| (it.id.as_str(), it.reason.code())).collect();
    // n4 is kept because it still responds to the leader.
    assert_eq!((removed, kept), (vec!["n5"], vec![("n4", "still-answers")]));
    assert_eq!(autopilot.force().remove_dead_servers().await.unwrap().removed.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_reported_as_left_stays_while_replicating() {
    let servers = cluster(3).await;
    let (application, _autopilot) = start_with_all_alive(&servers).await;
    application.status("n3", NodeStatus::Left);
    let refused = async || {
        application
            .events()
            .iter()
            .any(|it| it.what == EventKind::Refused && it.reason.code() == "still-answers")
    };
    wait_until("the removal is refused", refused).await;
    assert_eq!(member_count(&servers[0]), 3);
    servers[2].shutdown().await;
    wait_until("the stopped server is removed", async || member_count(&servers[0]) == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_change_requires_old_address_to_be_silent() {
    let servers = cluster(3).await;
    let (_, autopilot) = start_with_all_alive(&servers).await;
    // Neither the server's own request to join (`admit`) nor an operator's request may move it.
    for refused in [autopilot.admit("n3", "clone:1", None).await, autopilot.add_server("n3", "typo:1").await]
    {
        assert!(matches!(refused, Err(AddServerError::StillAtAddress { .. })), "{refused:?}");
    }
    servers[2].shutdown().await;
    autopilot.admit("n3", "moved:1", None).await.unwrap();
}

/// Reports the statistics of a state machine that has applied nothing, or never responds.
struct AppliedIndexes {
    hangs: bool,
}

#[async_trait]
impl ApplicationIntegration for AppliedIndexes {
    async fn config(&self) -> Option<Config> {
        Some(config())
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        Ok(IDS[..3].iter().map(|id| KnownServer::alive(*id, format!("{id}:1"))).collect())
    }

    async fn fetch_server_stats(&self, servers: &[KnownServer]) -> Option<BTreeMap<ServerId, ServerStats>> {
        if self.hangs {
            std::future::pending::<()>().await;
        }
        let stats = ServerStats {
            last_contact: Some(Duration::ZERO),
            last_term: Term(0),
            last_index: LogIndex::ZERO,
        };
        Some(servers.iter().map(|server| (server.id.clone(), stats)).collect())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn durable_progress_comes_from_raft() {
    for hangs in [false, true] {
        let servers = cluster(3).await;
        let autopilot = start(&servers[0], AppliedIndexes { hangs }).await;
        wait_until("the cluster is healthy", async || autopilot.state().healthy).await;
        assert!(autopilot.safe_to_stop("n3").await.unwrap().safe);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latencies_reach_the_state_and_replay() {
    let servers = cluster(3).await;
    let (_, autopilot) = start_with_all_alive(&servers).await;
    let is_measured =
        |it: &autopilot::ServerState| it.latency().sync_time.is_some() && it.latency().round_trip.is_some();
    wait_until("all latencies are measured", async || {
        autopilot.state().servers.values().filter(|it| is_measured(it)).count() == 3
    })
    .await;
    let record = autopilot.records().await.unwrap().pop().unwrap();
    let recorded = serde_json::from_str(&serde_json::to_string(&record.inputs).unwrap()).unwrap();
    let state = autopilot::core::Round::run(&recorded, &autopilot::StablePromoter).state;
    assert!(state.servers.values().all(|it| is_measured(it) && it.meta.is_empty()), "{state:?}");
}
