//! Checks whether the other voters can connect to the leader.
//!
//! The leader opens the Raft connections itself, so replication survives a firewall that drops inbound
//! traffic. Followers, however, can no longer forward requests.
//!
//! The result of a check is a `Witnesses`: the number of voters that can (`alive`) and cannot (`dead`) connect.

use std::time::{Duration, Instant};

use autopilot::Finding;
use autopilot::health::Witnesses;
use parking_lot::Mutex;
use raft::{Raft, ServerId, Term};
use tokio::task::JoinSet;

use super::witnesses::poll;
use crate::gossip::{MemberView, Members};
use crate::peer_client::PeerClient;

/// The time between two checks while the leader is reachable, and after a failed check.
const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a check. A follower gets half of it to connect to the leader.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How many consecutive checks must fail before that is reported. A single failure may be a load spike.
const FAILURES: u32 = 3;

/// Runs the checks in the background, so that an unresponsive follower does not delay autopilot's control loop.
#[derive(Debug, Default)]
pub(crate) struct Reachability(Mutex<Checks>);

#[derive(Debug, Default)]
struct Checks {
    term: Term,
    /// At most one check.
    running: JoinSet<Witnesses>,
    started: Option<Instant>,
    latest: Witnesses,
    /// Consecutive checks in which most followers could not connect.
    failures: u32,
    /// Consecutive checks in which any follower could not.
    partial_failures: u32,
}

impl Reachability {
    /// Returns a warning for operators (a `Finding`) if some followers cannot connect, but too few to justify a
    /// leadership transfer.
    pub(crate) fn warning(&self) -> Option<Finding> {
        let checks = self.0.lock();
        let Witnesses { dead, alive } = checks.latest;
        (checks.partial_failures >= FAILURES && dead <= alive).then(|| {
            let text = format!(
                "{dead} of the {} other voters cannot connect to the leader's HTTP port, so requests sent to them fail; check the firewall, or transfer leadership",
                dead + alive
            );
            Finding::new("leader-partly-unreachable", text)
        })
    }

    /// Starts a check if one is due. Returns the latest result if enough consecutive checks have failed.
    pub(crate) fn failure(&self, raft: &Raft, peers: &PeerClient, members: &Members) -> Option<Witnesses> {
        let metrics = raft.current_metrics();
        let mut checks = self.0.lock();
        if checks.term != metrics.term {
            *checks = Checks { term: metrics.term, ..Checks::default() };
        }
        if let Some(Ok(result)) = checks.running.try_join_next() {
            checks.latest = result;
            checks.partial_failures =
                if result.dead > 0 { checks.partial_failures.saturating_add(1) } else { 0 };
            checks.failures = if result.dead > result.alive { checks.failures.saturating_add(1) } else { 0 };
        }
        let interval = if checks.failures == 0 { INTERVAL } else { RETRY_INTERVAL };
        if checks.running.is_empty() && checks.started.is_none_or(|at| at.elapsed() >= interval) {
            checks.started = Some(Instant::now());
            let (peers, members, leader) = (peers.clone(), members.clone(), [raft.id().clone()]);
            checks.running.spawn(async move {
                // Gossip cannot reach an unreachable leader either, so ask all voters, whatever gossip says about them.
                let is_voter =
                    |it: &MemberView| metrics.configuration.is_voter(&ServerId::from(it.profile.id.as_str()));
                poll(&peers, &members, is_voter, &leader, TIMEOUT)
                    .await
                    .into_values()
                    .next()
                    .unwrap_or_default()
            });
        }
        (checks.failures >= FAILURES).then_some(checks.latest)
    }
}
