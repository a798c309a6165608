//! What all requests have in common: the wait for the ledger, tombstones, and refusals. Time is paused.

use std::time::Duration;

use autopilot::error::RemoveServerError;
use autopilot::overrides::LeaveResponse;
use autopilot::testing::Behaviour;
use autopilot::{Changes, ClusterError, Promoter, PromoterInput, RaftApplication, RequestError};

use crate::support::fakes::{TERM, address, autopilot_for, fail_over, fakes, kill};
use crate::support::servers::Servers;
use crate::support::{finding_codes, id, sleep_secs};

/// Wants this many voters, and never n4.
struct Target(usize);

impl Promoter for Target {
    fn name(&self) -> &str {
        "target"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let standbys =
            input.state.servers.values().filter(|it| it.is_promotable(input.now) && it.id != id("n4"));
        for server in standbys.take(self.0.saturating_sub(input.state.voters.len())) {
            changes.promote(&server.id, "a vacancy");
        }
        changes
    }
}

#[tokio::test(start_paused = true)]
async fn departure_promotes_only_the_standby_that_the_promoter_wants() {
    for age in [1, 30] {
        let (cluster, _, builder) = fakes(3, 2);
        let autopilot = builder.promoter(Target(3)).start(TERM).await;
        sleep_secs(age).await;
        assert_eq!(autopilot.leave("n3").await, Ok(LeaveResponse::Left));
        assert_eq!(cluster.voters(), ["n1", "n2", "n5"].map(id));
    }
}

#[tokio::test(start_paused = true)]
async fn removal_promotes_nobody_while_reconciliation_is_disabled() {
    let (cluster, _, builder) = fakes(3, 1);
    builder.reconciliation(false).start(TERM).await.remove_server("n3").await.unwrap();
    assert_eq!(cluster.voters(), ["n1", "n2"].map(id));
}

#[tokio::test(start_paused = true)]
async fn stop_beside_a_held_voter_takes_two_stable_standbys() {
    let (cluster, _, builder) = fakes(3, 3);
    let autopilot = builder.promoter(Target(3)).start(TERM).await;
    sleep_secs(30).await;
    for server in ["n2", "n3"] {
        assert!(autopilot.prepare_stop(server).await.unwrap().safe, "{server}");
    }
    assert_eq!(cluster.voters().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn refusal_lists_the_steps_that_preceded_it() {
    let (_, _, builder) = fakes(1, 2);
    let reasons = builder.start(TERM).await.prepare_stop("n1").await.unwrap().reasons;
    assert_eq!(reasons.iter().map(|it| it.code()).collect::<Vec<_>>(), ["partly-done", "is-leader"]);
    assert!(["n2", "n3"].iter().all(|name| reasons[0].to_string().contains(name)), "{}", reasons[0]);
}

#[tokio::test(start_paused = true)]
async fn removal_waits_for_the_ledger_and_then_respects_its_holds() {
    let (cluster, application, builder) = fakes(3, 0);
    let first = builder.start(TERM).await;
    assert!(first.safe_to_stop("n3").await.unwrap().safe);
    application.behave_on_load(Behaviour::Hang);
    let next = fail_over(&cluster, &builder, &first).await;
    let (removal, ()) = tokio::join!(next.remove_server("n2"), async {
        sleep_secs(10).await;
        application.behave_on_load(Behaviour::Answer);
    });
    assert_eq!(removal.unwrap_err().code(), Some("stop-hold"));
}

#[tokio::test(start_paused = true)]
async fn leader_that_cannot_read_the_ledger_can_hand_over() {
    let (_, application, builder) = fakes(3, 0);
    application.behave_on_load(Behaviour::Hang);
    let autopilot = builder.start(TERM).await;
    assert_eq!(
        autopilot.transfer_leadership(Some(id("n3"))).await.unwrap_err().code(),
        Some("orders-unread")
    );
    assert_eq!(autopilot.transfer_leadership(None).await, Ok(id("n2")));
}

#[tokio::test(start_paused = true)]
async fn refused_transfer_has_a_code_in_the_released_variant() {
    let (_, _, builder) = fakes(3, 1);
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n2", "see [stale]").await.unwrap();
    autopilot.safe_to_stop("n3").await.unwrap();
    for (to, code) in [
        (Some("n1"), "is-leader"),
        (Some("n2"), "cordoned"),
        (Some("n3"), "leaving"),
        (Some("n4"), "not-voter"),
        (Some("n5"), "not-member"),
        (None, "no-successor"),
    ] {
        let error = autopilot.transfer_leadership(to.map(id)).await.unwrap_err();
        assert!(matches!(error, RequestError::Cluster(ClusterError::Refused { .. })), "{error:?}");
        assert_eq!(error.code(), Some(code));
    }
    assert_eq!(autopilot.force().transfer_leadership(Some(id("n2"))).await, Ok(id("n2")));
}

#[tokio::test(start_paused = true)]
async fn removal_is_acknowledged_only_with_a_stored_tombstone() {
    let (cluster, application, builder) = fakes(5, 0);
    let autopilot = builder.start(TERM).await;
    application.behave_on_store(Behaviour::Panic);
    assert_eq!(autopilot.remove_server("n1").await.unwrap_err().code(), Some("not-stored"));
    assert_eq!(cluster.performed(), []);
    let removal = autopilot.remove_server("n5").await;
    assert!(
        matches!(removal, Err(RemoveServerError::Request(RequestError::NotStored { .. }))),
        "{removal:?}"
    );
    application.behave_on_store(Behaviour::Answer);
    autopilot.remove_server("n5").await.expect("the retry stores it");
    let next = fail_over(&cluster, &builder, &autopilot).await;
    assert_eq!(next.admit("n5", address("n5"), None).await.unwrap_err().code(), Some("kept-out"));
}

#[tokio::test(start_paused = true)]
async fn tombstone_of_a_failed_removal_does_not_pass_to_the_next_leader() {
    let (cluster, _, builder) = fakes(5, 0);
    let autopilot = builder.start(TERM).await;
    cluster.fail_next(ClusterError::NotReady);
    autopilot.remove_server("n5").await.unwrap_err();
    let next = fail_over(&cluster, &builder, &autopilot).await;
    assert!(next.records().await.unwrap().last().unwrap().inputs.history().tombstones.is_empty());
}

async fn servers_with_a_ledger(voters: usize) -> (Servers, autopilot::Autopilot) {
    let servers = Servers::start(voters, 0).await;
    let leader = &servers["n1"];
    let application =
        RaftApplication::new(&leader.raft, Duration::from_secs(5)).ledger(leader.ledger.clone());
    let autopilot =
        autopilot_for(leader.raft.clone(), application).start(leader.raft.current_metrics().term).await;
    (servers, autopilot)
}

#[tokio::test(start_paused = true)]
async fn removal_that_restores_the_quorum_does_not_wait_for_its_tombstone() {
    for is_forced in [false, true] {
        let (servers, autopilot) = servers_with_a_ledger(2).await;
        servers["n2"].shutdown().await;
        let autopilot = if is_forced { autopilot.force() } else { autopilot };
        autopilot.remove_server("n2").await.unwrap();
        servers["n1"].raft.propose("ping").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn removal_is_checked_again_after_a_slow_store() {
    let (servers, autopilot) = servers_with_a_ledger(3).await;
    servers["n1"].delay(raft::Operation::Apply, Duration::from_secs(2));
    let (removal, ()) = tokio::join!(autopilot.remove_server("n1"), async {
        sleep_secs(1).await;
        servers["n3"].shutdown().await;
    });
    assert_eq!(removal.unwrap_err().code(), Some("quorum-after"));
}

#[tokio::test(start_paused = true)]
async fn cleanup_that_removes_nothing_needs_no_store() {
    let (_, application, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    application.behave_on_store(Behaviour::Panic);
    autopilot.cordon("n2", "").await.unwrap_err();
    assert_eq!(autopilot.remove_dead_servers().await.unwrap().removed, []);
}

#[tokio::test(start_paused = true)]
async fn two_voters_are_a_finding() {
    for is_cleanup in [false, true] {
        let (cluster, application, builder) = fakes(3, 0);
        let autopilot = builder.start(TERM).await;
        if is_cleanup {
            kill(&cluster, &application, "n3");
            autopilot.remove_dead_servers().await.unwrap();
        } else {
            autopilot.leave("n3").await.unwrap();
        }
        assert_eq!(finding_codes(&autopilot), ["few-voters"]);
    }
}

#[tokio::test(start_paused = true)]
async fn next_leader_knows_that_an_approved_server_is_down() {
    let (cluster, _, builder) = fakes(3, 0);
    cluster.atomic(true);
    let autopilot = builder.start(TERM).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe);
    cluster.silent("n3", Duration::from_secs(1));
    sleep_secs(9).await;
    assert_eq!(fail_over(&cluster, &builder, &autopilot).await.state().failure_tolerance, 0);
}
