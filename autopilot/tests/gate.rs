//! Tests the gate against real Raft servers. The tests send requests and false failure reports, then check the
//! configuration and that writes still commit.

use autopilot::error::{AddServerError, RemoveServerError};
use autopilot::testing::FakeApplication;
use autopilot::{Autopilot, EventKind, NodeStatus, Reason};

use crate::support::fakes::application;
use crate::support::servers::Servers;
use crate::support::{first_run, wait_until};

/// Starts the voters, and autopilot on their leader, n1.
async fn start(voters: usize) -> (Servers, FakeApplication, Autopilot) {
    let servers = Servers::start(voters, 0).await;
    let application = application(voters);
    let autopilot = first_run(servers["n1"].supervise(application.clone())).await;
    (servers, application, autopilot)
}

fn member_count(servers: &Servers) -> usize {
    servers["n1"].raft.configuration().configuration.servers().len()
}

#[tokio::test(start_paused = true)]
async fn removal_that_loses_quorum_requires_force() {
    let (servers, _, autopilot) = start(3).await;
    // Neither the application nor a health check has noticed yet.
    servers["n3"].raft.shutdown().await;
    for needed in ["n1", "n2"] {
        let reason = Reason::QuorumAfter { healthy: 1, quorum: 2 };
        assert_eq!(
            autopilot.remove_server(needed).await,
            Err(RemoveServerError::Refused { id: needed.into(), reason })
        );
    }
    servers["n1"].raft.propose("ping").await.expect("writes still commit");
    autopilot.check_removal("n3").await.unwrap();

    let forced = autopilot.force();
    tokio::spawn(async move { forced.remove_server("n2").await });
    wait_until("the forced removal is appended", async || member_count(&servers) == 2).await;
}

#[tokio::test(start_paused = true)]
async fn forced_change_is_audited_as_forced() {
    let (_servers, application, autopilot) = start(5).await;
    autopilot.remove_server("n4").await.unwrap();
    autopilot.force().remove_server("n5").await.unwrap();
    let causes = || {
        let removals = application.events().into_iter().filter(|it| it.what == EventKind::Removed);
        removals.map(|it| it.reason.code()).collect::<Vec<_>>()
    };
    wait_until("both removals are events", async || causes().len() == 2).await;
    assert_eq!(causes(), ["requested", "forced"]);
}

#[tokio::test(start_paused = true)]
async fn dead_and_surplus_voters_are_removed_on_request() {
    let (servers, _, autopilot) = start(4).await;
    servers["n4"].raft.shutdown().await;
    for id in ["n3", "n4", "n2"] {
        autopilot.remove_server(id).await.unwrap();
        servers["n1"].raft.propose("ping").await.expect("writes still commit");
    }
}

#[tokio::test(start_paused = true)]
async fn cleanup_removes_only_servers_that_stopped_replicating() {
    let (servers, application, autopilot) = start(5).await;
    // The application no longer lists n4, so autopilot considers it dead.
    application.forget("n4");
    application.status("n5", NodeStatus::Failed);
    servers["n5"].raft.shutdown().await;
    let report = autopilot.remove_dead_servers().await.unwrap();
    let removed: Vec<_> = report.removed.iter().map(|it| it.id.as_str()).collect();
    let kept: Vec<_> = report.kept.iter().map(|it| (it.id.as_str(), it.reason.code())).collect();
    // n4 is kept because it still responds to the leader.
    assert_eq!((removed, kept), (vec!["n5"], vec![("n4", "still-answers")]));
    assert_eq!(autopilot.force().remove_dead_servers().await.unwrap().removed.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn server_reported_as_left_stays_while_replicating() {
    let (servers, application, _autopilot) = start(3).await;
    application.status("n3", NodeStatus::Left);
    let refused = async || {
        application
            .events()
            .iter()
            .any(|it| it.what == EventKind::Refused && it.reason.code() == "still-answers")
    };
    wait_until("the removal is refused", refused).await;
    assert_eq!(member_count(&servers), 3);
    servers["n3"].raft.shutdown().await;
    wait_until("the stopped server is removed", async || member_count(&servers) == 2).await;
}

#[tokio::test(start_paused = true)]
async fn address_change_requires_old_address_to_be_silent() {
    let (servers, _, autopilot) = start(3).await;
    // Neither the server's own request to join (`admit`) nor an operator's request may move it.
    for refused in [autopilot.admit("n3", "clone:1", None).await, autopilot.add_server("n3", "typo:1").await]
    {
        assert!(matches!(refused, Err(AddServerError::StillAtAddress { .. })), "{refused:?}");
    }
    servers["n3"].raft.shutdown().await;
    autopilot.admit("n3", "moved:1", None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn latencies_reach_the_state_and_replay() {
    let (_servers, _, autopilot) = start(3).await;
    let is_measured =
        |it: &autopilot::ServerState| it.latency().sync_time.is_some() && it.latency().round_trip.is_some();
    wait_until("all latencies are measured", async || {
        autopilot.state().servers.values().filter(|it| is_measured(it)).count() == 3
    })
    .await;
    let record = autopilot.recorded_rounds().await.unwrap().pop().unwrap().record;
    let recorded = serde_json::from_str(&serde_json::to_string(&record.inputs).unwrap()).unwrap();
    let state = autopilot::core::Round::decide(&recorded, &autopilot::StablePromoter).state;
    assert!(state.servers.values().all(|it| is_measured(it) && it.meta.is_empty()), "{state:?}");
}
