//! Drives a probe: decides when to poll the engine, and when the result is known.

use std::time::Duration;

use raft_types::Time;

use super::gate::Purpose;
use super::probe::Probe;
use crate::core::input::settings::Settings;
use crate::model::{ChosenModes, ClusterView, Config, Overrides, Reason, State};

/// The pause between two polls doubles from the first value to the second.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(160);

/// A probe in flight.
///
/// The caller writes a no-op, and then repeats until [`Probing::is_over`]: wait for [`Probing::next_pause`], and
/// pass a view to [`Probe::observe`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Probing {
    /// The observations so far.
    pub probe: Probe,
    /// The question that it answers.
    pub purpose: Purpose,
    /// How long it waits at most.
    pub timeout: Duration,
    /// The current pause, and the sum of the earlier ones. The sum ends the probe even if the clock stands still.
    poll_delay: Duration,
    total_delay: Duration,
    detects_stalls: bool,
}

impl Probing {
    /// Begins a probe from a view that was taken before the no-op is written. Returns `None` for a periodic probe if the
    /// configuration has no stall detection.
    #[must_use]
    pub fn begin(now: Time, view: &ClusterView, config: &Config, purpose: Purpose) -> Option<Self> {
        Self::with_settings(now, view, &Settings::new(Some(config), ChosenModes::default()), purpose)
    }

    pub(crate) fn with_settings(
        now: Time,
        view: &ClusterView,
        config: &Settings,
        purpose: Purpose,
    ) -> Option<Self> {
        let detects_stalls = config.stall_limit().is_some();
        let mut probe = Probe::begin(now, view);
        probe.trusts_leaves = config.uses_hashicorp_health_rules();
        (detects_stalls || purpose != Purpose::Periodic).then(|| Self {
            probe,
            purpose,
            timeout: config.probe_timeout(),
            poll_delay: Duration::ZERO,
            total_delay: Duration::ZERO,
            detects_stalls,
        })
    }

    /// Returns whether the result counts. Without a no-op, a probe shows only a stall.
    fn is_meaningful(&self) -> bool {
        self.detects_stalls || self.probe.wrote_noop()
    }

    /// Returns the finished probe.
    #[cfg(feature = "tokio")]
    pub(crate) fn finish(mut self) -> Probe {
        self.probe.is_impossible = !self.is_meaningful();
        self.probe
    }

    /// Returns how long to wait before the next poll.
    pub fn next_pause(&mut self) -> Duration {
        self.total_delay += self.poll_delay;
        self.poll_delay = (self.poll_delay * 2).clamp(POLL_MIN, POLL_MAX);
        self.poll_delay
    }

    /// Returns whether the question is answered, waiting longer is pointless, or the timeout has expired.
    #[must_use]
    pub fn is_over(&self, state: &State, overrides: &Overrides, now: Time) -> bool {
        let probe = &self.probe;
        let waited = now.since(probe.began()).max(self.total_delay);
        let is_decided = match &self.purpose {
            Purpose::Periodic => false,
            Purpose::Step(_) | Purpose::Removal(_) | Purpose::Move(_) => {
                let verdict = self
                    .purpose
                    .check(state, overrides, Some(probe), now)
                    .and_then(|()| self.purpose.check_listings(state, overrides, Some(probe), now));
                // These refusals mean that more servers must persist the entry, which may still happen.
                !matches!(
                    verdict,
                    Err(Reason::Unproven { .. } | Reason::QuorumAfter { .. } | Reason::Listed { .. })
                )
            }
            // The result includes the remaining tolerance, so voters beyond the quorum get time to respond too. So does the
            // server itself, whose hold otherwise cannot end early.
            Purpose::Stop(server) => {
                state.voters.iter().chain([server]).all(|id| probe.has_persisted(id))
                    || (waited > Probe::SLOW && probe.safe_to_stop(state, overrides, server, now).safe)
            }
        };
        // If the change assumes that a server is gone but it was in contact a moment ago, wait until it either
        // replicates or stops responding.
        let undecided = self.purpose.presumed_absent(state).is_some_and(|id| {
            probe.wrote_noop()
                && !probe.has_lost_leadership()
                && probe.contact(id).is_some()
                && !probe.replicates(id)
        });
        (!undecided && (is_decided || probe.is_complete(state)))
            || waited >= self.timeout
            || !self.is_meaningful()
    }
}
