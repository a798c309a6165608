//! Derives the voters that the promoter wants from its proposal: the current ones, plus its promotions, minus its
//! demotions.
//!
//! That set can be small for two reasons: the promoter wants few voters, or too few servers are healthy and eligible.
//! To tell them apart, the promoter is also asked what it would propose if every voter were both. The size of that
//! set is the number of voters that it asks for.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use raft_types::ServerId;

use super::what_if;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::core::safety::limits::VOTERS_KEPT;
use crate::core::safety::voter_count::fewest_as_tolerant;
use crate::model::{Reason, ServerState, State};
use crate::promoter::{Changes, PromoterInput, ProposedChange};

pub(super) struct WantedVoters {
    /// The promoter's proposal, with the demotions of the unhealthy voters that it does not need.
    pub(super) changes: Changes,
    /// The voters that are to be demoted, if eligibility leaves fewer healthy voters than the promoter asks for.
    limited: BTreeSet<ServerId>,
    /// The number of voters that those demotions must leave.
    floor: usize,
    /// Whether the promoter asks for more voters than there are.
    grows: bool,
    /// A failed server that may be why the promoter proposes fewer than three voters.
    failed: Option<ServerId>,
}

impl WantedVoters {
    pub(super) fn new(
        input: &PromoterInput<'_>,
        safety: &Safety<'_>,
        promoter: &mut GuardedPromoter<'_>,
        can_demote: bool,
    ) -> Self {
        let state = input.state;
        let changes = promoter.changes(input);
        let voters = state.voters.len();
        let shrinks =
            changes.demotions.iter().any(|it| state.server(&it.server).is_some_and(is_kept_after_failure));
        // Such a proposal keeps three, because its demotions wait for its promotions.
        let is_healthy = |id: &&&ServerId| state.servers[**id].health.healthy;
        let keeps_three = || voters_after(state, &changes).iter().filter(is_healthy).count() >= VOTERS_KEPT;
        let failed =
            (shrinks && !keeps_three()).then(|| unrepaired_failure(input, safety, promoter)).flatten();
        let mut this = Self { changes, limited: BTreeSet::new(), floor: voters, grows: false, failed };
        if !can_demote || (this.changes.demotions.is_empty() && state.healthy_voters_count() == voters) {
            return this;
        }
        let wanted = voters_after(state, &this.changes);
        let demoted = || input.voters().filter(|voter| !wanted.contains(&voter.id));
        let obeys_empty_set =
            safety.config.uses_hashicorp_health_rules() && input.voters().all(|it| !it.never_votes());
        if wanted.iter().all(|id| state.servers[*id].never_votes()) && !obeys_empty_set {
            this.limited = demoted().map(|voter| voter.id.clone()).collect();
            return this;
        }
        let has_barred = input.voters().any(what_if::is_barred);
        if !has_barred && state.healthy_voters_count() == voters {
            return this;
        }
        let usable = what_if::with_usable_voters(input, has_barred);
        let asked = voters_after(&usable, &promoter.changes(&PromoterInput { state: &usable, ..*input }));
        let healthy = wanted.iter().filter(|id| state.servers[**id].health.healthy).count();
        if has_barred && healthy < asked.len() {
            let limited = demoted().filter(|voter| voter.never_votes() || voter.health.healthy);
            this.limited = limited.map(|voter| voter.id.clone()).collect();
        }
        this.floor = fewest_as_tolerant(asked.len().min(voters));
        this.grows = asked.len() > voters;
        this.order_demotions(state, &asked, safety, promoter);

        // An unhealthy voter keeps its vote until it is replaced, unless there are to be fewer voters anyway.
        let size = if this.limited.is_empty() { asked.len() } else { this.floor };
        if size < voters {
            let kept = this.limited.iter().filter(|id| state.servers[*id].health.healthy).count();
            let unhealthy = wanted.iter().map(|id| &state.servers[*id]).filter(|it| {
                it.is_voter()
                    && !it.health.healthy
                    && !it.is_leader()
                    && promoter.keep_voter(input, it).is_ok()
            });
            for voter in unhealthy.take((wanted.len() + kept).saturating_sub(size)) {
                let reason = format!("it is unhealthy, and {size} voters are enough");
                this.changes.demotions.insert(0, ProposedChange { server: voter.id.clone(), reason });
            }
        }
        this
    }

    /// The floor may stop these demotions halfway, so barred voters come first, and among them those that the
    /// failure domains and the promoter need least.
    fn order_demotions(
        &mut self,
        state: &State,
        asked: &BTreeSet<&ServerId>,
        safety: &Safety<'_>,
        promoter: &mut GuardedPromoter<'_>,
    ) {
        self.changes.demotions.sort_by_cached_key(|demotion| {
            let voter = state.server(&demotion.server).filter(|it| self.limited.contains(&it.id))?;
            let after = safety.current.after(None, Some(voter)).domain_tolerance(promoter);
            Some((
                !voter.never_votes(),
                Reverse(after.map(|it| (it.worst, it.best))),
                asked.contains(&voter.id),
            ))
        });
    }

    /// Checks that the proposal does not both promote and demote the server. hashicorp/raft-autopilot allows that.
    pub(super) fn check_consistent(
        &self,
        safety: &Safety<'_>,
        promoter: &mut GuardedPromoter<'_>,
        server: &ServerState,
    ) -> Result<(), Reason> {
        let names = |changes: &[ProposedChange]| changes.iter().any(|it| it.server == server.id);
        let is_contradiction = names(&self.changes.demotions) && names(&self.changes.promotions);
        match is_contradiction && !safety.config.uses_hashicorp_health_rules() {
            true => Err(promoter.fail(format!("it both promotes and demotes {}", server.label()))),
            false => Ok(()),
        }
    }

    /// Checks that the demotion of an ineligible voter leaves the cluster as strong as the promoter asks for, and that no
    /// failure costs it a further voter below three.
    pub(super) fn check_floor(&self, state: &State, voter: &ServerState) -> Result<(), Reason> {
        let counted = if voter.health.healthy { state.healthy_voters_count() } else { state.voters.len() };
        let demotion = self.changes.demotions.iter().find(|it| it.server == voter.id);
        let is_kept = is_kept_after_failure(voter)
            || (voter.is_voter() && !voter.health.healthy && self.changes.promotions.is_empty());
        match demotion.filter(|_| self.limited.contains(&voter.id) && counted <= self.floor) {
            Some(demotion) => {
                Err(Reason::TooFewEligible { voters: self.floor, rule: demotion.reason.clone() })
            }
            None => match &self.failed {
                Some(server) if is_kept && counted <= VOTERS_KEPT => {
                    Err(Reason::AwaitsRepair { server: server.clone() })
                }
                _ => Ok(()),
            },
        }
    }

    /// Checks that a healthy voter's demotion need not wait for that of an unhealthy one, which lowers the quorum.
    pub(super) fn check_order(
        &self,
        state: &State,
        safety: &Safety<'_>,
        voter: &ServerState,
    ) -> Result<(), Reason> {
        let weakens = safety.current.after(None, Some(voter)).tolerance() < safety.current.tolerance();
        let mut demoted = self.changes.demotions.iter().filter_map(|it| state.server(&it.server));
        match demoted.find(|it| weakens && it.is_voter() && !it.health.healthy) {
            Some(first) => Err(Reason::OneStepAtATime { first: first.id.clone() }),
            None => Ok(()),
        }
    }

    /// Returns whether this voter's demotion precedes further promotions. Under a promoter that takes every server,
    /// those would raise the floor, and the ineligible voter would stay.
    pub(super) fn goes_first(&self, state: &State, id: &ServerId) -> bool {
        self.grows && self.limited.contains(id) && self.check_floor(state, &state.servers[id]).is_ok()
    }
}

fn is_kept_after_failure(server: &ServerState) -> bool {
    server.is_healthy_voter() && !server.is_permanent_nonvoter()
}

/// Returns a potential voter that is unhealthy, not yet stable, or removed and not replaced. There is none if the
/// promoter is configured to have fewer than three voters anyway.
fn unrepaired_failure(
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
) -> Option<ServerId> {
    if safety.config.uses_hashicorp_health_rules()
        || promoter.required_voters().is_some_and(|voters| voters < VOTERS_KEPT)
    {
        return None;
    }
    let member = input.state.servers.values().find(|it| match it.is_voter() {
        true => !it.health.healthy,
        false => !it.is_stable(input.now) && !it.is_permanent_nonvoter(),
    });
    member.map(|it| &it.id).or(safety.evidence.lost.as_ref()).cloned()
}

/// Changes for servers that are not members have no effect.
fn voters_after<'a>(state: &'a State, changes: &Changes) -> BTreeSet<&'a ServerId> {
    let promoted = changes.promotions.iter().filter_map(|it| Some(&state.server(&it.server)?.id));
    let mut voters: BTreeSet<_> = state.voters.iter().chain(promoted).collect();
    for demotion in &changes.demotions {
        voters.remove(&demotion.server);
    }
    voters
}
