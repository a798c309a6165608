//! The commands that change the control state, and their encoding.
//!
//! A command is an encoding version byte, a tag and its fields. Tags 1, 2, 3 and 8 belong to the key-value store. A
//! server stops at a command that it cannot decode, so a release must read a new form before any release writes it.

use std::time::Duration;

use autopilot::config::{ChangePolicy, HealthPolicy, RemovalPolicy};
use autopilot_operator::settings::policy::POLICY_BYTES_MAX;
use autopilot_operator::settings::{AutopilotSettings, Policy, TAG_BYTES_MAX};
use bytes::{BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::encoding::{DecodeError, Reader, put_bytes, put_cas};

/// The largest ledger in bytes, enough for about a thousand servers.
pub const LEDGER_BYTES_MAX: usize = 512 * 1024;
pub(super) const ID_BYTES_MAX: usize = 1024;
const GROUPS_BYTES_MAX: usize = 16 * 1024;

/// The version of this encoding. Unrelated to the application's format in [`ControlCommand::RaiseFormat`].
const ENCODING_VERSION: u8 = 1;
/// Settings without [`Groups`]; no longer written.
const CONFIGURE_LEGACY: u8 = 4;
const EXCLUDE_SERVER: u8 = 5;
const CONFIGURE: u8 = 6;
/// A ledger without [`LedgerVersion`]; no longer written.
const STORE_LEDGER_LEGACY: u8 = 7;
const STORE_LEDGER: u8 = 9;
/// Settings with a policy, which the first release cannot read.
const CONFIGURE_WITH_POLICY: u8 = 10;
const RAISE_FORMAT: u8 = 32;

/// The nested groups of [`AutopilotSettings`]. They are logged as JSON, so that they can gain fields.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Groups {
    health: HealthPolicy,
    removal: RemovalPolicy,
    changes: ChangePolicy,
}

/// Orders ledgers: a later one is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LedgerVersion {
    /// The term of the leader that wrote it; 0 if an earlier release did not record it.
    pub term: u64,
    /// How many ledgers that leader's process had written before.
    pub sequence: u64,
}

/// A ledger as it is stored in the control state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptLedger {
    /// The ledger as JSON.
    pub ledger: Bytes,
    /// When it was written, in milliseconds since 1970 by that leader's clock.
    pub unix_ms: u64,
    /// The ledger's version, by which ledgers are ordered.
    pub made: LedgerVersion,
}

/// A change of the control state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ControlCommand {
    /// Replaces the configuration.
    Configure {
        /// The new settings.
        settings: Box<AutopilotSettings>,
        /// The new policy.
        policy: Box<Policy>,
        /// The modify index that the configuration must have; 0 if there must be none.
        cas: Option<u64>,
    },
    /// Keeps a running server that an operator removed out of the cluster: no leader adds it again until it restarts.
    KeepOut {
        /// The id of the removed server.
        id: String,
        /// Its generation at the removal; 0 deletes the record.
        life: u64,
    },
    /// Stores a ledger, unless a later one is stored.
    KeepLedger(KeptLedger),
    /// Activates a [format](crate::Builder::format), unless a higher one is active. Proposed only for a
    /// [`Replicated`](crate::Replicated) state machine.
    RaiseFormat(u32),
}

impl ControlCommand {
    /// Encodes the command.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::from(&[ENCODING_VERSION][..]);
        match self {
            Self::Configure { settings, policy, cas } => {
                out.put_u8(if policy.is_default() { CONFIGURE } else { CONFIGURE_WITH_POLICY });
                put_settings(&mut out, settings);
                if !policy.is_default() {
                    put_policy(&mut out, policy);
                }
                put_cas(&mut out, *cas);
            }
            Self::KeepOut { id, life: generation } => {
                out.put_u8(EXCLUDE_SERVER);
                put_bytes(&mut out, id.as_bytes());
                out.put_u64_le(*generation);
            }
            Self::KeepLedger(ledger) => {
                out.put_u8(STORE_LEDGER);
                put_ledger(&mut out, ledger);
            }
            Self::RaiseFormat(format) => {
                out.put_u8(RAISE_FORMAT);
                out.put_u32_le(*format);
            }
        }
        // The log keeps the buffer, so it must have no spare capacity.
        Bytes::copy_from_slice(&out)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// The bytes are not exactly one control command.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes.clone());
        reader.expect("format", ENCODING_VERSION)?;
        let command = match reader.u8()? {
            tag @ (CONFIGURE_LEGACY | CONFIGURE | CONFIGURE_WITH_POLICY) => Self::Configure {
                settings: Box::new(if tag == CONFIGURE_LEGACY {
                    reader.plain_settings()?
                } else {
                    reader.settings()?
                }),
                policy: if tag == CONFIGURE_WITH_POLICY {
                    Box::new(reader.policy()?)
                } else {
                    Box::default()
                },
                cas: reader.cas()?,
            },
            tag @ (STORE_LEDGER | STORE_LEDGER_LEGACY) => {
                Self::KeepLedger(reader.ledger(tag == STORE_LEDGER)?)
            }
            EXCLUDE_SERVER => Self::KeepOut { id: reader.text("id", ID_BYTES_MAX)?, life: reader.u64()? },
            RAISE_FORMAT => Self::RaiseFormat(reader.u32()?),
            value => return Err(DecodeError::Unknown { what: "command", value }),
        };
        reader.finish()?;
        Ok(command)
    }
}

pub(super) fn put_ledger(out: &mut impl BufMut, KeptLedger { ledger, unix_ms, made }: &KeptLedger) {
    put_bytes(out, ledger);
    out.put_u64_le(*unix_ms);
    out.put_u64_le(made.term);
    out.put_u64_le(made.sequence);
}

pub(super) fn put_settings(out: &mut impl BufMut, settings: &AutopilotSettings) {
    put_plain_settings(out, settings);
    let groups = Groups {
        health: settings.health.clone(),
        removal: settings.removal.clone(),
        changes: settings.changes.clone(),
    };
    put_bytes(out, &serde_json::to_vec(&groups).expect("plain numbers and texts are always JSON"));
}

pub(super) fn put_policy(out: &mut impl BufMut, policy: &Policy) {
    put_bytes(out, &policy.json());
}

/// Writes the settings that are not in [`Groups`].
fn put_plain_settings(out: &mut impl BufMut, settings: &AutopilotSettings) {
    let nanos = |d: Duration| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX);
    out.put_u8(u8::from(settings.cleanup_dead_servers));
    out.put_u64_le(nanos(settings.last_contact_threshold));
    out.put_u64_le(settings.max_trailing_logs);
    out.put_u64_le(settings.min_quorum);
    out.put_u64_le(nanos(settings.server_stabilization_time));
    put_bytes(out, settings.redundancy_zone_tag.as_bytes());
    out.put_u8(u8::from(settings.disable_upgrade_migration));
    put_bytes(out, settings.upgrade_version_tag.as_bytes());
}

/// The fields of control commands and records.
impl Reader {
    /// Reads a ledger, which is followed by a [`LedgerVersion`] if `has_version`.
    pub(super) fn ledger(&mut self, has_version: bool) -> Result<KeptLedger, DecodeError> {
        let (ledger, unix_ms) = (self.bytes("ledger", LEDGER_BYTES_MAX)?, self.u64()?);
        let version = match has_version {
            true => LedgerVersion { term: self.u64()?, sequence: self.u64()? },
            false => LedgerVersion::default(),
        };
        Ok(KeptLedger { ledger, unix_ms, made: version })
    }

    pub(super) fn settings(&mut self) -> Result<AutopilotSettings, DecodeError> {
        let plain = self.plain_settings()?;
        let Groups { health, removal, changes } = self.json("settings", GROUPS_BYTES_MAX)?;
        Ok(AutopilotSettings { health, removal, changes, ..plain })
    }

    /// Reads a policy. `unpacked` extracts newer settings, which are stored inside an older field for compatibility.
    pub(super) fn policy(&mut self) -> Result<Policy, DecodeError> {
        self.json("policy", POLICY_BYTES_MAX).map(Policy::unpacked)
    }

    fn json<T: DeserializeOwned>(&mut self, what: &'static str, max: usize) -> Result<T, DecodeError> {
        let text = self.bytes(what, max)?;
        serde_json::from_slice(&text)
            .map_err(|error| DecodeError::Malformed { what, problem: error.to_string() })
    }

    pub(super) fn plain_settings(&mut self) -> Result<AutopilotSettings, DecodeError> {
        Ok(AutopilotSettings {
            cleanup_dead_servers: self.flag("cleanup_dead_servers")?,
            last_contact_threshold: Duration::from_nanos(self.u64()?),
            max_trailing_logs: self.u64()?,
            min_quorum: self.u64()?,
            server_stabilization_time: Duration::from_nanos(self.u64()?),
            redundancy_zone_tag: self.text("redundancy_zone_tag", TAG_BYTES_MAX)?,
            disable_upgrade_migration: self.flag("disable_upgrade_migration")?,
            upgrade_version_tag: self.text("upgrade_version_tag", TAG_BYTES_MAX)?,
            ..AutopilotSettings::default()
        })
    }
}
