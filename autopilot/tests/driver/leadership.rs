//! Changes that coincide with a loss of leadership, a new term or another change in the engine.

use std::time::Duration;

use autopilot::error::{AddServerError, RemoveServerError};
use autopilot::membership::AddServerOutcome;
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster};
use autopilot::{
    Autopilot, Cluster, ClusterError, ClusterView, EventKind, Leadership, Reason, RequestError, Status, Term,
    WatchedLeadership, supervise,
};
use tokio::sync::watch;
use tokio::time::sleep;

use super::remove_member;
use crate::support::fakes::{TERM, reference_fakes};
use crate::support::{first_run, id, sleep_secs, wait_until};

#[tokio::test(start_paused = true)]
async fn no_changes_after_term_change_or_leadership_loss() {
    for (term, is_leader) in [(Term(2), true), (TERM, false)] {
        let (cluster, application, builder) = reference_fakes(1, 2);
        application.forget("n3");
        let autopilot = builder.start(TERM).await;
        cluster.edit(|view| {
            view.term = term;
            view.is_leader = is_leader;
        });
        sleep_secs(60).await;
        assert_eq!(cluster.performed(), []);
        let error = autopilot.add_server("n9", "n9:1").await.unwrap_err();
        assert!(
            matches!(error, AddServerError::Request(RequestError::Cluster(ClusterError::NotLeader { .. }))),
            "{error}"
        );
        let not_leader = ClusterError::NotLeader { leader: Some("n1".into()) };
        assert_eq!(autopilot.remove_dead_servers().await, Err(not_leader.into()));
        autopilot.stop().await;
    }
}

/// Supervises the leader of three voters, on an engine that never responds to a change. It steps down after three
/// seconds, with `effect` applied to its view, and learns of the new leader n2 shortly afterwards.
async fn steps_down_during_change(effect: fn(&mut ClusterView)) -> (FakeApplication, Autopilot) {
    let (cluster, application, builder) = reference_fakes(3, 0);
    cluster.changes(Behaviour::Hang);
    let (leadership, watched) = watch::channel(Leadership::Leader { term: TERM });
    let autopilot = first_run(&supervise(WatchedLeadership::from(watched), builder)).await;
    tokio::spawn(async move {
        sleep_secs(3).await;
        cluster.edit(|view| {
            effect(view);
            view.is_leader = false;
            view.leader = None;
        });
        leadership.send_replace(Leadership::Follower);
        sleep(Duration::from_millis(300)).await;
        cluster.edit(|view| view.leader = Some(id("n2")));
    });
    (application, autopilot)
}

#[tokio::test(start_paused = true)]
async fn change_that_ends_leadership_still_emits_event() {
    let (removing, autopilot) = steps_down_during_change(|view| remove_member(view, "n1")).await;
    drop(autopilot.remove_server("n1").await);
    let (draining, autopilot) = steps_down_during_change(|_| ()).await;
    // Draining the leader makes it transfer leadership.
    autopilot.drain("n1", "").await.unwrap();
    wait_until("the run ends", async || autopilot.status() == Status::NotRunning).await;
    for (application, expected) in [(removing, EventKind::Removed), (draining, EventKind::Transferred)] {
        let last = application.events().pop().unwrap();
        assert_eq!(last.what, expected);
        assert!(last.decided_on.is_some() && last.inputs.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn uncommitted_configuration_blocks_changes() {
    let (cluster, _, builder) = reference_fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    cluster.edit(|view| view.configuration_committed = false);
    let index = cluster.view().await.unwrap().configuration_index;
    let added = autopilot.add_server("n4", "n4.test:8300").await.unwrap_err();
    let removed = autopilot.remove_server("n3").await;
    let refused = RequestError::Cluster(ClusterError::ChangeInProgress { index });
    assert_eq!(added, AddServerError::Request(refused.clone()));
    assert_eq!(removed, Err(RemoveServerError::Request(refused)));
    assert_eq!(cluster.performed(), []);
    // Adding an existing member needs no change.
    let existing = autopilot.add_server("n3", "n3.test:8300").await;
    assert_eq!(existing, Ok(AddServerOutcome::Unchanged));
    autopilot.stop().await;
}

/// Makes the promotion of n4 take two seconds to reach the engine, and applies `meanwhile` to the engine's view in that
/// time. Returns the engine, and the reasons of the changes that have failed.
async fn promote_during(meanwhile: fn(&mut ClusterView)) -> (FakeCluster, Autopilot, Vec<Reason>) {
    let (cluster, _, builder) = reference_fakes(3, 1);
    cluster.changes(Behaviour::Delay(Duration::from_secs(2)));
    let autopilot = builder.start(TERM).await;
    wait_until("the promotion is planned", async || autopilot.last_plan().step.is_some()).await;
    sleep_secs(1).await;
    cluster.edit(meanwhile);
    let audit = autopilot.audit().await.unwrap();
    let failures =
        audit.iter().filter(|it| it.what == EventKind::Failed).map(|it| it.reason.clone()).collect();
    (cluster, autopilot, failures)
}

#[tokio::test(start_paused = true)]
async fn step_planned_on_outdated_configuration_is_rejected() {
    let (cluster, _autopilot, failures) = promote_during(|view| remove_member(view, "n3")).await;
    assert_eq!(cluster.voters(), ["n1", "n2"].map(id));
    let index = cluster.view().await.unwrap().configuration_index;
    let error = ClusterError::ConfigurationMoved { index }.to_string();
    assert_eq!(failures, [Reason::EngineRefused { error }]);
    sleep_secs(15).await;
    assert_eq!(cluster.voters(), ["n1", "n2", "n4"].map(id), "the step should be planned again");
}
