//! Checks that once the faults end, the membership converges to what the promotion policy requires (invariant V4 in
//! `tests/simulation/README.md`), and that the state that autopilot reports is then exact (A15).

use std::collections::BTreeSet;

use autopilot::plan::{Action, Verdict as PlanVerdict};
use autopilot::{Config, State};
use raft::{Configuration, ServerId, Suffrage};

use crate::check::Verdict;
use crate::control_plane::policy::UnsafePromoter;
use crate::control_plane::{AutopilotSettings, AutopilotTask, Fleet, Policy};
use crate::server::SimServer;

/// Checks that the members are those that the policy and the overrides require, given the machines that still exist.
/// Dead voters may stay if removing them would leave fewer voters than the cluster had when it was last stable.
///
/// # Errors
/// A server is missing, or should not be a member.
pub fn check_membership(
    settings: &AutopilotSettings,
    fleet: &Fleet,
    servers: &[SimServer],
    leader: usize,
    task: &AutopilotTask,
) -> Verdict {
    let size = task.state.stable_size;
    let overrides = &task.overrides;
    let core = servers[leader].core.as_ref().ok_or("the leader is down")?;
    let configuration = core.configuration();
    if configuration.is_joint() || core.configuration_index() > core.commit_index() {
        return Err("a membership change is in progress".to_owned());
    }
    let terminated: BTreeSet<&ServerId> = fleet.terminated.iter().map(|node| servers[*node].id()).collect();
    let dead = configuration.servers().iter().filter(|server| terminated.contains(&server.id));
    let dead: Vec<_> =
        dead.filter(|server| !is_last_in_zone(settings, configuration, servers, server)).collect();
    let up = |id: &ServerId| servers.iter().any(|server| server.id() == id && server.is_up());
    // Autopilot removes a dead server only if enough witnesses are up to confirm the failure.
    let witnesses = configuration.servers().iter().filter(|member| up(&member.id)).count() - 1;
    if witnesses >= settings.config.health.witnesses {
        check_dead_removed(&settings.config, configuration, &dead, size)?;
    }
    check_drained(task, configuration, servers[leader].id())?;
    let is_blocked =
        |id: &ServerId| overrides.cordoned.contains_key(id) || overrides.drained.contains_key(id);
    for (node, server) in servers.iter().enumerate() {
        if fleet.terminated.contains(&node) || fleet.excluded.contains(&node) {
            continue;
        }
        let suffrage = configuration.server(server.id()).map(|member| member.suffrage);
        let should_vote = !settings.policy.may_limit_voters()
            && !settings.policy.is_read_replica(node)
            && !is_blocked(server.id());
        match suffrage {
            None => return Err(format!("{} is running, but is not a member", server.id())),
            Some(Suffrage::Nonvoter) if should_vote => {
                let blocked = task.state.server(server.id()).and_then(|server| server.blocked_by.as_ref());
                return Err(format!("{} is not a voter; blocked by {blocked:?}", server.id()));
            }
            Some(_) => {}
        }
    }
    let members = configuration.servers().len();
    let voter_count = configuration.voters_count();
    let eligible = configuration.servers().iter().filter(|member| !is_blocked(&member.id)).count();
    let expected = members.min(UnsafePromoter::VOTERS).min(eligible.max(1))
        ..=UnsafePromoter::VOTERS.max(settings.config.min_quorum);
    if settings.policy == Policy::Unsafe && dead.is_empty() && !expected.contains(&voter_count) {
        return Err(format!("{voter_count} of {members} members are voters, expected {expected:?}"));
    }
    Ok(())
}

/// Whether the policy keeps this dead server because it is the only member of its zone.
fn is_last_in_zone(
    settings: &AutopilotSettings,
    configuration: &Configuration,
    servers: &[SimServer],
    dead: &raft::Server,
) -> bool {
    let Some(builtin) = settings.policy.builtin() else { return false };
    let zone = |id: &ServerId| {
        let node = servers.iter().position(|server| server.id() == id)?;
        (!builtin.is_read_replica(node)).then_some(node % builtin.zones)
    };
    let same_zone = configuration.servers().iter().filter(|server| zone(&server.id) == zone(&dead.id));
    // The zone policy keeps a zone's last server only if no `target` number of voters is configured.
    let keeps_zones = builtin.policies.zones.is_some() && builtin.policies.target.is_none();
    keeps_zones && zone(&dead.id).is_some() && same_zone.count() == 1
}

/// Checks that a drained server neither votes nor leads, unless autopilot's latest plan gives a reason.
fn check_drained(task: &AutopilotTask, configuration: &Configuration, leader: &ServerId) -> Verdict {
    let drain_actions = [Action::Demote, Action::Transfer];
    for id in task.overrides.drained.keys() {
        let refused = task.plan.decisions.iter().any(|decision| {
            decision.server == *id
                && decision.verdict == PlanVerdict::Refused
                && drain_actions.contains(&decision.action)
        });
        if (configuration.is_voter(id) || id == leader) && !refused {
            return Err(format!("{id} is drained, but still votes or leads, and no reason is given"));
        }
    }
    Ok(())
}

/// Checks that dead voters stay only if removing them would go below the floor. Depending on the settings, that is
/// `min_quorum` or the stable `size`.
fn check_dead_removed(
    config: &Config,
    configuration: &Configuration,
    dead: &[&raft::Server],
    size: Option<usize>,
) -> Verdict {
    if !config.cleanup_dead_servers {
        return Ok(());
    }
    let voters = configuration.voters_count();
    // Without a known size, use the voter count rounded down to an odd number.
    let size = size.unwrap_or_else(|| voters.saturating_sub(1) | 1);
    let floor = match config.removal.only_when_replaced {
        true => size,
        false if config.removal.floor_from_size && config.min_quorum == 0 => size,
        false => 0,
    };
    let needed = voters <= config.min_quorum.max(floor);
    let removable = dead.iter().find(|server| server.suffrage == Suffrage::Nonvoter || !needed);
    removable.map_or(Ok(()), |server| Err(format!("{} is terminated, but still a member", server.id)))
}

/// Checks that the reported health and failure tolerance are exact (A15).
///
/// # Errors
/// They differ from the actual ones.
pub fn check_reported_state(state: &State, configuration: &Configuration, servers: &[SimServer]) -> Verdict {
    let up: BTreeSet<&ServerId> = servers.iter().filter(|s| s.is_up()).map(SimServer::id).collect();
    let alive = configuration.voters().filter(|server| up.contains(&server.id)).count();
    let tolerance = alive.saturating_sub(configuration.quorum());
    let healthy = configuration.servers().iter().all(|server| up.contains(&server.id));
    if state.failure_tolerance == tolerance && state.healthy == healthy {
        return Ok(());
    }
    let reasons: Vec<_> = state.servers.values().map(|s| (&s.id, &s.health.reasons)).collect();
    Err(format!(
        "tolerance {} and health {} are reported, but are actually {tolerance} and {healthy}: {reasons:?}",
        state.failure_tolerance, state.healthy
    ))
}
