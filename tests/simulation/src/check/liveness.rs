//! Checks that once the faults end, a leader is elected (invariant V1 in `tests/simulation/README.md`), a new command
//! commits (V2), and all members converge (V3, V7). The cluster then stays stable (V5), and no joint configuration
//! remains (V6).

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::Role;

use super::Verdict;
use super::availability::ELECTION_LATENCY_FACTOR;
use crate::options::Options;
use crate::server::SimServer;

/// How many maximum election timeouts each phase may take.
const ELECTION_TIMEOUTS: u32 = 10;
/// The same with a slow network or slow disks. A round trip then takes up to a fifth of a timeout, so votes split more
/// often.
const ELECTION_TIMEOUTS_IF_SLOW: u32 = 40;
/// A run is slow if a message and a write together can take longer than this.
const SLOW_THRESHOLD: Duration = Duration::from_millis(20);

/// How long each phase of the recovery (election, commit, convergence) may take: the bound on elections, plus four
/// round trips for every append request that the slowest server needs to catch up.
#[must_use]
pub fn phase_timeout(options: &Options, servers: &[SimServer]) -> Duration {
    let newest = servers.iter().map(|server| server.log.last().index.0).max().unwrap_or(0);
    let oldest = servers.iter().map(|server| server.log.last().index.0).min().unwrap_or(0);
    // Entries have about 100 bytes.
    let batch = options.config.append_entries_max.min(options.config.append_bytes_max / 100).max(1);
    let requests = (newest - oldest) / batch as u64;
    let round_trip = 2 * options.delay.1 + options.write_time.1;
    let backlog = round_trip * 4 * u32::try_from(requests).unwrap_or(u32::MAX);
    let slow = options.delay.1 + options.write_time.1 > SLOW_THRESHOLD;
    let timeouts = if slow { ELECTION_TIMEOUTS_IF_SLOW } else { ELECTION_TIMEOUTS };
    options.config.election_timeout * 2 * timeouts
        + backlog
        + options.latency_profile.replication_latency_max() * ELECTION_LATENCY_FACTOR
}

/// How long the first election may take. Without pre-vote, a candidate with an outdated configuration can use up one
/// term after another, unknown to the others. They win only when their random timeouts let them overtake it.
#[must_use]
pub fn election_phase_timeout(options: &Options, servers: &[SimServer]) -> Duration {
    let has_pre_vote = |node| options.config.pre_vote != options.mixed_pre_vote.contains(&node);
    let factor = if (0..servers.len()).all(has_pre_vote) { 1 } else { 4 };
    phase_timeout(options, servers) * factor
}

/// How far the term may grow in a hundred election timeouts after convergence.
const TERM_GROWTH_MAX: u64 = 3;
/// How often the leader may change in that time.
const LEADER_CHANGES_MAX: u64 = 1;
/// How many snapshots one server may be sent in that time.
const SNAPSHOTS_MAX: u64 = 2;

/// Checks that the activity in a hundred fault-free election timeouts is not a livelock (V5).
///
/// # Errors
/// A limit is exceeded.
pub fn check_stable(term_growth: u64, leaders: u64, snapshots: u64) -> Verdict {
    if term_growth > TERM_GROWTH_MAX || leaders > LEADER_CHANGES_MAX || snapshots > SNAPSHOTS_MAX {
        return Err(format!(
            "in a hundred fault-free election timeouts, the term grew by {term_growth}, the leader changed \
             {leaders} times, and one server was sent {snapshots} snapshots"
        ));
    }
    Ok(())
}

/// The leader with the highest term among those that have committed an entry of their term, if any.
#[must_use]
pub fn established_leader(servers: &[SimServer]) -> Option<usize> {
    let cores = servers.iter().enumerate().filter_map(|(node, server)| Some((node, server.core.as_ref()?)));
    let leaders = cores.filter(|(_, core)| core.role() == Role::Leader && core.is_ready());
    leaders.max_by_key(|(_, core)| core.term()).map(|(node, _)| node)
}

/// Checks that all members, except the permanently broken ones, hold and have applied the leader's log (V3, V7).
///
/// # Errors
/// A member is behind or in a different state.
pub fn check_converged(servers: &[SimServer], leader: usize, broken: &BTreeSet<usize>) -> Verdict {
    let leader_server = &servers[leader];
    let core = leader_server.core.as_ref().ok_or("the leader is down")?;
    if core.commit_index() != core.last().index {
        return Err(format!(
            "{} has committed {} of {}",
            leader_server.peer.id,
            core.commit_index(),
            core.last()
        ));
    }
    if core.configuration().is_joint() {
        return Err(format!("the joint configuration at {} is still in force", core.configuration_index()));
    }
    for member in core.configuration().servers() {
        let node = servers
            .iter()
            .position(|server| server.peer.id == member.id)
            .ok_or("a member is not a simulated server")?;
        // A terminated and replaced server may stay a member, because autopilot may not be allowed to remove it.
        if broken.contains(&node) || (servers[node].permanently_down && servers[node].replaced) {
            continue;
        }
        let server = &servers[node];
        let behind = server.core.is_none()
            || server.log.last() != core.last()
            || server.state_machine.last_applied != core.last();
        if behind {
            return Err(format!(
                "{} ends at {} and has applied {}, but the leader {} ends at {}",
                member.id,
                server.log.last(),
                server.state_machine.last_applied,
                leader_server.peer.id,
                core.last()
            ));
        }
        if server.state_machine.hash != leader_server.state_machine.hash
            || server.state_machine.values != leader_server.state_machine.values
        {
            return Err(format!(
                "{} and {} are in different states at {}",
                member.id,
                leader_server.peer.id,
                core.last()
            ));
        }
    }
    Ok(())
}
