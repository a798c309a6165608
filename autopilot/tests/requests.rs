//! What all requests have in common: the wait for the ledger, tombstones, and refusals. Time is paused.

use std::time::Duration;

use autopilot::error::RemoveServerError;
use autopilot::overrides::LeaveResponse;
use autopilot::testing::Behaviour;
use autopilot::{Changes, ClusterError, Promoter, PromoterInput, RaftApplication, RequestError};

use crate::support::fakes::{TERM, address, autopilot_for, fail_over, fakes, kill, members};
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
async fn refused_transfer_has_a_code() {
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
        assert!(matches!(error, RequestError::Refused { .. }), "{error:?}");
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
    assert!(
        next.recorded_rounds().await.unwrap().last().unwrap().record.inputs.history.tombstones.is_empty()
    );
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

#[tokio::test(start_paused = true)]
async fn repeated_join_fails_until_the_first_is_committed() {
    let servers = Servers::start(3, 1).await;
    servers.supervise(|server| RaftApplication::new(&server.raft, Duration::from_secs(30)));
    let autopilot = servers.wait_for("all are healthy", |state| state.healthy).await;
    for follower in ["n2", "n3"] {
        servers[follower].delay(raft::Operation::Write, Duration::MAX);
    }
    autopilot.admit("n4", address("n4"), None).await.unwrap_err();
    let repeated = autopilot.admit("n4", address("n4"), None).await;
    assert_eq!(repeated.map_err(|error| error.code()), Err(Some("change-in-progress")));
}

#[tokio::test(start_paused = true)]
async fn no_response_rests_on_an_uncommitted_configuration() {
    let (cluster, _, builder) = fakes(3, 1);
    let autopilot = builder.start(TERM).await;
    autopilot.remove_server("n4").await.unwrap();
    let (alone, _, builder) = fakes(1, 0);
    let last = builder.start(TERM).await;
    for cluster in [&cluster, &alone] {
        cluster.edit(|view| view.configuration_committed = false);
    }
    let codes = [
        ("admit n4", autopilot.admit("n4", address("n4"), None).await.err().and_then(|it| it.code())),
        ("remove n4", autopilot.remove_server("n4").await.err().and_then(|it| it.code())),
        ("n4 leaves", autopilot.leave("n4").await.err().and_then(|it| it.code())),
        ("check a member", autopilot.check_removal("n3").await.err().and_then(|it| it.code())),
        ("check n4", autopilot.check_removal("n4").await.err().and_then(|it| it.code())),
        ("clean up", autopilot.remove_dead_servers().await.err().and_then(|it| it.code())),
        ("the leader leaves", autopilot.leave("n1").await.err().and_then(|it| it.code())),
        ("the last leaves", last.leave("n1").await.err().and_then(|it| it.code())),
    ];
    let wrong = Vec::from_iter(codes.iter().filter(|(_, code)| *code != Some("change-in-progress")));
    assert!(wrong.is_empty(), "{wrong:?}");

    // The change adds n4 again, and does not concern n3.
    cluster.edit(|view| view.configuration = raft::Configuration::new(members(3, 1)));
    autopilot.add_server("n3", address("n3")).await.unwrap();
    let repeated = autopilot.add_server("n4", address("n4")).await;
    assert_eq!(repeated.unwrap_err().code(), Some("change-in-progress"));
    // The last round has not seen the commit.
    cluster.edit(|view| view.configuration_committed = true);
    autopilot.add_server("n4", address("n4")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn refused_join_says_how_to_readmit_the_server() {
    let autopilot = fakes(3, 1).2.start(TERM).await;
    autopilot.leave("n4").await.unwrap();
    let refusal = autopilot.admit("n4", address("n4"), None).await.unwrap_err().to_string();
    assert!(refusal.contains("`add_server`"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn adding_a_server_that_was_gone_lifts_the_overrides_from_before() {
    let autopilot = fakes(3, 2).2.start(TERM).await;
    for server in ["n4", "n5"] {
        autopilot.drain(server, "reinstall").await.unwrap();
        autopilot.leave(server).await.unwrap();
    }
    sleep_secs(1).await;
    autopilot.cordon("n5", "not yet").await.unwrap();
    for server in ["n4", "n5"] {
        autopilot.add_server(server, address(server)).await.unwrap();
    }
    let overrides = autopilot.overrides().await.unwrap();
    assert!(overrides.drained.is_empty() && overrides.cordoned.keys().eq([&id("n5")]), "{overrides:?}");
}

#[tokio::test(start_paused = true)]
async fn unknown_id_is_refused_if_the_caller_asks_for_that() {
    let (_, application, builder) = fakes(3, 1);
    let lenient = builder.start(TERM).await;
    let strict = lenient.refuse_unknown_ids();
    assert_eq!(strict.leave("typo").await.unwrap_err().code(), Some("not-member"));
    assert_eq!(strict.safe_to_stop("typo").await.unwrap_err().code(), Some("not-member"));
    assert_eq!(strict.prepare_stop("typo").await.unwrap_err().code(), Some("not-member"));
    assert!(strict.last_overrides().leaving.is_empty());
    assert_eq!(lenient.leave("typo").await.unwrap(), LeaveResponse::Left);
    assert!(lenient.safe_to_stop("typo").await.unwrap().safe);

    // Its tombstone keeps a retry safe.
    for _ in 0..2 {
        assert_eq!(strict.leave("n4").await.unwrap(), LeaveResponse::Left);
        application.forget("n4");
    }
}
