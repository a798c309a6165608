//! The steps for a listed server: it gets a vote that no other server can take, and hands it back once another can.
//!
//! The promoter sees a listed server like a cordoned one. It is asked a second time, without that bar, whether it wants the
//! server's vote. `safety::listing` says which votes may be given: one beside an even number of voters, or that of a failed
//! voter in a swap. Otherwise the server waits.

use crate::core::input::promoter::GuardedPromoter;
use crate::core::reconcile::failed_voters::FailedVoters;
use crate::core::reconcile::plan::Candidate;
use crate::core::reconcile::proposed_changes::first_promotion;
use crate::core::reconcile::successor::Succession;
use crate::core::reconcile::what_if;
use crate::core::safety::listing::{check_reliable, is_listed};
use crate::core::safety::voter_count::VOTERS_KEPT;
use crate::model::{Action, Reason, ServerState, Step};
use crate::promoter::{Changes, PromoterInput};

/// The rule, applied to one round.
pub(crate) struct LastResort<'a> {
    pub(crate) failed: &'a FailedVoters<'a>,
    /// What the promoter proposes without the listed servers.
    pub(crate) proposal: &'a [Candidate],
}

impl LastResort<'_> {
    pub(crate) fn candidates(&self, promoter: &mut GuardedPromoter<'_>) -> Vec<Candidate> {
        let FailedVoters { input, safety, .. } = *self.failed;
        if safety.evidence.listed.is_empty() {
            return Vec::new();
        }
        let mut candidates = Vec::new();
        for voter in input.voters() {
            let Err(reason) = check_reliable(input.state, voter) else { continue };
            if voter.is_leader() {
                candidates
                    .extend(Succession::new(input, safety, promoter).transfer_to_best(&voter.id, reason));
            } else {
                candidates.extend(self.hand_back(voter, reason, promoter));
            }
        }
        candidates.extend(self.promotions(promoter));
        candidates
    }

    /// Returns a step or a refusal for each listed standby that the promoter would promote.
    fn promotions(&self, promoter: &mut GuardedPromoter<'_>) -> Vec<Candidate> {
        let input = self.failed.input;
        let mut unbarred = input.state.clone();
        for server in unbarred.servers.values_mut().filter(|it| !it.is_voter()) {
            server.blocked_by.take_if(|it| matches!(it.reason, Reason::Listed { .. }));
        }
        let wanted = promoter.changes(&PromoterInput { state: &unbarred, ..*input });

        let mut candidates = Vec::new();
        for promotion in &wanted.promotions {
            let Some(standby) = unbarred.server(&promotion.server) else { continue };
            if !is_listed(standby) || !standby.is_promotable(input.now) {
                continue;
            }
            let reason = Reason::Policy { promoter: promoter.name().clone(), text: promotion.reason.clone() };
            let step = self.give_vote(standby, reason, &wanted, promoter);
            let wait = match step.as_ref().map(|it| it.action) {
                Some(Action::Promote) => None,
                Some(_) if !self.has_failed_swap(standby) => {
                    Some(Reason::OneStepAtATime { first: standby.id.clone() })
                }
                // A swap that the engine has refused is tried again, but the server is reported as waiting.
                _ => check_reliable(input.state, standby).err(),
            };
            candidates.extend(step);
            candidates.extend(wait.map(|reason| Candidate::refused(&standby.id, Action::Promote, reason)));
        }
        candidates
    }

    fn give_vote(
        &self,
        standby: &ServerState,
        reason: Reason,
        wanted: &Changes,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<Candidate> {
        let FailedVoters { input, safety, .. } = *self.failed;
        if first_promotion(input.state, self.proposal).is_some() {
            return None;
        }
        if safety.check_promotion(standby).is_ok() {
            return Some(promotion(standby, reason));
        }
        if !input.config.removal.swap {
            return None;
        }
        let mut voters = self.failed.in_order_of_replacement(self.proposal);
        voters.sort_by_key(|voter| wanted.demotions.iter().all(|it| it.server != voter.id));
        voters.into_iter().find_map(|voter| self.failed.swap(standby, voter, self.proposal, promoter))
    }

    /// Returns the next step that takes the vote of a listed follower. A failed voter or a vacancy needs a standby more.
    fn hand_back(
        &self,
        voter: &ServerState,
        reason: Reason,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<Candidate> {
        let FailedVoters { inputs, input, safety, .. } = *self.failed;
        if !inputs.capabilities.demotion
            || !input.voters().all(ServerState::is_undoubted_voter)
            || first_promotion(input.state, self.proposal).is_some()
            || input.overrides().check_maintenance(&voter.id, input.now).is_err()
        {
            return None;
        }
        let voters = input.state.voters.len();
        if let Some(standby) = what_if::replacement(input, safety, promoter, voter, |_| true) {
            if input.config.removal.swap
                && safety.check_swap(standby, voter).is_ok()
                && !self.has_failed_swap(standby)
            {
                return Some(Candidate::swap(standby, voter, None, reason.to_string()));
            }
            if voters % 2 == 1 && safety.check_promotion(standby).is_ok() {
                return Some(promotion(
                    standby,
                    Reason::Replaces { server: voter.id.clone(), why: reason.to_string() },
                ));
            }
        }
        // The others tolerate as many failures without it.
        let is_spare = voters > VOTERS_KEPT
            && voters.is_multiple_of(2)
            && safety.check_demotion(voter).is_ok()
            // It may stand for a failed voter that must not go without a replacement.
            && (!input.config.removal.only_when_replaced || input.state.stable_size.is_some_and(|it| it < voters));
        is_spare.then(|| Candidate::allowed(Step::Demote { id: voter.id.clone() }, reason))
    }

    fn has_failed_swap(&self, standby: &ServerState) -> bool {
        let mut steps = self.failed.inputs.cool_downs.iter().map(|it| &it.step);
        steps.any(|step| matches!(step, Step::Swap { id, .. } if *id == standby.id))
    }
}

fn promotion(standby: &ServerState, reason: Reason) -> Candidate {
    Candidate::allowed(Step::Promote { id: standby.id.clone(), address: standby.address.clone() }, reason)
}
