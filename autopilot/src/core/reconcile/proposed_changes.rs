//! Checks the steps towards the wanted voters and leader, and orders them by priority.

use std::collections::BTreeSet;

use super::plan::Candidate;
use super::successor::{self, Succession};
use super::wanted::WantedVoters;
use super::{removal, what_if};
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checklist::{Check, Origin};
use crate::core::safety::checks::{Safety, stabilization_wait};
use crate::core::safety::{limits, listing};
use crate::core::update::returning;
use crate::model::{Action, BlockedBy, Reason, ServerState, State, Step};
use crate::promoter::{Changes, PromoterInput, ProposedChange};

/// Returns the promoter's promotions, demotions and leadership transfer, in that order, so that the number of
/// voters does not fall during a replacement.
///
/// Without `removal.swap` the order is that of hashicorp/raft-autopilot: with an odd number of voters, one unhealthy
/// voter is demoted first.
pub(crate) fn candidates(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
) -> Vec<Candidate> {
    let state = input.state;
    let wanted = &WantedVoters::new(input, safety, promoter, inputs.capabilities.demotion);
    let Changes { promotions, demotions, leader } = &wanted.changes;
    let rules = ProposalRules { inputs, input, safety, wanted };

    let promotions = rules.check_each(Action::Promote, promotions, ProposalRules::check_promotion, promoter);
    let mut demotions = rules.check_each(Action::Demote, demotions, ProposalRules::check_demotion, promoter);
    defer_paired_demotions(inputs, input, &promotions, &mut demotions);
    let mut transfers =
        rules.check_each(Action::Transfer, leader.as_slice(), ProposalRules::check_transfer, promoter);
    if leader.is_none() {
        transfers = rules.step_down(promoter);
        // The next leader will demote this one, so that is no refusal.
        if transfers.iter().any(|transfer| transfer.result.is_ok()) {
            demotions.retain(|demotion| !matches!(demotion.result, Err(Reason::IsLeader)));
        }
    }

    let mut first = Vec::new();
    if !input.config.removal.swap
        && state.voters.len() % 2 == 1
        && let Some(at) = demotions.iter().position(|it| is_for_unhealthy_follower(state, it))
    {
        first.push(demotions.remove(at));
    }
    let mut rest = promotions;
    for candidate in demotions.into_iter().chain(transfers) {
        // A transfer prepares the demotion of the leader.
        let demoted = match candidate.action {
            Action::Transfer => state.leader.as_ref(),
            _ => Some(&candidate.server),
        };
        if demoted.is_some_and(|id| wanted.goes_first(state, id)) {
            first.push(candidate);
        } else {
            rest.push(candidate);
        }
    }
    first.extend(rest);
    first
}

/// Returns whether the demotion names an unhealthy follower. It may be refused all the same: the order depends on what
/// was proposed, not on the safety checks.
fn is_for_unhealthy_follower(state: &State, demotion: &Candidate) -> bool {
    let is_invalid = matches!(
        demotion.result,
        Err(Reason::IsLeader | Reason::NotVoter | Reason::IsStaging | Reason::PromoterFault { .. })
    );
    !is_invalid && state.server(&demotion.server).is_some_and(|it| !it.health.healthy)
}

/// The rules for the proposal of one round.
struct ProposalRules<'a> {
    inputs: &'a Inputs,
    input: &'a PromoterInput<'a>,
    safety: &'a Safety<'a>,
    wanted: &'a WantedVoters,
}

impl ProposalRules<'_> {
    /// Returns one candidate for each of the changes, which `check` allows or refuses.
    fn check_each(
        &self,
        action: Action,
        changes: &[ProposedChange],
        check: impl Fn(&Self, &ServerState, &mut GuardedPromoter<'_>) -> Result<Step, Reason>,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Vec<Candidate> {
        let mut seen = BTreeSet::new();
        let mut candidates = Vec::new();
        for change in changes {
            let result = if !seen.insert(&change.server) {
                Err(promoter.fault_reason("it proposed the same change twice"))
            } else if let Some(server) = self.input.state.server(&change.server) {
                check(self, server, promoter)
                    .map(|step| (step, self.reason(action, server, change, promoter)))
            } else {
                Err(promoter.fault_reason("it proposed a change for a server that is not a member"))
            };
            candidates.push(Candidate { server: change.server.clone(), action, result });
        }
        candidates
    }

    /// Returns the promoter's reason for the change. The promotion of a returning server says why it is early instead.
    fn reason(
        &self,
        action: Action,
        server: &ServerState,
        change: &ProposedChange,
        promoter: &GuardedPromoter<'_>,
    ) -> Reason {
        let PromoterInput { config, state, .. } = *self.input;
        if action == Action::Promote
            && let Some(returned) = returning::reason(self.inputs, config, state, server)
        {
            return returned;
        }
        Reason::Policy { promoter: promoter.name().clone(), text: change.reason.clone() }
    }

    fn check_promotion(
        &self,
        server: &ServerState,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<Step, Reason> {
        self.wanted.check_consistent(self.safety, promoter, server)?;
        if !promoter.may_vote(server) {
            return Err(promoter.never_votes(server));
        }
        if let Some(reason) = self.input.overrides().blocked_by(&server.id, self.input.now) {
            return Err(reason);
        }
        // Only `autoscaling::last_resort` knows whether no other server can take the vote.
        listing::check_reliable(self.input.state, server)?;
        self.safety.check_promotion(server)?;
        Ok(Step::Promote { id: server.id.clone(), address: server.address.clone() })
    }

    fn check_demotion(
        &self,
        server: &ServerState,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<Step, Reason> {
        let PromoterInput { now, config, state, .. } = *self.input;
        self.wanted.check_consistent(self.safety, promoter, server)?;
        self.input.overrides().check_maintenance(&server.id, now)?;
        self.wanted.check_floor(state, server)?;
        self.safety.check_demotion(server)?;
        if config.removal.swap {
            self.wanted.check_order(state, self.safety, server)?;
        }
        // Demoting an unhealthy voter that has no replacement shrinks the cluster like a removal, so the limits of
        // removals apply.
        if !server.health.healthy {
            removal::check_witnesses(self.inputs, config, server)?;
            let origin = Origin::Automatic.or_replacement(server, state, self.safety.evidence);
            origin.check(Check::RateLimits, || {
                limits::check_demotion_rate(self.inputs, config, state, server)
            })?;
        }
        Ok(Step::Demote { id: server.id.clone() })
    }

    fn check_transfer(
        &self,
        target: &ServerState,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<Step, Reason> {
        let Self { input, safety, .. } = *self;
        successor::check(input, safety, promoter, target)?;
        if what_if::transfers_endlessly(input, promoter, &target.id) {
            return Err(promoter.fail(String::from("it transfers leadership endlessly")));
        }
        // A preferred leader that keeps failing would otherwise get leadership back every time, so it must wait until
        // it is stable.
        if target.flapping_until.is_some_and(|until| until > input.now) {
            return Err(stabilization_wait(input.config, target, input.now));
        }
        if self.is_optional_transfer(target, promoter) {
            safety.check_links(target)?;
            limits::check_transfer_rate(safety.config, safety.evidence, input.now)?;
        }
        Ok(Step::Transfer { id: target.id.clone() })
    }

    /// Returns whether a transfer to `target` is a mere preference. It is not if the leader is unhealthy, makes way for
    /// another version, or is to lose its vote afterwards.
    fn is_optional_transfer(&self, target: &ServerState, promoter: &mut GuardedPromoter<'_>) -> bool {
        match self.voting_leader() {
            Some(leader) if leader.health.healthy && leader.version == target.version => {
                let afterwards = what_if::changes_under(self.input, promoter, &target.id);
                afterwards.demotions.iter().all(|it| it.server != leader.id)
            }
            _ => false,
        }
    }

    /// Moves leadership to a voter that stays, if the leader is to be demoted or is ineligible. The next leader makes
    /// the demotion.
    fn step_down(&self, promoter: &mut GuardedPromoter<'_>) -> Vec<Candidate> {
        let Self { inputs, input, safety, wanted } = *self;
        let Some(leader) = self.voting_leader() else { return Vec::new() };
        let text = if let Some(demotion) = wanted.demotion_of(&leader.id)
            && inputs.capabilities.demotion
            && wanted.check_floor(input.state, leader).is_ok()
        {
            demotion.reason.clone()
        } else if let Some(BlockedBy { reason: reason @ Reason::Ineligible { .. }, .. }) = &leader.blocked_by
        {
            // The leader keeps its vote, so this transfer is optional.
            if let Err(limit) = limits::check_transfer_rate(safety.config, safety.evidence, input.now) {
                return vec![Candidate::refused(&leader.id, Action::Transfer, limit)];
            }
            format!("leader {} is {reason}", leader.label())
        } else {
            return Vec::new();
        };

        let succession = Succession::new(input, safety, promoter);
        for successor in &succession.eligible {
            // Under a promoter that demotes every leader, leadership would move for ever.
            if successor.is_accepted && wanted.demotion_of(&successor.voter.id).is_none() {
                return successor.transfer(Reason::Policy { promoter: promoter.name().clone(), text });
            }
        }
        succession.refusals(&leader.id)
    }

    fn voting_leader(&self) -> Option<&ServerState> {
        self.input.voters().next().filter(|it| it.is_leader())
    }
}

/// Defers one demotion for each promotion that cannot be made now, so that the voters never become fewer than the
/// promoter intends. The demotions that it listed last are deferred first.
fn defer_paired_demotions(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    promotions: &[Candidate],
    demotions: &mut [Candidate],
) {
    let state = input.state;
    // A server that is proposed twice is still only one missing voter.
    let mut seen = BTreeSet::new();
    let mut blocked = promotions.iter().filter(|it| seen.insert(&it.server) && is_blocked(inputs, state, it));
    for demotion in demotions.iter_mut().rev() {
        // Without `removal.swap`, the demotion of an unhealthy voter precedes the promotions.
        if demotion.is_allowed(Action::Demote)
            && (state.servers[&demotion.server].health.healthy || input.config.removal.swap)
            && let Some(promotion) = blocked.next()
        {
            demotion.result = Err(Reason::AwaitsPromotion { server: promotion.server.clone() });
        }
    }
}

/// Returns whether the promotion would add a voter, but is refused or has failed recently.
fn is_blocked(inputs: &Inputs, state: &State, promotion: &Candidate) -> bool {
    match &promotion.result {
        Ok((step, _)) => inputs.cool_downs.iter().any(|it| it.step == *step && it.until > inputs.now),
        Err(_) => !state.voters.contains(&promotion.server),
    }
}

/// Returns the server that would be promoted next.
pub(crate) fn first_promotion<'a>(state: &'a State, proposed: &[Candidate]) -> Option<&'a ServerState> {
    state.server(&proposed.iter().find(|it| it.is_allowed(Action::Promote))?.server)
}

/// Returns the promoter's proposal to demote the voter, if there is one.
pub(super) fn demotion_of<'c>(proposed: &'c [Candidate], voter: &ServerState) -> Option<&'c Candidate> {
    proposed.iter().find(|it| it.action == Action::Demote && it.server == voter.id)
}

/// What a promotion means for the failed voters.
pub(crate) enum Promotions<'a> {
    /// It concerns none.
    Unrelated,
    /// It is the first step of this voter's replacement, for this reason.
    Replace(&'a ServerState, String),
    /// It would only raise the quorum.
    Wait(Reason),
}

/// Returns the proposal as it stands beside the failed voters.
pub(crate) fn beside_failed_voters(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    mut proposed: Vec<Candidate>,
    promotions: &Promotions<'_>,
) -> Vec<Candidate> {
    match promotions {
        Promotions::Unrelated => {}
        Promotions::Replace(voter, why) => mark_as_replacing(&mut proposed, voter, why),
        Promotions::Wait(reason) => defer_promotions(inputs, input, &mut proposed, reason),
    }
    proposed
}

/// Gives the allowed promotions the reason that they replace this voter. If the promoter has asked for that, its own
/// words stay.
fn mark_as_replacing(proposed: &mut [Candidate], voter: &ServerState, why: &str) {
    let is_promoters_choice = demotion_of(proposed, voter).is_some();
    for candidate in proposed {
        if let Ok((Step::Promote { .. }, reason)) = &mut candidate.result {
            let why = if is_promoters_choice { reason.to_string() } else { why.to_owned() };
            *reason = Reason::Replaces { server: voter.id.clone(), why };
        }
    }
}

/// Defers the allowed promotions, and the demotions that count on them.
fn defer_promotions(inputs: &Inputs, input: &PromoterInput<'_>, proposed: &mut [Candidate], reason: &Reason) {
    let mut deferred = Vec::new();
    for promotion in proposed.iter_mut().filter(|it| it.is_allowed(Action::Promote)) {
        promotion.result = Err(reason.clone());
        deferred.push(promotion.clone());
    }
    defer_paired_demotions(inputs, input, &deferred, proposed);
}
