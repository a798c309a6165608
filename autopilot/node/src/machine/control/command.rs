//! The commands that change the control state, and their encoding.
//!
//! A command is an encoding version byte, a tag and its fields. Tags 1, 2, 3 and 8 belong to the key-value store, 33 to
//! `FormatChange`, and `stored` has further ones. A server stops at a command that it cannot decode, so a release must read a new form
//! before any release writes it.

use autopilot_operator::settings::{AutopilotSettings, Policy};
use bytes::{BufMut, Bytes, BytesMut};

use super::encoding::{DecodeError, Reader, put_bytes, put_cas};
use super::fields::{ID_BYTES_MAX, KeptLedger, put_ledger, put_policy, put_settings};
use super::stored::{self, Field};

/// The version of this encoding. Unrelated to the application's format in [`ControlCommand::RaiseFormat`].
const ENCODING_VERSION: u8 = 1;
const EXCLUDE_SERVER: u8 = 5;
const CONFIGURE: u8 = 6;
const STORE_LEDGER: u8 = 9;
const CONFIGURE_WITH_POLICY: u8 = 10;
const RAISE_FORMAT: u8 = 32;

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
            tag @ (CONFIGURE | CONFIGURE_WITH_POLICY) => Self::Configure {
                settings: Box::new(reader.settings()?),
                policy: if tag == CONFIGURE_WITH_POLICY {
                    Box::new(reader.policy()?)
                } else {
                    Box::default()
                },
                cas: reader.cas()?,
            },
            STORE_LEDGER => Self::KeepLedger(reader.ledger()?),
            EXCLUDE_SERVER => Self::KeepOut { id: reader.text("id", ID_BYTES_MAX)?, life: reader.u64()? },
            RAISE_FORMAT => Self::RaiseFormat(reader.u32()?),
            tag => match stored::command(tag, &mut reader)? {
                Field::Settings(settings) => {
                    Self::Configure { settings, policy: Box::default(), cas: reader.cas()? }
                }
                Field::Ledger(ledger) => Self::KeepLedger(ledger),
            },
        };
        reader.finish()?;
        Ok(command)
    }
}
