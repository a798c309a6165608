//! Builds the cluster state from the data of the engine, the application and the promoter, and the history for the next
//! round.

use std::collections::BTreeMap;
use std::mem::take;

use raft_types::{Server, ServerId, Suffrage, Time};

use super::health::{self, Thresholds};
use super::progress::Progress;
use super::{flaps, returning};
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::input::reuse::{self, Cursor, RoundBuffers, share_arc};
use crate::core::input::settings::Settings;
use crate::core::safety::listing;
use crate::core::safety::tolerance::{VoterSet, is_standby};
use crate::core::safety::voter_count::{self, VoterCount};
use crate::model::{
    BlockedBy, CopyOnWrite, HealthReason, History, KnownServer, NodeStatus, NodeType, RaftState,
    ServerHistory, ServerState, ServerStats, Severity, State, server_order,
};
use crate::promoter::Description;

/// Returns the state and each server's history. `blocked_by` is not final yet, because it depends on this round's
/// decisions.
pub(crate) fn build_state(
    inputs: &Inputs,
    config: &Settings,
    promoter: &mut GuardedPromoter<'_>,
    buffers: &mut RoundBuffers,
) -> (State, BTreeMap<ServerId, ServerHistory>) {
    let view = &inputs.view;
    let members = reuse::by_id(view.configuration.servers());
    let mut sources = Sources {
        inputs,
        config,
        first_state_at: inputs.history.first_state_at.unwrap_or(inputs.now),
        thresholds: Thresholds::new(inputs, config),
        known: Cursor::new(&inputs.known.servers),
        engine: Cursor::new(&view.stats),
        fetched: inputs.fetched.as_ref().map(Cursor::new),
        previous: Cursor::new(&inputs.history.servers),
    };
    let RoundBuffers { state: reusable_state, history: reusable_history } = buffers;
    let mut servers = reuse::refill(&mut reusable_state.servers, &members, reuse::initial_state);
    let mut histories = reuse::refill(&mut reusable_history.servers, &members, |_| ServerHistory::default());
    for ((member, server), history) in members.iter().zip(servers.values_mut()).zip(histories.values_mut()) {
        evaluate_member(member, &mut sources, server, history);
    }
    let mut descriptions = reset_details(inputs, &mut servers);
    let mut state = State {
        at: inputs.now,
        first_state_at: sources.first_state_at,
        term: view.term,
        leader: view.leader.clone().filter(|leader| servers.contains_key(leader)),
        last: sources.thresholds.leader.unwrap_or_default(),
        configuration_index: view.configuration_index,
        configuration_committed: view.configuration_committed,
        server_stabilization_time: config.server_stabilization_time,
        promoter: promoter.name().to_string(),
        min_quorum: config.min_quorum,
        replicas_differ: inputs.evidence.distinct_states().next().is_some(),
        promoter_memory: inputs.evidence.promoter_memory.clone(),
        servers,
        ..State::default()
    };
    summarise(&mut state, &inputs.evidence);
    let reached = voter_count::reached(inputs, &state);
    state.stable_size = inputs.history.stable_size;
    let eligible = mark_blocked(inputs, config, &mut state, promoter);
    returning::mark_stable(inputs, config, promoter, &mut state);
    describe(inputs, &mut state, promoter, &mut descriptions);
    state.stable_size =
        VoterCount::new(config, &state, promoter.required_voters()).stable_size(&state, reached, eligible);
    (state, histories)
}

/// Gives each server this round's latency measurements and listing. Returns the details that the promoter set earlier, for reuse.
fn reset_details(inputs: &Inputs, servers: &mut BTreeMap<ServerId, ServerState>) -> Vec<Description> {
    let mut latencies = Cursor::new(&inputs.evidence.latencies);
    let reset = |server: &mut ServerState| {
        server.measured = latencies.find(&server.id).cloned().unwrap_or_default();
        server.listed_until =
            inputs.evidence.listed.get(&server.id).copied().filter(|until| *until > inputs.now);
        Description { details: take(&mut server.details), ..Description::default() }
    };
    servers.values_mut().map(reset).collect()
}

/// Marks the servers that the promoter, an operator override or a listing bars from voting or leading, so that a promoter wrapped
/// in another one can choose among the rest. Returns how many servers may vote.
pub(crate) fn mark_blocked(
    inputs: &Inputs,
    config: &Settings,
    state: &mut State,
    promoter: &mut GuardedPromoter<'_>,
) -> usize {
    let mut eligible = 0;
    for server in state.servers.values_mut() {
        let reason = if promoter.may_vote(server) {
            eligible += 1;
            inputs.overrides.blocked_by(&server.id, inputs.now)
        } else {
            Some(promoter.never_votes(server))
        };
        server.blocked_by = reason.map(|reason| BlockedBy { reason, earliest: None });
    }
    let input = inputs.promoter_input(config, state);
    let mut barred = Vec::new();
    for server in state.servers.values().filter(|server| server.blocked_by.is_none()) {
        let reason =
            promoter.ineligibility(&input, server).or_else(|| listing::check_reliable(state, server).err());
        barred.extend(reason.map(|reason| (server.id.clone(), reason)));
    }
    for (id, reason) in barred {
        state.servers.entry(id).and_modify(|it| it.blocked_by = Some(BlockedBy { reason, earliest: None }));
    }
    eligible
}

/// The data from which members are evaluated. Lookups must be in id order.
struct Sources<'a> {
    inputs: &'a Inputs,
    config: &'a Settings,
    first_state_at: Time,
    thresholds: Thresholds<'a>,
    /// What the application reports about each server.
    known: Cursor<'a, KnownServer>,
    /// The statistics from the engine.
    engine: Cursor<'a, ServerStats>,
    /// The statistics from the application, if it supplies any.
    fetched: Option<Cursor<'a, ServerStats>>,
    previous: Cursor<'a, ServerHistory>,
}

/// Updates one member's state and history.
fn evaluate_member(
    member: &Server,
    sources: &mut Sources<'_>,
    server: &mut ServerState,
    history: &mut ServerHistory,
) {
    let id = &member.id;
    let (known, engine) = (sources.known.find(id), sources.engine.find(id));
    let stats = match &mut sources.fetched {
        Some(fetched) => health::combined(sources.config, engine, fetched.find(id)),
        None => engine.copied(),
    };
    let previous = sources.previous.find(id);
    let Sources { inputs, config, first_state_at, thresholds, .. } = sources;
    let view = &inputs.view;
    match previous {
        Some(previous) => reuse::copy_history(history, previous),
        None => *history = ServerHistory::default(),
    }
    // A member counts as left if the application omits it, but not if the application failed to respond.
    let omitted = if inputs.known.error.is_some() { NodeStatus::Unknown } else { NodeStatus::Left };
    let node_status = match inputs.evidence.progressing.contains(id) {
        true => NodeStatus::Alive,
        false => known.map_or(omitted, |server| server.node_status),
    };
    let sample = health::sample(thresholds, config, id, stats, previous);
    let progress = Progress::measure(
        inputs,
        config.contact_limit(inputs.evidence.latency(id)),
        thresholds.leader,
        id,
        &sample.stats,
    );
    let fault = progress
        .stall(config, sample.at, history)
        .filter(|_| !sample.is_catching_up)
        .or_else(|| health::unreachable(inputs, id, node_status));
    let has_history = previous.is_some();
    health::evaluate(thresholds, node_status, &sample, fault, history, has_history, &mut server.health);
    history.stats = ServerStats { last_index: progress.durable, ..sample.stats };
    history.stats_at = sample.at;
    if let Some(known) = known {
        remember_identity(known, history);
    }
    share_arc(&mut server.name, &history.name);
    share_arc(&mut server.version, &history.version);
    share_arc(&mut server.meta, &history.meta);
    if server.address != member.address {
        server.address = member.address.clone();
    }
    let is_voter = member.suffrage == Suffrage::Voter;
    server.raft_state = match (view.leader.as_ref() == Some(id), is_voter) {
        (true, _) => RaftState::Leader,
        (false, true) => RaftState::Voter,
        (false, false) => RaftState::Nonvoter,
    };
    let previous_index = previous.map(|previous| previous.stats.last_index);
    server.joining_until = health::joining_until(thresholds, id, is_voter, previous_index, history);
    let was_ever_healthy = history.proven;
    progress.finish(!is_voter && !was_ever_healthy, history);
    server.known = known.is_some();
    server.node_status = node_status;
    server.suffrage = member.suffrage;
    server.stats = sample.stats;
    server.stats_at = sample.at;
    let required = config.server_stabilization_time;
    server.stable_at = health::stable_at(history, &config.health, is_voter, *first_state_at, required);
    server.flapping_until = flaps::flapping_until(history, &config.health);
    server.flaps = history.flaps;
    // The promoter and the plan fill these in later.
    server.node_type = NodeType::VOTER;
    server.blocked_by = None;
}

/// Keeps a member's name for operators and its metadata for the promoter, in case the application forgets it.
fn remember_identity(known: &KnownServer, history: &mut ServerHistory) {
    share_arc(&mut history.name, &known.name);
    share_arc(&mut history.version, &known.version);
    share_arc(&mut history.meta, &known.meta);
}

pub(crate) fn summarise(state: &mut State, evidence: &Evidence) {
    let mut voters = Vec::with_capacity(state.servers.len());
    voters.extend(state.servers.values().filter(|server| server.is_voter()));
    voters.sort_unstable_by(|a, b| server_order(a, b));
    let healthy = voters.iter().filter(|voter| voter.health.healthy).count();
    // For the severity, voters of unknown health are presumed healthy.
    let presumed = healthy + voters.iter().filter(|voter| voter.health.is_unknown()).count();
    let all_voters_healthy = !voters.is_empty() && presumed == voters.len();
    // Health that is inherited from the previous leader may predate the failure that ended its term.
    let unheard = voters
        .iter()
        .filter(|it| it.health.healthy && it.health.doubts.contains(&HealthReason::NoContact))
        .count();
    state.voters = voters.into_iter().map(|voter| voter.id.clone()).collect();
    state.quorum = state.voters.len() / 2 + 1;
    state.failure_tolerance = VoterSet::current(state, evidence).tolerance().unwrap_or(0);
    // Healthy voters that do not count because of a broken link.
    let uncounted = healthy.saturating_sub(state.quorum + state.failure_tolerance);
    state.failure_tolerance = state.failure_tolerance.saturating_sub(unheard);
    state.healthy = !state.is_empty() && state.servers.values().all(|server| server.health.healthy);
    state.severity = match (state.healthy, all_voters_healthy) {
        (true, _) => Severity::Healthy,
        (false, true) => Severity::Informational,
        (false, false) if presumed > state.quorum + uncounted => Severity::Degraded,
        (false, false) => Severity::QuorumAtRisk,
    };
}

/// Adds the promoter's descriptions. It sees the state without them, so the order of servers does not matter. Also
/// computes the optimistic failure tolerance.
fn describe(
    inputs: &Inputs,
    state: &mut State,
    promoter: &mut GuardedPromoter<'_>,
    descriptions: &mut [Description],
) {
    promoter.describe(state, descriptions);
    for (server, description) in state.servers.values_mut().zip(descriptions) {
        server.details = take(&mut description.details);
        server.node_type = take(&mut description.node_type);
    }
    (state.details, state.voters_wanted) = (promoter.state_details(state), promoter.voters_wanted(state));
    let promotable = state.servers.values().filter(|server| is_standby(server)).count();
    state.domain_tolerance = VoterSet::current(state, &inputs.evidence).domain_tolerance(promoter);
    state.optimistic_failure_tolerance = match state.failure_tolerance {
        // The next failure ends the quorum, without which no standby can be promoted.
        0 => 0,
        tolerance => promoter.optimistic_failure_tolerance(state).unwrap_or(tolerance + promotable),
    };
}

/// Returns the history for the next round. Former members are dropped, except those removed as unresponsive.
pub(crate) fn next_history(
    inputs: &Inputs,
    state: &State,
    mut servers: BTreeMap<ServerId, ServerHistory>,
) -> History {
    let previous = &inputs.history;
    returning::keep_flap_counts(inputs, state, &mut servers);
    let committed = state.configuration_committed;
    History {
        first_state_at: Some(state.first_state_at),
        last_state_at: Some(inputs.now),
        servers,
        voters: if committed { state.voters.len() } else { previous.voters },
        stable_size: state.stable_size,
        suspended: None,
        changes: previous.changes.clone(),
        removals: previous.removals.clone(),
        voter_removed_at: previous.voter_removed_at,
        tombstones: returning::tombstones(previous, state),
        // The refusals and completed drains that were reported as events are filled in later.
        refused: Vec::new(),
        drained: CopyOnWrite::default(),
    }
}
