//! What the rule for failed voters works with, and the terms that it uses.

use crate::core::input::contact::{Contact, HUNG_AFTER};
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::reconcile::plan::Candidate;
use crate::core::reconcile::proposed_changes::demotion_of;
use crate::core::reconcile::removal::{self, RemovalRules};
use crate::core::safety::checks::Safety;
use crate::model::{NodeStatus, Reason, ServerState};
use crate::promoter::PromoterInput;

/// The rule, applied to one round.
pub(crate) struct FailedVoters<'a> {
    pub(crate) inputs: &'a Inputs,
    pub(crate) input: &'a PromoterInput<'a>,
    pub(crate) safety: &'a Safety<'a>,
    pub(crate) removal: &'a RemovalRules<'a>,
    /// Why no voter may lose its vote now, if the leader may itself be faulty.
    pub(crate) suspension: Option<&'a Reason>,
}

impl<'a> FailedVoters<'a> {
    /// Returns the unhealthy followers, by id.
    pub(super) fn unhealthy_voters(&self) -> Vec<&'a ServerState> {
        let servers = self.input.state.servers.values();
        servers.filter(|it| it.is_voter() && !it.health.healthy && !it.is_leader()).collect()
    }

    /// An engine without demotions can undo nothing, so it promotes first, and removes the voter when that is due.
    pub(super) const fn moves_votes(&self) -> bool {
        self.input.config.removal.swap && self.inputs.capabilities.demotion
    }

    /// Returns the unhealthy followers in the order in which they hand on their votes.
    pub(crate) fn in_order_of_replacement(&self, proposed: &[Candidate]) -> Vec<&'a ServerState> {
        let mut voters = self.unhealthy_voters();
        // A held voter is expected back. Among the others, the promoter knows best whom it replaces, as in a zone.
        voters.sort_by_key(|voter| (self.is_held(voter), demotion_of(proposed, voter).is_none()));
        voters
    }

    /// Returns whether the voter is down or hung. Under the rules of hashicorp/raft-autopilot none is, so only the promoter
    /// or a removal takes a vote.
    pub(super) fn has_failed(&self, voter: &ServerState) -> bool {
        (voter.is_down() && !self.safety.config.uses_hashicorp_health_rules()) || self.is_hung(voter)
    }

    /// Returns whether the voter runs, as far as the application knows, but has not worked for a long time.
    pub(super) fn is_hung(&self, voter: &ServerState) -> bool {
        let cannot_serve = voter.health.reasons.iter().any(|reason| reason.is_unready());
        (cannot_serve || matches!(voter.contact(), Contact::Stalled | Contact::Down))
            && voter.node_status == NodeStatus::Alive
            && self.input.now.since(voter.health.stable_since) >= HUNG_AFTER
            && !self.safety.config.uses_hashicorp_health_rules()
    }

    pub(super) fn is_held(&self, voter: &ServerState) -> bool {
        self.input.overrides().is_held(&voter.id, self.input.now)
    }

    /// Returns whether a failed voter is neither reported as dead nor hung yet.
    pub(super) fn is_only_silent(&self, voter: &ServerState) -> bool {
        voter.node_status == NodeStatus::Alive && !self.is_hung(voter)
    }

    /// Checks that another server may take the voter's vote, and returns why.
    pub(super) fn check_replaceable(
        &self,
        voter: &ServerState,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<String, Reason> {
        let failure = voter.health.reasons.first().map(ToString::to_string).unwrap_or_default();
        // If the promoter wants it demoted anyway, its veto is not asked for.
        match demotion_of(proposed, voter).map(|it| &it.result) {
            Some(Ok((_, why))) => return Ok(why.to_string()),
            Some(Err(reason)) if is_about_fewer_voters(reason) => {
                removal::check_witnesses(self.inputs, self.input.config, voter)?;
                return Ok(failure);
            }
            _ => {}
        }
        // It could even be removed, so `keep_voter` no longer protects its vote.
        if self.removal.is_past_grace_period(voter, promoter) {
            return Ok(self.removal.cause(voter).to_string());
        }
        if !self.has_failed(voter) {
            return Err(Reason::NotWanted { promoter: promoter.name().clone() });
        }
        self.check_unprotected(voter, promoter)?;
        Ok(failure)
    }

    /// Checks that no maintenance window, witness or veto speaks for the voter.
    pub(super) fn check_unprotected(
        &self,
        voter: &ServerState,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        self.check_maintenance(voter)?;
        removal::check_witnesses(self.inputs, self.input.config, voter)?;
        promoter.keep_voter(self.input, voter)
    }

    pub(super) fn check_maintenance(&self, voter: &ServerState) -> Result<(), Reason> {
        self.input.overrides().check_maintenance(&voter.id, self.input.now)
    }

    /// Returns whether the failure tolerance rises if only unhealthy voters go, and this many remain.
    pub(super) fn is_gain(&self, remaining: usize) -> bool {
        let state = self.input.state;
        remaining / 2 + 1 < state.quorum && self.tolerance(remaining) > state.failure_tolerance
    }

    fn tolerance(&self, remaining: usize) -> usize {
        self.input.state.healthy_voters_count().saturating_sub(remaining / 2 + 1)
    }

    pub(super) fn reason(&self, voter: &ServerState, remaining: usize) -> Reason {
        let (before, after) = (self.input.state.failure_tolerance, self.tolerance(remaining));
        if self.is_hung(voter) { Reason::Hung { before, after } } else { Reason::Down { before, after } }
    }
}

/// Returns whether a demotion was refused only because it would leave one voter fewer, which a replacement does not.
const fn is_about_fewer_voters(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::MinQuorum { .. }
            | Reason::AwaitsPromotion { .. }
            | Reason::TooFewEligible { .. }
            | Reason::QuorumAfter { .. }
            | Reason::StopHold { .. }
            | Reason::Listed { .. }
            | Reason::BrokenLink { .. }
            | Reason::RemovalBudget { .. }
            | Reason::RemovalCoolDown { .. }
    )
}
