//! The commands of Consul-style sessions and locks. They are separate from [`Command`](super::Command) and
//! [`Operation`], because those public enums are exhaustive and cannot gain variants.
//!
//! Earlier versions halt on these commands, so none is proposed before every member supports sessions.

use autopilot_node::internals::control::encoding::{DecodeError, Reader, put_bytes};
use bytes::{BufMut, Bytes, BytesMut};

use super::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use super::session::{Details, Lock, Session, TEXT_BYTES_MAX};
use super::transaction::{self, OPERATIONS_MAX, Operation, RESULT_BYTES_MAX, TransactionOutcome};

/// The encoding version and the tag that begin each of these commands.
const HEADER: [u8; 2] = [1, 32];
/// The maximum number of sessions, and of lock delays, that one `Expire` command ends.
pub(crate) const BATCH_MAX: usize = 256;
/// The response to a lock command whose session does not exist.
pub(crate) const INVALID_SESSION: Bytes = Bytes::from_static(&[6]);

const CREATE: u8 = 1;
const DESTROY: u8 = 2;
const EXPIRE: u8 = 3;
const LOCK_REQUEST: u8 = 4;
const TRANSACTION: u8 = 5;

const OP_KV: u8 = 1;
const OP_LOCK_REQUEST: u8 = 2;
const OP_CHECK_SESSION: u8 = 3;

/// A write that acquires or releases a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockRequest {
    pub(crate) is_acquire: bool,
    pub(crate) session: String,
    pub(crate) key: String,
    pub(crate) value: Bytes,
    pub(crate) flags: u64,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TxnOp {
    /// An operation that involves no session.
    Kv(Operation),
    LockRequest(LockRequest),
    /// Fails unless this session holds the key.
    CheckSession {
        key: String,
        session: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SessionCommand {
    Create {
        id: String,
        session: Session,
    },
    Destroy {
        id: String,
    },
    /// The sessions and lock delays that expired on the leader of `term`. It has no effect in an entry of another term,
    /// because another leader may have confirmed renewals in between.
    Expire {
        term: u64,
        sessions: Vec<String>,
        /// The key of each lock delay, and the log index at which the delay started.
        delays: Vec<(String, u64)>,
    },
    LockRequest(LockRequest),
    /// Its response is an [`OutcomeWithLocks`].
    Transaction(Vec<TxnOp>),
}

fn put_list<T>(out: &mut BytesMut, items: &[T], put: impl Fn(&mut BytesMut, &T)) {
    out.put_u32_le(u32::try_from(items.len()).expect("lists are limited"));
    for item in items {
        put(out, item);
    }
}

fn list<T>(
    reader: &mut Reader,
    limit: usize,
    read: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.count("items", limit)?).map(|_| read(reader)).collect()
}

fn id(reader: &mut Reader) -> Result<String, DecodeError> {
    reader.text("session", TEXT_BYTES_MAX)
}

fn key(reader: &mut Reader) -> Result<String, DecodeError> {
    reader.text("key", KEY_BYTES_MAX)
}

impl LockRequest {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.is_acquire.into());
        for field in [self.session.as_bytes(), self.key.as_bytes(), &self.value] {
            put_bytes(out, field);
        }
        out.put_u64_le(self.flags);
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let is_acquire = reader.flag("direction")?;
        let session = id(reader)?;
        let key = key(reader)?;
        Ok(Self {
            is_acquire,
            session,
            key,
            value: reader.bytes("value", VALUE_BYTES_MAX)?,
            flags: reader.u64()?,
        })
    }
}

impl TxnOp {
    fn put(out: &mut BytesMut, op: &Self) {
        match op {
            Self::Kv(operation) => {
                out.put_u8(OP_KV);
                transaction::put_operation(out, operation);
            }
            Self::LockRequest(lock_request) => {
                out.put_u8(OP_LOCK_REQUEST);
                lock_request.put(out);
            }
            Self::CheckSession { key, session } => {
                out.put_u8(OP_CHECK_SESSION);
                put_bytes(out, key.as_bytes());
                put_bytes(out, session.as_bytes());
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            OP_KV => Self::Kv(transaction::operation(reader)?),
            OP_LOCK_REQUEST => Self::LockRequest(LockRequest::read(reader)?),
            OP_CHECK_SESSION => Self::CheckSession { key: key(reader)?, session: id(reader)? },
            value => return Err(DecodeError::Unknown { what: "operation", value }),
        })
    }
}

impl SessionCommand {
    /// Returns whether the bytes are one of these commands, and not a [`Command`](super::Command).
    pub(super) fn matches(bytes: &[u8]) -> bool {
        bytes.starts_with(&HEADER)
    }

    /// Returns the length of its longest key or prefix.
    pub(crate) fn longest_key(&self) -> usize {
        let key_length = |op: &TxnOp| match op {
            TxnOp::Kv(operation) => operation.key().len(),
            TxnOp::LockRequest(LockRequest { key, .. }) | TxnOp::CheckSession { key, .. } => key.len(),
        };
        match self {
            Self::LockRequest(lock_request) => lock_request.key.len(),
            Self::Transaction(ops) => ops.iter().map(key_length).fold(0, usize::max),
            // A key in a lock delay has been written before.
            Self::Create { .. } | Self::Destroy { .. } | Self::Expire { .. } => 0,
        }
    }

    /// Returns the extensions of its log entry. They hold the details of a created session, because earlier versions
    /// ignore extensions. An expiry is marked as the server's own command, which shows no use by clients.
    pub(crate) fn extensions(&self) -> Bytes {
        if matches!(self, Self::Expire { .. }) {
            return Bytes::from_static(autopilot_node::internals::control::CONTROL_MARKER);
        }
        let mut out = Vec::new();
        if let Self::Create { session: Session { details: Some(details), .. }, .. } = self {
            details.put(&mut out);
        }
        out.into()
    }

    pub(super) fn with_extensions(mut self, extensions: &Bytes) -> Result<Self, DecodeError> {
        if let Self::Create { session, .. } = &mut self {
            session.details = Details::read(&mut Reader::new(extensions.clone()))?;
        }
        Ok(self)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::from(&HEADER[..]);
        match self {
            Self::Create { id, session } => {
                out.put_u8(CREATE);
                put_bytes(&mut out, id.as_bytes());
                session.put(&mut out);
            }
            Self::Destroy { id } => {
                out.put_u8(DESTROY);
                put_bytes(&mut out, id.as_bytes());
            }
            Self::Expire { term, sessions, delays } => {
                out.put_u8(EXPIRE);
                out.put_u64_le(*term);
                put_list(&mut out, sessions, |out, id| put_bytes(out, id.as_bytes()));
                put_list(&mut out, delays, |out, (key, start_index)| {
                    put_bytes(out, key.as_bytes());
                    out.put_u64_le(*start_index);
                });
            }
            Self::LockRequest(lock_request) => {
                out.put_u8(LOCK_REQUEST);
                lock_request.put(&mut out);
            }
            Self::Transaction(ops) => {
                out.put_u8(TRANSACTION);
                put_list(&mut out, ops, TxnOp::put);
            }
        }
        // The log and the state retain this buffer, so drop its excess capacity.
        Bytes::copy_from_slice(&out)
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes.clone());
        HEADER.into_iter().try_for_each(|byte| reader.expect("header", byte))?;
        let command = match reader.u8()? {
            CREATE => Self::Create { id: id(reader)?, session: Session::read(reader)? },
            DESTROY => Self::Destroy { id: id(reader)? },
            EXPIRE => Self::Expire {
                term: reader.u64()?,
                sessions: list(reader, BATCH_MAX, id)?,
                delays: list(reader, BATCH_MAX, |reader| Ok((key(reader)?, reader.u64()?)))?,
            },
            LOCK_REQUEST => Self::LockRequest(LockRequest::read(reader)?),
            TRANSACTION => Self::Transaction(list(reader, OPERATIONS_MAX, TxnOp::read)?),
            value => return Err(DecodeError::Unknown { what: "session command", value }),
        };
        reader.finish().map(|()| command)
    }
}

/// A transaction's outcome, with the lock state of each result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutcomeWithLocks(pub(crate) TransactionOutcome, pub(crate) Vec<Lock>);

impl OutcomeWithLocks {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_bytes(&mut out, &self.0.encode());
        put_list(&mut out, &self.1, |out, lock| {
            out.put_u64_le(lock.index);
            put_bytes(out, lock.session.as_bytes());
        });
        out.freeze()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes.clone());
        let outcome = TransactionOutcome::decode(&reader.bytes("outcome", usize::MAX)?)?;
        let locks =
            list(reader, RESULT_BYTES_MAX, |reader| Ok(Lock { index: reader.u64()?, session: id(reader)? }))?;
        reader.finish().map(|()| Self(outcome, locks))
    }
}
