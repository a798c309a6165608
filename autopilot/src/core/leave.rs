//! What has to happen before a server that wants to leave may go.

use raft_types::{ServerAddress, ServerId};

use super::inputs::Inputs;
use super::safety::Safety;
use crate::model::{NodeStatus, Reason, ServerState, State, server_order};

/// The next thing to do for a server that wants to leave.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of the other fields say all")]
pub enum Leave {
    /// Nothing: it is no member.
    Gone,
    /// Nothing: it votes alone, and no other server is there. It stays the one member, so that it finds its
    /// cluster again when it starts.
    Last,
    /// The others go on without it: it may be taken out, once it does not lead.
    Free,
    /// Its vote would be missed, and this member can have one. Its probation, if it has one, is cut short.
    Replace { id: ServerId, address: ServerAddress },
    /// Its vote would be missed.
    Needed {
        reason: Reason,
        /// Whether that may change within seconds: a server joins or catches up, or answers again.
        soon: bool,
    },
}

/// Judges the wish of a server to leave. The voters that stay must be a quorum of what they then are; who is
/// in doubt, or was told that it may stop, does not count. Members without a vote go at any time.
/// If the departure would leave an even number of voters or fewer than three, a standby is promoted first.
///
/// `min_quorum` does not hold against it: that is about the dead, and whoever lets a server leave means it.
#[must_use]
pub fn leave(inputs: &Inputs, state: &State, server: &ServerId) -> Leave {
    let Some(leaver) = state.server(server) else { return Leave::Gone };
    let config = inputs.config.clone().unwrap_or_default();
    let safety = Safety::new(inputs, &config, state);
    let others = || state.servers.values().filter(|other| other.id != *server);
    let fit = |other: &&ServerState| may_vote(inputs, other) && safety.replacement(other).is_ok();
    let heir = others().filter(fit).min_by(|a, b| server_order(a, b));
    let replace = heir.map(|heir| Leave::Replace { id: heir.id.clone(), address: heir.address.clone() });
    let Err(reason) = safety.parting(leaver) else {
        let staying = state.voters.len().saturating_sub(1);
        let missed = leaver.is_healthy_voter() && (staying < 3 || staying.is_multiple_of(2));
        return replace.filter(|_| missed).unwrap_or(Leave::Free);
    };
    let newcomer = comes(inputs, state);
    if !newcomer && leaver.is_voter() && !others().any(|other| other.is_voter() || is_there(other)) {
        return Leave::Last;
    }
    let soon = newcomer || others().any(|other| recovers(inputs, other));
    replace.unwrap_or(Leave::Needed { reason, soon })
}

const fn is_there(server: &ServerState) -> bool {
    matches!(server.node_status, NodeStatus::Alive | NodeStatus::Unknown)
}

/// Whether a server is there that is no member yet and will be one.
fn comes(inputs: &Inputs, state: &State) -> bool {
    let stones = &inputs.memory.tombstones;
    inputs.known.servers.values().any(|known| {
        known.node_status == NodeStatus::Alive
            && state.server(&known.id).is_none()
            && !stones.get(&known.id).is_some_and(|stone| stone.holds(known.incarnation))
    })
}

/// Whether nothing but its health and time keeps a member from voting.
fn may_vote(inputs: &Inputs, server: &ServerState) -> bool {
    let never = server.blocked_by.as_ref().is_some_and(|blocked| {
        let reason = &blocked.reason;
        matches!(reason, Reason::NeverVotes { .. } | Reason::NotWanted { .. } | Reason::PromoterFault { .. })
            || matches!(reason, Reason::IsStaging | Reason::Flapping { .. })
    });
    !server.is_voter() && !never && !inputs.hand.holds_back(&server.id, inputs.now)
}

/// Whether this one may count in a moment, or be gone, as it does not now.
fn recovers(inputs: &Inputs, server: &ServerState) -> bool {
    let goes = inputs.hand.leaves_within(&server.id, inputs.now).is_some();
    let may_count = if server.is_voter() { !server.is_undoubted_voter() } else { may_vote(inputs, server) };
    is_there(server) && (goes || may_count)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_types::LogIndex;

    use super::*;
    use crate::model::{Hand, KnownServer};
    use crate::promoter::StablePromoter;
    use crate::testing::Situation;

    fn judged(situation: &Situation, server: &str) -> Leave {
        leave(&situation.inputs, &situation.state(&StablePromoter), &server.into())
    }

    fn needed(healthy: usize, quorum: usize, soon: bool) -> Leave {
        Leave::Needed { reason: Reason::QuorumAfter { healthy, quorum }, soon }
    }

    fn replace(id: &str) -> Leave {
        Leave::Replace { id: id.into(), address: format!("{id}.test:8300").into() }
    }

    #[test]
    fn a_server_leaves_once_those_who_stay_are_a_quorum() {
        let three = Situation::new("n1").voter("n2").voter("n3");
        assert_eq!(judged(&three, "n2"), Leave::Free);
        assert_eq!(judged(&three, "n1"), Leave::Free, "another one leads then");
        assert_eq!(judged(&three, "n9"), Leave::Gone);
        assert_eq!(judged(&Situation::new("n1").voter("n2"), "n2"), Leave::Free, "one is a cluster");
        let one_dead = three.failed("n3");
        assert_eq!(judged(&one_dead, "n2"), needed(1, 2, false));
        assert_eq!(judged(&one_dead, "n1"), needed(1, 2, false));
        assert_eq!(judged(&one_dead, "n3"), Leave::Free, "nobody misses the dead");
        let answers_no_more = one_dead.status("n3", NodeStatus::Alive);
        assert_eq!(judged(&answers_no_more, "n2"), needed(1, 2, true), "it may answer again");
    }

    #[test]
    fn a_server_whose_vote_is_missed_is_replaced_first_without_a_probation() {
        let seconds = Duration::from_secs;
        let joined = Situation::new("n1").nonvoter("n2").healthy_for("n2", seconds(1));
        assert_eq!(judged(&joined, "n1"), replace("n2"));
        assert_eq!(judged(&joined, "n2"), Leave::Free);
        let one_dead = joined.clone().voter("n3").voter("n4").failed("n4");
        assert_eq!(judged(&one_dead, "n3"), replace("n2"));
        assert_eq!(judged(&joined.clone().cordoned("n2"), "n1"), needed(0, 1, false));
        let behind = joined.with(|inputs| {
            let id = ServerId::from("n2");
            inputs.view.stats.get_mut(&id).expect("measured").last_index = LogIndex(1);
            let seen = inputs.memory.servers.get_mut(&id).expect("seen");
            (seen.healthy, seen.proven) = (false, false);
        });
        assert_eq!(judged(&behind, "n1"), needed(0, 1, true), "it catches up");
    }

    #[test]
    fn a_standby_in_probation_takes_over_before_the_failure_tolerance_falls() {
        let standby =
            |situation: Situation| situation.nonvoter("n9").healthy_for("n9", Duration::from_secs(1));
        let three = || Situation::new("n1").voter("n2").voter("n3");
        assert_eq!(judged(&standby(three()), "n2"), replace("n9"));
        assert_eq!(judged(&standby(three()).cordoned("n9"), "n2"), Leave::Free);
        assert_eq!(
            judged(&standby(three().voter("n4")), "n2"),
            Leave::Free,
            "three tolerate as much as four"
        );
        assert_eq!(judged(&standby(three().voter("n4").voter("n5")), "n2"), replace("n9"));
        assert_eq!(judged(&standby(Situation::new("n1").voter("n2")), "n2"), replace("n9"));
    }

    #[test]
    fn the_last_server_leaves_when_nobody_else_is_there() {
        let one = Situation::new("n1");
        assert_eq!(judged(&one, "n1"), Leave::Last);
        assert_eq!(judged(&one.clone().nonvoter("n2").failed("n2"), "n1"), Leave::Last);
        let joins = one.with(|inputs| {
            inputs.known.servers.insert("n2".into(), KnownServer::alive("n2", "n2.test:8300"));
        });
        assert_eq!(judged(&joins, "n1"), needed(0, 1, true));
    }

    #[test]
    fn of_two_who_leave_the_second_waits_for_the_first() {
        let both = Situation::new("n1").voter("n2").with(|inputs| {
            inputs.hand.leaving.insert("n2".into(), inputs.now + Hand::LEAVING);
        });
        assert_eq!(judged(&both, "n1"), needed(0, 1, true));
        assert_eq!(judged(&both, "n2"), Leave::Free);
    }
}
