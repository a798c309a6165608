//! Checks availability against the actual state of disks, links and processes, rather than against what autopilot
//! observes.
//!
//! The time bounds assume the default configuration and intervals, and an application that detects a dead server
//! within 5 s.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::{Configuration, ServerId, Time};

use super::Verdict;
use crate::latency_profile::LatencyProfile;

/// The longest allowed write outage after a single failure, on fast disks and links: five times the maximum election
/// timeout.
const ELECTION_TIME: Duration = Duration::from_secs(4);
/// How many replication latencies (a disk sync plus a round trip) a slow cluster may add to `ELECTION_TIME`: two each
/// for a pending write, the pre-vote, the vote and the first commits.
pub const ELECTION_LATENCY_FACTOR: u32 = 8;
/// The time in which autopilot must notice a failure while clients write.
pub const DETECTION_TIME: Duration = Duration::from_secs(10);
/// The time in which a cluster must regain its best failure tolerance. Failures are at least this far apart.
pub const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// The longest allowed write outage after a single failure, with these latencies.
#[must_use]
pub fn election_bound(latency_profile: &LatencyProfile) -> Duration {
    ELECTION_TIME + latency_profile.replication_latency_max() * ELECTION_LATENCY_FACTOR
}

/// How many more voters can fail; `None` if the working voters are not a quorum.
#[must_use]
pub fn tolerance(configuration: &Configuration, working: &BTreeSet<ServerId>) -> Option<usize> {
    let margins = configuration.quorum_sets().map(|set| {
        let voters = || set.iter().filter(|server| server.suffrage == raft::Suffrage::Voter);
        voters().filter(|voter| working.contains(&voter.id)).count().checked_sub(voters().count() / 2 + 1)
    });
    margins.min().flatten()
}

/// Measures how long an unwanted condition has held without interruption.
#[derive(Clone, Copy, Debug, Default)]
pub struct Streak(Option<Time>);

impl Streak {
    /// Records whether the condition holds now, and returns for how long it has.
    pub fn record(&mut self, now: Time, holds: bool) -> Duration {
        self.0 = holds.then(|| self.0.unwrap_or(now));
        self.0.map_or(Duration::ZERO, |since| now.since(since))
    }
}

/// Checks that a write outage lasts no longer than an election. With `needs_detection`, the leader has failed but keeps
/// sending heartbeats, so the time to detect that is allowed too.
///
/// # Errors
/// The outage is longer.
pub fn check_write_outage(
    outage: Duration,
    needs_detection: bool,
    latency_profile: &LatencyProfile,
) -> Verdict {
    let bound =
        election_bound(latency_profile) + if needs_detection { DETECTION_TIME } else { Duration::ZERO };
    if outage > bound { Err(format!("no write has committed for {outage:?}")) } else { Ok(()) }
}

/// Checks that the reported failure tolerance has exceeded the actual one (for the duration `overstated`) for at most
/// [`DETECTION_TIME`] plus the latency of an election.
///
/// # Errors
/// It has been too high for longer.
pub fn check_reported_tolerance(
    overstated: Duration,
    reported: usize,
    actual: usize,
    latency_profile: &LatencyProfile,
) -> Verdict {
    if overstated > DETECTION_TIME + latency_profile.replication_latency_max() * ELECTION_LATENCY_FACTOR {
        return Err(format!("tolerance {reported} is reported, but it has been {actual} for {overstated:?}"));
    }
    Ok(())
}
