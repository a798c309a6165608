//! Spares an idle leader from storing the same ledger again and again.
//!
//! All times in a ledger are relative to its export, so in an idle cluster the next one is the stored one, aged by the time
//! between them. The leader leaves that out, and the next leader ages the stored one up to the end of its predecessor's term.
//! It then imports what it would have found anyway.
//!
//! A server that has restarted since does not know how much time has certainly passed, and so ages the ledger less. Rate
//! limits and a promoter's periods then last longer, by at most [`REFRESH_INTERVAL`]. A ledger with a pause, a window or a hold
//! is always stored. Release 0.1.6 takes an idle ledger for too old, and so only observes health from the start.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::clock::{shift, shift_history, shift_overrides, shifted_memory};
use super::ledger::{ORIGIN, expire_limits};
use crate::model::{Config, Ledger, ServerStats};

/// An unchanged ledger is stored this often.
const REFRESH_INTERVAL: Duration = Duration::from_mins(10);

impl Ledger {
    /// Returns whether the next leader can derive this ledger from the one that the same leader has stored.
    pub(crate) fn repeats(&self, stored: &Self, config: &Config) -> bool {
        let elapsed = self.local.exported_at.since(stored.local.exported_at);
        let overrides = &self.overrides;
        if elapsed >= REFRESH_INTERVAL
            || overrides.paused.is_some()
            || !overrides.windows.is_empty()
            || !overrides.leaving.is_empty()
        {
            return false;
        }
        stored.aged(elapsed, config).without_measurements() == self.clone().without_measurements()
    }

    /// Returns this ledger as of the end of its leader's term, and the age of that.
    pub(crate) fn at_end_of_term(
        &self,
        age: RangeInclusive<Duration>,
        since_previous_leader: Duration,
        config: &Config,
    ) -> (Self, RangeInclusive<Duration>) {
        let (age_min, age_max) = (*age.start().min(age.end()), *age.end());
        // A leader would have stored a younger one, so it was not running.
        if since_previous_leader > Self::AGE_MAX || age_max > REFRESH_INTERVAL + Self::AGE_MAX {
            return (self.clone(), age);
        }
        let idle_time = age_min.saturating_sub(since_previous_leader);
        (self.aged(idle_time, config), age_min - idle_time..=age_max.min(since_previous_leader))
    }

    /// Returns the ledger that would be exported this much later, if nothing happened.
    fn aged(&self, by: Duration, config: &Config) -> Self {
        let (mut ledger, later) = (self.clone(), ORIGIN + by);
        let stored = &mut ledger.stored;
        expire_limits(&mut stored.history, config, later);
        shift_history(&mut stored.history, later, ORIGIN);
        for server in stored.history.servers.values_mut() {
            // A flap count that still decays is a change.
            server.flaps_at = ORIGIN;
        }
        stored.promoter = shifted_memory(&stored.promoter, later, ORIGIN);
        let audit = stored.audit.iter_mut().map(|entry| &mut entry.at);
        for at in audit
            .chain(&mut stored.transfers)
            .chain(stored.roster.times_mut())
            .chain(stored.listings.times_mut())
        {
            shift(at, later, ORIGIN);
        }
        shift_overrides(&mut ledger.overrides, later, ORIGIN);
        ledger
    }

    /// Drops what changes in every round, and what the next leader measures for itself.
    fn without_measurements(mut self) -> Self {
        let history = &mut self.stored.history;
        history.last_state_at = None;
        for server in history.servers.values_mut() {
            (server.stats, server.stats_at, server.sampled_at) = (ServerStats::default(), None, None);
            (server.flaps_at, server.progress_at) = (ORIGIN, None);
        }
        self
    }
}
