//! The commands of the replicated state, and their encoding.
//!
//! A command is a format version byte, a tag byte, and then its fields: little-endian integers, and strings and values
//! with a 32-bit length prefix. The decoder rejects unknown input and trailing bytes, and checks every limit before it
//! copies anything, so that all servers decode a command the same way.
//!
//! A server that cannot decode a command stops participating. For rolling upgrades to work, servers must be able to
//! read a new format of a command or of the ledger one release before any server writes it.

pub use autopilot_node::internals::control::encoding::{DecodeError, Outcome};
use autopilot_node::internals::control::encoding::{Reader, put_bytes, put_cas};
use autopilot_node::internals::control::{ControlCommand, KeptLedger};
pub use autopilot_node::internals::control::{LEDGER_BYTES_MAX, LedgerVersion};
pub use autopilot_operator::settings::AutopilotSettings;
use autopilot_operator::settings::Policy;
use bytes::{BufMut, Bytes, BytesMut};

pub use super::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use super::transaction::{self, Operation};

const FORMAT: u8 = 1;

/// A change to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Store a value.
    Put {
        /// The key to write, of at most [`KEY_BYTES_MAX`] bytes.
        key: String,
        /// The new value, of at most [`VALUE_BYTES_MAX`] bytes.
        value: Bytes,
        /// An opaque number set by the client.
        flags: u64,
        /// Check-and-set: the required modify index, or 0 if the key must not exist.
        cas: Option<u64>,
    },
    /// Remove one key.
    Delete {
        /// The key to remove. It need not exist.
        key: String,
        /// Check-and-set: the required modify index.
        cas: Option<u64>,
    },
    /// Remove all keys that start with a prefix.
    DeletePrefix {
        /// The prefix; empty removes everything.
        prefix: String,
    },
    /// Replace the autopilot configuration.
    SetAutopilot {
        /// The new configuration.
        settings: Box<AutopilotSettings>,
        /// Check-and-set: the required modify index, or 0 if there must be no configuration yet.
        cas: Option<u64>,
    },
    /// Exclude a live server that an operator removed, so that leaders do not readmit it until it restarts.
    #[doc(alias = "exclude server")]
    KeepOut {
        /// The id of the removed server.
        id: String,
        /// The removed generation; 0 clears the record.
        life: u64,
    },
    /// Store the autopilot ledger for the next leader.
    KeepLedger {
        /// The ledger as JSON.
        ledger: Bytes,
        /// The creation time in Unix milliseconds, by the leader's clock.
        unix_ms: u64,
        /// The ledger's version. A ledger older than the stored one is rejected.
        made: LedgerVersion,
    },
    /// Apply several operations atomically. The response is a [`TransactionOutcome`](super::TransactionOutcome).
    Transaction(Vec<Operation>),
}

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_PREFIX: u8 = 3;
// All other tags belong to `ControlCommand`.
const TRANSACTION: u8 = 8;

impl Command {
    /// Encodes the command.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        // The log and the state retain this buffer, so avoid excess capacity.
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
                return ControlCommand::Configure {
                    settings: settings.clone(),
                    policy: Box::default(),
                    cas: *cas,
                }
                .encode();
            }
            Self::KeepOut { id, life } => {
                return ControlCommand::KeepOut { id: id.clone(), life: *life }.encode();
            }
            Self::KeepLedger { ledger, unix_ms, made } => {
                return ControlCommand::KeepLedger(KeptLedger {
                    ledger: ledger.clone(),
                    unix_ms: *unix_ms,
                    made: *made,
                })
                .encode();
            }
            Self::Transaction(operations) => {
                out.put_u8(TRANSACTION);
                transaction::put_operations(&mut out, operations);
            }
        }
        out.freeze()
    }

    /// Returns the length of its longest key or prefix.
    pub(crate) fn longest_key(&self) -> usize {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } | Self::DeletePrefix { prefix: key } => {
                key.len()
            }
            Self::Transaction(operations) => operations.iter().map(|it| it.key().len()).fold(0, usize::max),
            Self::SetAutopilot { .. } | Self::KeepOut { .. } | Self::KeepLedger { .. } => 0,
        }
    }

    /// Returns an upper bound of the encoded size of a key-value command.
    fn size(&self) -> usize {
        /// The overhead of tags, lengths and integers.
        const OVERHEAD: usize = 32;
        match self {
            Self::Put { key, value, .. } => key.len() + value.len() + OVERHEAD,
            Self::Delete { key: text, .. } | Self::DeletePrefix { prefix: text } => text.len() + OVERHEAD,
            Self::Transaction(operations) => {
                OVERHEAD + operations.iter().map(|operation| operation.payload() + OVERHEAD).sum::<usize>()
            }
            Self::SetAutopilot { .. } | Self::KeepOut { .. } | Self::KeepLedger { .. } => 0,
        }
    }

    /// Decodes a command. Values share the input buffer. A promotion policy stored with the settings is ignored.
    ///
    /// # Errors
    /// The bytes are not exactly one valid command.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        Self::decode_with_policy(bytes).map(|(command, _)| command)
    }

    /// Like [`Self::decode`], but also returns the policy.
    pub(super) fn decode_with_policy(bytes: &Bytes) -> Result<(Self, Policy), DecodeError> {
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
            TRANSACTION => Self::Transaction(transaction::operations(&mut reader)?),
            tag => {
                return Self::from_control(ControlCommand::decode(bytes)?)
                    .ok_or(DecodeError::Unknown { what: "command", value: tag });
            }
        };
        reader.finish()?;
        Ok((command, Policy::default()))
    }

    fn from_control(command: ControlCommand) -> Option<(Self, Policy)> {
        Some(match command {
            ControlCommand::Configure { settings, policy, cas } => {
                (Self::SetAutopilot { settings, cas }, *policy)
            }
            ControlCommand::KeepOut { id, life } => (Self::KeepOut { id, life }, Policy::default()),
            ControlCommand::KeepLedger(KeptLedger { ledger, unix_ms, made }) => {
                (Self::KeepLedger { ledger, unix_ms, made }, Policy::default())
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use autopilot::config::RemovalPolicy;

    use super::super::testing::set_autopilot;
    use super::*;
    use crate::tests::with_fields;

    const SET_AUTOPILOT_LEGACY: u8 = 4;
    const SET_AUTOPILOT: u8 = 6;
    const SET_AUTOPILOT_AND_POLICY: u8 = 10;

    /// Appends the settings of the legacy encoding, which lacks the JSON groups (`health`, `removal` and `changes`).
    fn put_legacy_settings(out: &mut BytesMut, settings: &AutopilotSettings) {
        let encoded = set_autopilot(settings.clone(), &Policy::default(), None);
        let groups = encoded.windows(10).position(|part| part == b"{\"health\":").expect("valid JSON");
        out.put_slice(&encoded[2..groups - 4]);
    }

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
                made: LedgerVersion { term: 7, sequence: 2 },
            },
        ]
    }

    #[test]
    fn commands_round_trip() {
        for command in samples() {
            assert_eq!(Command::decode(&command.encode()), Ok(command));
        }
    }

    #[test]
    fn encoding_has_little_excess_capacity() {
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
    fn legacy_settings_decode_with_default_groups() {
        let settings = Box::new(AutopilotSettings { min_quorum: 3, ..AutopilotSettings::default() });
        let mut bytes = BytesMut::from(&[FORMAT, SET_AUTOPILOT_LEGACY][..]);
        put_legacy_settings(&mut bytes, &settings);
        put_cas(&mut bytes, Some(7));
        assert_eq!(Command::decode(&bytes.freeze()), Ok(Command::SetAutopilot { settings, cas: Some(7) }));
    }

    #[test]
    fn policy_tag_is_used_only_with_a_policy() {
        let settings = AutopilotSettings { min_quorum: 3, ..AutopilotSettings::default() };
        let plain = Command::SetAutopilot { settings: Box::new(settings.clone()), cas: Some(7) };
        assert_eq!(set_autopilot(settings.clone(), &Policy::default(), Some(7)), plain.encode());
        let policy = with_fields!(Policy { spread: vec!["rack".to_owned()] });
        let bytes = set_autopilot(settings, &policy, Some(7));
        assert_eq!(bytes[1], SET_AUTOPILOT_AND_POLICY);
        assert_eq!(Command::decode(&bytes), Ok(plain.clone()), "the public decoder drops the policy");
        assert_eq!(Command::decode_with_policy(&bytes), Ok((plain, policy)));
    }

    #[test]
    fn unknown_settings_group_is_rejected() {
        let mut bytes = BytesMut::from(&[FORMAT, SET_AUTOPILOT][..]);
        put_legacy_settings(&mut bytes, &AutopilotSettings::default());
        put_bytes(&mut bytes, br#"{"health":{},"removal":{},"changes":{},"later":{}}"#);
        put_cas(&mut bytes, None);
        let result = Command::decode(&bytes.freeze());
        assert!(matches!(result, Err(DecodeError::Malformed { .. })), "{result:?}");
    }

    #[test]
    fn truncated_or_extended_commands_are_rejected() {
        for command in samples() {
            let bytes = command.encode();
            for length in 0..bytes.len().min(200) {
                assert!(
                    Command::decode(&bytes.slice(..length)).is_err(),
                    "{command:?} truncated to {length}"
                );
            }
            let mut longer = bytes.to_vec();
            longer.push(0);
            assert_eq!(Command::decode(&longer.into()), Err(DecodeError::Trailing { count: 1 }));
        }
    }

    #[test]
    fn any_bytes_round_trip_or_are_rejected() {
        let seeds: Vec<Vec<u8>> = samples().iter().map(|command| command.encode().to_vec()).collect();
        autopilot_node::testing::fuzz::run(&seeds, |bytes| {
            if let Ok(command) = Command::decode(&Bytes::copy_from_slice(bytes)) {
                assert_eq!(Command::decode(&command.encode()), Ok(command));
            }
        });
    }

    #[test]
    fn oversized_length_prefix_is_rejected() {
        let mut bytes = vec![FORMAT, DELETE_PREFIX];
        bytes.extend(u32::MAX.to_le_bytes());
        let result = Command::decode(&bytes.into());
        assert!(matches!(result, Err(DecodeError::TooLong { what: "prefix", .. })), "{result:?}");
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
