//! Exports and imports the ledger.
//!
//! Leaders share no clock, so all times in a ledger are relative to its creation. The importing leader treats that
//! moment as now. It credits each server with the healthy time that was observed before, but not with the time in
//! between. Only the application knows the ledger's age; health history older than [`Ledger::AGE_MAX`] is rejected.
//!
//! The ledger is stored after each reconciliation, when a voter goes down, before a leadership transfer, and before an override
//! or a hold is acknowledged. `idle_ledger.rs` says when a reconciliation leaves that out.
//!
//! | the ledger that a new leader reads | result |
//! |---|---|
//! | none of its voters is a member, nor after a recovery any of its non-voters | rejected (`ledger-refused`) as belonging to another cluster |
//! | is corrupt, or of another version | rejected, and autopilot pauses for the maximum duration of an override |
//! | is older than a minute, not of an earlier term, ahead of the configuration, or has fewer than half of its voters among the members | health history is discarded; overrides, tombstones, phases, the floor and rate limit usage are kept |
//!
//! The pause is needed because an override in an unreadable ledger could forbid any action. Rejecting all requests instead would
//! keep operators from reissuing their overrides. Suspending only removals would not do, because a cordon forbids promotions.
//!
//! A suspension does not carry over. A stable standby stays so, even if the ledger is read only after the first rounds,
//! provided that it catches up with the new leader within twice the stall timeout.
//!
//! An override's remaining duration is shortened only by the time that has certainly passed. In the node, that is the time since
//! the server applied the ledger, on its monotonic clock. A wrong wall clock therefore ends no pause, and the downtime of a whole
//! cluster does not count. If a pause or a maintenance window has ended at a takeover, the audit log has the entry `expired`.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Time};

use super::clock::{given_times, shift, shift_history, shift_overrides, shifted_memory};
use super::stored;
use super::unique_writes::recovered_as;
use crate::core::input::hash::fnv;
use crate::core::input::inputs::Inputs;
use crate::core::safety::limits;
use crate::core::update::{flaps, progress};
use crate::model::{
    AuditEntry, CHANGES_REMEMBERED_MAX, Config, CopyOnWrite, ExportInfo, History, Ledger, LedgerError,
    Listings, MemoryEntries, Overrides, Roster, State, StoredHistory,
};

/// The creation time on the ledger's own clock, far enough from both ends of the range for any offset.
pub(super) const ORIGIN: Time = Time::from_nanos(u64::MAX / 4);

/// The prefix of every ledger in this format.
const HEADER: &str = "autopilot ledger 1 ";

/// The state that a new leader imports from a ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The history for the first round.
    pub history: History,
    /// The active operator overrides.
    pub overrides: Overrides,
    /// Why the health history was rejected, if it was.
    pub refused: Option<LedgerError>,
    pub(crate) promoter_memory: MemoryEntries,
}

impl Takeover {
    /// Puts the history, the overrides and the promoter's memory into the inputs of the first round. Returns why the health
    /// history was rejected, if it was.
    pub fn apply_to(self, inputs: &mut Inputs) -> Option<LedgerError> {
        (inputs.history, inputs.overrides) = (self.history, self.overrides);
        inputs.evidence.promoter_memory = self.promoter_memory;
        self.refused
    }
}

impl Ledger {
    /// Creates a ledger from the leader's current state. [`Run::export`](crate::core::Run::export) adds what only a run knows.
    #[must_use]
    pub fn new(
        state: &State,
        mut history: History,
        overrides: &Overrides,
        config: &Config,
        now: Time,
    ) -> Self {
        for server in history.servers.values_mut() {
            flaps::update(server, &config.health, now, false);
            flaps::apply_decay(server, &config.health, now);
        }
        expire_limits(&mut history, config, now);
        // The next leader finds out for itself what has been reported.
        history.refused.clear();
        history.drained = CopyOnWrite::default();
        let mut overrides = overrides.clone();
        overrides.leaving.retain(|_, until| now < *until);
        shift_history(&mut history, now, ORIGIN);
        shift_overrides(&mut overrides, now, ORIGIN);
        Self {
            term: state.term,
            configuration_index: state.configuration_index,
            voters: state.voters.clone(),
            stored: StoredHistory {
                history,
                audit: Vec::new(),
                transfers: Vec::new(),
                promoter: shifted_memory(&state.promoter_memory, now, ORIGIN),
                roster: Roster::default(),
                listings: Listings::default(),
                recovered_as: None,
                settled_voters: None,
                held: BTreeMap::new(),
            },
            overrides,
            local: ExportInfo { exported_at: now, ..ExportInfo::default() },
        }
    }

    /// Adds the end of the audit log, with times on the exporting leader's clock.
    #[must_use]
    pub fn with_audit(mut self, entries: impl IntoIterator<Item = AuditEntry>) -> Self {
        let audit = &mut self.stored.audit;
        *audit = entries.into_iter().collect();
        audit.drain(..audit.len().saturating_sub(AuditEntry::KEPT_MAX));
        audit.iter_mut().for_each(|entry| shift(&mut entry.at, self.local.exported_at, ORIGIN));
        self
    }

    /// Returns the end of the audit log, oldest first, for a leader that loads a ledger of this age at `now`.
    #[must_use]
    pub fn audit(&self, now: Time, age: Duration) -> Vec<AuditEntry> {
        let mut audit = self.stored.audit.clone();
        audit.iter_mut().for_each(|entry| shift(&mut entry.at, ORIGIN + age, now));
        audit
    }

    pub(crate) fn with_promoter_memory(mut self, promoter_memory: &MemoryEntries) -> Self {
        self.stored.promoter = shifted_memory(promoter_memory, self.local.exported_at, ORIGIN);
        self
    }

    pub(crate) fn with_roster(mut self, roster: &Roster) -> Self {
        self.stored.roster = roster.clone();
        self.stored.roster.0.values_mut().for_each(|entry| entry.may_be_removed = false);
        self.stored.roster.times_mut().for_each(|at| shift(at, self.local.exported_at, ORIGIN));
        self
    }

    pub(crate) fn roster(&self, now: Time, age: Duration) -> Roster {
        let mut roster = self.stored.roster.clone();
        roster.times_mut().for_each(|at| shift(at, ORIGIN + age, now));
        roster
    }

    pub(crate) fn with_listings(mut self, listings: &Listings) -> Self {
        self.stored.listings = listings.clone();
        self.stored.listings.times_mut().for_each(|at| shift(at, self.local.exported_at, ORIGIN));
        self
    }

    pub(crate) fn listings(&self, now: Time, age: Duration) -> Listings {
        let mut listings = self.stored.listings.clone();
        // Do this before shifting: a clock that has just started cannot represent earlier times.
        listings.expire(ORIGIN + age);
        listings.times_mut().for_each(|at| shift(at, ORIGIN + age, now));
        listings
    }

    pub(crate) fn with_transfers(mut self, times: &[Time]) -> Self {
        self.stored.transfers = times.to_vec();
        self.stored.transfers.iter_mut().for_each(|at| shift(at, self.local.exported_at, ORIGIN));
        self
    }

    /// Returns the transfers that still count for a leader that loads a ledger of this age at `now`. A clock that has
    /// just started cannot represent earlier times, so they may count for longer, but never for shorter.
    pub(crate) fn transfers(&self, now: Time, age: Duration) -> Vec<Time> {
        let ages = self.stored.transfers.iter().map(|at| (ORIGIN + age).since(*at));
        let recent = ages.filter(|age| *age < limits::TRANSFERS_WINDOW);
        recent.take(CHANGES_REMEMBERED_MAX).map(|age| now - age).collect()
    }

    /// Returns whether this ledger differs from an earlier one of the same leader only in health history. If writes
    /// are expensive, it then need not be stored.
    #[must_use]
    pub fn adds_only_health_to(&self, earlier: &Self) -> bool {
        let summary = |it: &Self| {
            (
                it.term,
                it.configuration_index,
                it.stored.history.stable_size,
                it.stored
                    .history
                    .tombstones
                    .values()
                    .map(|it| (it.id.clone(), it.is_reversible()))
                    .collect::<Vec<_>>(),
                it.stored.roster.0.values().map(|entry| (entry.slot, entry.is_overdue)).collect::<Vec<_>>(),
                it.stored.roster.marks(),
                it.stored.listings.marks(),
            )
        };
        // The times in a ledger are relative to its export.
        let mut overrides = self.overrides.clone();
        shift_overrides(&mut overrides, earlier.local.exported_at, self.local.exported_at);
        let promoter_memory =
            shifted_memory(&self.stored.promoter, earlier.local.exported_at, self.local.exported_at);
        let last_audit_entry =
            |it: &Self| it.stored.audit.last().map(|entry| (entry.term, entry.sequence, entry.text.clone()));
        summary(self) == summary(earlier)
            && promoter_memory == earlier.stored.promoter
            && last_audit_entry(self) == last_audit_entry(earlier)
            && overrides == earlier.overrides
            && self.stored.history.changes.len() <= earlier.stored.history.changes.len()
    }

    /// Encodes the ledger as a header line with a checksum, followed by JSON.
    ///
    /// # Panics
    /// Never: every field serializes to JSON.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let body = serde_json::to_vec(self).expect("a ledger always serializes to JSON");
        let mut bytes = format!("{HEADER}{:016x}\n", fnv(&body)).into_bytes();
        bytes.extend(body);
        bytes
    }

    /// Decodes the output of [`Ledger::encode`].
    ///
    /// # Errors
    /// [`LedgerError::Unreadable`] for an unsupported format, [`LedgerError::Corrupt`] for damaged data.
    pub fn decode(bytes: &[u8]) -> Result<Self, LedgerError> {
        let unreadable = |why: String| LedgerError::Unreadable { why };
        let Some(rest) = bytes.strip_prefix(HEADER.as_bytes()) else {
            return Err(unreadable(String::from("unknown header or format version")));
        };
        let truncated = LedgerError::Corrupt { what: "truncated header" };
        let end = rest.iter().position(|byte| *byte == b'\n').ok_or(truncated)?;
        let (checksum, body) = (&rest[..end], &rest[end + 1..]);
        if format!("{:016x}", fnv(body)).as_bytes() != checksum {
            return Err(LedgerError::Corrupt { what: "checksum mismatch" });
        }
        let mut ledger: Self = serde_json::from_slice(body).map_err(|error| unreadable(error.to_string()))?;
        stored::after_decoding(&mut ledger);
        Ok(ledger)
    }

    /// Returns what [`Run::import`](crate::core::Run::import) takes over, and changes nothing.
    ///
    /// # Errors
    /// As for that function.
    pub fn take_over(
        &self,
        inputs: &Inputs,
        age_min: Duration,
        age: Duration,
    ) -> Result<Takeover, LedgerError> {
        self.check_identity(inputs)?;
        let now = inputs.now;
        let mut overrides = self.overrides.clone();
        let present = ORIGIN + age_min.min(age);
        shift_overrides(&mut overrides, present, now);
        // When an override was given is only shown, so the best estimate counts and not the lower bound.
        given_times(&mut overrides).for_each(|at| *at = *at - age.saturating_sub(age_min));
        overrides.expire(now);
        let refused = self.check_history(inputs, age).err();
        let history = match &refused {
            None => self.history(now),
            Some(_) => self.without_health(inputs, present),
        };
        let mut history = match inputs.history.last_state_at {
            None => history,
            Some(_) => merge_history(inputs, history),
        };
        // An earlier leader already reported the drains of servers that are no longer members.
        let is_removed = |id: &&ServerId| inputs.view.configuration.server(id).is_none();
        history.drained = overrides.drained.keys().filter(is_removed).cloned().collect::<Vec<_>>().into();
        // A tombstone is stored before a requested removal, which may then have failed.
        history.tombstones.retain(|id, tombstone| tombstone.is_reversible() || is_removed(&id));
        let from = if refused.is_some() { present } else { ORIGIN };
        let promoter_memory = shifted_memory(&self.stored.promoter, from, now);
        Ok(Takeover { history, overrides, refused, promoter_memory })
    }

    fn history(&self, now: Time) -> History {
        let mut history = self.stored.history.clone();
        for server in history.servers.values_mut() {
            // This leader must measure for itself how long a server has been dead.
            server.credit = match server.healthy {
                true => server.credit.saturating_add(ORIGIN.since(server.since)),
                false => Duration::ZERO,
            };
            server.since = ORIGIN;
            server.stats_at = None;
            server.sampled_at = None;
            progress::reset(server);
        }
        // The previous leader's suspension of removals does not apply to this one.
        history.first_state_at = None;
        history.last_state_at = None;
        history.suspended = None;
        shift_history(&mut history, ORIGIN, now);
        history
    }

    /// Returns the history without its health data. `present` is a lower bound on the current time, on the ledger's
    /// clock.
    fn without_health(&self, inputs: &Inputs, present: Time) -> History {
        let mut history = History {
            changes: self.stored.history.changes.clone(),
            removals: self.stored.history.removals.clone(),
            voter_removed_at: self.stored.history.voter_removed_at,
            tombstones: self.stored.history.tombstones.clone(),
            stable_size: self.stored.history.stable_size,
            voters: self.stored.history.voters,
            ..History::default()
        };
        // Do this before shifting: a clock that has just started cannot represent earlier times.
        expire_limits(&mut history, &inputs.config.clone().unwrap_or_default(), present);
        shift_history(&mut history, present, inputs.now);
        history
    }

    fn check_identity(&self, inputs: &Inputs) -> Result<(), LedgerError> {
        self.check_bounds()?;
        // Voters change between ledgers. One common voter is enough to import the overrides: those for unknown
        // servers are harmless, whereas lost ones would not be set again.
        let is_member = |id| inputs.view.configuration.server(id).is_some();
        match self.members(inputs) {
            // The only survivor of a recovery may have been a non-voter.
            0 if self.predates_recovery(inputs) && self.stored.roster.0.keys().any(is_member) => Ok(()),
            0 => Err(LedgerError::Foreign { members: 0, voters: self.voters.len() }),
            _ => Ok(()),
        }
    }

    /// Returns whether the cluster was recovered after this ledger was written. For one of release 0.1.3, it may have been before.
    pub(crate) fn predates_recovery(&self, inputs: &Inputs) -> bool {
        recovered_as(&inputs.view.configuration).is_some_and(|id| self.stored.recovered_as != Some(id))
    }

    /// How many of its voters are members here.
    fn members(&self, inputs: &Inputs) -> usize {
        let configuration = &inputs.view.configuration;
        self.voters.iter().filter(|id| configuration.server(id).is_some()).count()
    }

    fn check_history(&self, inputs: &Inputs, age: Duration) -> Result<(), LedgerError> {
        let members = self.members(inputs);
        let voters = self.voters.len();
        if members < voters.div_ceil(2) {
            return Err(LedgerError::Foreign { members, voters });
        }
        if self.term >= inputs.term {
            return Err(LedgerError::NotEarlier { made: self.term, current: inputs.term });
        }
        let made = self.configuration_index;
        let current = inputs.view.configuration_index;
        if made > current {
            return Err(LedgerError::Ahead { made, current });
        }
        if age > Self::AGE_MAX {
            return Err(LedgerError::TooOld { age });
        }
        Ok(())
    }

    fn check_bounds(&self) -> Result<(), LedgerError> {
        let corrupt = |what| Err(LedgerError::Corrupt { what });
        let history = &self.stored.history;
        let overrides = &self.overrides;
        if history.servers.len() > Self::SERVERS_MAX || history.tombstones.len() > History::TOMBSTONES_MAX {
            return corrupt("too many servers");
        }
        let counts = [
            overrides.cordoned.len(),
            overrides.drained.len(),
            overrides.windows.len(),
            overrides.leaving.len(),
        ];
        if counts.iter().any(|count| *count > Overrides::OVERRIDES_MAX) {
            return corrupt("too many overrides");
        }
        if history.changes.len().max(history.removals.len()) > CHANGES_REMEMBERED_MAX {
            return corrupt("too many changes");
        }
        let past = history.servers.values().map(|server| server.since).chain(history.changes.iter().copied());
        let mut past = past.chain(history.removals.iter().copied());
        if past.any(|at| at > ORIGIN) {
            return corrupt("a recorded event is later than the ledger itself");
        }
        let ends = overrides.windows.iter().map(|window| window.until);
        let ends = ends.chain(overrides.leaving.values().copied());
        let mut ends = ends.chain(overrides.paused.iter().map(|pause| pause.until));
        if ends.any(|until| until.since(ORIGIN) > Overrides::SPAN_MAX * 2) {
            return corrupt("an override exceeds the maximum duration");
        }
        Ok(())
    }
}

/// Forgets the changes and removals that are too old to count against any rate limit.
pub(super) fn expire_limits(history: &mut History, config: &Config, now: Time) {
    let retain_within = |times: &mut Vec<Time>, window| times.retain(|at| now.since(*at) < window);
    retain_within(&mut history.removals, config.removal.window);
    retain_within(&mut history.changes, config.changes.window);
    history.voter_removed_at =
        history.voter_removed_at.filter(|at| now.since(*at) < config.removal.cool_down);
}

/// Merges into this leader's history the parts of the ledger that it cannot observe by itself.
fn merge_history(inputs: &Inputs, imported: History) -> History {
    let mut history = inputs.history.clone();
    let stabilization = inputs.config.clone().unwrap_or_default().server_stabilization_time;
    // The poll that shows it may come an update interval later.
    let catch_up_max = Config::STALL_TIMEOUT_MIN * 2 + inputs.stats_age_max / 3;
    for (id, server) in imported.servers {
        let Some(existing) = history.servers.get_mut(&id) else { continue };
        // It counted as unhealthy only until it had caught up with this leader.
        let caught_up_at = if existing.healthy { existing.since } else { inputs.now };
        let is_in_time = history.first_state_at.is_some_and(|at| caught_up_at.since(at) <= catch_up_max);
        let was_stable = server.healthy && server.credit >= stabilization;
        if was_stable && is_in_time && existing.flaps == 0 && !inputs.view.configuration.is_voter(&id) {
            (existing.healthy, existing.since, existing.credit) = (true, caught_up_at, server.credit);
            existing.samples = 0;
        }
        existing.proven |= server.proven;
        if server.flaps > existing.flaps {
            existing.flaps = server.flaps;
            existing.flaps_at = server.flaps_at;
            existing.flapping = server.flapping;
        }
    }
    let merge_times = |existing: &mut Vec<Time>, imported: Vec<Time>| {
        existing.extend(imported);
        existing.sort_unstable();
        existing.drain(..existing.len().saturating_sub(CHANGES_REMEMBERED_MAX));
    };
    merge_times(&mut history.changes, imported.changes);
    merge_times(&mut history.removals, imported.removals);
    history.voter_removed_at = history.voter_removed_at.max(imported.voter_removed_at);
    // Without the ledger, the extra voters of an upgrade or a replacement looked permanent.
    if imported.stable_size.is_some() {
        history.stable_size = imported.stable_size;
        history.voters = imported.voters;
    }
    for (id, tombstone) in &imported.tombstones {
        // Skip servers that have rejoined since.
        let has_capacity = history.tombstones.len() < History::TOMBSTONES_MAX;
        if has_capacity && inputs.view.configuration.server(id).is_none() {
            history.tombstones.entry(id.clone()).or_insert_with(|| tombstone.clone());
        }
    }
    history
}
