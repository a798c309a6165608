//! Derives the voters that the promoter wants from its proposal: the current ones, plus its promotions, minus its
//! demotions.
//!
//! That set can be small for two reasons: the promoter wants few voters, or too few servers are healthy and eligible. In the
//! second case, following it would weaken the cluster: a mistyped tag could demote almost every voter. To tell them apart, the
//! promoter is also asked what it would propose if every voter were both. The size of that set is the number of voters that it
//! *asks for*. Four rules then limit demotions.
//!
//! 1. **Unhealthy voters go first when the cluster shrinks** (`surplus_unhealthy_voters`). Suppose that one of five voters is
//!    dead, and the promoter asks for three. Autopilot demotes the dead voter, and then a healthy one.
//! 2. **Ineligible voters stay while the failure tolerance needs them** (`keep_for_tolerance`). Suppose that the promoter asks for
//!    three voters with a certain tag, and only one of five has it. Autopilot demotes two of the untagged voters, and keeps the
//!    other two (`too-few-eligible`) until tagged servers can replace them. If the promoter asks for more voters than there are,
//!    autopilot preserves the tolerance of the current number.
//! 3. **A proposal that leaves no eligible voter demotes no server** (`keep_if_none_is_eligible`). This happens with a rule on a
//!    tag that no server has yet. The `hashicorp` rules do follow a proposal that demotes every voter although all are eligible.
//! 4. **A failure causes no demotion below three healthy voters** (`failure_to_repair`). Suppose that a promoter keeps the number
//!    of voters odd, and one of three servers stops. It now proposes a single voter. Autopilot refuses (`awaits-repair`) while any
//!    potential voter is unhealthy, not yet stable, or removed and not replaced.
//!
//! The last rule does not apply to drains, to servers that may never vote, under the `hashicorp` rules, or if
//! `Promoter::requirements` names fewer than three voters. If all servers are healthy, a promoter may choose one or two voters, and
//! the finding `low-tolerance` or `few-voters` then says so.
//!
//! A promoter under which every server votes asks for all of them, so its ineligible voters keep their votes until there are
//! replacements or they are drained. A voter that becomes a read replica is demoted regardless, because the promoter does not ask
//! for it. The rules count servers, not failure domains: a replacement may come from another zone.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use raft_types::ServerId;

use super::what_if;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::core::safety::voter_count::VOTERS_KEPT;
use crate::core::safety::voter_count::fewest_as_tolerant;
use crate::model::{Reason, ServerState, State};
use crate::promoter::{Changes, PromoterInput, ProposedChange};

/// The promoter's proposal, and the limits on its demotions.
pub(super) struct WantedVoters {
    /// The proposal, with the demotions of rule 1.
    pub(super) changes: Changes,
    /// The limit of rule 2 or 3.
    kept: Option<KeptVoters>,
    /// The failed server of rule 4.
    failed: Option<ServerId>,
}

/// Voters that the promoter wants demoted, although too few others are eligible.
struct KeptVoters {
    ids: BTreeSet<ServerId>,
    /// The number of voters that their demotions must leave.
    floor: usize,
    /// Whether the promoter asks for more voters than there are.
    grows: bool,
}

impl WantedVoters {
    /// Asks the promoter, and applies the four rules to its proposal.
    pub(super) fn new(
        input: &PromoterInput<'_>,
        safety: &Safety<'_>,
        promoter: &mut GuardedPromoter<'_>,
        can_demote: bool,
    ) -> Self {
        let state = input.state;
        let mut changes = promoter.changes(input);
        let failed = failure_to_repair(input, safety, promoter, &changes);

        // The other rules have no demotion to limit, and none to add.
        let all_healthy = state.healthy_voters_count() == state.voters.len();
        if !can_demote || (all_healthy && changes.demotions.is_empty()) {
            return Self { changes, kept: None, failed };
        }

        let wanted = voters_after(state, &changes);
        if let Some(kept) = keep_if_none_is_eligible(input, safety, &wanted) {
            return Self { changes, kept: Some(kept), failed };
        }

        // Every voter is healthy and eligible, so the promoter has proposed what it asks for.
        let has_barred = input.voters().any(what_if::is_barred);
        if all_healthy && !has_barred {
            return Self { changes, kept: None, failed };
        }

        let usable = what_if::with_usable_voters(input, has_barred);
        let asked = voters_after(&usable, &promoter.changes(&PromoterInput { state: &usable, ..*input }));
        let kept = keep_for_tolerance(input, &wanted, asked.len());
        if let Some(kept) = &kept {
            order_demotions(&mut changes.demotions, kept, &asked, state, safety, promoter);
        }
        let surplus = surplus_unhealthy_voters(input, promoter, &wanted, asked.len(), kept.as_ref());
        changes.demotions.splice(..0, surplus);
        Self { changes, kept, failed }
    }

    pub(super) fn demotion_of(&self, id: &ServerId) -> Option<&ProposedChange> {
        self.changes.demotions.iter().find(|it| it.server == *id)
    }

    /// Checks that the proposal does not both promote and demote the server. hashicorp/raft-autopilot allows that.
    pub(super) fn check_consistent(
        &self,
        safety: &Safety<'_>,
        promoter: &mut GuardedPromoter<'_>,
        server: &ServerState,
    ) -> Result<(), Reason> {
        if self.demotion_of(&server.id).is_some()
            && self.changes.promotions.iter().any(|it| it.server == server.id)
            && !safety.config.uses_hashicorp_health_rules()
        {
            return Err(promoter.fail(format!("it both promotes and demotes {}", server.label())));
        }
        Ok(())
    }

    /// Checks that the voter's demotion leaves as many voters as rules 2 to 4 require.
    pub(super) fn check_floor(&self, state: &State, voter: &ServerState) -> Result<(), Reason> {
        // Unhealthy voters cannot make up for a healthy one.
        let counted = if voter.health.healthy { state.healthy_voters_count() } else { state.voters.len() };
        if let Some(kept) = &self.kept
            && kept.ids.contains(&voter.id)
            && counted <= kept.floor
            && let Some(demotion) = self.demotion_of(&voter.id)
        {
            return Err(Reason::TooFewEligible { voters: kept.floor, rule: demotion.reason.clone() });
        }

        // An unhealthy voter stays as well, unless another server is to take its vote.
        let is_unreplaced = voter.is_voter() && !voter.health.healthy && self.changes.promotions.is_empty();
        if let Some(failed) = &self.failed
            && counted <= VOTERS_KEPT
            && (is_kept_after_failure(voter) || is_unreplaced)
        {
            return Err(Reason::AwaitsRepair { server: failed.clone() });
        }
        Ok(())
    }

    /// Checks that a demotion that lowers the failure tolerance need not wait for that of an unhealthy voter, which
    /// lowers the quorum.
    pub(super) fn check_order(
        &self,
        state: &State,
        safety: &Safety<'_>,
        voter: &ServerState,
    ) -> Result<(), Reason> {
        if safety.current.after(None, Some(voter)).tolerance() >= safety.current.tolerance() {
            return Ok(());
        }
        for demotion in &self.changes.demotions {
            if state.server(&demotion.server).is_some_and(|it| it.is_voter() && !it.health.healthy) {
                return Err(Reason::OneStepAtATime { first: demotion.server.clone() });
            }
        }
        Ok(())
    }

    /// Returns whether this voter's demotion precedes further promotions. Under a promoter that takes every server,
    /// those would raise the floor, and the ineligible voter would stay.
    pub(super) fn goes_first(&self, state: &State, id: &ServerId) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.grows && kept.ids.contains(id))
            && self.check_floor(state, &state.servers[id]).is_ok()
    }
}

/// Rule 1: unhealthy voters go first when the cluster shrinks. Returns the demotions that precede the promoter's own.
fn surplus_unhealthy_voters(
    input: &PromoterInput<'_>,
    promoter: &mut GuardedPromoter<'_>,
    wanted: &BTreeSet<&ServerId>,
    asked: usize,
    kept: Option<&KeptVoters>,
) -> Vec<ProposedChange> {
    let state = input.state;
    // While rule 2 keeps voters, the cluster shrinks only to its floor, and the healthy ones among them count.
    let (size, healthy_kept) = match kept {
        Some(kept) => (kept.floor, kept.ids.iter().filter(|id| state.servers[*id].health.healthy).count()),
        None => (asked, 0),
    };
    // The cluster does not shrink, so an unhealthy voter keeps its vote until it is replaced.
    if size >= state.voters.len() {
        return Vec::new();
    }

    let surplus = (wanted.len() + healthy_kept).saturating_sub(size);
    let mut demotions = Vec::new();
    for id in wanted {
        let server = &state.servers[*id];
        let is_unhealthy_follower = server.is_voter() && !server.health.healthy && !server.is_leader();
        if demotions.len() < surplus && is_unhealthy_follower && promoter.keep_voter(input, server).is_ok() {
            let reason = format!("it is unhealthy, and {size} voters are enough");
            demotions.insert(0, ProposedChange { server: server.id.clone(), reason });
        }
    }
    demotions
}

/// Rule 2: ineligible voters stay while the failure tolerance needs them.
fn keep_for_tolerance(
    input: &PromoterInput<'_>,
    wanted: &BTreeSet<&ServerId>,
    asked: usize,
) -> Option<KeptVoters> {
    let state = input.state;
    // Either enough voters remain, or eligibility is not why they are too few.
    let healthy = wanted.iter().filter(|id| state.servers[**id].health.healthy).count();
    if healthy >= asked || !input.voters().any(what_if::is_barred) {
        return None;
    }

    let mut ids = BTreeSet::new();
    for voter in input.voters() {
        // An eligible voter that is unhealthy is demoted for its health, which this rule does not limit.
        if !wanted.contains(&voter.id) && (voter.never_votes() || voter.health.healthy) {
            ids.insert(voter.id.clone());
        }
    }
    if ids.is_empty() {
        return None;
    }
    let voters = state.voters.len();
    Some(KeptVoters { ids, floor: fewest_as_tolerant(asked.min(voters)), grows: asked > voters })
}

/// The floor of rule 2 may stop the demotions halfway. Those that it does not limit come first, then those of barred
/// voters, and among equals those that the failure domains and the promoter need least.
fn order_demotions(
    demotions: &mut [ProposedChange],
    kept: &KeptVoters,
    asked: &BTreeSet<&ServerId>,
    state: &State,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
) {
    demotions.sort_by_cached_key(|demotion| {
        let voter = &state.servers[kept.ids.get(&demotion.server)?];
        let domains_after = safety.current.after(None, Some(voter)).domain_tolerance(promoter);
        Some((
            !voter.never_votes(),
            Reverse(domains_after.map(|it| (it.worst, it.best))),
            asked.contains(&voter.id),
        ))
    });
}

/// Rule 3: a proposal that leaves no eligible voter demotes no server.
fn keep_if_none_is_eligible(
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    wanted: &BTreeSet<&ServerId>,
) -> Option<KeptVoters> {
    let state = input.state;
    if wanted.iter().any(|id| !state.servers[*id].never_votes()) {
        return None;
    }
    // hashicorp/raft-autopilot follows a proposal that demotes every voter although all are eligible.
    if safety.config.uses_hashicorp_health_rules() && !input.voters().any(ServerState::never_votes) {
        return None;
    }
    let ids = state.voters.iter().filter(|id| !wanted.contains(id)).cloned().collect();
    Some(KeptVoters { ids, floor: state.voters.len(), grows: false })
}

/// Rule 4: a failure causes no demotion below three healthy voters. If the proposal would go below, returns the
/// potential voter that may be why: one that is unhealthy, not yet stable, or removed and not replaced.
fn failure_to_repair(
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
    changes: &Changes,
) -> Option<ServerId> {
    let state = input.state;
    let shrinks =
        changes.demotions.iter().any(|it| state.server(&it.server).is_some_and(is_kept_after_failure));
    if !shrinks || safety.config.uses_hashicorp_health_rules() {
        return None;
    }
    // The proposed promotions count, because the demotions wait for them.
    let healthy = voters_after(state, changes).iter().filter(|id| state.servers[**id].health.healthy).count();
    if healthy >= VOTERS_KEPT {
        return None;
    }
    // The promoter wants this few even without a failure.
    if promoter.required_voters().is_some_and(|voters| voters < VOTERS_KEPT) {
        return None;
    }

    for server in state.servers.values() {
        let has_failed = if server.is_voter() {
            !server.health.healthy
        } else {
            !server.is_stable(input.now) && !server.is_permanent_nonvoter()
        };
        if has_failed {
            return Some(server.id.clone());
        }
    }
    safety.evidence.lost.clone()
}

/// Rule 4 does not keep a server that may never vote.
fn is_kept_after_failure(server: &ServerState) -> bool {
    server.is_healthy_voter() && !server.is_permanent_nonvoter()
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
