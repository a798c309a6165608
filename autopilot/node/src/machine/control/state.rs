//! The control state, with its transitions and snapshot records.

use std::collections::BTreeMap;
use std::sync::Arc;

use autopilot_operator::settings::{AutopilotSettings, Policy, Versioned};
use bytes::{BufMut, Bytes};

use super::command::ControlCommand;
use super::encoding::{DecodeError, Outcome, Reader, put_bytes};
use super::fields::{ID_BYTES_MAX, KeptLedger, LedgerVersion, put_ledger, put_policy, put_settings};
use super::stored::{self, Field};

/// How many servers that an operator removed are remembered in `kept_out`. Beyond that, the one whose process started
/// first is forgotten.
pub const KEPT_OUT_MAX: usize = 256;

// `stored` has further tags.
const RECORD_EXCLUDED_SERVER: u8 = 4;
const RECORD_SETTINGS: u8 = 5;
const RECORD_LEDGER: u8 = 7;
const RECORD_POLICY: u8 = 8;
const RECORD_FORMAT: u8 = 9;

/// The part of the replicated state that belongs to the node and not to the application: autopilot's configuration and
/// ledger, the servers that an operator removed, and the format in force. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ControlState {
    /// The configuration; `None` until the first leader stores it.
    pub autopilot: Option<Arc<Versioned<AutopilotSettings>>>,
    /// The cluster's policy; `None` until one is set. From then on the first release can read neither log nor
    /// snapshots.
    pub policy: Option<Arc<Policy>>,
    /// The latest ledger that a leader has stored.
    pub ledger: Option<KeptLedger>,
    /// The servers that an operator removed, each with its generation at that time. A restart ends the exclusion.
    /// Entries with a generation of at least 2^63 are no servers, but the node's own notes.
    pub kept_out: Arc<BTreeMap<String, u64>>,
    /// The format in force. Once it is set, release 0.1.0 can read neither log nor snapshots.
    pub format: Option<u32>,
    /// The checksums of the migration scripts that ran. Each is stored as a record of the format before the real one,
    /// because release 0.1.3 refuses unknown tags, and keeps the last of equal ones.
    pub(crate) scripts: Arc<Vec<u32>>,
}

impl ControlState {
    /// Applies the command at a log index.
    pub fn apply(&mut self, index: u64, command: ControlCommand) -> Outcome {
        match command {
            ControlCommand::Configure { settings, policy, cas } => {
                let current = self.autopilot.as_ref();
                if cas.is_some_and(|expected| expected != current.map_or(0, |config| config.modify_index)) {
                    return Outcome::Refused;
                }
                let create_index = current.map_or(index, |config| config.create_index);
                if self.policy.is_some() || !policy.is_default() {
                    self.policy = Some(policy.into());
                }
                self.autopilot =
                    Some(Arc::new(Versioned { value: *settings, create_index, modify_index: index }));
            }
            // Generation 0 ends the exclusion.
            ControlCommand::KeepOut { id, life: 0 } => drop(Arc::make_mut(&mut self.kept_out).remove(&id)),
            ControlCommand::KeepOut { id, life: generation } => {
                let kept_out = Arc::make_mut(&mut self.kept_out);
                kept_out.insert(id, generation);
                while kept_out.len() > KEPT_OUT_MAX
                    && let Some(oldest) =
                        kept_out.iter().min_by_key(|(_, generation)| **generation).map(|(id, _)| id.clone())
                {
                    kept_out.remove(&oldest);
                }
            }
            ControlCommand::KeepLedger(ledger) => {
                // An earlier ledger that arrives late may lack acknowledged overrides.
                if ledger.made != LedgerVersion::default()
                    && self.ledger.as_ref().is_some_and(|stored| ledger.made < stored.made)
                {
                    return Outcome::Refused;
                }
                self.ledger = Some(ledger);
            }
            ControlCommand::RaiseFormat(format) => self.format = self.format.max(Some(format)),
        }
        Outcome::Applied
    }

    /// Returns the state as snapshot records. Each begins with a tag. Tags 1 and 3 are never used, because the built-in
    /// key-value store uses them for its own records in the same snapshot.
    #[must_use]
    pub fn records(&self) -> Vec<Vec<u8>> {
        let mut records = Vec::new();
        let mut record = |tag: u8, fill: &dyn Fn(&mut Vec<u8>)| {
            let mut out = vec![tag];
            fill(&mut out);
            records.push(out);
        };
        if let Some(autopilot) = &self.autopilot {
            record(RECORD_SETTINGS, &|out| {
                put_settings(out, &autopilot.value);
                out.put_u64_le(autopilot.create_index);
                out.put_u64_le(autopilot.modify_index);
            });
        }
        if let Some(policy) = &self.policy {
            record(RECORD_POLICY, &|out| put_policy(out, policy));
        }
        if let Some(stored) = &self.ledger {
            record(RECORD_LEDGER, &|out| put_ledger(out, stored));
        }
        for number in self.scripts.iter().chain(&self.format) {
            record(RECORD_FORMAT, &|out| out.put_u32_le(*number));
        }
        for (id, generation) in self.kept_out.iter() {
            record(RECORD_EXCLUDED_SERVER, &|out| {
                put_bytes(out, id.as_bytes());
                out.put_u64_le(*generation);
            });
        }
        records
    }

    /// Adds one of [`ControlState::records`] to the state.
    ///
    /// # Errors
    /// The bytes are not such a record.
    pub fn restore_record(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let mut reader = Reader::new(Bytes::copy_from_slice(record));
        match reader.u8()? {
            RECORD_SETTINGS => self.autopilot = Some(with_indexes(reader.settings()?, &mut reader)?),
            RECORD_FORMAT => Arc::make_mut(&mut self.scripts).extend(self.format.replace(reader.u32()?)),
            RECORD_POLICY => self.policy = Some(Arc::new(reader.policy()?)),
            RECORD_LEDGER => self.ledger = Some(reader.ledger()?),
            RECORD_EXCLUDED_SERVER => {
                let id = reader.text("id", ID_BYTES_MAX)?;
                Arc::make_mut(&mut self.kept_out).insert(id, reader.u64()?);
            }
            tag => match stored::record(tag, &mut reader)? {
                Field::Settings(settings) => self.autopilot = Some(with_indexes(*settings, &mut reader)?),
                Field::Ledger(ledger) => self.ledger = Some(ledger),
            },
        }
        reader.finish()
    }

    /// Returns this state after the restore of a backup: the configuration is the backup's, if it has one. The ledger,
    /// the stated size and the removed servers stay, because those of the backup are about other machines or another
    /// time. The format never falls.
    #[must_use]
    pub fn restored_from(&self, backup: &Self) -> Self {
        let source = if backup.autopilot.is_some() { backup } else { self };
        let format = self.format.max(backup.format);
        let mut policy = source.policy.as_deref().cloned().unwrap_or_default();
        policy.wanted_servers = self.policy.as_ref().and_then(|it| it.wanted_servers);
        let policy = (source.policy.is_some() || !policy.is_default()).then(|| policy.into());
        Self { autopilot: source.autopilot.clone(), policy, format, ..self.clone() }
    }
}

fn with_indexes<T>(value: T, reader: &mut Reader) -> Result<Arc<Versioned<T>>, DecodeError> {
    Ok(Arc::new(Versioned { value, create_index: reader.u64()?, modify_index: reader.u64()? }))
}
