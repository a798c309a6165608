//! What stands in the way of a server that wants to leave.

use std::time::Duration;

use raft_types::{LogIndex, ServerAddress, ServerId};

use crate::core::input::settings::Settings;
use crate::core::reconcile::departure::{Departure, next_step};
use crate::core::reconcile::leave::{may_vote, obstacle};
use crate::core::safety::checks::Safety;
use crate::model::{KnownServer, LeaveResponse, NodeStatus, Overrides, Reason, Step};
use crate::promoter::StablePromoter;
use crate::testing::Situation;

/// The first answer to a request to leave, if every standby that the last round has not ruled out will do.
#[derive(Debug, PartialEq)]
enum Leave {
    Gone,
    Last,
    Free,
    Replace { id: ServerId, address: ServerAddress },
    Needed { reason: Reason, soon: bool },
}

fn check(situation: &Situation, server: &str) -> Leave {
    let (inputs, state) = (&situation.inputs, &situation.state(&StablePromoter));
    let Some(leaving) = state.server(&server.into()) else { return Leave::Gone };
    let config = Settings::of(inputs);
    let safety = Safety::new(inputs, &config, state);
    let standbys =
        Vec::from_iter(state.servers.values().filter(|it| may_vote(inputs, it)).map(|it| it.id.clone()));
    let room = next_step(inputs, state, &safety, &leaving.id, Departure::Removal, &standbys);
    match (room.map(|planned| planned.step), obstacle(inputs, state, &safety, leaving)) {
        (Some(Step::Promote { id, address }), _) => Leave::Replace { id, address },
        (_, None) => Leave::Free,
        (_, Some(LeaveResponse::Needed { reason, soon })) => Leave::Needed { reason, soon },
        _ => Leave::Last,
    }
}

fn needed(healthy: usize, quorum: usize, soon: bool) -> Leave {
    Leave::Needed { reason: Reason::QuorumAfter { healthy, quorum }, soon }
}

fn replace(id: &str) -> Leave {
    Leave::Replace { id: id.into(), address: format!("{id}.test:8300").into() }
}

#[test]
fn server_may_leave_if_quorum_remains() {
    let three = Situation::new("n1").voter("n2").voter("n3");
    assert_eq!(check(&three, "n2"), Leave::Free);
    assert_eq!(check(&three, "n1"), Leave::Free, "the leader may leave after a transfer");
    assert_eq!(check(&three, "n9"), Leave::Gone);
    assert_eq!(check(&Situation::new("n1").voter("n2"), "n2"), Leave::Free, "a single voter is a quorum");
    let one_dead = three.failed("n3");
    assert_eq!(check(&one_dead, "n2"), needed(1, 2, false));
    assert_eq!(check(&one_dead, "n1"), needed(1, 2, false));
    assert_eq!(check(&one_dead, "n3"), Leave::Free, "a dead voter is not needed");
    let unresponsive = one_dead.status("n3", NodeStatus::Alive);
    assert_eq!(check(&unresponsive, "n2"), needed(1, 2, true), "n3 may respond again");
}

#[test]
fn needed_voter_is_replaced_without_stabilization() {
    let seconds = Duration::from_secs;
    let joined = Situation::new("n1").nonvoter("n2").healthy_for("n2", seconds(1));
    assert_eq!(check(&joined, "n1"), replace("n2"));
    assert_eq!(check(&joined, "n2"), Leave::Free);
    let one_dead = joined.clone().voter("n3").voter("n4").failed("n4");
    assert_eq!(check(&one_dead, "n3"), replace("n2"));
    assert_eq!(check(&joined.clone().cordoned("n2"), "n1"), needed(0, 1, false));
    let behind = joined.with(|inputs| {
        let id = ServerId::from("n2");
        inputs.view.stats.get_mut(&id).expect("n2 has statistics").last_index = LogIndex(1);
        let history = inputs.history.servers.get_mut(&id).expect("n2 has a history");
        history.healthy = false;
        history.proven = false;
    });
    assert_eq!(check(&behind, "n1"), needed(0, 1, true), "n2 is catching up");
}

#[test]
fn new_standby_preserves_failure_tolerance() {
    let standby = |situation: Situation| situation.nonvoter("n9").healthy_for("n9", Duration::from_secs(1));
    let three = || Situation::new("n1").voter("n2").voter("n3");
    assert_eq!(check(&standby(three()), "n2"), replace("n9"));
    assert_eq!(check(&standby(three()).cordoned("n9"), "n2"), Leave::Free);
    assert_eq!(
        check(&standby(three().voter("n4")), "n2"),
        Leave::Free,
        "three voters tolerate as many failures as four"
    );
    assert_eq!(check(&standby(three().voter("n4").voter("n5")), "n2"), replace("n9"));
    assert_eq!(check(&standby(Situation::new("n1").voter("n2")), "n2"), replace("n9"));
}

#[test]
fn sole_available_server_is_reported_as_last() {
    let one = Situation::new("n1");
    assert_eq!(check(&one, "n1"), Leave::Last);
    assert_eq!(check(&one.clone().nonvoter("n2").failed("n2"), "n1"), Leave::Last);
    let joining = one.with(|inputs| {
        inputs.known.servers.insert("n2".into(), KnownServer::alive("n2", "n2.test:8300"));
    });
    assert_eq!(check(&joining, "n1"), needed(0, 1, true));
}

#[test]
fn second_leave_waits_for_first() {
    let both = Situation::new("n1").voter("n2").with(|inputs| {
        let until = inputs.now + Overrides::LEAVING;
        inputs.overrides.leaving.insert("n2".into(), until);
    });
    let reason = Reason::StopHold { server: "n2".into(), left: Overrides::LEAVING };
    assert_eq!(check(&both, "n1"), Leave::Needed { reason, soon: true });
    assert_eq!(check(&both, "n2"), Leave::Free);
}

#[test]
fn only_an_eligible_standby_replaces_a_leaving_voter() {
    let standby = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4");
    assert_eq!(check(&standby, "n3"), replace("n4"));
    assert_eq!(check(&standby.drained("n4"), "n3"), Leave::Free);
}
