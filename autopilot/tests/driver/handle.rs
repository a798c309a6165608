//! The handle's queries and notes, and what a run takes from its term and its ledger.

use std::time::{Duration, UNIX_EPOCH};

use autopilot::core::{History, Performed};
use autopilot::ledger::{Ledger, StoredLedger};
use autopilot::overrides::{Actor, OverrideRequest};
use autopilot::testing::Situation;
use autopilot::{
    Autopilot, Config, EventKind, KnownServer, Leadership, LogIndex, Reason, Status, Term, WatchedLeadership,
    supervise,
};

use crate::support::fakes::{TERM, alive, fail_over, fakes};
use crate::support::rounds::{run, three_voters};
use crate::support::{first_run, id, sleep_secs};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn repeated_notice_of_the_same_term_does_not_restart_autopilot() {
    let (leadership, watched) = tokio::sync::watch::channel(Leadership::Leader { term: TERM });
    let supervisor = supervise(WatchedLeadership::from(watched), fakes(3, 0).2);
    let autopilot = first_run(&supervisor).await;
    leadership.send_replace(Leadership::Leader { term: TERM });
    sleep_secs(1).await;
    assert_eq!(autopilot.status(), Status::Running);
    leadership.send_replace(Leadership::Follower);
    sleep_secs(1).await;
    assert_eq!((autopilot.status(), supervisor.current().is_none()), (Status::NotRunning, true));
}

#[tokio::test(start_paused = true)]
async fn only_a_run_that_starts_disabled_continues_in_a_later_term() {
    for (is_enabled, term) in [(true, TERM), (false, Term(2))] {
        let (cluster, _, builder) = fakes(3, 0);
        let autopilot = builder.reconciliation(is_enabled).start(TERM).await;
        cluster.edit(|view| view.term = Term(2));
        sleep_secs(3).await;
        assert_eq!((autopilot.is_reconciliation_enabled(), autopilot.term()), (is_enabled, term));
    }
}

#[tokio::test(start_paused = true)]
async fn handle_describes_the_run_its_servers_and_its_changes() {
    let builder = fakes(3, 2).2.reconciliation(false);
    let autopilot = builder.start(TERM).await;
    assert!(format!("{builder:?}").contains("reconciliation: false"));
    assert!(format!("{autopilot:?}").contains("status: Running"));
    assert_eq!(autopilot.known_server("n2").await, Ok(Some(alive("n2"))));
    assert_eq!(["n2", "n9"].map(|it| autopilot.explain(&id(it)).is_some()), [true, false]);
    sleep_secs(11).await;
    let report = autopilot.apply(autopilot.plan().await.unwrap()).await.unwrap();
    let indexes: Vec<_> = report.performed.iter().map(|it| it.index).collect();
    assert_eq!(indexes, [Some(LogIndex(101)), Some(LogIndex(102))]);
    let audit = autopilot.audit().await.unwrap();
    assert_eq!(audit[1].sequence, audit[0].sequence + 1);
}

#[tokio::test(start_paused = true)]
async fn notes_are_stored_and_previews_made_only_while_the_server_leads() {
    let (cluster, _, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    autopilot.add_audit_note("configured", "").unwrap();
    autopilot.add_server_note("repaired", id("n2"), "damage", "").unwrap();
    sleep_secs(1).await;
    cluster.edit(|view| view.is_leader = false);
    autopilot.add_audit_note("too-late", "").unwrap();
    assert_eq!(autopilot.preview(Config::default(), None).await.unwrap_err().code(), Some("not-leader"));
    cluster.edit(|view| view.is_leader = true);
    let audit = fail_over(&cluster, &builder, &autopilot).await.inherited_audit();
    let notes: Vec<_> = audit.iter().map(|it| format!("{} {} {}", it.kind, it.server, it.code)).collect();
    assert_eq!(notes, ["configured n1 requested", "repaired n2 damage"]);
}

#[tokio::test(start_paused = true)]
async fn preview_of_a_threshold_samples_several_heartbeats() {
    let (cluster, _, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    let config = Config { last_contact_threshold: SECOND / 10, ..Config::default() };
    let between_heartbeats = async {
        tokio::time::sleep(SECOND / 10).await;
        cluster.silent("n3", SECOND / 8);
    };
    let preview = tokio::join!(autopilot.preview(config, None), between_heartbeats).0.unwrap();
    assert_eq!((preview.proposal.failure_tolerance, preview.state.failure_tolerance), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn end_of_a_hold_is_stored_with_the_next_update() {
    let (_, application, builder) = fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    application.know(KnownServer { incarnation: Some(1), ..alive("n3") });
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe);
    application.know(KnownServer { incarnation: Some(2), ..alive("n3") });
    sleep_secs(5).await;
    let stored = application.ledger().unwrap().take_over(&three_voters().inputs, SECOND, SECOND).unwrap();
    assert!(stored.overrides.is_empty());
}

/// Starts on three voters and a standby, with the ledger of this situation.
async fn take_over(situation: &Situation, age: Duration) -> Autopilot {
    let ((_, application, builder), inputs) = (fakes(3, 1), &situation.inputs);
    let ledger = Ledger::new(
        &run(situation).state,
        inputs.history.clone(),
        &inputs.overrides,
        &Config::default(),
        inputs.now,
    );
    application.set_ledger(Some(StoredLedger { ledger: ledger.encode(), age, age_min: age }));
    builder.start(TERM).await
}

#[tokio::test(start_paused = true)]
async fn overrides_that_end_between_two_leaders_are_audited() {
    let (mut situation, lasts, why) = (three_voters(), SECOND * 10, String::new);
    situation.apply_override(OverrideRequest::Pause { lasts, why: why() });
    situation.apply_override(OverrideRequest::Schedule {
        server: None,
        starts_in: SECOND,
        lasts,
        why: why(),
    });
    for (age, expected) in [(9, None), (10, Some("1 pause")), (11, Some("2 pause"))] {
        let autopilot = take_over(&situation, SECOND * age).await;
        let audit = autopilot.ledger().await.unwrap().audit(autopilot.now(), Duration::ZERO);
        assert_eq!(audit.iter().find(|it| it.kind == "expired").map(|it| &it.text[..7]), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn override_of_a_removed_server_ends_with_its_tombstone() {
    let mut situation = three_voters().cordoned("gone0").cordoned("gone1");
    let (at, by, why) = (situation.inputs.now - SECOND, &Actor::REQUESTER, &Reason::Requested);
    let details = Performed { at, term: TERM, by, why, index: None, incarnation: None };
    for number in 0..History::TOMBSTONES_MAX {
        situation.inputs.history.removed(&id(&format!("gone{number}")), false, &details);
    }
    let autopilot = take_over(&situation, SECOND).await;
    autopilot.remove_server("n4").await.unwrap();
    assert_eq!(Vec::from_iter(autopilot.last_overrides().cordoned.keys()), [&id("gone1")]);
    let audit = autopilot.audit().await.unwrap();
    assert!(audit.iter().any(|it| it.what == EventKind::Uncordoned && it.server == id("gone0")), "{audit:?}");
}

#[test]
fn ledger_from_more_than_a_second_in_the_future_is_too_old() {
    let age = |millis| {
        StoredLedger::with_age(Vec::new(), UNIX_EPOCH + Duration::from_millis(millis), UNIX_EPOCH, SECOND).age
    };
    assert_eq!(age(1_000), SECOND);
    assert!(age(1_001) > Ledger::AGE_MAX);
}
