//! Detects that a server cannot serve proposals although Raft is running. The server then fails its readiness check,
//! and if it is the leader, it transfers leadership to a voter that passes that check.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::{LogIndex, Role, ServerId};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::readiness::QUARANTINED;
use super::{Membership, status_poller};
use crate::peer_client::cluster_of;

const TICK: Duration = Duration::from_millis(250);
/// The ticks without progress after which the server counts as stalled: five seconds. Counting ticks instead of
/// elapsed time ignores pauses of the whole process.
const STALLED_TICKS: u32 = 20;
/// How long a follower must fail to reach the leader before it reports the leader as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an attempt to transfer leadership.
const TRANSFER_PAUSE: Duration = Duration::from_secs(2);

/// Runs until the server stops. `runtime` is the application's runtime, which is checked for being blocked.
pub(crate) async fn run(membership: Arc<Membership>, runtime: Handle) {
    tokio::join!(
        detect_stalls(&membership, &runtime),
        ping_leader(&membership),
        step_down_when_stalled(&membership)
    );
}

async fn detect_stalls(membership: &Membership, runtime: &Handle) {
    // An empty task that does not finish shows that the runtime is blocked.
    let (mut probe, mut applied) = (runtime.spawn(async {}), LogIndex::ZERO);
    let (mut blocked_ticks, mut stalled_ticks) = (0_u32, 0_u32);
    loop {
        tokio::time::sleep(TICK).await;
        blocked_ticks = blocked_ticks.saturating_add(1);
        if probe.is_finished() {
            (probe, blocked_ticks) = (runtime.spawn(async {}), 0);
        }
        let metrics = membership.raft.current_metrics();
        let is_restoring = metrics.snapshot_index > metrics.applied_index;
        let is_stalled = metrics.applied_index == applied && metrics.commit_index > applied && !is_restoring;
        (applied, stalled_ticks) =
            (metrics.applied_index, if is_stalled { stalled_ticks.saturating_add(1) } else { 0 });
        let problems = [
            // A server is quarantined if its state differs from the majority's.
            (metrics.quarantined, QUARANTINED),
            (blocked_ticks >= STALLED_TICKS, "the application's runtime is blocked"),
            (stalled_ticks >= STALLED_TICKS, "the state machine applies no commands"),
            (is_unreachable(membership), "the other voters cannot reach its HTTP port"),
        ];
        let stall = problems.into_iter().find_map(|(applies, problem)| applies.then_some(problem));
        let before = std::mem::replace(&mut *membership.diagnostics.stall_reason.lock(), stall);
        match stall {
            _ if stall == before => {}
            Some(problem) => tracing::warn!("this server cannot serve proposals: {problem}"),
            None => tracing::info!("this server serves proposals again"),
        }
    }
}

/// Whether this server leads, and every voter that responds reports that it cannot reach this server over HTTP.
fn is_unreachable(membership: &Membership) -> bool {
    let (metrics, statuses) = (membership.raft.current_metrics(), membership.statuses.members.lock());
    let voters = statuses.iter().filter(|(id, _)| metrics.configuration.is_voter(id));
    let mut reports = voters.filter_map(|(_, (_, status))| status.as_ref()).peekable();
    reports.peek().is_some() && reports.all(|status| status.unreachable_term == Some(metrics.term.0))
}

/// On a follower, publishes `unreachable_term`: the term whose leader it cannot reach over HTTP, or 0.
async fn ping_leader(membership: &Membership) {
    // In the built-in key-value store the leader does not poll its members, so nobody would read the result.
    if membership.application.is_builtin_kv_store() {
        return;
    }
    let mut failing_since = None;
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        let (metrics, started) = (membership.raft.current_metrics(), Instant::now());
        let leader = metrics.leader.as_ref().filter(|leader| leader.id != membership.id);
        let has_failed = match leader {
            Some(leader) => !responds(membership, &leader.id, "/livez").await,
            None => false,
        };
        let since =
            failing_since.filter(|(term, _)| *term == metrics.term).map_or(started, |(_, since)| since);
        failing_since = has_failed.then_some((metrics.term, since));
        let term = if has_failed && since.elapsed() >= UNREACHABLE_AFTER { metrics.term.0 } else { 0 };
        membership.diagnostics.unreachable_term.store(term, Ordering::Release);
    }
}

async fn responds(membership: &Membership, id: &ServerId, path: &str) -> bool {
    let peer = membership.members.member(id.as_str()).and_then(|member| membership.leader.http_of(&member));
    let Some(peer) = peer else { return false };
    membership.peers.get_ok(cluster_of(&membership.raft), &peer, path, status_poller::TIMEOUT).await.is_some()
}

/// The server keeps leadership if no other voter is ready, as when one slow command occupies all servers.
async fn step_down_when_stalled(membership: &Membership) {
    loop {
        tokio::time::sleep(TICK).await;
        let (metrics, stall) =
            (membership.raft.current_metrics(), *membership.diagnostics.stall_reason.lock());
        let Some(problem) = stall.filter(|_| metrics.role == Role::Leader) else { continue };
        let mut voters: Vec<_> =
            metrics.configuration.voters().filter(|voter| voter.id != membership.id).collect();
        if let Some(autopilot) = membership.supervisor.current() {
            // Voters that an operator has barred from leading (cordoned or drained) come last.
            voters.sort_by_key(|voter| autopilot.last_overrides().is_blocked(&voter.id, autopilot.now()));
        }
        for voter in voters {
            // Ask Raft directly: autopilot's transfer would first wait for this stalled server to apply a no-op entry.
            if responds(membership, &voter.id, "/readyz").await
                && membership.raft.transfer_leadership(Some(voter.id.clone())).await.is_ok()
            {
                tracing::warn!(to = %voter.id, "transferred leadership, because {problem}");
                break;
            }
        }
        tokio::time::sleep(TRANSFER_PAUSE).await;
    }
}
