//! The one rule for a voter that does not work: it loses its vote as soon as that helps.
//!
//! The grace period protects a server's membership, not its vote. A vote can be given back, so it need not wait.
//!
//! 1. [`FailedVoters::replace`]: the next server that would be promoted takes the vote, in a swap. If the engine refuses
//!    that, the server is promoted and the voter demoted next.
//! 2. [`FailedVoters::demote`]: without a replacement, voters are demoted if that raises the failure tolerance.
//!
//! The server stays a non-voter until it returns, or until `removal` removes it.

use super::plan::Candidate;
use super::removal::{self, RemovalRules};
use super::{proposed_changes, what_if};
use crate::core::input::contact::{Contact, HUNG_AFTER};
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::core::safety::limits;
use crate::model::{Action, NodeStatus, Reason, ServerState, Step};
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
    /// Returns the next step of a replacement. It also holds back those of the `proposed` promotions that would only raise
    /// the quorum.
    pub(crate) fn replace(
        &self,
        proposed: &mut [Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<Candidate> {
        // An engine without demotions can undo nothing, so it promotes first, and removes the voter when that is due.
        if !self.input.config.removal.swap || !self.inputs.capabilities.demotion {
            return None;
        }
        if let Some(last_step) = self.finish_replacement(proposed, promoter) {
            return Some(last_step);
        }
        let mut voters = self.unhealthy_voters();
        // The promoter knows best which voter its promotion replaces, as in a zone.
        voters.sort_by_key(|voter| demotion_of(proposed, voter).is_none());
        let swap = voters.iter().find_map(|voter| self.swap(voter, proposed, promoter));
        if !self.safety.config.uses_hashicorp_health_rules() {
            self.pair_promotions(&voters, proposed, promoter);
        }
        swap
    }

    /// Returns the swap that gives this voter's vote to the next server that would be promoted.
    fn swap(
        &self,
        voter: &ServerState,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<Candidate> {
        let standby = match proposed_changes::first_promotion(self.input.state, proposed) {
            Some(standby) => standby,
            // A promoter may rely on the application's reports, in which a hung voter is alive.
            None if proposed.is_empty() && self.is_hung(voter) && !self.is_held(voter) => {
                let (before, mut suitable) = (self.safety.current, Vec::new());
                for standby in self.input.candidates() {
                    if before.after(Some(standby), Some(voter)).is_as_strong_as(&before, promoter) {
                        suitable.push(&standby.id);
                    }
                }
                what_if::replacement(self.input, promoter, voter, |it| suitable.contains(&&it.id))?
            }
            None => return None,
        };
        let why = self.check_replaceable(voter, proposed, promoter).ok()?;
        self.safety.check_swap(standby, voter).ok()?;
        // Raft refuses a swap while a remaining member has never responded, so one that is due anyway is removed with it.
        let removed_as = self.removal.due(voter, promoter).filter(|_| demotion_of(proposed, voter).is_none());
        Some(Candidate::swap(standby, voter, removed_as, why))
    }

    /// Makes each promotion beside a failed voter the first half of that voter's replacement, for the case that there is no
    /// swap. If the second half could not follow, the promotion must not raise the quorum for nothing.
    fn pair_promotions(
        &self,
        voters: &[&ServerState],
        proposed: &mut [Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) {
        let mut obstacle = None;
        for voter in voters.iter().filter(|it| it.is_down() || self.is_hung(it)) {
            match self.check_two_steps(voter, proposed, promoter) {
                // The promoter has asked for both halves itself.
                Ok(_) if demotion_of(proposed, voter).is_some() => return,
                Ok(why) => return proposed_changes::mark_as_replacing(proposed, &voter.id, &why),
                Err(reason) => obstacle = obstacle.or(Some((&voter.id, reason.to_string()))),
            }
        }
        // A voter that has missed one check may have just died. The next check tells.
        if let Some(suspect) = self.input.voters().find(|it| it.contact() == Contact::Late) {
            obstacle = obstacle.or(Some((&suspect.id, String::from("it has missed only one check"))));
        }
        let Some((server, why)) = obstacle else { return };
        // The promotion of a fifth voter, or of two servers, raises the failure tolerance all the same.
        let promotions = proposed.iter().filter(|it| it.is_allowed(Action::Promote)).count();
        if self.input.state.voters.len() % 2 == 1 && promotions == 1 {
            let reason = Reason::RaisesQuorum { server: server.clone(), why };
            proposed_changes::defer_promotions(self.inputs, self.input, proposed, &reason);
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
        if self.input.state.voters.len() % 2 == 1 {
            self.safety.check_quorum_without(voter)?;
        }
        Ok(why)
    }

    /// Returns the demotion of a voter whose replacement already votes. Like a swap, it leaves as many voters as there
    /// were, so neither a minimum nor a rate limit applies.
    fn finish_replacement(
        &self,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<Candidate> {
        let state = self.input.state;
        for voter in self.unhealthy_voters() {
            // A new leader does not know of the promotion, but finds one voter more than the cluster used to have.
            let is_one_too_many = limits::is_replaced(state, voter) && state.voters.len().is_multiple_of(2);
            let is_superseded = self.safety.evidence.superseded.as_ref() == Some(&voter.id);
            if !(is_superseded || (is_one_too_many && self.has_failed(voter))) {
                continue;
            }
            if let Some(demotion) = demotion_of(proposed, voter).filter(|it| it.result.is_ok()) {
                return Some(demotion.clone());
            }
            let is_due = self.removal.due(voter, promoter);
            let is_allowed =
                is_superseded || is_due.is_some() || self.check_unprotected(voter, promoter).is_ok();
            if !is_allowed
                || self.check_maintenance(voter).is_err()
                || self.safety.check_quorum_without(voter).is_err()
            {
                continue;
            }
            let (id, remaining) = (voter.id.clone(), state.voters.len() - 1);
            return Some(match is_due {
                Some(class) => Candidate::allowed(Step::Remove { id, class }, self.removal.cause(voter)),
                None => Candidate::allowed(Step::Demote { id }, self.reason(voter, remaining)),
            });
        }
        None
    }

    /// Returns the demotions of the voters that have no replacement, if together they raise the failure tolerance.
    /// `others` are the promoter's proposals and the removals.
    pub(crate) fn demote(
        &self,
        others: &[&[Candidate]],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Vec<Candidate> {
        let state = self.input.state;
        let mut voters = self.unhealthy_voters();
        voters.retain(|it| (it.is_down() || self.is_hung(it)) && !it.has_left());
        if !self.inputs.capabilities.demotion || !self.is_gain(state.voters.len() - voters.len()) {
            return Vec::new();
        }
        // The floor counts the voters that remain, and applies only to dead ones.
        voters.sort_by_key(|it| self.is_hung(it));
        let mut candidates = Vec::new();
        let mut demoted = Vec::new();
        for voter in voters {
            let remaining = state.voters.len() - demoted.len() - 1;
            match self.check_demotion(voter, remaining, promoter) {
                Ok(true) => demoted.push(voter),
                Ok(false) => {}
                Err(reason) => candidates.push(Candidate::refused(&voter.id, Action::Demote, reason)),
            }
        }
        let remaining = state.voters.len() - demoted.len();
        if self.is_gain(remaining) {
            for voter in demoted {
                let step = Step::Demote { id: voter.id.clone() };
                candidates.push(Candidate::allowed(step, self.reason(voter, remaining)));
            }
        }
        candidates.retain(|own| !others.iter().copied().flatten().any(|other| other.covers(own)));
        candidates
    }

    /// Returns whether this rule demotes the voter, if that leaves `remaining` voters and no replacement.
    fn check_demotion(
        &self,
        voter: &ServerState,
        remaining: usize,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<bool, Reason> {
        // The server is expected back, so only the end of its grace period costs it the vote.
        let is_held = self.is_held(voter);
        let applies = match is_held {
            true => self.removal.is_past_grace_period(voter, promoter),
            false => self.is_hung(voter) || (self.has_failed(voter) && self.input.config.removal.swap),
        };
        let is_drained = self.input.overrides().drained.contains_key(&voter.id);
        if !applies || is_drained || self.check_maintenance(voter).is_err() {
            return Ok(false);
        }
        if !self.is_hung(voter) {
            // The cluster shrinks as it would by the removal, so that must be allowed once the grace period is over.
            let allowed = self.removal.check_allowed_later(voter, remaining, promoter);
            if voter.node_status == NodeStatus::Alive {
                return allowed.map_or(Ok(false), |()| Err(Reason::ReportedAlive));
            }
            allowed?;
        }
        if !is_held {
            promoter.keep_voter(self.input, voter)?;
        }
        self.safety.check_demotion(voter)?;
        limits::min_quorum(self.input.config, remaining)?;
        limits::check_demotion_rate(self.inputs, self.input.config, self.input.state, voter)?;
        Ok(true)
    }

    /// Checks that another server may take the voter's vote, and returns why.
    fn check_replaceable(
        &self,
        voter: &ServerState,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<String, Reason> {
        let failure = voter.health.reasons.first().map(ToString::to_string).unwrap_or_default();
        match demotion_of(proposed, voter).map(|it| &it.result) {
            Some(Ok((_, why))) => return Ok(why.to_string()),
            Some(Err(reason)) if is_about_fewer_voters(reason) => {
                removal::check_witnesses(self.inputs, self.input.config, voter)?;
                return Ok(failure);
            }
            _ => {}
        }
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
    fn check_unprotected(
        &self,
        voter: &ServerState,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        self.check_maintenance(voter)?;
        removal::check_witnesses(self.inputs, self.input.config, voter)?;
        promoter.keep_voter(self.input, voter)
    }

    fn check_maintenance(&self, voter: &ServerState) -> Result<(), Reason> {
        self.input.overrides().maintenance_reason(Some(&voter.id), self.input.now).map_or(Ok(()), Err)
    }

    /// Returns the unhealthy followers, by id. One that was approved to stop is expected back, so it comes last.
    fn unhealthy_voters(&self) -> Vec<&'a ServerState> {
        let servers = self.input.state.servers.values();
        let mut voters: Vec<_> =
            servers.filter(|it| it.is_voter() && !it.health.healthy && !it.is_leader()).collect();
        voters.sort_by_key(|it| self.is_held(it));
        voters
    }

    /// hashicorp/raft-autopilot takes a vote only for the promoter or with a removal.
    fn has_failed(&self, voter: &ServerState) -> bool {
        (voter.is_down() && !self.safety.config.uses_hashicorp_health_rules()) || self.is_hung(voter)
    }

    fn is_hung(&self, voter: &ServerState) -> bool {
        let cannot_serve = voter.health.reasons.iter().any(|reason| reason.is_unready());
        (cannot_serve || matches!(voter.contact(), Contact::Stalled | Contact::Down))
            && voter.node_status == NodeStatus::Alive
            && self.input.now.since(voter.health.stable_since) >= HUNG_AFTER
            && !self.safety.config.uses_hashicorp_health_rules()
    }

    fn is_held(&self, voter: &ServerState) -> bool {
        self.input.overrides().stop_hold_remaining(&voter.id, self.input.now).is_some()
    }

    /// Returns whether the failure tolerance rises if only unhealthy voters go, and this many remain.
    fn is_gain(&self, remaining: usize) -> bool {
        let state = self.input.state;
        remaining / 2 + 1 < state.quorum && self.tolerance(remaining) > state.failure_tolerance
    }

    fn tolerance(&self, remaining: usize) -> usize {
        self.input.state.healthy_voters_count().saturating_sub(remaining / 2 + 1)
    }

    fn reason(&self, voter: &ServerState, remaining: usize) -> Reason {
        let (before, after) = (self.input.state.failure_tolerance, self.tolerance(remaining));
        if self.is_hung(voter) { Reason::Hung { before, after } } else { Reason::Down { before, after } }
    }
}

/// Returns the promoter's proposal to demote the voter, if there is one.
fn demotion_of<'c>(proposed: &'c [Candidate], voter: &ServerState) -> Option<&'c Candidate> {
    proposed.iter().find(|it| it.action == Action::Demote && it.server == voter.id)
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
            | Reason::BrokenLink { .. }
            | Reason::RemovalBudget { .. }
            | Reason::RemovalCoolDown { .. }
    )
}
