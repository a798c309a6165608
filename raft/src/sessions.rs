//! Exactly-once application, as an optional layer over a state machine.
//!
//! **Why.** A proposal with an unknown outcome may still be applied, so a retry may apply it twice (Raft
//! dissertation, section 6.3). In a session each request has a sequence number. The state machine stores the
//! last number and response of every session, applies each number once, and returns the cached response for
//! duplicates.
//!
//! **How.** [`SessionStateMachine`] wraps the state machine of every server. A client opens a [`Session`],
//! which is an entry in the log whose index is the session's id, and sends its commands through it. The
//! layer's few bytes travel in [`Entry::extensions`]; commands without them pass to the state machine
//! untouched.
//!
//! After a forced recovery, or in a backup of another cluster, that index may belong to another client. So
//! each client sends a random nonce with every request; if it does not match, the session has expired.
//!
//! ```text
//! extensions   "RSx1" kind:u8 session:u64le nonce:u64le number:u64le rest…   kind 0 opens a session, 1 is a request, 2 closes it
//! response     status:u8 …        0 done, then the response; 1 opened, then the id u64le; 2 expired or closed; 3 superseded;
//!                                 4 done before, the response was too large to cache; 5 malformed
//!              3 cached:u8 …      the number was used for another command, with that one's response
//! snapshot     "RSs1" count:u32le, the sessions, then the inner state
//! token        "s1-" id "-" nonce "-" the next number, each in hexadecimal
//! session      id, nonce, number, last_used: u64le, cached:u8, length:u32le, response
//! annex        "RSc1", then for each session of the snapshot the checksum of its last command: u32le, 0 if unknown
//! ```
//!
//! **A number is used for one command.** A request with the last number and another checksum is refused. Release 0.1.6
//! stores no checksums, and without one such a request counts as a retry. Neither applies it, so the states stay equal.
//!
//! **Clients in another process** keep the session as a token: see [`Session`].
//!
//! **Limits.** At most [`SessionLimits::sessions_max`] sessions are kept; opening another evicts the least
//! recently used one. Eviction depends only on the log, so it is the same on every server. A request of an
//! evicted session is rejected and not applied.
//!
//! **State machines on disk** store the sessions as records of their [`Checkpoint`], in the same transaction as the
//! commands.
//!
//! **Concurrency.** A session has one request in flight at a time. Open several sessions for more.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use raft_types::{Configuration, LogIndex};

use crate::core::Entry;
use crate::state_machine::{Checkpoint, Digester, SnapshotHeader, SnapshotWriter, StateMachine, persistence};

#[cfg(feature = "tokio")]
mod client;
mod records;
#[cfg(feature = "tokio")]
pub use client::{Session, SessionError, SessionRequest, SessionResponse};

const HEADER_MAGIC: &[u8; 4] = b"RSx1";
const HEADER_BYTES: usize = 4 + 1 + 8 + 8 + 8;
const ANNEX_MAGIC: &[u8; 4] = b"RSc1";
const SNAPSHOT_MAGIC: &[u8; 4] = b"RSs1";
/// The hard limit for a cached response, also when reading a snapshot; far above any useful value.
const RESPONSE_BYTES_MAX: u32 = 64 << 20;

/// Limits of the session table. **Must be the same on every server and never change**, because they determine
/// which requests are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// Maximum number of sessions. Default 4,096; at least 1. Lower values evict idle clients sooner; higher
    /// values use more memory.
    pub sessions_max: usize,
    /// Maximum size of a cached response, in bytes. Default 64 KiB; capped at 64 MiB. A retry of a request
    /// with a larger response learns only that it was applied.
    pub answer_bytes_max: usize,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self { sessions_max: 4096, answer_bytes_max: 64 << 10 }
    }
}

/// The session header in an entry's extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Header {
    Open { nonce: u64 },
    Request { session: u64, nonce: u64, number: u64 },
    Close { session: u64, nonce: u64 },
}

impl Header {
    #[cfg(any(feature = "tokio", test))]
    fn encode(self) -> Bytes {
        let (kind, numbers) = match self {
            Self::Open { nonce } => (0, [0, nonce, 0]),
            Self::Request { session, nonce, number } => (1, [session, nonce, number]),
            Self::Close { session, nonce } => (2, [session, nonce, 0]),
        };
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES);
        bytes.put_slice(HEADER_MAGIC);
        bytes.put_u8(kind);
        for number in numbers {
            bytes.put_u64_le(number);
        }
        bytes.freeze()
    }

    /// Returns `None` for entries without a session header, and an error for a malformed header.
    fn decode(extensions: &[u8]) -> Option<Result<Self, ()>> {
        let rest = extensions.strip_prefix(HEADER_MAGIC)?;
        let number_at = |at: usize| {
            let bytes: Option<[u8; 8]> = rest.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
            bytes.map(u64::from_le_bytes).ok_or(())
        };
        let decoded = number_at(1).and_then(|session| {
            let (nonce, number) = (number_at(9)?, number_at(17)?);
            match rest[0] {
                0 => Ok(Self::Open { nonce }),
                1 => Ok(Self::Request { session, nonce, number }),
                2 => Ok(Self::Close { session, nonce }),
                _ => Err(()),
            }
        });
        Some(decoded)
    }
}

/// A response of the session layer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Reply {
    Done(Bytes),
    Opened(u64),
    Expired,
    /// The session has already applied a later request.
    Superseded,
    /// The request was applied before, but its response was too large to cache.
    NotCached,
    /// The number was used for another command. Holds the response to that one, if it is cached.
    NumberUsed(Option<Bytes>),
    Malformed,
}

impl Reply {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        match self {
            Self::Done(response) => {
                bytes.reserve(1 + response.len());
                bytes.put_u8(0);
                bytes.put_slice(response);
            }
            Self::Opened(id) => {
                bytes.put_u8(1);
                bytes.put_u64_le(*id);
            }
            Self::Expired => bytes.put_u8(2),
            Self::Superseded => bytes.put_u8(3),
            // To a client of release 0.1.6, this too says that the request was not applied.
            Self::NumberUsed(response) => {
                bytes.put_slice(&[3, u8::from(response.is_some())]);
                bytes.put_slice(response.as_deref().unwrap_or_default());
            }
            Self::NotCached => bytes.put_u8(4),
            Self::Malformed => bytes.put_u8(5),
        }
        bytes.freeze()
    }

    #[cfg(any(feature = "tokio", test))]
    fn decode(bytes: &Bytes) -> Option<Self> {
        match bytes.first()? {
            0 => Some(Self::Done(bytes.slice(1..))),
            1 => Some(Self::Opened(u64::from_le_bytes(bytes.get(1..9)?.try_into().ok()?))),
            2 => Some(Self::Expired),
            3 => Some(match bytes.get(1) {
                None => Self::Superseded,
                Some(is_cached) => Self::NumberUsed((*is_cached == 1).then(|| bytes.slice(2..))),
            }),
            4 => Some(Self::NotCached),
            5 => Some(Self::Malformed),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SessionState {
    nonce: u64,
    /// The last applied sequence number; zero before the first.
    number: u64,
    /// Its response; `None` if it was too large.
    response: Option<Bytes>,
    /// The log index of its latest request.
    last_used: u64,
    /// The checksum of the last applied command, if it is known.
    checksum: Option<NonZeroU32>,
}

/// The sessions, which are part of the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Table {
    sessions: BTreeMap<u64, SessionState>,
    /// The index of the latest request and the id of each session, for LRU eviction.
    lru: BTreeSet<(u64, u64)>,
    /// The sessions that changed since the last checkpoint; `None` unless the state machine is durable.
    changed: Option<BTreeSet<u64>>,
}

impl SessionState {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        for number in [self.nonce, self.number, self.last_used] {
            out.write_all(&number.to_le_bytes())?;
        }
        let response = self.response.clone().unwrap_or_default();
        let length = u32::try_from(response.len()).map_err(io::Error::other)?;
        out.write_all(&[u8::from(self.response.is_some())])?;
        out.write_all(&length.to_le_bytes())?;
        out.write_all(&response)
    }

    fn read(from: &mut dyn Read) -> io::Result<Self> {
        let nonce = u64::from_le_bytes(take(from)?);
        let number = u64::from_le_bytes(take(from)?);
        let last_used = u64::from_le_bytes(take(from)?);
        let cached = take::<1>(from)?[0] == 1;
        let length = u32::from_le_bytes(take(from)?);
        if length > RESPONSE_BYTES_MAX {
            return Err(invalid_data("a session's cached response exceeds the size limit"));
        }
        let mut response = Vec::new();
        if from.take(u64::from(length)).read_to_end(&mut response)? < length as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Self { nonce, number, response: cached.then(|| Bytes::from(response)), last_used, checksum: None })
    }
}

fn checksum(request: &Entry) -> NonZeroU32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&request.extensions[HEADER_BYTES..]);
    hasher.update(&request.data);
    NonZeroU32::new(hasher.finalize()).unwrap_or(NonZeroU32::MIN)
}

fn invalid_data(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.to_owned())
}

impl Table {
    fn touch(&mut self, id: u64) {
        if let Some(changed) = &mut self.changed {
            changed.insert(id);
        }
    }

    fn insert(&mut self, id: u64, state: SessionState) {
        self.touch(id);
        let last_used = state.last_used;
        if let Some(replaced) = self.sessions.insert(id, state) {
            self.lru.remove(&(replaced.last_used, id));
        }
        self.lru.insert((last_used, id));
    }

    fn open(&mut self, index: u64, nonce: u64, limits: SessionLimits) {
        while self.sessions.len() >= limits.sessions_max.max(1) {
            let Some((_, oldest)) = self.lru.pop_first() else { break };
            self.sessions.remove(&oldest);
            self.touch(oldest);
        }
        self.insert(index, SessionState { nonce, last_used: index, ..SessionState::default() });
    }

    fn close(&mut self, id: u64, nonce: u64) {
        if let Some(state) = self.sessions.get(&id).filter(|state| state.nonce == nonce) {
            self.lru.remove(&(state.last_used, id));
            self.sessions.remove(&id);
            self.touch(id);
        }
    }

    /// Returns the response to a request that must not be applied, or `None` to apply it.
    fn check_request(
        &mut self,
        session: u64,
        nonce: u64,
        number: u64,
        index: u64,
        checksum: Option<NonZeroU32>,
    ) -> Option<Reply> {
        let Some(state) = self.sessions.get_mut(&session).filter(|state| state.nonce == nonce) else {
            return Some(Reply::Expired);
        };
        if let Some(changed) = &mut self.changed {
            changed.insert(session);
        }
        self.lru.remove(&(state.last_used, session));
        state.last_used = index;
        self.lru.insert((index, session));
        if number > state.number {
            state.number = number;
            state.response = None;
            state.checksum = checksum;
            return None;
        }
        if number < state.number {
            return Some(Reply::Superseded);
        }
        if state.checksum.zip(checksum).is_some_and(|(applied, this)| applied != this) {
            return Some(Reply::NumberUsed(state.response.clone()));
        }
        Some(state.response.clone().map_or(Reply::NotCached, Reply::Done))
    }

    fn cache_response(&mut self, session: u64, response: Bytes, limits: SessionLimits) {
        if let Some(state) = self.sessions.get_mut(&session)
            && response.len() <= limits.answer_bytes_max.min(RESPONSE_BYTES_MAX as usize)
        {
            state.response = Some(response);
        }
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(SNAPSHOT_MAGIC)?;
        let count = u32::try_from(self.sessions.len()).map_err(io::Error::other)?;
        out.write_all(&count.to_le_bytes())?;
        for (id, state) in &self.sessions {
            out.write_all(&id.to_le_bytes())?;
            state.write(out)?;
        }
        Ok(())
    }

    fn read(from: &mut dyn Read) -> io::Result<Self> {
        if take::<4>(from)? != *SNAPSHOT_MAGIC {
            return Err(invalid_data("the snapshot was not written with sessions"));
        }
        let mut table = Self::default();
        let count = u32::from_le_bytes(take(from)?);
        for _ in 0..count {
            let id = u64::from_le_bytes(take(from)?);
            table.insert(id, SessionState::read(from)?);
        }
        if table.sessions.len() != count as usize {
            return Err(invalid_data("duplicate session id"));
        }
        Ok(table)
    }
}

fn take<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// A wrapper that applies session requests to the inner state machine exactly once.
///
/// Its snapshot format differs from the inner state machine's, so decide whether to use sessions when you
/// create the cluster.
#[derive(Debug)]
pub struct SessionStateMachine<S> {
    inner: S,
    limits: SessionLimits,
    table: Table,
    compares_commands: bool,
}

impl<S: StateMachine> SessionStateMachine<S> {
    /// Wraps a state machine, with the default limits.
    pub fn new(inner: S) -> Self {
        Self::with_limits(inner, SessionLimits::default())
    }

    /// Wraps a state machine.
    pub fn with_limits(inner: S, limits: SessionLimits) -> Self {
        Self { inner, limits, table: Table::default(), compares_commands: true }
    }

    /// Takes every request under a used number for a retry. That is for a client that never reuses a number, but whose
    /// retries may differ in their bytes.
    #[must_use]
    pub fn without_checksums(self) -> Self {
        Self { compares_commands: false, ..self }
    }

    /// Returns the number of open sessions.
    #[must_use]
    pub fn sessions_count(&self) -> usize {
        self.table.sessions.len()
    }

    /// Returns the wrapped state machine.
    pub const fn get_mut(&mut self) -> &mut S {
        &mut self.inner
    }

    /// Applies the collected commands and caches their responses.
    fn flush(&mut self, batch: &mut CommandBatch, responses: &mut [Bytes]) -> io::Result<()> {
        if batch.commands.is_empty() {
            return Ok(());
        }
        let results = persistence::apply(&mut self.inner, &batch.commands)?;
        batch.commands.clear();
        batch.sessions.clear();
        for ((position, session), response) in batch.positions.drain(..).zip(results) {
            responses[position] = match session {
                None => response,
                Some(session) => {
                    // The reply is a copy. The response itself may be a small part of a large buffer.
                    let reply = Reply::Done(response).encode();
                    self.table.cache_response(session, reply.slice(1..), self.limits);
                    reply
                }
            };
        }
        Ok(())
    }
}

/// Commands collected for the inner state machine, each with its position and session.
#[derive(Default)]
struct CommandBatch {
    commands: Vec<Entry>,
    positions: Vec<(usize, Option<u64>)>,
    /// The sessions among them.
    sessions: BTreeSet<u64>,
}

impl<S: StateMachine> StateMachine for SessionStateMachine<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the inner state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        let mut responses = vec![Bytes::new(); commands.len()];
        let mut batch = CommandBatch::default();
        for (position, entry) in commands.iter().enumerate() {
            let index = entry.id.index.0;
            let reply = match Header::decode(&entry.extensions) {
                None => {
                    batch.commands.push(entry.clone());
                    batch.positions.push((position, None));
                    continue;
                }
                Some(Err(())) => Reply::Malformed,
                Some(Ok(Header::Open { nonce })) => {
                    // Pending responses may belong to the session that is about to be evicted.
                    self.flush(&mut batch, &mut responses)?;
                    self.table.open(index, nonce, self.limits);
                    Reply::Opened(index)
                }
                Some(Ok(Header::Close { session, nonce })) => {
                    self.table.close(session, nonce);
                    Reply::Expired
                }
                Some(Ok(Header::Request { session, nonce, number })) => {
                    // A duplicate needs the response to a command that is not applied yet.
                    if batch.sessions.contains(&session) {
                        self.flush(&mut batch, &mut responses)?;
                    }
                    let checksum = self.compares_commands.then(|| checksum(entry));
                    match self.table.check_request(session, nonce, number, index, checksum) {
                        Some(reply) => reply,
                        None => {
                            let mut inner = entry.clone();
                            inner.extensions = entry.extensions.slice(HEADER_BYTES..);
                            batch.commands.push(inner);
                            batch.positions.push((position, Some(session)));
                            batch.sessions.insert(session);
                            continue;
                        }
                    }
                }
            };
            responses[position] = reply.encode();
        }
        self.flush(&mut batch, &mut responses)?;
        Ok(responses)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let Some(mut checkpoint) = self.inner.load_checkpoint()? else { return Ok(None) };
        self.table = Table::take_from(&mut checkpoint)?;
        Ok(Some(checkpoint))
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        let mut checkpoint = checkpoint.clone();
        self.table.add_changes_to(&mut checkpoint)?;
        self.inner.commit_checkpoint(&checkpoint)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let table = self.table.clone();
        let inner = self.inner.snapshot();
        Box::new(move |out| {
            table.write(out)?;
            inner(out)
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut table = Table::read(state)?;
        self.inner.restore(state)?;
        table.changed = self.table.changed.take().map(|mut changed| {
            changed.extend(self.table.sessions.keys().chain(table.sessions.keys()));
            changed
        });
        self.table = table;
        Ok(())
    }

    fn snapshot_annex(&self) -> Bytes {
        let checksums = self.table.sessions.values().map(|state| state.checksum);
        if checksums.clone().all(|checksum| checksum.is_none()) {
            return self.inner.snapshot_annex();
        }
        let mut annex = ANNEX_MAGIC.to_vec();
        for checksum in checksums {
            annex.put_u32_le(checksum.map_or(0, NonZeroU32::get));
        }
        annex.put_slice(&self.inner.snapshot_annex());
        annex.into()
    }

    fn restore_annex(&mut self, annex: &[u8]) {
        let own = annex.strip_prefix(ANNEX_MAGIC);
        let parts = own.and_then(|own| own.split_at_checked(self.table.sessions.len() * size_of::<u32>()));
        let (checksums, inner) = parts.unwrap_or((&[], annex));
        for (state, checksum) in self.table.sessions.values_mut().zip(checksums.as_chunks().0) {
            state.checksum = NonZeroU32::new(u32::from_le_bytes(*checksum));
        }
        self.inner.restore_annex(inner);
    }

    /// Leaves out the checksums, which may be unknown, and the cached responses, because equal values may be encoded differently.
    fn digest(&self) -> Option<Digester> {
        let inner = self.inner.digest()?;
        let numbers = self
            .table
            .sessions
            .iter()
            .flat_map(|(id, state)| [*id, state.nonce, state.number, state.last_used]);
        Some(crate::digest::with_bytes(inner, numbers.flat_map(u64::to_le_bytes).collect()))
    }

    /// Without its sessions, this server would refuse requests that the others apply.
    fn needs_restore(&self) -> bool {
        true
    }

    fn snapshot_header(&mut self) -> Option<Arc<dyn SnapshotHeader>> {
        Some(Arc::new(HeaderAfterTable(self.inner.snapshot_header()?)))
    }

    fn never_blocks(&self) -> bool {
        self.inner.never_blocks()
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        self.inner.configuration_committed(index, configuration);
    }
}

/// The inner state machine's header, which follows the sessions.
struct HeaderAfterTable(Arc<dyn SnapshotHeader>);

impl SnapshotHeader for HeaderAfterTable {
    fn load(&self, snapshot: &mut dyn Read) -> io::Result<()> {
        Table::read(snapshot)?;
        self.0.load(snapshot)
    }

    fn replace(&self, backup: &mut dyn Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        Table::read(backup)?.write(&mut bytes)?;
        bytes.extend(self.0.replace(backup)?);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests;
