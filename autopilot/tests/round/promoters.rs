//! Custom promoters whose proposals are unsafe or invalid, or that panic.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::health::NodeType;
use autopilot::plan::{Action, Verdict};
use autopilot::promoter::DeadServers;
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, ServerId, ServerState, State, Step};

use super::{reference_cluster, refused, settle};
use crate::support::id;
use crate::support::rounds::decision;

/// Proposes the listed changes.
struct Scripted {
    promote: &'static [&'static str],
    demote: &'static [&'static str],
    leader: Option<&'static str>,
    /// The dead servers that must not be removed.
    keep: &'static [&'static str],
}

const NO_CHANGES: Scripted = Scripted { promote: &[], demote: &[], leader: None, keep: &[] };

impl Promoter for Scripted {
    fn name(&self) -> &str {
        "scripted"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        self.promote.iter().for_each(|server| changes.promote(&id(server), "scripted"));
        self.demote.iter().for_each(|server| changes.demote(&id(server), "scripted"));
        self.leader.iter().for_each(|server| changes.transfer_to(&id(server), "scripted"));
        changes
    }

    fn keep_failed(&self, _: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        self.keep.iter().map(|server| (id(server), String::from("scripted"))).collect()
    }
}

#[test]
fn unhealthy_voter_is_demoted_once_before_promotion() {
    let promoter = Scripted { promote: &["n4"], demote: &["n3"], ..NO_CHANGES };
    let situation = reference_cluster().nonvoter("n4").failed("n3");
    let round = situation.round(&promoter);
    assert_eq!(round.plan.step.as_ref().unwrap().step, Step::Demote { id: id("n3") });
    let about_n3 = round.plan.decisions.iter().filter(|d| d.server == id("n3") && d.action == Action::Demote);
    assert_eq!(about_n3.count(), 1);
    let healthy = reference_cluster().nonvoter("n4").round(&promoter);
    assert!(matches!(healthy.plan.step.unwrap().step, Step::Promote { .. }), "a healthy voter waits");
    let at_minimum = situation.config(|config| config.min_quorum = 3).round(&promoter);
    assert!(matches!(at_minimum.plan.step.unwrap().step, Step::Promote { .. }), "min_quorum: promote first");
}

#[test]
fn unsafe_demotions_and_transfers_are_refused() {
    let demote = Scripted { demote: &["n1"], ..NO_CHANGES };
    assert_eq!(reference_cluster().round(&demote).plan.step.unwrap().step, Step::Transfer { id: id("n2") });
    assert_eq!(refused(&Situation::plain("n1").round(&demote), "n1", Action::Demote), "is-leader");
    let transfer = Scripted { leader: Some("n4"), ..NO_CHANGES };
    assert_eq!(
        refused(&reference_cluster().nonvoter("n4").round(&transfer), "n4", Action::Transfer),
        "not-voter"
    );
    let silent =
        reference_cluster().voter("n4").failed("n4").config(|config| config.cleanup_dead_servers = false);
    assert_eq!(refused(&silent.round(&transfer), "n4", Action::Transfer), "not-alive");
    let healthy = reference_cluster().voter("n4").round(&transfer);
    assert_eq!(healthy.plan.step.unwrap().step, Step::Transfer { id: id("n4") });
    let demote = Scripted { demote: &["n2", "n3"], ..NO_CHANGES };
    let (after, steps) = settle(reference_cluster(), &demote);
    assert_eq!((steps.len(), after.inputs.view.configuration.voters_count()), (2, 1));
    let unhealthy = reference_cluster().failed("n2").failed("n3").round(&demote);
    assert_eq!(refused(&unhealthy, "n2", Action::Demote), "no-quorum");
}

#[test]
fn custom_promoter_cannot_skip_probation_or_health() {
    let promote = Scripted { promote: &["n4"], ..NO_CHANGES };
    let new = reference_cluster().nonvoter("n4").healthy_for("n4", Duration::from_secs(9));
    let deferred = decision(&new.round(&promote), "n4", Action::Promote);
    assert_eq!((deferred.verdict, deferred.reason.code()), (Verdict::Deferred, "probation"));
    let down = reference_cluster().nonvoter("n4").failed("n4").round(&promote);
    assert_eq!(refused(&down, "n4", Action::Promote), "not-alive");
    assert_eq!(
        refused(&reference_cluster().voter("n4").round(&promote), "n4", Action::Promote),
        "already-voter"
    );
}

struct Panics;

impl Promoter for Panics {
    fn name(&self) -> &str {
        "panics"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        panic!("injected panic in changes")
    }

    fn node_type(&self, _: &ServerState, _: &State) -> NodeType {
        panic!("no type")
    }

    fn keep_failed(&self, _: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        panic!("injected panic in keep_failed")
    }
}

#[test]
fn invalid_promoter_output_is_reported_and_ignored() {
    let promoter = Scripted {
        promote: &["unknown1", "n4", "n4"],
        demote: &["unknown2"],
        leader: Some("unknown3"),
        keep: &["n1", "unknown1"],
    };
    let round = reference_cluster().nonvoter("n4").round(&promoter);
    assert!(matches!(round.plan.step.as_ref().unwrap().step, Step::Promote { .. }));
    for (server, action) in [
        ("unknown1", Action::Promote),
        ("unknown2", Action::Demote),
        ("unknown3", Action::Transfer),
        ("n1", Action::Remove),
        ("unknown1", Action::Remove),
    ] {
        assert_eq!(refused(&round, server, action), "promoter-fault");
    }
    let faults = round.plan.decisions.iter().filter(|d| d.reason.code() == "promoter-fault");
    assert_eq!(faults.count(), 6, "five invalid ids and one duplicate");
}

#[test]
fn promoter_panic_is_reported_and_blocks_removals() {
    let round = reference_cluster().failed("n3").round(&Panics);
    assert_eq!(round.plan.step, None);
    assert!(round.state.servers[&id("n2")].health.healthy, "the state should still be computed");
    assert_eq!(refused(&round, "n3", Action::Remove), "promoter-fault");
    assert!(
        round.plan.decisions.iter().any(|d| d.reason.to_string().contains("no type")),
        "{:#?}",
        round.plan
    );
}

/// Panics when asked for the node type of n2.
struct PanicsOnN2;

impl Promoter for PanicsOnN2 {
    fn name(&self) -> &str {
        "panics-on-n2"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn node_type(&self, server: &ServerState, _: &State) -> NodeType {
        assert_ne!(server.id, id("n2"), "injected panic");
        NodeType::READ_REPLICA
    }
}

#[test]
fn panic_describing_one_server_does_not_affect_others() {
    let servers = reference_cluster().state(&PanicsOnN2).servers;
    let types: Vec<&NodeType> = servers.values().map(|server| &server.node_type).collect();
    assert_eq!(types, [&NodeType::READ_REPLICA, &NodeType::VOTER, &NodeType::READ_REPLICA]);
}

#[test]
fn promoter_can_keep_dead_server() {
    let promoter = Scripted { keep: &["n3"], ..NO_CHANGES };
    assert_eq!(
        refused(&reference_cluster().failed("n3").round(&promoter), "n3", Action::Remove),
        "kept-by-policy"
    );
}
