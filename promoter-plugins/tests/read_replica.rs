//! Tests the policy for read replicas.

use std::time::Duration;

use autopilot::health::NodeType;
use autopilot::overrides::OverrideRequest;
use autopilot::plan::Action;
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, Reason, ServerId, Step};
use promoter_plugins::ReadReplicas;

fn policy() -> ReadReplicas {
    ReadReplicas::default()
}

fn three_voters() -> Situation {
    Situation::new("n1").voter("n2").voter("n3")
}

fn changes(situation: &Situation) -> Changes {
    let policy = policy();
    situation.ask(&policy, |input| policy.changes(input))
}

fn ids(proposals: &[autopilot::promoter::ProposedChange]) -> Vec<&str> {
    proposals.iter().map(|change| change.server.as_str()).collect()
}

#[test]
fn read_replica_is_never_promoted() {
    let situation = three_voters().nonvoter("n4").nonvoter("n5").meta("n4", "read_replica", "true");
    assert_eq!(ids(&changes(&situation).promotions), ["n5"]);
    let state = situation.state(&policy());
    let replica = &state.servers[&ServerId::from("n4")];
    assert_eq!(replica.node_type, NodeType::READ_REPLICA);
    assert!(!policy().may_vote(replica));
    let blocked = replica.blocked_by.as_ref().unwrap();
    assert!(
        matches!(&blocked.reason, Reason::NeverVotes { node_type, .. } if *node_type == replica.node_type)
    );
    assert_eq!(state.servers[&ServerId::from("n5")].node_type, NodeType::VOTER);
}

#[test]
fn only_the_value_true_declares_a_read_replica() {
    for (value, declared) in
        [("true", true), ("TRUE", true), (" true ", true), ("", false), ("yes", false), ("false", false)]
    {
        let situation = three_voters().meta("n3", "read_replica", value);
        assert_eq!(!changes(&situation).demotions.is_empty(), declared, "{value:?}");
    }
}

#[test]
fn read_replica_leader_transfers_leadership_first() {
    let situation = three_voters().meta("n1", "read_replica", "true").meta("n2", "read_replica", "true");
    let proposed = changes(&situation);
    assert_eq!(proposed.leader.as_ref().unwrap().server.as_str(), "n3");
    assert_eq!(ids(&proposed.demotions), ["n2"], "the leader itself cannot be demoted");
    let alone = Situation::new("n1").meta("n1", "read_replica", "true");
    assert!(changes(&alone).is_empty(), "the only voter stays");
}

/// A server is not eligible if an operator has cordoned it, if it is in a maintenance window, or if it missed the
/// latest health check.
#[test]
fn read_replica_leader_picks_eligible_successor() {
    let leader = |situation: Situation| {
        let planned = situation.round(&policy()).plan.step;
        planned.map(|planned| planned.step)
    };
    let to = |server: &str| Some(Step::Transfer { id: server.into() });
    let replica = three_voters().meta("n1", "read_replica", "true");
    assert_eq!(leader(replica.clone()), to("n2"));
    assert_eq!(leader(replica.clone().cordoned("n2")), to("n3"));
    let mut in_maintenance = replica.clone();
    in_maintenance.apply_override(OverrideRequest::Schedule {
        server: Some("n2".into()),
        starts_in: Duration::ZERO,
        lasts: Duration::from_secs(60),
        why: String::from("disk"),
    });
    assert_eq!(leader(in_maintenance), to("n3"));
    let suspect = replica.clone().with(|inputs| {
        inputs.view.stats.get_mut(&ServerId::from("n2")).unwrap().last_contact = Some(Duration::from_secs(1));
    });
    assert_eq!(leader(suspect), to("n3"));
    let no_successor = replica.cordoned("n2").cordoned("n3");
    assert!(
        no_successor.ask(&policy(), |input| policy().changes(input)).is_empty(),
        "no server is eligible to lead"
    );
}

#[test]
fn read_replica_keeps_type_when_application_forgets_it() {
    let mut situation = three_voters().nonvoter("n4").meta("n4", "read_replica", "true").config(|config| {
        config.removal.replica_after = Some(Duration::from_secs(600));
    });
    // Carry the history over to a second round, in which the application no longer knows n4.
    situation.inputs.history = situation.round(&policy()).history;
    let round = situation.stale("n4").round(&policy());
    let decision =
        round.plan.decisions.iter().find(|d| d.server.as_str() == "n4" && d.action == Action::Remove);
    // The grace period must be that of a read replica.
    let Reason::Grace { required, .. } = decision.unwrap().reason else { panic!("{decision:?}") };
    assert_eq!(required, Duration::from_secs(600));
    assert_eq!(round.state.servers[&ServerId::from("n4")].node_type, NodeType::READ_REPLICA);
}

/// Proposes to promote or demote every server, and to make each one the leader.
#[derive(Default)]
struct ProposeAll;

impl Promoter for ProposeAll {
    fn name(&self) -> &str {
        "everything"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        for server in input.state.servers.values() {
            if server.is_voter() {
                changes.demote(&server.id, "inner");
            } else {
                changes.promote(&server.id, "inner");
            }
            changes.transfer_to(&server.id, "inner");
        }
        changes
    }
}

#[test]
fn inner_policy_applies_only_to_other_servers() {
    let policy = ReadReplicas::with_inner(ProposeAll);
    let situation = three_voters().nonvoter("n4").nonvoter("n5").meta("n5", "read_replica", "true");
    let proposed = situation.meta("n2", "read_replica", "true").ask(&policy, |input| policy.changes(input));
    assert_eq!(ids(&proposed.promotions), ["n4"]);
    assert_eq!(ids(&proposed.demotions), ["n1", "n3", "n2"]);
    assert_eq!(proposed.demotions[2].reason, "read replicas never vote");
    assert_eq!(proposed.leader, None, "the inner choice, n5, is a read replica");
}
