//! Makes room for a voter's departure: promotes a standby, or demotes a voter that has stopped.
//!
//! Suppose that two of five voters have stopped, and a third wants to. The two that would remain are no quorum of five, so
//! its vote is needed. They would be a quorum of three, so the two stopped voters are demoted, one at a time. With a
//! standby, that is promoted first, and one demotion is enough: three of five then work.
//!
//! A voter departs by `leave`, `remove_server` or `prepare_stop`, or is evicted by a new server at its address. The promoter is
//! first asked which standbys it wants in the cluster without that voter, as if all healthy ones were stable.
//!
//! | case | steps |
//! |---|---|
//! | all possible steps together would not yield a quorum | none |
//! | the quorum needs the vote | those standbys are promoted; then voters that have stopped are demoted (`makes-room`), down to three. For a stop, one suspect of an even number of voters counts as stopped |
//! | a removal would leave fewer than three voters, or that of a healthy voter an even number | those standbys are promoted |
//!
//! Each step passes the gate, even if the departure is forced, and a standby that fails there is passed over. `remove_server` is
//! refused if the quorum needs the vote, and makes no room if it is forced or reconciliation is disabled.

use raft_types::ServerId;

use crate::core::input::contact::Contact;
use crate::core::input::inputs::Inputs;
use crate::core::safety::checks::Safety;
use crate::core::safety::listing;
use crate::core::safety::voter_count::VOTERS_KEPT;
use crate::model::{PlannedStep, Reason, ServerState, State, Step};

/// How a server departs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Departure {
    /// It stops, and stays a member because it may return.
    Stop,
    /// It is removed.
    Removal,
}

/// Returns the next step that the server's departure needs. There is none if it can depart, or if no steps would help.
/// `standbys` are the servers that may take its vote, best first.
pub(crate) fn next_step(
    inputs: &Inputs,
    state: &State,
    safety: &Safety<'_>,
    server: &ServerId,
    departure: Departure,
    standbys: &[ServerId],
) -> Option<PlannedStep> {
    let departing = state.server(server).filter(|it| it.is_voter())?;
    // Until the overrides are loaded, any standby may be cordoned.
    if inputs.overrides_load_error.is_some() {
        return None;
    }
    let (mut stopped, mut suspect) = (Vec::new(), None);
    for other in state.servers.values() {
        let can_be_demoted =
            inputs.capabilities.demotion && other.is_voter() && !other.is_leader() && other.id != *server;
        if can_be_demoted {
            match other.contact() {
                Contact::Down => stopped.push(other),
                Contact::Late if departure == Departure::Stop && suspect.is_none() => suspect = Some(other),
                _ => {}
            }
        }
    }
    let room = Room {
        safety,
        departing,
        departure,
        voters: state.voters.len() - usize::from(departure == Departure::Removal),
        working: safety.counted_without(departing),
        standbys: standbys
            .iter()
            .filter_map(|id| state.server(id))
            .filter(|it| is_ready(inputs, safety, it))
            .collect(),
        stopped,
        suspect,
    };
    if !room.could_have_quorum() {
        None
    } else if room.is_vote_needed() {
        // A promotion comes first, because it adds a copy of the data to the quorum.
        room.promotion().or_else(|| room.demotion())
    } else if room.would_lower_tolerance() {
        room.promotion()
    } else {
        None
    }
}

/// Returns whether the server could be promoted now, if the promoter wants that. It need not be stable.
pub(super) fn is_ready(inputs: &Inputs, safety: &Safety<'_>, server: &ServerState) -> bool {
    !server.is_voter()
        && !inputs.overrides.is_blocked(&server.id, inputs.now)
        && !listing::is_listed(server)
        && safety.check_early_promotion(server).is_ok()
}

/// The cluster as the departure would leave it now.
struct Room<'a> {
    safety: &'a Safety<'a>,
    departing: &'a ServerState,
    departure: Departure,
    voters: usize,
    /// The voters on which the cluster can rely.
    working: usize,
    standbys: Vec<&'a ServerState>,
    /// The voters that are down, and can be demoted.
    stopped: Vec<&'a ServerState>,
    /// A voter that may have just died. A stop cannot wait to find out.
    suspect: Option<&'a ServerState>,
}

impl Room<'_> {
    /// Would all available steps together yield a quorum?
    fn could_have_quorum(&self) -> bool {
        let enlarged = self.voters + self.standbys.len();
        let demotions = self.stopped.len().min(enlarged.saturating_sub(VOTERS_KEPT));
        let voters = enlarged - demotions;
        is_quorum(
            self.working + self.standbys.len(),
            voters - usize::from(self.spare_suspect(voters).is_some()),
        )
    }

    /// Returns the suspect voter if this many voters can spare it. An even number tolerates no more failures than one
    /// fewer, so nothing is lost if it was only late.
    fn spare_suspect(&self, voters: usize) -> Option<&ServerState> {
        if voters > VOTERS_KEPT && voters.is_multiple_of(2) { self.suspect } else { None }
    }

    fn is_vote_needed(&self) -> bool {
        match self.departure {
            Departure::Stop => !is_quorum(self.working, self.voters),
            Departure::Removal => self.safety.check_leave(self.departing).is_err(),
        }
    }

    /// A stop is temporary, and moves no vote unless it must.
    fn would_lower_tolerance(&self) -> bool {
        // Four voters tolerate one failure fewer than five, unless the fifth had failed already.
        let leaves_even = self.departing.health.healthy && self.voters.is_multiple_of(2);
        self.departure == Departure::Removal && (self.voters < VOTERS_KEPT || leaves_even)
    }

    fn promotion(&self) -> Option<PlannedStep> {
        let ServerState { id, address, .. } = self.standbys.first()?;
        let why = if self.departure == Departure::Stop { "it is stopping" } else { "it is leaving" };
        let reason = Reason::Replaces { server: self.departing.id.clone(), why: why.to_owned() };
        Some(PlannedStep { step: Step::Promote { id: id.clone(), address: address.clone() }, reason })
    }

    fn demotion(&self) -> Option<PlannedStep> {
        if self.voters <= VOTERS_KEPT {
            return None;
        }
        let mut candidates = self.stopped.iter().copied().chain(self.spare_suspect(self.voters));
        let voter = candidates.find(|it| self.safety.check_quorum_without(it).is_ok())?;
        let reason = Reason::MakesRoom { server: self.departing.id.clone() };
        Some(PlannedStep { step: Step::Demote { id: voter.id.clone() }, reason })
    }
}

const fn is_quorum(working: usize, voters: usize) -> bool {
    working > voters / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::core::input::settings::Settings;
    use crate::promoter::StablePromoter;
    use crate::testing::Situation;

    /// This is a second defence: `could_have_quorum` does not count on such a demotion either.
    #[test]
    fn no_demotion_leaves_fewer_than_three_voters_after_the_departure() {
        let situation = Situation::new("n1").voter("n2").voter("n3").voter("n4").failed("n4");
        let state = situation.state(&StablePromoter);
        let config = Settings::of(&situation.inputs);
        let safety = &Safety::new(&situation.inputs, &config, &state);
        for (departure, voters, demotes) in [(Departure::Stop, 4, true), (Departure::Removal, 3, false)] {
            let (departing, stopped) = (&state.servers[&"n3".into()], vec![&state.servers[&"n4".into()]]);
            let room = Room {
                safety,
                departing,
                departure,
                voters,
                working: 2,
                standbys: vec![],
                stopped,
                suspect: None,
            };
            assert_eq!(room.demotion().is_some(), demotes);
        }
    }
}
