//! The commands of the replicated state and their bytes.
//!
//! A command is one byte of format version, one byte that names it, then its fields: integers little-endian, text and
//! values behind a 32-bit length. A reader refuses what it does not know, every limit is checked before anything is
//! copied, and trailing bytes are an error, so that all servers agree on what a command is.
//!
//! A server that meets a command it cannot read stops taking part. So a new form of a command, or of the ledger in one, must be
//! read one release before any server writes it: a rolling upgrade then goes on.

use std::time::Duration;

use autopilot::{ChangePolicy, Config, HealthPolicy, RemovalPolicy};
use bytes::{BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use super::codec::{DecodeError, KEY_BYTES_MAX, Outcome, VALUE_BYTES_MAX};
use super::codec::{Reader, put_bytes, put_cas};
use super::policy::{POLICY_BYTES_MAX, Policy};
use super::transaction::{self, Operation};

/// The longest text of the autopilot settings, in bytes.
const TAG_BYTES_MAX: usize = 256;
/// The longest text of the groups of autopilot settings, in bytes.
const GROUPS_BYTES_MAX: usize = 16 * 1024;
/// The largest ledger, in bytes: enough for about a thousand servers.
pub const LEDGER_BYTES_MAX: usize = VALUE_BYTES_MAX;

const FORMAT: u8 = 1;

/// The autopilot configuration that all servers share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutopilotSettings {
    /// Remove servers that failed. Default true.
    pub cleanup_dead_servers: bool,
    /// Unhealthy without contact for this long. Default 200 ms.
    pub last_contact_threshold: Duration,
    /// Unhealthy when this many entries behind. Default 250.
    pub max_trailing_logs: u64,
    /// Never remove servers below this number. Default 0.
    pub min_quorum: u64,
    /// Healthy for this long before a server may vote. Default 10 s.
    pub server_stabilization_time: Duration,
    /// Metadata key that names a server's zone; empty: zones are not used.
    pub redundancy_zone_tag: String,
    /// Leave upgrades to the operator. Default false.
    pub disable_upgrade_migration: bool,
    /// Metadata key that names a server's version; empty: the build version.
    pub upgrade_version_tag: String,
    /// What makes health steady.
    pub health: HealthPolicy,
    /// What keeps removals from surprising. The default is [`AutopilotSettings::removal_default`].
    pub removal: RemovalPolicy,
    /// How fast members may be changed.
    pub changes: ChangePolicy,
}

impl AutopilotSettings {
    /// As Consul does, a dead server goes after `server_stabilization_time`, as far as the quorum and `min_quorum`
    /// allow, whether or not another takes its place; but not many at once, and a spare takes its vote in one step. Where
    /// three vote, `min_quorum` has to allow it.
    #[must_use]
    pub fn removal_default() -> RemovalPolicy {
        let library = RemovalPolicy::default();
        RemovalPolicy {
            swap: library.swap,
            budget: library.budget,
            cool_down: library.cool_down,
            ..RemovalPolicy::reference()
        }
    }

    /// The part that autopilot's loops read.
    pub(crate) fn config(&self) -> Config {
        Config {
            cleanup_dead_servers: self.cleanup_dead_servers,
            last_contact_threshold: self.last_contact_threshold,
            max_trailing_logs: self.max_trailing_logs,
            min_quorum: usize::try_from(self.min_quorum).unwrap_or(usize::MAX),
            server_stabilization_time: self.server_stabilization_time,
            health: self.health.clone(),
            removal: self.removal.clone(),
            changes: self.changes.clone(),
        }
    }
}

impl Default for AutopilotSettings {
    fn default() -> Self {
        Self {
            cleanup_dead_servers: true,
            last_contact_threshold: Duration::from_millis(200),
            max_trailing_logs: 250,
            min_quorum: 0,
            server_stabilization_time: Duration::from_secs(10),
            redundancy_zone_tag: String::new(),
            disable_upgrade_migration: false,
            upgrade_version_tag: String::new(),
            health: HealthPolicy::default(),
            removal: Self::removal_default(),
            changes: ChangePolicy::default(),
        }
    }
}

/// The groups of [`AutopilotSettings`], which go through the log as JSON: they may grow.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Groups {
    health: HealthPolicy,
    removal: RemovalPolicy,
    changes: ChangePolicy,
}

/// Which of all ledgers one is: later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Made {
    /// The Raft term of the leader whose autopilot made it; 0 where an earlier version did not say.
    pub term: u64,
    /// How many that leader's process had made before it.
    pub sequence: u64,
}

/// A change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Store a value.
    Put {
        /// Where.
        key: String,
        /// What.
        value: Bytes,
        /// An opaque number of the client.
        flags: u64,
        /// Only when the key was last changed at this index; 0: only when there is no such key.
        cas: Option<u64>,
    },
    /// Remove one key.
    Delete {
        /// Which.
        key: String,
        /// Only when the key was last changed at this index.
        cas: Option<u64>,
    },
    /// Remove all keys that start with a prefix.
    DeletePrefix {
        /// The prefix; empty removes everything.
        prefix: String,
    },
    /// Replace the autopilot configuration.
    SetAutopilot {
        /// The new one.
        settings: Box<AutopilotSettings>,
        /// Only when it was last changed at this index; 0: only when there is none yet.
        cas: Option<u64>,
    },
    /// Remember that a person removed a server while it lived: leaders do not take this life of it back in.
    KeepOut {
        /// Which server.
        id: String,
        /// The number of the life that was removed; 0 forgets the removal.
        life: u64,
    },
    /// Keep what the leader's autopilot knows, orders included, for the next leader.
    KeepLedger {
        /// The ledger as JSON.
        ledger: Bytes,
        /// When it was made, in milliseconds since 1970 by the clock of the leader.
        unix_ms: u64,
        /// Which one it is. One that was made before the one that is kept is refused.
        made: Made,
    },
    /// Do several things, or none of them. Answered with a [`TransactionOutcome`](super::TransactionOutcome).
    Transaction(Vec<Operation>),
}

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_PREFIX: u8 = 3;
/// Settings without groups, as earlier versions wrote them; still read.
const SET_AUTOPILOT_PLAIN: u8 = 4;
const KEEP_OUT: u8 = 5;
const SET_AUTOPILOT: u8 = 6;
/// A ledger without a stamp, as earlier versions wrote it; still read.
const KEEP_LEDGER_PLAIN: u8 = 7;
const TRANSACTION: u8 = 8;
const KEEP_LEDGER: u8 = 9;
/// Settings with a policy. Earlier versions cannot read it.
const SET_AUTOPILOT_AND_POLICY: u8 = 10;

/// The bytes of a command that replaces the autopilot configuration, policy included. [`Command`] has no room for one, since
/// programs may name every field of it. Without a policy every version reads it.
pub(crate) fn set_autopilot(settings: AutopilotSettings, policy: &Policy, cas: Option<u64>) -> Bytes {
    if policy.is_default() {
        return Command::SetAutopilot { settings: Box::new(settings), cas }.encode();
    }
    let mut out = BytesMut::from(&[FORMAT, SET_AUTOPILOT_AND_POLICY][..]);
    put_settings(&mut out, &settings);
    put_policy(&mut out, policy);
    put_cas(&mut out, cas);
    out.freeze()
}

impl Command {
    /// The command's bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        // The log and the state keep it as it is, so it has no more room than it needs.
        let mut out = BytesMut::with_capacity(self.size());
        out.put_u8(FORMAT);
        match self {
            Self::Put { key, value, flags, cas } => {
                out.put_u8(PUT);
                put_bytes(&mut out, key.as_bytes());
                put_bytes(&mut out, value);
                out.put_u64_le(*flags);
                put_cas(&mut out, *cas);
            }
            Self::Delete { key, cas } => {
                out.put_u8(DELETE);
                put_bytes(&mut out, key.as_bytes());
                put_cas(&mut out, *cas);
            }
            Self::DeletePrefix { prefix } => {
                out.put_u8(DELETE_PREFIX);
                put_bytes(&mut out, prefix.as_bytes());
            }
            Self::SetAutopilot { settings, cas } => {
                out.put_u8(SET_AUTOPILOT);
                put_settings(&mut out, settings);
                put_cas(&mut out, *cas);
            }
            Self::KeepOut { id, life } => {
                out.put_u8(KEEP_OUT);
                put_bytes(&mut out, id.as_bytes());
                out.put_u64_le(*life);
            }
            Self::KeepLedger { ledger, unix_ms, made } => {
                out.put_u8(KEEP_LEDGER);
                put_ledger(&mut out, ledger, *unix_ms, *made);
            }
            Self::Transaction(operations) => {
                out.put_u8(TRANSACTION);
                transaction::put_operations(&mut out, operations);
            }
        }
        out.freeze()
    }

    /// About how many bytes it takes, and never less.
    fn size(&self) -> usize {
        /// Lengths, numbers and what else stands beside texts and values.
        const BESIDE: usize = 32;
        match self {
            Self::Put { key, value, .. } => key.len() + value.len() + BESIDE,
            Self::Delete { key: text, .. }
            | Self::DeletePrefix { prefix: text }
            | Self::KeepOut { id: text, .. } => text.len() + BESIDE,
            Self::KeepLedger { ledger, .. } => ledger.len() + 2 * BESIDE,
            Self::Transaction(operations) => {
                BESIDE + operations.iter().map(|operation| operation.payload() + BESIDE).sum::<usize>()
            }
            // Seldom, and not for long.
            Self::SetAutopilot { .. } => 1024,
        }
    }

    /// Reads a command. Values share the bytes they are read from. Settings are read without the policy that may stand beside
    /// them.
    ///
    /// # Errors
    /// Whatever makes the bytes something else than one whole command.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        Self::decode_with_policy(bytes).map(|(command, _)| command)
    }

    /// The same with the policy.
    pub(super) fn decode_with_policy(bytes: &Bytes) -> Result<(Self, Policy), DecodeError> {
        let mut policy = Policy::default();
        let mut reader = Reader::new(bytes.clone());
        reader.expect("format", FORMAT)?;
        let command = match reader.u8()? {
            PUT => Self::Put {
                key: reader.text("key", KEY_BYTES_MAX)?,
                value: reader.bytes("value", VALUE_BYTES_MAX)?,
                flags: reader.u64()?,
                cas: reader.cas()?,
            },
            DELETE => Self::Delete { key: reader.text("key", KEY_BYTES_MAX)?, cas: reader.cas()? },
            DELETE_PREFIX => Self::DeletePrefix { prefix: reader.text("prefix", KEY_BYTES_MAX)? },
            SET_AUTOPILOT_PLAIN => {
                Self::SetAutopilot { settings: Box::new(reader.plain_settings()?), cas: reader.cas()? }
            }
            SET_AUTOPILOT => {
                Self::SetAutopilot { settings: Box::new(reader.settings()?), cas: reader.cas()? }
            }
            SET_AUTOPILOT_AND_POLICY => {
                let settings = Box::new(reader.settings()?);
                policy = reader.policy()?;
                Self::SetAutopilot { settings, cas: reader.cas()? }
            }
            tag @ (KEEP_LEDGER | KEEP_LEDGER_PLAIN) => {
                let (ledger, unix_ms, made) = reader.ledger(tag == KEEP_LEDGER)?;
                Self::KeepLedger { ledger, unix_ms, made }
            }
            KEEP_OUT => Self::KeepOut { id: reader.text("id", KEY_BYTES_MAX)?, life: reader.u64()? },
            TRANSACTION => Self::Transaction(transaction::operations(&mut reader)?),
            value => return Err(DecodeError::Unknown { what: "command", value }),
        };
        reader.finish()?;
        Ok((command, policy))
    }
}

pub(super) fn put_ledger(out: &mut impl BufMut, ledger: &[u8], unix_ms: u64, made: Made) {
    put_bytes(out, ledger);
    out.put_u64_le(unix_ms);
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

/// What only commands and snapshots hold.
impl Reader {
    /// A ledger, when it was made, and which it is if that follows.
    pub(super) fn ledger(&mut self, stamped: bool) -> Result<(Bytes, u64, Made), DecodeError> {
        let (ledger, unix_ms) = (self.bytes("ledger", LEDGER_BYTES_MAX)?, self.u64()?);
        let made = match stamped {
            true => Made { term: self.u64()?, sequence: self.u64()? },
            false => Made::default(),
        };
        Ok((ledger, unix_ms, made))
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

impl AutopilotSettings {
    /// Checks what the codec would refuse, so that a client hears of it before the command is in the log.
    ///
    /// # Errors
    /// The first field that is out of bounds, by its name in the API.
    pub fn validate(&self) -> Result<(), String> {
        for (name, text) in [
            ("RedundancyZoneTag", &self.redundancy_zone_tag),
            ("UpgradeVersionTag", &self.upgrade_version_tag),
        ] {
            if text.len() > TAG_BYTES_MAX {
                return Err(format!("{name} has {} bytes, the limit is {TAG_BYTES_MAX}", text.len()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Vec<Command> {
        let value = Bytes::from_static(b"\x00binary\xff");
        vec![
            Command::Put { key: "a/b".into(), value: value.clone(), flags: u64::MAX, cas: None },
            Command::Put { key: "ü".into(), value: Bytes::new(), flags: 0, cas: Some(0) },
            Command::Put { key: "k".repeat(KEY_BYTES_MAX), value, flags: 7, cas: Some(u64::MAX) },
            Command::Delete { key: "a".into(), cas: None },
            Command::Delete { key: "a".into(), cas: Some(9) },
            Command::DeletePrefix { prefix: String::new() },
            Command::SetAutopilot { settings: Box::default(), cas: Some(3) },
            Command::KeepOut { id: "id-1".into(), life: 1_795_183_351_665 },
            Command::SetAutopilot {
                settings: Box::new(AutopilotSettings {
                    redundancy_zone_tag: "zone".into(),
                    cleanup_dead_servers: false,
                    removal: RemovalPolicy { only_when_replaced: true, ..RemovalPolicy::default() },
                    ..AutopilotSettings::default()
                }),
                cas: None,
            },
            Command::KeepLedger {
                ledger: Bytes::from_static(b"{}"),
                unix_ms: 1_795_183_351_665,
                made: Made { term: 7, sequence: 2 },
            },
        ]
    }

    #[test]
    fn commands_survive_their_bytes() {
        for command in samples() {
            assert_eq!(Command::decode(&command.encode()), Ok(command));
        }
    }

    #[test]
    fn commands_that_are_kept_take_no_more_room_than_they_need() {
        let value = Bytes::from(vec![7; 1000]);
        let put = Command::Put { key: "key".into(), value: value.clone(), flags: 1, cas: Some(1) };
        let set = Operation::Set { key: "key".into(), value, flags: 1, cas: Some(1) };
        for command in [put, Command::Transaction(vec![set; 7])] {
            let bytes = command.encode();
            let buffer = BytesMut::from(bytes);
            assert!(buffer.capacity() <= buffer.len() + buffer.len() / 20, "{}", buffer.capacity());
        }
    }

    #[test]
    fn settings_of_earlier_versions_are_read_and_get_the_default_groups() {
        let settings = Box::new(AutopilotSettings { min_quorum: 3, ..AutopilotSettings::default() });
        let mut bytes = BytesMut::from(&[FORMAT, SET_AUTOPILOT_PLAIN][..]);
        put_plain_settings(&mut bytes, &settings);
        put_cas(&mut bytes, Some(7));
        assert_eq!(Command::decode(&bytes.freeze()), Ok(Command::SetAutopilot { settings, cas: Some(7) }));
    }

    #[test]
    fn a_policy_is_a_command_of_its_own_only_where_there_is_one() {
        let settings = AutopilotSettings { min_quorum: 3, ..AutopilotSettings::default() };
        let plain = Command::SetAutopilot { settings: Box::new(settings.clone()), cas: Some(7) };
        assert_eq!(set_autopilot(settings.clone(), &Policy::default(), Some(7)), plain.encode());
        let policy = Policy { spread: vec!["rack".to_owned()], ..Policy::default() };
        let bytes = set_autopilot(settings, &policy, Some(7));
        assert_eq!(bytes[1], SET_AUTOPILOT_AND_POLICY);
        assert_eq!(Command::decode(&bytes), Ok(plain.clone()), "what programs know of it");
        assert_eq!(Command::decode_with_policy(&bytes), Ok((plain, policy)));
    }

    #[test]
    fn groups_of_later_versions_are_refused_and_not_half_read() {
        let mut bytes = BytesMut::from(&[FORMAT, SET_AUTOPILOT][..]);
        put_plain_settings(&mut bytes, &AutopilotSettings::default());
        put_bytes(&mut bytes, br#"{"health":{},"removal":{},"changes":{},"later":{}}"#);
        put_cas(&mut bytes, None);
        let refused = Command::decode(&bytes.freeze());
        assert!(matches!(refused, Err(DecodeError::Malformed { .. })), "{refused:?}");
    }

    #[test]
    fn every_cut_and_every_addition_is_refused() {
        for command in samples() {
            let bytes = command.encode();
            for length in 0..bytes.len().min(200) {
                assert!(Command::decode(&bytes.slice(..length)).is_err(), "{command:?} cut to {length}");
            }
            let mut longer = bytes.to_vec();
            longer.push(0);
            assert_eq!(Command::decode(&longer.into()), Err(DecodeError::Trailing { count: 1 }));
        }
    }

    #[test]
    fn any_bytes_are_a_command_or_refused_and_what_is_read_survives() {
        let seeds: Vec<Vec<u8>> = samples().iter().map(|command| command.encode().to_vec()).collect();
        crate::tests::fuzz::run(&seeds, |bytes| {
            if let Ok(command) = Command::decode(&Bytes::copy_from_slice(bytes)) {
                assert_eq!(Command::decode(&command.encode()), Ok(command));
            }
        });
    }

    #[test]
    fn lengths_are_limited_before_they_are_believed() {
        let mut bytes = vec![FORMAT, DELETE_PREFIX];
        bytes.extend(u32::MAX.to_le_bytes());
        let refused = Command::decode(&bytes.into());
        assert!(matches!(refused, Err(DecodeError::TooLong { what: "prefix", .. })), "{refused:?}");
    }

    #[test]
    fn unknown_versions_and_commands_are_refused() {
        assert_eq!(
            Command::decode(&Bytes::from_static(&[9, PUT])),
            Err(DecodeError::Unknown { what: "format", value: 9 })
        );
        assert_eq!(
            Command::decode(&Bytes::from_static(&[FORMAT, 99])),
            Err(DecodeError::Unknown { what: "command", value: 99 })
        );
    }
}
