//! Querying autopilot as an application does: its health, its findings and its cleanup.

use std::time::Duration;

use async_trait::async_trait;
use autopilot::testing::{Behaviour, FakeApplication};
use autopilot::{ApplicationError, ApplicationIntegration, Config, KnownServer, NodeStatus, Severity};

use crate::support::fakes::{TERM, autopilot_for, fakes};
use crate::support::{finding_codes, sleep_secs};

#[tokio::test(start_paused = true)]
async fn failing_application_makes_health_unknown() {
    let (cluster, application, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    application.fail(Some("database is down"));
    sleep_secs(60).await;
    let state = autopilot.state();
    assert!(state.servers.values().all(|it| it.node_status == NodeStatus::Unknown && it.health.is_unknown()));
    assert_eq!((state.severity, cluster.performed().len()), (Severity::Informational, 0));
    let finding = &autopilot.findings()[0];
    assert!(finding.code == "application-error" && finding.text.contains("database is down"), "{finding}");

    // Health checks that rely on the Raft implementation still apply. Here it has had no contact with n3 for 30 s.
    cluster.silent("n3", Duration::from_secs(30));
    sleep_secs(10).await;
    assert_eq!(autopilot.state().severity, Severity::QuorumAtRisk);

    cluster.in_contact("n3");
    application.fail(None);
    sleep_secs(30).await;
    assert!(autopilot.state().healthy && autopilot.findings().is_empty(), "{:?}", autopilot.findings());
}

#[tokio::test(start_paused = true)]
async fn slow_calls_and_invalid_config_are_findings() {
    let (_, application, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    application.set_config(Some(Config { last_contact_threshold: Duration::ZERO, ..Config::default() }));
    sleep_secs(3).await;
    assert_eq!(finding_codes(&autopilot), ["invalid-config"]);
    application.behave(Behaviour::Hang);
    sleep_secs(5).await;
    let findings = autopilot.findings();
    let mut errors = findings.iter().filter(|it| it.code == "application-error");
    assert!(errors.any(|it| it.text.contains("`known_servers`")), "{findings:?}");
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
async fn missing_ledger_is_a_finding_if_a_failover_could_lose_something() {
    let (cluster, application, builder) = fakes(3, 0);
    let cleaning = autopilot_for(cluster.clone(), Minimal(application.clone())).start(TERM).await;
    let storing = builder.start(TERM).await;
    let minimal = autopilot_for(cluster, Minimal(application)).reconciliation(false).start(TERM).await;
    sleep_secs(30).await;
    assert_eq!(
        finding_codes(&cleaning),
        ["ledger-not-stored"],
        "an earlier leader may have removed a server"
    );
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
async fn cleanup_keeps_a_server_during_its_approved_restart() {
    let (cluster, application, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe);
    cluster.silent("n3", Duration::from_secs(10));
    application.status("n3", NodeStatus::Failed);
    let report = autopilot.remove_dead_servers().await.unwrap();
    assert_eq!(report.kept.iter().map(|it| it.reason.code()).collect::<Vec<_>>(), ["leaving"]);

    sleep_secs(61).await;
    assert_eq!(autopilot.remove_dead_servers().await.unwrap().removed.len(), 1);
}
