//! `Situation` and the fakes do what their documentation says.

use std::sync::Arc;
use std::time::Duration;

use autopilot::health::{MemberReport, Witnesses};
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster};
use autopilot::{ApplicationIntegration, Changes, Cluster, ClusterError, StablePromoter};

use super::assert_complains;
use crate::support::fakes::{address, alive, members};
use crate::support::promoters::proposing;
use crate::support::rounds::{healthy, run, three_voters};
use crate::support::{TIMEOUT, id};

#[test]
fn settle_waits_for_stabilization_and_reports_faulty_promoters() {
    assert_eq!(healthy(2, 1).healthy_for("n3", Duration::ZERO).settle(&StablePromoter).len(), 1);
    let restless = proposing(|input| {
        let mut changes = Changes::default();
        match input.state.voters.len() {
            3 => changes.promote(&id("n4"), "too few"),
            _ => changes.demote(&id("n4"), "too many"),
        }
        changes
    });
    assert_complains("does not converge within 12 steps", || drop(healthy(4, 0).settle(&restless)));
    let broken = proposing(|_| panic!("broken"));
    assert_complains("n3: Voter, unhealthy", || drop(three_voters().failed("n3").settle(&broken)));
}

#[test]
fn failover_starts_the_next_term() {
    let mut cluster = three_voters();
    let term = cluster.inputs.term.0;
    cluster.fail_over(&StablePromoter, "n2");
    assert_eq!((cluster.leader(), cluster.inputs.term.0), (Some("n2"), term + 1));
}

#[test]
fn report_is_a_minute_old_and_replaces_the_previous_one() {
    let state = run(&three_voters().report("n2", MemberReport::not_ready("hung"))).state;
    assert_eq!(state.at.since(state.servers[&id("n2")].health.stable_since), Duration::from_secs(60));
    let cut = three_voters().report("n2", MemberReport::with_round_trips([(id("n3"), None)]));
    let after_report_of = |server| run(&cut.clone().report(server, MemberReport::default())).state;
    assert_eq!(["n1", "n2"].map(|server| after_report_of(server).failure_tolerance), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn fake_cluster_fails_as_configured() {
    let cluster = FakeCluster::new(members(3, 0));
    cluster.silent("n3", TIMEOUT);
    assert_eq!(cluster.identify(id("n3"), address("n3").into()).await, Ok(false));
    cluster.catches_up(Behaviour::Hang);
    assert!(tokio::time::timeout(TIMEOUT, cluster.caught_up()).await.is_err());
    cluster.fail_next(ClusterError::NotReady);
    assert_eq!(cluster.transfer_leadership(id("n2")).await, Err(ClusterError::NotReady));
    assert_eq!(cluster.transfer_leadership(id("n2")).await, Ok(()));
    let not_leader = ClusterError::NotLeader { leader: Some(id("n2")) };
    assert_eq!(cluster.demote_voter(id("n3"), None).await, Err(not_leader));
}

#[tokio::test]
async fn fake_application_responds_as_configured() {
    let application = FakeApplication::knowing(&["n1", "n2"]);
    assert_eq!(application.known_servers().await.unwrap(), ["n1", "n2"].map(alive));
    let witnesses = Witnesses { dead: 2, alive: 1 };
    application.witness("n2", witnesses);
    assert_eq!(application.witnesses(&["n1", "n2"].map(id)).await, [(id("n2"), witnesses)].into());
    for _ in 0..1_001 {
        application.notify_state(&Arc::default()).await;
    }
    assert_eq!(application.states().len(), 1_000);
}
