//! The functions of releases up to 0.1.3 for departures. They have no promoter to ask, so they take the standbys that the
//! last round has not ruled out.

use raft_types::{ServerAddress, ServerId};

use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::core::reconcile::departure::{Departure, next_step};
use crate::core::reconcile::leave::{may_vote, obstacle};
use crate::core::safety::checks::Safety;
use crate::model::{LeaveResponse, PlannedStep, Reason, State, Step, candidate_order};

/// The next action for a server that wants to leave.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub enum Leave {
    /// Already removed: it is not a member.
    Gone,
    /// Last server: it is the only voter and no other is available. It remains a member, so that it recovers its
    /// cluster on restart.
    Last,
    /// Removable: it can be removed once it is not the leader.
    Free,
    /// Promote this member first, without waiting for its stabilization time.
    Replace { id: ServerId, address: ServerAddress },
    /// Blocked: the quorum depends on it.
    Needed {
        reason: Reason,
        /// Whether that may change within seconds, because a server is joining, catching up or recovering.
        soon: bool,
    },
}

/// Returns the next step that the server's departure needs. There is none if it can depart, or if no steps would help.
#[must_use]
pub fn make_room(
    inputs: &Inputs,
    evidence: &Evidence,
    state: &State,
    server: &ServerId,
    departure: Departure,
) -> Option<PlannedStep> {
    let config = Settings::of(inputs, evidence);
    let mut standbys: Vec<_> = state.servers.values().filter(|it| may_vote(inputs, it)).collect();
    standbys.sort_by(|a, b| candidate_order(a, b));
    let standbys: Vec<_> = standbys.into_iter().map(|it| it.id.clone()).collect();
    next_step(inputs, state, &Safety::new(inputs, evidence, &config, state), server, departure, &standbys)
}

/// Checks a server's request to leave. The remaining healthy voters must form a quorum of the new configuration;
/// voters that failed their latest health check or were approved to stop do not count. A non-voter only needs the
/// cluster to have a quorum. If the departure would leave an even number of voters or fewer than three, a standby is
/// promoted first. If the server is needed, [`make_room`] may have further steps.
///
/// `min_quorum` does not apply: it guards against failures, and leaving is intentional.
#[must_use]
pub fn plan_leave(inputs: &Inputs, evidence: &Evidence, state: &State, server: &ServerId) -> Leave {
    let Some(leaving) = state.server(server) else { return Leave::Gone };
    let room = make_room(inputs, evidence, state, server, Departure::Removal).map(|planned| planned.step);
    if let Some(Step::Promote { id, address }) = room {
        return Leave::Replace { id, address };
    }
    let config = Settings::of(inputs, evidence);
    match obstacle(inputs, state, &Safety::new(inputs, evidence, &config, state), leaving) {
        None => Leave::Free,
        Some(LeaveResponse::Needed { reason, soon }) => Leave::Needed { reason, soon },
        Some(_) => Leave::Last,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_types::LogIndex;

    use super::*;
    use crate::model::{KnownServer, NodeStatus, Overrides};
    use crate::promoter::StablePromoter;
    use crate::testing::Situation;

    fn check(situation: &Situation, server: &str) -> Leave {
        crate::core::leave(&situation.inputs, &situation.state(&StablePromoter), &server.into())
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
            let history = inputs.history_mut().servers.get_mut(&id).expect("n2 has a history");
            history.healthy = false;
            history.proven = false;
        });
        assert_eq!(check(&behind, "n1"), needed(0, 1, true), "n2 is catching up");
    }

    #[test]
    fn new_standby_preserves_failure_tolerance() {
        let standby =
            |situation: Situation| situation.nonvoter("n9").healthy_for("n9", Duration::from_secs(1));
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
            inputs.overrides_mut().leaving.insert("n2".into(), until);
        });
        let reason = Reason::StopHold { server: "n2".into(), left: Overrides::LEAVING };
        assert_eq!(check(&both, "n1"), Leave::Needed { reason, soon: true });
        assert_eq!(check(&both, "n2"), Leave::Free);
    }
}
