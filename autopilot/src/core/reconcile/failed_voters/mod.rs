//! The one rule for a voter that does not work: it loses its vote as soon as that helps.
//!
//! The grace period protects a server's membership, not its vote. A vote can be given back, so it need not wait. The
//! server stays a non-voter until it returns, or until `removal` removes it. The next leader knows that it has voted only from
//! the ledger.
//!
//! * A follower is *down* if it is unhealthy and does not respond to the leader.
//! * It is *hung* if the application reports it alive, but for 10 s it has been stalled, silent or unable to serve. One that
//!   replicates but cannot serve still counts for the quorum of the change.
//!
//! **With a replacement**, the voter is swapped for the next server that would be promoted (`replaces`). For a hung voter, the
//! promoter is also asked which standby it would take. `two_steps` replaces a voter where there can be no swap, as in Raft while a
//! member has never responded to this leader.
//!
//! **Without one**, voters are demoted if together that raises the failure tolerance. That shrinks the set of servers that can
//! form a quorum, as a removal does. So a voter that is down must be reported as dead or be hung, and the limits must allow its
//! later removal. For a hung one that still responds, only `min_quorum` and the rate limits apply.
//!
//! | the voter keeps its vote | until |
//! |---|---|
//! | in its maintenance window, or during a pause or a suspension | that ends |
//! | if `Promoter::keep_voter` vetoes the change | it is due for removal |
//! | if witnesses are required, and it is reported as dead | they confirm that |
//! | if its stop was approved | it has been unhealthy for 15 s; without a replacement, until its grace period is over |
//!
//! While it keeps its vote, a promotion that would raise the quorum but not the failure tolerance waits (`raises-quorum`). With
//! three voters and one of them dead, a fourth would make writes depend on the new server too.
//!
//! With `removal.swap` off, only hung and held voters are demoted. On an engine without demotions, such as etcd, autopilot
//! promotes the replacement, and removes the dead voter when that is due.

mod context;
mod two_steps;

pub(crate) use self::context::FailedVoters;
use super::plan::Candidate;
use super::proposed_changes::{demotion_of, first_promotion};
use super::what_if;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checklist::{Check, Origin};
use crate::core::safety::limits;
use crate::model::{Action, Reason, ServerState, Step};
use crate::promoter::PromoterInput;

impl FailedVoters<'_> {
    /// Gives a failed voter's vote to the next server that would be promoted.
    pub(crate) fn replace(
        &self,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<Candidate> {
        if !self.moves_votes() {
            return None;
        }
        let voters = self.in_order_of_replacement(proposed);
        if let Some(second_step) = self.second_step(&voters, proposed, promoter) {
            return Some(second_step);
        }
        for voter in voters {
            if let Some(standby) = self.standby_for(voter, proposed, promoter)
                && let Some(swap) = self.swap(standby, voter, proposed, promoter)
            {
                return Some(swap);
            }
        }
        None
    }

    fn standby_for(
        &self,
        voter: &ServerState,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<&ServerState> {
        // A promoter may rely on the application's reports, in which a hung voter is alive.
        if proposed.is_empty() && self.is_hung(voter) && !self.is_held(voter) {
            return what_if::replacement(self.input, self.safety, promoter, voter, |_| true);
        }
        first_promotion(self.input.state, proposed)
    }

    /// Returns the swap that gives the unhealthy voter's vote to the standby, if that is allowed.
    pub(crate) fn swap(
        &self,
        standby: &ServerState,
        voter: &ServerState,
        proposed: &[Candidate],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Option<Candidate> {
        let why = self.check_replaceable(voter, proposed, promoter).ok()?;
        self.safety.check_swap(standby, voter).ok()?;
        let removed_as = match demotion_of(proposed, voter) {
            // The promoter has asked only for its vote.
            Some(_) => None,
            // Raft refuses a swap while a remaining member has never responded, so one that is due is removed with it.
            None => self.removal.due(voter, promoter),
        };
        Some(Candidate::swap(standby, voter, removed_as, why))
    }

    /// Demotes the failed voters that have no replacement, if together that raises the failure tolerance. It leaves out
    /// those for which the `others` already say as much.
    pub(crate) fn demote(
        &self,
        others: [&[Candidate]; 2],
        promoter: &mut GuardedPromoter<'_>,
    ) -> Vec<Candidate> {
        let voters = self.input.state.voters.len();
        let mut failed = self.unhealthy_voters();
        failed.retain(|voter| self.is_up_for_demotion(voter, promoter));
        if !self.inputs.capabilities.demotion || !self.is_gain(voters - failed.len()) {
            return Vec::new();
        }
        // The floor counts the voters that remain, and applies only to those that are down.
        failed.sort_by_key(|it| !it.is_down());
        let (mut demoted, mut candidates) = (Vec::new(), Vec::new());
        for voter in failed {
            match self.check_demotion(voter, demoted.len(), promoter) {
                Ok(()) => demoted.push(voter),
                // Until it is reported as dead, the limits on removals are not worth a report.
                Err(reason) if self.is_only_silent(voter) && reason != Reason::ReportedAlive => {}
                Err(reason) => candidates.push(Candidate::refused(&voter.id, Action::Demote, reason)),
            }
        }
        let remaining = voters - demoted.len();
        if self.is_gain(remaining) {
            for voter in demoted {
                let step = Step::Demote { id: voter.id.clone() };
                candidates.push(Candidate::allowed(step, self.reason(voter, remaining)));
            }
        }
        candidates.retain(|demotion| !others.into_iter().flatten().any(|other| other.covers(demotion)));
        candidates
    }

    /// Returns whether the unhealthy voter should lose its vote without a replacement, if that helps.
    fn is_up_for_demotion(&self, voter: &ServerState, promoter: &mut GuardedPromoter<'_>) -> bool {
        // One that has left is removed without a grace period, unless its state keeps it. A drain has its own steps.
        let will_be_removed =
            voter.has_left() && self.safety.check_other_copy(Origin::ReportedLeft, voter).is_ok();
        let is_drained = self.input.overrides().drained.contains_key(&voter.id);
        if will_be_removed || is_drained || self.check_maintenance(voter).is_err() {
            return false;
        }
        // It is expected back, so only the end of its grace period costs it the vote.
        if self.is_held(voter) {
            return self.removal.is_past_grace_period(voter, promoter);
        }
        self.is_hung(voter) || (self.has_failed(voter) && self.input.config.removal.swap)
    }

    /// Checks that the voter may lose its vote without a replacement, after `earlier` others.
    fn check_demotion(
        &self,
        voter: &ServerState,
        earlier: usize,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        let remaining = self.input.state.voters.len() - earlier - 1;
        // The cluster shrinks as it would by the removal, so that must be allowed once the grace period is over.
        let origin = if voter.is_down() { Origin::DownVoter } else { Origin::HungVoter };
        if origin.requires(Check::Floor) {
            self.removal.check_allowed_later(voter, remaining, promoter)?;
            if self.is_only_silent(voter) {
                return Err(Reason::ReportedAlive);
            }
        }
        // A held voter would have been removed by now, which this veto does not prevent.
        if !self.is_held(voter) {
            promoter.keep_voter(self.input, voter)?;
        }
        self.safety.check_demotion(voter)?;
        self.safety.check_min_quorum(voter, remaining)?;
        let (PromoterInput { config, state, .. }, evidence) = (*self.input, self.safety.evidence);
        limits::check_budget_after(self.inputs, config, state, earlier)?;
        let origin = origin.or_replacement(voter, state, evidence);
        origin.check(Check::RateLimits, || limits::check_demotion_rate(self.inputs, config, state, voter))
    }
}
