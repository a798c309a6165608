//! Asks the promoter about a hypothetical state, so that autopilot makes no change of its own that the promoter would
//! undo.

use std::collections::BTreeSet;

use raft_types::{ServerId, Suffrage, Time};

use crate::core::input::evidence::Evidence;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::core::update::state::summarise;
use crate::model::{HealthReason, NodeStatus, NodeType, RaftState, ServerState, State};
use crate::promoter::{Changes, PromoterInput};

/// Returns whether the promoter would leave leadership with `target`, however long it leads.
pub(super) fn accepts_leader(
    input: &PromoterInput<'_>,
    promoter: &mut GuardedPromoter<'_>,
    target: &ServerId,
) -> bool {
    let changes = changes_under(input, promoter, target);
    changes.leader.is_none() && changes.demotions.iter().all(|demotion| demotion.server != *target)
}

/// Returns what the promoter would propose if `target` had led for a long time.
pub(super) fn changes_under(
    input: &PromoterInput<'_>,
    promoter: &mut GuardedPromoter<'_>,
    target: &ServerId,
) -> Changes {
    let mut state = input.state.clone();
    set_leader(&mut state, target);
    state.first_state_at = Time::ZERO;
    proposed_changes(input, promoter, state)
}

/// Returns whether `target` and each of its successors would pass leadership on at once.
pub(super) fn transfers_endlessly(
    input: &PromoterInput<'_>,
    promoter: &mut GuardedPromoter<'_>,
    target: &ServerId,
) -> bool {
    let mut state = State { first_state_at: input.now, ..input.state.clone() };
    let mut target = target.clone();
    for _ in 0..=state.voters.len() {
        set_leader(&mut state, &target);
        state.term = state.term.next();
        summarise(&mut state, &Evidence::default());
        if let Some(memory) = promoter.remember(&PromoterInput { state: &state, ..*input }) {
            state.promoter_memory = memory;
        }
        let proposed = promoter.changes(&PromoterInput { state: &state, ..*input }).leader;
        match proposed.and_then(|it| state.server(&it.server)) {
            Some(next) if next.is_healthy_voter() && !next.is_leader() => target = next.id.clone(),
            // A transfer that would be refused ends the chain too.
            _ => return false,
        }
    }
    true
}

/// Returns whether a rule bars the server from voting. A read replica is not meant to vote in the first place.
pub(super) fn is_barred(server: &ServerState) -> bool {
    server.never_votes() && server.node_type != NodeType::READ_REPLICA
}

/// Returns the state in which every voter is healthy and eligible. With `barred_vote`, the healthy non-voters that the
/// promoter bars are such voters too, so that their earlier demotions do not change what it asks for.
pub(super) fn with_usable_voters(input: &PromoterInput<'_>, barred_vote: bool) -> State {
    let mut state = input.state.clone();
    for server in state.servers.values_mut() {
        if !server.is_voter() {
            if !(barred_vote && is_barred(server) && server.health.healthy) {
                continue;
            }
            server.raft_state = RaftState::Voter;
            server.suffrage = Suffrage::Voter;
        }
        if is_barred(server) {
            // It then ranks below the servers that are really eligible.
            server.blocked_by = None;
            server.health.stable_since = input.now;
        }
        if !server.health.healthy {
            server.known = true;
            server.node_status = NodeStatus::Alive;
            server.health.healthy = true;
            server.stable_at = input.now;
            server.health.reasons.clear();
        }
    }
    summarise(&mut state, &Evidence::default());
    state
}

/// Returns the standby that the promoter would promote if `voter` were gone. It must be worthwhile, and leave the cluster
/// as strong as it is. The promoter must accept the result although `voter` remains a member.
pub(crate) fn replacement<'a>(
    input: &PromoterInput<'a>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
    voter: &ServerState,
    is_worthwhile: impl Fn(&ServerState) -> bool,
) -> Option<&'a ServerState> {
    let mut suitable = BTreeSet::new();
    for standby in input.candidates() {
        let swapped = safety.current.after(Some(standby), Some(voter));
        if is_worthwhile(standby) && swapped.is_as_strong_as(&safety.current, promoter) {
            suitable.insert(&standby.id);
        }
    }
    if suitable.is_empty() {
        return None;
    }

    // The promoter can only choose a suitable standby if all other non-voters, this voter included, seem to be down.
    let mut without = input.state.clone();
    set_role(&mut without, &voter.id, RaftState::Nonvoter);
    for server in without.servers.values_mut().filter(|it| !it.is_voter() && !suitable.contains(&it.id)) {
        server.health.healthy = false;
        server.stable_at = Time::NEVER;
        server.health.reasons.push(HealthReason::NoContact);
    }
    let promotions = proposed_changes(input, promoter, without).promotions;
    let chosen = &promotions.iter().find(|it| suitable.contains(&it.server))?.server;

    // Any further proposal might undo the swap.
    let mut after = input.state.clone();
    set_role(&mut after, &voter.id, RaftState::Nonvoter);
    set_role(&mut after, chosen, RaftState::Voter);
    if proposed_changes(input, promoter, after).is_empty() { input.state.server(chosen) } else { None }
}

pub(super) fn set_leader(state: &mut State, target: &ServerId) {
    if let Some(leader) = state.leader.replace(target.clone()) {
        set_role(state, &leader, RaftState::Voter);
    }
    set_role(state, target, RaftState::Leader);
}

fn set_role(state: &mut State, id: &ServerId, role: RaftState) {
    if let Some(server) = state.servers.get_mut(id) {
        server.raft_state = role;
        server.suffrage = if role == RaftState::Nonvoter { Suffrage::Nonvoter } else { Suffrage::Voter };
    }
}

fn proposed_changes(
    input: &PromoterInput<'_>,
    promoter: &mut GuardedPromoter<'_>,
    mut state: State,
) -> Changes {
    summarise(&mut state, &Evidence::default());
    promoter.changes(&PromoterInput { state: &state, ..*input })
}
