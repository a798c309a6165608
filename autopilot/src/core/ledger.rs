//! Exports and imports the ledger, which the application stores for the next leader.
//!
//! Leaders share no clock, so all times in a ledger are relative to its creation. The importing leader treats that
//! moment as now, and gives no health credit for the time in between. Only the application knows the ledger's age;
//! health history older than [`Ledger::AGE_MAX`] is rejected.
//!
//! The ledger is autopilot's state that survives a failover: the history (field `memory`), which includes tombstones
//! (records of removed servers), and the operator overrides (field `hand`). Health credit is the time for which an
//! earlier leader observed a server healthy; it counts towards the stabilization time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::hash::fnv;
use super::inputs::Inputs;
use super::{flaps, progress};
use crate::model::{
    AuditEntry, CHANGES_REMEMBERED_MAX, Config, CopyOnWrite, ExportInfo, History, Ledger, LedgerError,
    Override, Overrides, PromoterMemory, ServerHistory, State, StoredHistory,
};
use raft_types::{ServerId, Time};

/// The creation time on the ledger's own clock, far enough from both ends of the range for any offset.
const ORIGIN: Time = Time::from_nanos(u64::MAX / 4);

/// The prefix of every ledger in this format.
const HEADER: &str = "autopilot ledger 1 ";

/// The state that a new leader imports from a ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The history for the first round.
    pub memory: History,
    /// The active operator overrides.
    pub hand: Overrides,
    /// Why the health history was rejected, if it was.
    pub refused: Option<LedgerError>,
}

impl Takeover {
    /// Returns the active operator overrides.
    #[must_use]
    pub const fn overrides(&self) -> &Overrides {
        &self.hand
    }

    /// Returns the history for the first round.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.memory
    }
}

impl Ledger {
    /// Creates a ledger from the leader's current state.
    #[must_use]
    pub fn export(
        state: &State,
        memory: &History,
        overrides: &Overrides,
        config: &Config,
        now: Time,
    ) -> Self {
        let mut memory = memory.clone();
        for history in memory.servers.values_mut() {
            flaps::update(history, &config.health, now, false);
            flaps::apply_decay(history, &config.health, now);
        }
        expire_limits(&mut memory, config, now);
        memory.refused.retain(|refusal| refusal.server.as_str().is_empty());
        memory.drained = CopyOnWrite::default();
        let mut overrides = overrides.clone();
        overrides.leaving.retain(|_, until| now < *until);
        shift_history(&mut memory, now, ORIGIN);
        shift_overrides(&mut overrides, now, ORIGIN);
        Self {
            term: state.term,
            configuration_index: state.configuration_index,
            voters: state.voters.clone(),
            memory: StoredHistory { history: memory, audit: Vec::new() },
            hand: overrides,
            local: ExportInfo { exported_at: now, ..ExportInfo::default() },
        }
    }

    /// Adds the end of the audit log, with times on the exporting leader's clock.
    #[must_use]
    pub fn with_audit(mut self, entries: impl IntoIterator<Item = AuditEntry>) -> Self {
        let audit = &mut self.memory.audit;
        *audit = entries.into_iter().collect();
        audit.drain(..audit.len().saturating_sub(AuditEntry::KEPT_MAX));
        audit.iter_mut().for_each(|entry| shift(&mut entry.at, self.local.exported_at, ORIGIN));
        self
    }

    /// Returns the end of the audit log, oldest first, for a leader that loads a ledger of this age at `now`.
    #[must_use]
    pub fn audit(&self, now: Time, age: Duration) -> Vec<AuditEntry> {
        let mut audit = self.memory.audit.clone();
        audit.iter_mut().for_each(|entry| shift(&mut entry.at, ORIGIN + age, now));
        audit
    }

    /// Returns whether this ledger differs from an earlier one of the same run only in health history. If writes
    /// are expensive, it then need not be stored.
    #[must_use]
    pub fn adds_only_health_to(&self, earlier: &Self) -> bool {
        let summary = |it: &Self| {
            (
                it.term,
                it.configuration_index,
                it.memory.history.stable_size,
                it.memory.history.tombstones.len(),
            )
        };
        // The times in a ledger are relative to its export.
        let mut overrides = self.hand.clone();
        shift_overrides(&mut overrides, earlier.local.exported_at, self.local.exported_at);
        let mut history = self.memory.history.clone();
        shift_history(&mut history, earlier.local.exported_at, self.local.exported_at);
        let last_audit_entry =
            |it: &Self| it.memory.audit.last().map(|entry| (entry.term, entry.sequence, entry.text.clone()));
        summary(self) == summary(earlier)
            && history.encoded_memory() == earlier.memory.history.encoded_memory()
            && last_audit_entry(self) == last_audit_entry(earlier)
            && overrides == earlier.hand
            && self.memory.history.changes.len() <= earlier.memory.history.changes.len()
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
        serde_json::from_slice(body).map_err(|error| unreadable(error.to_string()))
    }

    /// Imports the ledger for a run that starts with these inputs. `age` is the application's upper bound on its
    /// age.
    ///
    /// If the run has already observed the cluster, its observations take precedence and get no health credit.
    ///
    /// If the ledger is too old, is not from an earlier term, or fewer than half of its voters are members, only
    /// its health history is dropped. Overrides, tombstones, the stable size, rate limit usage and the promoter's
    /// memory are still imported.
    ///
    /// # Errors
    /// Fails if the ledger is corrupt, or belongs to another cluster (none of its voters is a member). See
    /// [`LedgerError`].
    pub fn import(&self, inputs: &Inputs, age: Duration) -> Result<Takeover, LedgerError> {
        self.import_between(inputs, age, age)
    }

    /// Like [`Ledger::import`], for an age between `age_min` and `age`. The upper bound decides whether the ledger
    /// is too old. Overrides and limits age by the lower bound, so that none expires early.
    ///
    /// # Errors
    /// As for [`Ledger::import`].
    pub fn import_between(
        &self,
        inputs: &Inputs,
        age_min: Duration,
        age: Duration,
    ) -> Result<Takeover, LedgerError> {
        self.check_identity(inputs)?;
        let now = inputs.now;
        let mut overrides = self.hand.clone();
        let present = ORIGIN + age_min.min(age);
        shift_overrides(&mut overrides, present, now);
        overrides.expire(now);
        let refused = self.check_history(inputs, age).err();
        let memory = match &refused {
            None => self.history(now),
            Some(_) => self.without_health(inputs, present),
        };
        let mut memory = match inputs.history().last_state_at {
            None => memory,
            Some(_) => merge_history(inputs, memory),
        };
        // An earlier leader already reported the drains of servers that are no longer members.
        let is_removed = |id: &&ServerId| inputs.view.configuration.server(id).is_none();
        memory.drained = overrides.drained.keys().filter(is_removed).cloned().collect::<Vec<_>>().into();
        Ok(Takeover { memory, hand: overrides, refused })
    }

    fn history(&self, now: Time) -> History {
        let mut memory = self.memory.history.clone();
        for history in memory.servers.values_mut() {
            // This leader must measure for itself how long a server has been dead.
            history.credit = match history.healthy {
                true => history.credit.saturating_add(ORIGIN.since(history.since)),
                false => Duration::ZERO,
            };
            (history.since, history.stats_at, history.sampled_at) = (ORIGIN, None, None);
            progress::reset(history);
        }
        // The previous leader's suspension does not apply to this one.
        (memory.first_state_at, memory.last_state_at, memory.suspended) = (None, None, None);
        shift_history(&mut memory, ORIGIN, now);
        memory
    }

    /// Returns the history without its health data. `present` is a lower bound on the current time, on the ledger's
    /// clock.
    fn without_health(&self, inputs: &Inputs, present: Time) -> History {
        let mut memory = History {
            changes: self.memory.history.changes.clone(),
            removals: self.memory.history.removals.clone(),
            voter_removed_at: self.memory.history.voter_removed_at,
            tombstones: self.memory.history.tombstones.clone(),
            stable_size: self.memory.history.stable_size,
            voters: self.memory.history.voters,
            ..History::default()
        };
        memory.set_encoded_memory(self.memory.history.encoded_memory());
        // Do this before shifting: a clock that has just started cannot represent earlier times.
        expire_limits(&mut memory, &inputs.config.clone().unwrap_or_default(), present);
        shift_history(&mut memory, present, inputs.now);
        memory
    }

    fn check_identity(&self, inputs: &Inputs) -> Result<(), LedgerError> {
        self.check_bounds()?;
        // Voters change between ledgers. One common voter is enough to import the overrides: those for unknown
        // servers are harmless, whereas lost ones would not be set again.
        match self.members(inputs) {
            0 => Err(LedgerError::Foreign { members: 0, voters: self.voters.len() }),
            _ => Ok(()),
        }
    }

    /// How many of its voters are members here.
    fn members(&self, inputs: &Inputs) -> usize {
        let configuration = &inputs.view.configuration;
        self.voters.iter().filter(|id| configuration.server(id).is_some()).count()
    }

    fn check_history(&self, inputs: &Inputs, age: Duration) -> Result<(), LedgerError> {
        let (members, voters) = (self.members(inputs), self.voters.len());
        if members < voters.div_ceil(2) {
            return Err(LedgerError::Foreign { members, voters });
        }
        if self.term >= inputs.term {
            return Err(LedgerError::NotEarlier { made: self.term, current: inputs.term });
        }
        let (made, current) = (self.configuration_index, inputs.view.configuration_index);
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
        let (memory, overrides) = (&self.memory.history, &self.hand);
        if memory.servers.len() > Self::SERVERS_MAX || memory.tombstones.len() > History::TOMBSTONES_MAX {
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
        if memory.changes.len().max(memory.removals.len()) > CHANGES_REMEMBERED_MAX {
            return corrupt("too many changes");
        }
        let past = memory.servers.values().map(|history| history.since).chain(memory.changes.iter().copied());
        let mut past = past.chain(memory.removals.iter().copied());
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

/// Forgets the steps that no limit counts any more.
fn expire_limits(memory: &mut History, config: &Config, now: Time) {
    let retain_within = |times: &mut Vec<Time>, window| times.retain(|at| now.since(*at) < window);
    retain_within(&mut memory.removals, config.removal.window);
    retain_within(&mut memory.changes, config.changes.window);
    memory.voter_removed_at = memory.voter_removed_at.filter(|at| now.since(*at) < config.removal.cool_down);
}

/// Merges into the run's history the parts of the ledger that cannot be observed.
fn merge_history(inputs: &Inputs, imported: History) -> History {
    let mut memory = inputs.history().clone();
    memory.set_encoded_memory(imported.encoded_memory());
    for (id, history) in imported.servers {
        let Some(existing) = memory.servers.get_mut(&id) else { continue };
        existing.proven |= history.proven;
        if history.flaps > existing.flaps {
            (existing.flaps, existing.flaps_at, existing.flapping) =
                (history.flaps, history.flaps_at, history.flapping);
        }
    }
    let merge_times = |existing: &mut Vec<Time>, imported: Vec<Time>| {
        existing.extend(imported);
        existing.sort_unstable();
        existing.drain(..existing.len().saturating_sub(CHANGES_REMEMBERED_MAX));
    };
    merge_times(&mut memory.changes, imported.changes);
    merge_times(&mut memory.removals, imported.removals);
    memory.voter_removed_at = memory.voter_removed_at.max(imported.voter_removed_at);
    memory.stable_size = memory.stable_size.max(imported.stable_size);
    for (id, tombstone) in &imported.tombstones {
        // Skip servers that have rejoined since.
        let has_capacity = memory.tombstones.len() < History::TOMBSTONES_MAX;
        if has_capacity && inputs.view.configuration.server(id).is_none() {
            memory.tombstones.entry(id.clone()).or_insert_with(|| tombstone.clone());
        }
    }
    memory
}

/// Converts a time to another clock, on which `from` corresponds to `to`.
fn shift(at: &mut Time, from: Time, to: Time) {
    *at = if *at >= from { to + at.since(from) } else { to - from.since(*at) };
}

fn shift_history(memory: &mut History, from: Time, to: Time) {
    let shift_time = |at: &mut Time| shift(at, from, to);
    memory.servers.values_mut().for_each(|history| shift_server(history, from, to));
    memory.first_state_at.iter_mut().for_each(shift_time);
    memory.last_state_at.iter_mut().for_each(shift_time);
    memory.changes.iter_mut().for_each(shift_time);
    memory.removals.iter_mut().for_each(shift_time);
    memory.voter_removed_at.iter_mut().for_each(shift_time);
    memory.suspended.iter_mut().for_each(|suspension| shift(&mut suspension.until, from, to));
    memory.tombstones.values_mut().for_each(|tombstone| shift(&mut tombstone.at, from, to));
    let mut promoter_memory = PromoterMemory::decode(memory.encoded_memory(), from);
    promoter_memory.times_mut().for_each(shift_time);
    memory.set_encoded_memory(promoter_memory.encode().as_deref());
}

impl Inputs {
    /// Moves the inputs to another clock, on which the present is `now`.
    pub(crate) fn change_clock(&mut self, now: Time) {
        shift_history(&mut self.memory, self.now, now);
        shift_overrides(&mut self.hand, self.now, now);
        self.now = now;
    }
}

fn shift_server(history: &mut ServerHistory, from: Time, to: Time) {
    let shift_time = |at: &mut Time| shift(at, from, to);
    shift_time(&mut history.since);
    shift_time(&mut history.flaps_at);
    history.stats_at.iter_mut().for_each(shift_time);
    history.sampled_at.iter_mut().for_each(shift_time);
    history.progress_at.iter_mut().for_each(shift_time);
}

fn shift_overrides(overrides: &mut Overrides, from: Time, to: Time) {
    let shift_time = |at: &mut Time| shift(at, from, to);
    let shift_map = |entries: &mut BTreeMap<ServerId, Override>| {
        entries.values_mut().for_each(|entry| shift(&mut entry.at, from, to));
    };
    shift_map(&mut overrides.cordoned);
    shift_map(&mut overrides.drained);
    overrides.leaving.values_mut().for_each(shift_time);
    if let Some(pause) = &mut overrides.paused {
        shift_time(&mut pause.until);
        shift_time(&mut pause.order.at);
    }
    for window in overrides.windows.iter_mut() {
        shift_time(&mut window.from);
        shift_time(&mut window.until);
        shift_time(&mut window.order.at);
    }
}
