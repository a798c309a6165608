//! What changes, states and histories derive from their fields.

use autopilot::core::{CopyOnWrite, Evidence, Performed};
use autopilot::internals::requests::Change;
use autopilot::ledger::{AuditEntry, LedgerError};
use autopilot::membership::{ConfigurationChange, DeadClass};
use autopilot::overrides::Actor;
use autopilot::plan::Action;
use autopilot::{HealthReason, Promoter, PromoterExt, Reason, ServerHealth, Severity, Step};

use super::{at, secs};
use crate::support::fakes::{TERM, address};
use crate::support::id;
use crate::support::promoters::take;
use crate::support::rounds::{
    decision, demote, healthy, promote, remove_failed, run, stable, swap, transfer,
};

#[test]
fn view_reflects_a_change_only_once_all_of_it_is_made() {
    let view = healthy(3, 2).inputs.view;
    let is_made = |step: Option<Step>| Change::Step(step.unwrap()).is_reflected_in(&view);
    assert_eq!([promote("n3"), demote("n4"), swap("n4", "n3"), transfer("n1")].map(is_made), [true; 4]);
    assert_eq!([promote("n4"), demote("n3"), demote("n9"), transfer("n2")].map(is_made), [false; 4]);
    assert_eq!([swap("n2", "n3"), swap("n4", "n5"), remove_failed("n4")].map(is_made), [false; 3]);
    let add =
        |at| Change::Add { id: id("n4"), address: address(at).into(), as_voter: false, is_member: true };
    assert_eq!(["n4", "n9"].map(|at| add(at).is_reflected_in(&view)), [true, false]);
}

#[test]
fn requested_and_automatic_removal_have_the_same_effect() {
    let requested = Change::Remove { id: id("n2"), was_voter: true };
    assert_eq!(requested.changes(), [ConfigurationChange::RemoveServer { id: id("n2") }]);
    let steps = [remove_failed("n2"), remove_failed("n3"), demote("n2")];
    assert_eq!(steps.map(|it| Change::Step(it.unwrap()).has_same_effect(&requested)), [true, false, false]);
}

#[test]
fn only_the_loss_of_an_unhealthy_voter_starts_the_cool_down() {
    let starts_cool_down = |step: Option<Step>, why: &Reason| {
        let mut history = healthy(3, 1).failed("n3").inputs.history;
        let by = &Actor::AUTOPILOT;
        let details = Performed { at: at(1), term: TERM, by, why, index: None, incarnation: None };
        history.performed(&step.unwrap(), &details);
        history.voter_removed_at.is_some()
    };
    let steps =
        [demote("n3"), demote("n2"), Some(Step::Remove { id: id("n4"), class: DeadClass::StaleNonvoter })];
    assert_eq!(steps.map(|step| starts_cool_down(step, &Reason::Stale)), [true, false, false]);
    assert!(!starts_cool_down(demote("n3"), &Reason::MakesRoom { server: id("n2") }));
}

#[test]
fn grace_period_starts_when_the_application_reports_the_failure() {
    // It has been unhealthy for a minute.
    let mut cluster = healthy(3, 1).failed("n4");
    cluster.inputs.history.servers.get_mut(&id("n4")).unwrap().credit = secs(56);
    let reason = decision(&run(&cluster), "n4", Action::Remove).reason;
    assert_eq!(reason, Reason::Grace { left: secs(6), required: secs(10) });
}

#[test]
fn failed_server_delays_a_reduction_unless_it_never_votes() {
    let reason = |promoter: &dyn Promoter| {
        let cluster = stable(3, 1).failed("n4").config(|it| it.cleanup_dead_servers = false);
        decision(&cluster.round(promoter), "n3", Action::Demote).reason.code()
    };
    assert_eq!(reason(&take(1)), "awaits-repair");
    assert_eq!(reason(&take(1).restrict("replica", |it| it.id != id("n4"))), "policy");
}

#[test]
fn only_a_voter_that_is_known_to_be_unhealthy_degrades_the_cluster() {
    use Severity::{Degraded, Healthy, Informational};
    let mut servers = run(&healthy(3, 1).failed("n2").failed("n3").failed("n4")).state.servers;
    servers.get_mut(&id("n3")).unwrap().health.reasons = vec![HealthReason::OnFollower];
    let severities: Vec<_> = servers.values().map(|it| it.severity()).collect();
    assert_eq!(severities, [Healthy, Degraded, Informational, Informational]);
}

#[test]
fn health_is_stable_once_it_has_lasted() {
    let health = |healthy| ServerHealth { healthy, stable_since: at(10), ..ServerHealth::default() };
    assert_eq!([14, 15].map(|now| health(true).is_stable(secs(5), at(now))), [false, true]);
    assert!(!health(true).is_stable(secs(0), at(9)) && !health(false).is_stable(secs(5), at(15)));
}

#[test]
fn copy_is_shared_until_it_is_changed() {
    let original = CopyOnWrite::from(1);
    let mut copy = original.clone();
    assert!(copy.is_shared_with(&original));
    *copy = 2;
    assert_eq!((copy.is_shared_with(&original), *original), (false, 1));
}

#[test]
fn old_ledger_is_not_unreadable() {
    let errors = [LedgerError::Corrupt { what: "checksum" }, LedgerError::TooOld { age: secs(61) }];
    assert_eq!(errors.map(|it| it.is_unreadable()), [true, false]);
}

#[test]
fn audit_entry_has_an_age() {
    assert_eq!(AuditEntry::default().age(at(7)), secs(7));
}

#[test]
fn empty_evidence_is_recorded_without_fields() {
    assert_eq!(serde_json::to_string(&Evidence::default()).unwrap(), "{}");
}
