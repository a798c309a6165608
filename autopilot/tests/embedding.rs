//! Starting and querying autopilot as an application does: one run per server, and its findings.

use std::time::Duration;

use async_trait::async_trait;
use autopilot::membership::Configuration;
use autopilot::overrides::Actor;
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster};
use autopilot::{
    ApplicationError, ApplicationIntegration, Autopilot, Builder, ClusterError, Config, KnownServer,
    NodeStatus, Server, Severity, Term, supervise,
};
use raft::Raft;
use raft::transport::MemoryNetwork;
use tokio::time::sleep;

use crate::support::fakes::{autopilot_for, fake_application};
use crate::support::server::TestServer;
use crate::support::wait_until;

const IDS: [&str; 4] = ["n1", "n2", "n3", "n4"];

fn finding_codes(autopilot: &Autopilot) -> Vec<String> {
    autopilot.findings().iter().map(|finding| finding.code.clone()).collect()
}

fn three_voters() -> (FakeCluster, FakeApplication) {
    let voters = IDS[..3].iter().map(|id| Server::voter(*id, format!("{id}.test:8300")));
    (FakeCluster::new(voters.collect()), fake_application(&IDS[..3]))
}

/// Starts four servers, of which the first three vote and n1 leads. Each gets a builder with short intervals.
async fn servers() -> (Vec<Raft>, Vec<Builder>) {
    let (network, application, mut rafts) = (MemoryNetwork::new(), FakeApplication::default(), Vec::new());
    let (last_contact_threshold, server_stabilization_time) =
        (Duration::from_secs(3), Duration::from_millis(200));
    application.set_config(Some(Config {
        last_contact_threshold,
        server_stabilization_time,
        ..Config::default()
    }));
    for id in IDS {
        application.know(KnownServer::alive(id, format!("{id}:1")));
        rafts.push(TestServer::start(&network, id).await.raft);
    }
    rafts[0].bootstrap(Configuration::new(vec![Server::voter("n1", "n1:1")])).await.unwrap();
    for id in &IDS[1..3] {
        wait_until("a voter joins", async || {
            rafts[0].add_voter((*id).into(), format!("{id}:1").into(), None).await.is_ok()
        })
        .await;
    }
    let builder = |raft: &Raft| {
        let builder = Autopilot::builder(raft.clone(), application.clone());
        builder.update_interval(Duration::from_millis(400)).reconcile_interval(Duration::from_millis(400))
    };
    let builders = rafts.iter().map(builder).collect();
    (rafts, builders)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_run_per_server_follows_leadership() {
    let (rafts, builders) = servers().await;
    let mut runs = Vec::new();
    for (raft, builder) in rafts.iter().zip(builders).take(2) {
        runs.push(builder.reconciliation(false).start(raft.current_metrics().term).await);
    }
    wait_until("the follower reports unknown health", async || finding_codes(&runs[1]) == ["health-unknown"])
        .await;
    let state = runs[1].state();
    assert_eq!(
        (state.is_health_known(), state.healthy, state.severity),
        (false, false, Severity::Informational)
    );

    // Each leader must see the previous leader's audit log and operator overrides, also when it leads again.
    let mut leader = 0;
    for turn in 0..4 {
        let (run, next) = (runs[leader].acting_as(Actor::named("ops")), 1 - leader);
        run.enable_reconciliation();
        wait_until("the cordon is accepted", async || run.cordon(format!("gone{turn}"), "").await.is_ok())
            .await;
        assert_eq!(run.overrides().await.unwrap().cordoned.len(), turn + 1);
        let inherited =
            |kind| run.inherited_audit().iter().filter(|it| it.kind == kind && it.actor == "ops").count();
        assert!(
            inherited("cordoned") == turn && inherited("transferring") >= turn,
            "{:?}",
            run.inherited_audit()
        );
        wait_until("leadership is transferred", async || {
            let _ = run.transfer_leadership(Some(IDS[next].into())).await;
            rafts[next].verify_leader().await.is_ok()
        })
        .await;
        run.disable_reconciliation();
        leader = next;
    }
    runs[leader].enable_reconciliation();
    wait_until("n4 joins", async || runs[leader].add_server("n4", "n4:1").await.is_ok()).await;
    wait_until("n4 votes", async || rafts[leader].configuration().configuration.is_voter(&"n4".into())).await;
    assert!(runs[leader].state().is_health_known());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_of_the_leader_returns_its_index() {
    for _ in 0..3 {
        let (rafts, builders) = servers().await;
        let supervisor = supervise(rafts[0].leadership(), builders[0].clone());
        wait_until("the cluster is healthy", async || {
            supervisor.current().is_some_and(|run| run.state().healthy)
        })
        .await;
        let index = supervisor.current().unwrap().remove_server("n1").await.unwrap();
        wait_until("the removal is replicated", async || rafts[1].configuration().index == index).await;
        assert!(rafts[1].configuration().configuration.server(&"n1".into()).is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn failing_application_makes_health_unknown() {
    let (cluster, application) = three_voters();
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(Term(1)).await;
    application.fail(Some("database is down"));
    sleep(Duration::from_secs(60)).await;
    let state = autopilot.state();
    assert!(state.servers.values().all(|it| it.node_status == NodeStatus::Unknown && it.health.is_unknown()));
    assert_eq!((state.severity, cluster.performed().len()), (Severity::Informational, 0));
    assert_eq!(autopilot.findings()[0].text, "the application's `known_servers` failed: database is down");

    // Health checks that rely on the Raft implementation still apply. Here it has had no contact with n3 for 30 s.
    cluster.silent("n3", Duration::from_secs(30));
    sleep(Duration::from_secs(10)).await;
    assert_eq!(autopilot.state().severity, Severity::QuorumAtRisk);

    cluster.in_contact("n3");
    application.fail(None);
    sleep(Duration::from_secs(30)).await;
    assert!(autopilot.state().healthy && autopilot.findings().is_empty(), "{:?}", autopilot.findings());
}

#[tokio::test(start_paused = true)]
async fn slow_calls_and_invalid_config_are_findings() {
    let (cluster, application) = three_voters();
    let autopilot = autopilot_for(cluster, application.clone()).start(Term(1)).await;
    application.set_config(Some(Config { last_contact_threshold: Duration::ZERO, ..Config::default() }));
    sleep(Duration::from_secs(3)).await;
    assert_eq!(finding_codes(&autopilot), ["invalid-config"]);
    application.behave(Behaviour::Hang);
    sleep(Duration::from_secs(5)).await;
    let findings = autopilot.findings();
    assert!(findings.iter().any(|it| it.text.contains("`known_servers` failed: timed out")), "{findings:?}");
}

/// Implements only the required methods, so it does not store the ledger.
struct Minimal(FakeApplication);

#[async_trait]
impl ApplicationIntegration for Minimal {
    async fn config(&self) -> Option<Config> {
        Some(Config::default())
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        self.0.known_servers().await
    }
}

#[tokio::test(start_paused = true)]
async fn first_unstored_override_is_a_finding() {
    let (cluster, application) = three_voters();
    let storing = autopilot_for(cluster.clone(), application.clone()).start(Term(1)).await;
    let minimal = autopilot_for(cluster, Minimal(application)).start(Term(1)).await;
    sleep(Duration::from_secs(30)).await;
    assert!(minimal.findings().is_empty());
    for autopilot in [&storing, &minimal] {
        autopilot.cordon("n2", "").await.unwrap();
    }
    assert_eq!(
        (finding_codes(&storing), finding_codes(&minimal)),
        (vec![], vec![String::from("ledger-not-stored")])
    );
}

#[tokio::test(start_paused = true)]
async fn cleanup_on_a_follower_names_the_leader() {
    let (cluster, application) = three_voters();
    cluster.edit(|view| (view.is_leader, view.leader) = (false, Some("n2".into())));
    let autopilot = autopilot_for(cluster, application).reconciliation(false).start(Term(0)).await;
    let expected = ClusterError::NotLeader { leader: Some("n2".into()) };
    assert_eq!(autopilot.remove_dead_servers().await, Err(expected.into()));
}

#[tokio::test(start_paused = true)]
async fn cleanup_keeps_a_server_during_its_approved_restart() {
    let (cluster, application) = three_voters();
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(Term(1)).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe);
    cluster.silent("n3", Duration::from_secs(10));
    application.status("n3", NodeStatus::Failed);
    let report = autopilot.remove_dead_servers().await.unwrap();
    assert_eq!(report.kept.iter().map(|it| it.reason.code()).collect::<Vec<_>>(), ["leaving"]);

    sleep(Duration::from_secs(61)).await;
    assert_eq!(autopilot.remove_dead_servers().await.unwrap().removed.len(), 1);
}
