//! Replaces a failed voter where the engine has no swaps or refuses one: by a promotion, and then at once a demotion.
//!
//! The failure tolerance in between is the same in either order, but this one never leaves fewer voters than before.
//! Beside an even number of voters, the promotion alone raises the tolerance, and no second step is needed.

use super::context::FailedVoters;
use crate::core::input::contact::Contact;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::reconcile::plan::Candidate;
use crate::core::reconcile::proposed_changes::{Promotions, demotion_of};
use crate::core::safety::limits;
use crate::model::{Action, Reason, ServerState, Step};

impl<'a> FailedVoters<'a> {
    /// Makes a promotion beside a failed voter the first step of that voter's replacement, for the case that there is no swap.
    /// If the second could not follow, the promotion must not raise the quorum for nothing.
    pub(crate) fn first_step(
        &self,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Promotions<'a> {
        if self.safety.config.uses_hashicorp_health_rules()
            || self.input.state.voters.len().is_multiple_of(2)
            || !self.moves_votes()
        {
            return Promotions::Unrelated;
        }
        let mut obstacle = None;
        for voter in self.in_order_of_replacement(proposed).into_iter().filter(|it| self.has_failed(it)) {
            match self.check_two_steps(voter, proposed, promoter) {
                Ok(why) => return Promotions::Replace(voter, why),
                Err(reason) if obstacle.is_none() => obstacle = Some((&voter.id, reason.to_string())),
                Err(_) => {}
            }
        }
        // A voter that has missed one check may have just died. The next check tells.
        if obstacle.is_none()
            && let Some(suspect) = self.input.voters().find(|it| it.contact() == Contact::Late)
        {
            obstacle = Some((&suspect.id, String::from("it has missed only one check")));
        }
        // The promotion of two servers raises the failure tolerance all the same.
        let is_single = proposed.iter().filter(|it| it.is_allowed(Action::Promote)).count() == 1;
        match obstacle {
            Some((server, why)) if is_single => {
                Promotions::Wait(Reason::RaisesQuorum { server: server.clone(), why })
            }
            _ => Promotions::Unrelated,
        }
    }

    /// Checks that the voter could be demoted right after a promotion, and returns why it is replaced.
    fn check_two_steps(
        &self,
        voter: &ServerState,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<String, Reason> {
        let why = self.check_replaceable(voter, proposed, promoter)?;
        if let Some(suspension) = self.suspension {
            return Err(suspension.clone());
        }
        self.safety.check_quorum_without(voter)?;
        Ok(why)
    }

    /// Returns the demotion of a voter whose replacement already votes. It is found by counting the voters, so any leader
    /// can take this step, and none takes it twice.
    pub(super) fn second_step(
        &self,
        voters: &[&ServerState],
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<Candidate> {
        let state = self.input.state;
        if state.voters.len() % 2 == 1 {
            return None;
        }
        for voter in voters {
            if !self.has_failed(voter) || !limits::is_replaced(state, self.safety.evidence, voter) {
                continue;
            }
            // The promoter wants it demoted anyway, and its reason stays.
            if let Some(demotion) = demotion_of(proposed, voter).filter(|it| it.result.is_ok()) {
                return Some(demotion.clone());
            }
            if self.check_replaceable(voter, proposed, promoter).is_err()
                || self.check_maintenance(voter).is_err()
                || self.safety.check_demotion(voter).is_err()
            {
                continue;
            }
            let (id, remaining) = (voter.id.clone(), state.voters.len() - 1);
            return Some(match self.removal.due(voter, promoter) {
                Some(class) => Candidate::allowed(Step::Remove { id, class }, self.removal.cause(voter)),
                None => Candidate::allowed(Step::Demote { id }, self.reason(voter, remaining)),
            });
        }
        None
    }
}
