//! The fields that control commands and snapshot records share.

use std::time::Duration;

use autopilot::config::{ChangePolicy, HealthPolicy, RemovalPolicy};
use autopilot_operator::settings::policy::POLICY_BYTES_MAX;
use autopilot_operator::settings::{AutopilotSettings, Policy, TAG_BYTES_MAX};
use bytes::{BufMut, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::encoding::{DecodeError, Reader, put_bytes};

/// The largest ledger in bytes, enough for about a thousand servers.
pub const LEDGER_BYTES_MAX: usize = 512 * 1024;
pub(crate) const ID_BYTES_MAX: usize = 1024;
const GROUPS_BYTES_MAX: usize = 16 * 1024;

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
    /// The term of the leader that wrote it; 0 if it is unknown.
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
    pub(super) fn ledger(&mut self) -> Result<KeptLedger, DecodeError> {
        Ok(KeptLedger {
            ledger: self.bytes("ledger", LEDGER_BYTES_MAX)?,
            unix_ms: self.u64()?,
            made: LedgerVersion { term: self.u64()?, sequence: self.u64()? },
        })
    }

    pub(super) fn settings(&mut self) -> Result<AutopilotSettings, DecodeError> {
        let plain = self.plain_settings()?;
        let Groups { health, removal, changes } = self.json("settings", GROUPS_BYTES_MAX)?;
        Ok(AutopilotSettings { health, removal, changes, ..plain })
    }

    pub(super) fn policy(&mut self) -> Result<Policy, DecodeError> {
        self.json("policy", POLICY_BYTES_MAX).map(Policy::unpacked)
    }

    fn json<T: DeserializeOwned>(&mut self, what: &'static str, max: usize) -> Result<T, DecodeError> {
        let text = self.bytes(what, max)?;
        serde_json::from_slice(&text)
            .map_err(|error| DecodeError::Malformed { what, problem: error.to_string() })
    }

    pub(crate) fn plain_settings(&mut self) -> Result<AutopilotSettings, DecodeError> {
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
