//! Membership changes that are requested from autopilot and carried out by the engine, and their audit log.

use autopilot::error::{AddServerError, RemoveServerError};
use autopilot::membership::{AddServerOutcome, DeadClass};
use autopilot::{Cluster, ClusterError, Config, EventKind, LogIndex, NodeStatus, Reason};

use super::remove_member;
use crate::support::fakes::{TERM, alive, kill, reference_fakes};
use crate::support::{id, sleep_secs};

#[tokio::test(start_paused = true)]
async fn requested_cleanup_reports_removed_and_kept_servers() {
    let (cluster, application, builder) = reference_fakes(3, 2);
    application.forget("n5");
    application.set_config(Some(Config {
        cleanup_dead_servers: false,
        min_quorum: 3,
        ..Config::reference()
    }));
    for failed in ["n3", "n4"] {
        kill(&cluster, &application, failed);
    }
    let autopilot = builder.reconciliation(false).start(TERM).await;
    let report = autopilot.remove_dead_servers().await.unwrap();
    let removed: Vec<_> = report.removed.iter().map(|r| (r.id.as_str(), r.class, r.index)).collect();
    assert_eq!(
        removed,
        [("n5", DeadClass::StaleNonvoter, LogIndex(101)), ("n4", DeadClass::FailedNonvoter, LogIndex(102)),]
    );
    let kept: Vec<_> = report.kept.iter().map(|k| (k.id.as_str(), k.reason.code())).collect();
    assert_eq!(kept, [("n3", "min-quorum")]);
    assert_eq!(application.forgotten(), [id("n4")]);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removal_refused_by_engine_is_reported() {
    let (cluster, application, builder) = reference_fakes(3, 0);
    application.forget("n3");
    let autopilot = builder.reconciliation(false).start(TERM).await;
    cluster.fail_next(ClusterError::OutcomeUnknown { reason: "leadership was lost".into() });
    let report = autopilot.remove_dead_servers().await.unwrap();
    assert_eq!(report.removed, []);
    assert_eq!((report.kept[0].id.as_str(), report.kept[0].reason.code()), ("n3", "engine-refused"));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn requests_add_move_replace_and_remove_servers() {
    let (cluster, application, builder) = reference_fakes(3, 0);
    application.know(alive("n4"));
    let autopilot = builder.reconciliation(false).start(TERM).await;
    assert_eq!(autopilot.add_server("n2", "n2.test:8300").await, Ok(AddServerOutcome::Unchanged));
    let moved = autopilot.add_server("n2", "elsewhere:1").await.unwrap();
    assert!(matches!(moved, AddServerOutcome::AddressChanged { .. }));
    assert_eq!(cluster.voters().len(), 3, "a moved voter should keep its vote");
    let replaced = autopilot.add_server("n4", "elsewhere:1").await.unwrap();
    assert!(matches!(replaced, AddServerOutcome::Added { removed, .. } if removed == [id("n2")]));
    let conflict = autopilot.add_server("n5", "n3.test:8300").await.unwrap_err();
    let expected = AddServerError::TooManyRemovals { id: id("n5"), would_remove: 1, allowed: 0 };
    assert_eq!(conflict, expected);
    let leader = autopilot.add_server("n5", "n1.test:8300").await.unwrap_err();
    assert!(matches!(leader, AddServerError::AddressOfLeader { .. }));
    autopilot.remove_server("n4").await.unwrap();
    let error = autopilot.remove_server("n4").await.unwrap_err();
    assert_eq!(error, RemoveServerError::NotMember { id: id("n4") });
    assert_eq!(cluster.ids(), [id("n1"), id("n3")]);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn address_takeover_protects_live_servers_and_quorum() {
    let (cluster, application, builder) = reference_fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    // n9 asks to join at the address of a server that still responds.
    let refused = autopilot.admit("n9", "n2.test:8300", Some(1)).await.unwrap_err();
    let AddServerError::AddressTaken { id: new_id, server, reason } = &refused else { panic!("{refused}") };
    assert_eq!((new_id, server, reason.code()), (&id("n9"), &id("n2"), "still-answers"));
    // An operator may replace a responsive server, but not at the cost of the quorum.
    kill(&cluster, &application, "n3");
    let refused = autopilot.add_server("n9", "n2.test:8300").await.unwrap_err();
    let reason = Reason::QuorumAfter { healthy: 1, quorum: 2 };
    assert_eq!(refused, AddServerError::AddressTaken { id: id("n9"), server: id("n2"), reason });
    assert_eq!(cluster.performed(), []);
    // A dead server is evicted.
    let added = autopilot.admit("n9", "n3.test:8300", Some(1)).await.unwrap();
    assert!(matches!(added, AddServerOutcome::Added { removed, .. } if removed == [id("n3")]));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn requests_are_audited_with_inputs_even_on_failure() {
    let (cluster, _, builder) = reference_fakes(3, 0);
    let autopilot = builder.reconciliation(false).start(TERM).await;
    autopilot.add_server("n4", "n4.test:8300").await.unwrap();
    autopilot.remove_server("n4").await.unwrap();
    cluster.fail_next(ClusterError::NotReady);
    autopilot.remove_server("n3").await.unwrap_err();
    cluster.fail_next(ClusterError::NotReady);
    autopilot.add_server("n5", "n5.test:8300").await.unwrap_err();
    assert_eq!(autopilot.transfer_leadership(Some(id("n3"))).await, Ok(id("n3")));
    let audit = autopilot.audit().await.unwrap();
    let kinds: Vec<_> = audit.iter().map(|event| (event.what, event.server.as_str())).collect();
    use EventKind::{Added, Failed, Removed, Transferred};
    assert_eq!(kinds, [(Added, "n4"), (Removed, "n4"), (Failed, "n3"), (Failed, "n5"), (Transferred, "n3")]);
    // Each event names the hash of its recorded inputs, and the configuration index on which it was decided.
    let records = autopilot.recorded_rounds().await.unwrap();
    for event in &audit {
        let round = records.iter().find(|it| Some(it.inputs_hash()) == event.inputs);
        let record = &round.expect("a record with the event's hash").record;
        assert_eq!(event.decided_on, Some(record.inputs.view.configuration_index), "{event:?}");
    }
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removal_with_unknown_outcome_is_recorded_once_observed() {
    for automatic in [false, true] {
        let (cluster, application, builder) = reference_fakes(5, 0);
        let autopilot = builder.start(TERM).await;
        let unknown = ClusterError::OutcomeUnknown { reason: String::from("no response") };
        cluster.fail_next(unknown);
        match automatic {
            true => {
                application.status("n5", NodeStatus::Left);
                sleep_secs(11).await;
            }
            false => drop(autopilot.remove_server("n5").await.unwrap_err()),
        }
        assert_eq!(autopilot.tombstones().await.unwrap(), []);
        cluster.edit(|view| remove_member(view, "n5"));
        sleep_secs(3).await;
        let tombstones = autopilot.tombstones().await.unwrap();
        assert_eq!(tombstones.len(), 1);
        let index = cluster.view().await.unwrap().configuration_index;
        assert_eq!((&tombstones[0].id, tombstones[0].index), (&id("n5"), Some(index)));
        let audit = autopilot.audit().await.unwrap();
        let kinds: Vec<_> = audit.iter().map(|event| event.what).collect();
        assert_eq!(kinds, [EventKind::Failed, EventKind::Removed]);
        assert_eq!(audit[0].decided_on, audit[1].decided_on);
        let history =
            autopilot.recorded_rounds().await.unwrap().last().unwrap().record.inputs.history.clone();
        assert_eq!(
            history.removals.len(),
            1,
            "requested and automatic removals both count against the removal limit"
        );
        autopilot.stop().await;
    }
}
