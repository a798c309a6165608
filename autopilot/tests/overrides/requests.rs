//! Requests to a running autopilot: drains, pauses, graceful leaves and stop approvals. Time is paused.

use std::time::Duration;

use autopilot::error::{AddServerError, OverrideError};
use autopilot::overrides::{Actor, InvalidOverride, LeaveResponse};
use autopilot::{EventKind, KnownServer, NodeStatus, Overrides, Reason, Step};
use tokio::time::sleep;

use crate::support::fakes::{TERM, fakes};
use crate::support::{id, sleep_secs};

#[tokio::test(start_paused = true)]
async fn drain_is_executed_audited_and_lifted() {
    let (cluster, application, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    let alice = autopilot.acting_as(Actor::named("alice"));
    let overrides = alice.drain("n3", "new disk").await.unwrap();
    assert_eq!(overrides.drained[&id("n3")].by, Actor::named("alice"));
    assert!(!alice.safe_to_stop("n3").await.unwrap().safe, "n3 is still a voter");
    sleep_secs(3).await;
    assert_eq!(cluster.voters(), [id("n1"), id("n2")]);
    let response = alice.safe_to_stop("n3").await.unwrap();
    assert!(response.safe, "{response:?}");
    assert_eq!(autopilot.last_overrides().drained.len(), 1);
    sleep_secs(30).await;
    assert_eq!(cluster.voters().len(), 2, "n3 must not be promoted while drained");
    alice.undrain("n3").await.unwrap();
    sleep_secs(3).await;
    assert_eq!(cluster.voters().len(), 3, "undraining should cancel the stop approval");
    let audit = autopilot.audit().await.unwrap();
    let entries: Vec<_> = audit.iter().map(|event| (event.what, event.actor.as_str())).collect();
    assert_eq!(
        entries,
        [
            (EventKind::Draining, "alice"),
            (EventKind::Demoted, "autopilot"),
            (EventKind::DrainDone, "autopilot"),
            (EventKind::Released, "alice"),
            (EventKind::Undrained, "alice"),
            (EventKind::Promoted, "autopilot"),
        ]
    );
    let demoted = &audit[1];
    assert_eq!((demoted.decided_on, demoted.term), (Some(autopilot::LogIndex(1)), TERM));
    assert!(demoted.index > demoted.decided_on);
    assert_eq!(demoted.reason, Reason::Drained { by: Actor::named("alice"), why: "new disk".into() });
    let records = autopilot.recorded_rounds().await.unwrap();
    let hash = demoted.inputs.expect("the event has an input hash");
    let found: Vec<_> =
        records.iter().map(|it| &it.record).filter(|record| record.inputs.hash_of_all() == hash).collect();
    assert_eq!(found.len(), 1, "exactly one record should have the hash");
    assert_eq!(found[0].step.as_ref().unwrap().step, Step::Demote { id: id("n3") });
    let sequences: Vec<_> = application.events().iter().map(|event| event.sequence).collect();
    assert_eq!(
        sequences,
        (1..=u64::try_from(sequences.len()).unwrap()).collect::<Vec<_>>(),
        "sequence numbers must have no gaps"
    );
    assert!(application.events().iter().any(|event| event.what == EventKind::DrainDone));
    autopilot.stop().await;
    assert!(autopilot.last_overrides().is_empty());
    assert!(alice.cordon("n1", "").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn pause_expiry_is_audited() {
    let (cluster, _, builder) = fakes(1, 1);
    let autopilot = builder.start(TERM).await;
    autopilot.pause(Duration::from_secs(60), "release").await.unwrap();
    sleep_secs(55).await;
    assert_eq!(cluster.performed(), []);
    assert_eq!(autopilot.last_overrides().paused.as_ref().unwrap().order.why, "release");
    sleep_secs(20).await;
    assert_eq!(cluster.voters().len(), 2);
    let audit = autopilot.audit().await.unwrap();
    let kinds: Vec<_> = audit.iter().map(|event| event.what).collect();
    assert_eq!(kinds, [EventKind::Paused, EventKind::Resumed, EventKind::Promoted]);
    let refused = autopilot.pause(Duration::ZERO, "").await.unwrap_err();
    assert_eq!(refused, OverrideError::Refused(InvalidOverride::Span));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_stop_requests_are_not_both_approved() {
    let (_, _, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    let (first, second) = tokio::join!(autopilot.safe_to_stop("n2"), autopilot.safe_to_stop("n3"));
    assert!(first.unwrap().safe);
    assert_eq!(second.unwrap().reasons[0].code(), "quorum-after");
    assert!(autopilot.safe_to_stop("n2").await.unwrap().safe, "the request should be idempotent");
    sleep(Overrides::LEAVING).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe, "the approval of n2 has expired");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn readding_a_server_clears_its_stop_approval() {
    let (cluster, _, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe);
    autopilot.remove_server("n3").await.unwrap();
    autopilot.add_server("n3", "n3.test:8300").await.unwrap();
    sleep(Overrides::LEAVING / 2).await;
    assert_eq!(cluster.voters().len(), 3);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removed_server_cannot_rejoin_until_restarted_or_added() {
    let (cluster, application, builder) = fakes(3, 0);
    application.know(KnownServer { incarnation: Some(7), ..KnownServer::alive("n3", "n3.test:8300") });
    let autopilot = builder.start(TERM).await;
    autopilot.acting_as(Actor::named("bob")).remove_server("n3").await.unwrap();
    for incarnation in [Some(7), Some(6), None] {
        let error = autopilot.admit("n3", "n3.test:8300", incarnation).await.unwrap_err();
        let AddServerError::Removed { tombstone } = error else { panic!("{error}") };
        assert_eq!((tombstone.by, tombstone.why), (Actor::named("bob"), Reason::Requested));
    }
    let tombstones = autopilot.tombstones().await.unwrap();
    assert_eq!((tombstones.len(), tombstones[0].incarnation), (1, Some(7)));
    autopilot.admit("n3", "n3.test:8300", Some(8)).await.expect("a newer incarnation is admitted");
    assert_eq!(cluster.ids().len(), 3);
    autopilot.remove_server("n3").await.unwrap();
    autopilot.add_server("n3", "n3.test:8300").await.expect("an operator may add it back");
    assert_eq!(autopilot.tombstones().await.unwrap(), []);
    let kinds: Vec<_> = autopilot.audit().await.unwrap().iter().map(|event| event.what).collect();
    use EventKind::{Readmitted, Removed};
    assert_eq!(kinds, [Removed, Readmitted, Removed, Readmitted]);
    autopilot.admit("n9", "n9.test:8300", None).await.expect("a new server is admitted");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pause_expiry_is_audited_before_next_override() {
    let (_, _, builder) = fakes(1, 1);
    let autopilot = builder.start(TERM).await;
    autopilot.pause(Duration::from_secs(1), "").await.unwrap();
    sleep(Duration::from_millis(1_500)).await;
    autopilot.cordon("n2", "").await.unwrap();
    let audit = autopilot.audit().await.unwrap();
    let kinds: Vec<_> = audit.iter().map(|event| event.what).collect();
    assert_eq!(kinds, [EventKind::Paused, EventKind::Resumed, EventKind::Cordoned]);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn needed_voter_leaves_only_with_a_replacement() {
    let (cluster, application, builder) = fakes(3, 1);
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n4", "").await.unwrap();
    cluster.silent("n3", Duration::from_secs(5));
    application.status("n3", NodeStatus::Failed);
    let reason = Reason::QuorumAfter { healthy: 1, quorum: 2 };
    // The quorum needs n2, and the cordon keeps n4 from replacing it.
    let refusal = LeaveResponse::Needed { reason, soon: false };
    assert_eq!(autopilot.leave("n2").await.unwrap(), refusal);
    assert_eq!(cluster.performed(), []);
    autopilot.uncordon("n4").await.unwrap();
    assert_eq!(autopilot.leave("n2").await.unwrap(), LeaveResponse::Left);
    assert_eq!(
        cluster.voters(),
        [id("n1"), id("n3"), id("n4")],
        "the replacement should skip the stabilization time"
    );
    assert_eq!(autopilot.leave("n2").await.unwrap(), LeaveResponse::Left, "the request should be idempotent");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leaving_leader_is_blocked_until_leave_is_cancelled() {
    let (cluster, _, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    // n1 may leave, but must transfer leadership first.
    assert_eq!(autopilot.leave("n1").await.unwrap(), LeaveResponse::Leads);
    let blocker =
        || autopilot.last_overrides().blocked_by(&id("n1"), autopilot.now()).map(|reason| reason.code());
    assert_eq!(blocker(), Some("leaving"));
    autopilot.cancel_leave("n1").await.unwrap();
    assert_eq!((blocker(), cluster.performed().len()), (None, 0));
    autopilot.stop().await;
}
