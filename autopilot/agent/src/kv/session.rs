//! The tables of sessions and their locks.
//!
//! Each table is the same persistent tree that holds the keys, so a clone is O(1) and a snapshot record is an entry.
//! The tables reuse an entry's `value` and its integer `flags` for their own data.

use std::time::Duration;

use autopilot_node::internals::control::encoding::{DecodeError, Reader, put_bytes};
use bytes::{BufMut, Bytes};

use super::entries::{Entries, Entry};

/// How many sessions may exist at once.
pub(crate) const SESSIONS_MAX: usize = 50_000;
/// Maximum bytes in a session's id or in one of its names.
pub(crate) const TEXT_BYTES_MAX: usize = 256;
/// A lock delay up to this long is skipped: Patroni, a PostgreSQL failover manager, sends it to mean no delay.
const IGNORED_DELAY_MAX: Duration = Duration::from_millis(1);

/// A session owns a client's locks on keys, as in Consul. They are freed when it ends: when it is destroyed, when it is
/// not renewed in time, or when the server that it is bound to dies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Session {
    pub(crate) name: String,
    /// The name of the server that received the request, or the name that the client specified.
    pub(crate) node: String,
    /// The name of the token that created it; empty without one.
    pub(crate) owner: String,
    /// Zero for none.
    pub(crate) ttl: Duration,
    /// How long the keys that it holds cannot be acquired after it has ended.
    pub(crate) lock_delay: Duration,
    /// Whether its keys are deleted when it ends, instead of released.
    pub(crate) delete_keys: bool,
    /// `None` if they would add nothing, or if a member could not read them when the session was created.
    pub(crate) details: Option<Details>,
}

/// The session fields that need [`DETAILS`](super::format::DETAILS).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Details {
    /// The part of the name beyond the length limit of [`Session::name`].
    pub(crate) name_overflow: String,
    /// The TTL as the client wrote it.
    pub(crate) ttl_text: String,
    /// Whether the client asked for Consul's node health check, `serfHealth`.
    pub(crate) has_node_check: bool,
    /// The id of the server whose death ends the session; empty for none.
    pub(crate) server: String,
}

impl Details {
    const VERSION: u8 = 1;
    /// The limit of a request body.
    const TEXT_BYTES_MAX: usize = 64 << 10;

    pub(super) fn put(&self, out: &mut impl BufMut) {
        out.put_u8(Self::VERSION);
        for text in [&self.name_overflow, &self.ttl_text, &self.server] {
            put_bytes(out, text.as_bytes());
        }
        out.put_u8(self.has_node_check.into());
    }

    /// Returns `None` at the end of the input.
    pub(super) fn read(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        match reader.u8() {
            Err(DecodeError::Short) => return Ok(None),
            Ok(Self::VERSION) => {}
            version => return Err(DecodeError::Unknown { what: "session details", value: version? }),
        }
        Ok(Some(Self {
            name_overflow: reader.text("name", Self::TEXT_BYTES_MAX)?,
            ttl_text: reader.text("TTL", Self::TEXT_BYTES_MAX)?,
            server: reader.text("server", Self::TEXT_BYTES_MAX)?,
            has_node_check: reader.flag("node check")?,
        }))
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Session {
    /// Appends the encoded session to `out`, without its details.
    pub(super) fn put(&self, out: &mut impl BufMut) {
        for text in [&self.name, &self.node, &self.owner] {
            put_bytes(out, text.as_bytes());
        }
        out.put_u64_le(nanos(self.ttl));
        out.put_u64_le(nanos(self.lock_delay));
        out.put_u8(self.delete_keys.into());
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            name: reader.text("name", TEXT_BYTES_MAX)?,
            node: reader.text("node", TEXT_BYTES_MAX)?,
            owner: reader.text("owner", TEXT_BYTES_MAX)?,
            ttl: Duration::from_nanos(reader.u64()?),
            lock_delay: Duration::from_nanos(reader.u64()?),
            delete_keys: reader.flag("behavior")?,
            details: None,
        })
    }

    fn read_stored(value: &Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(value.clone());
        let session = Self::read(reader)?;
        Ok(Self { details: Details::read(reader)?, ..session })
    }

    fn from_entry(entry: &Entry) -> Self {
        Self::read_stored(&entry.value).expect("a session is decoded before it is stored")
    }
}

/// The lock state of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lock {
    /// How often the key has been acquired since it was created.
    pub(crate) index: u64,
    /// The holder; empty for none.
    pub(crate) session: String,
}

/// The tags of snapshot records.
const RECORD_INDEX: u8 = 32;
pub(super) const RECORD_SESSION: u8 = 33;
const RECORD_LOCK: u8 = 34;
const RECORD_DELAY: u8 = 35;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    /// The log index of the last change of a session; 0 until the first one is created.
    pub(crate) index: u64,
    /// How many sessions have [`Details`].
    pub(super) with_details: usize,
    /// By id. The value is the encoded session, and the flags are its TTL in nanoseconds.
    by_id: Entries,
    /// By id, the sessions that end when a server fails. The value is that server's id.
    server_bound: Entries,
    /// By key. The value is the holder's id, and the flags are the lock index.
    locks: Entries,
    /// The keys of `locks` that have a holder, as `ID/KEY`.
    held: Entries,
    /// The keys in a lock delay. The flags are its length in nanoseconds.
    delays: Entries,
}

impl Sessions {
    /// Returns a session and the log index of its creation.
    pub(crate) fn get(&self, id: &str) -> Option<(Session, u64)> {
        self.by_id.get(id).map(|entry| (Session::from_entry(entry), entry.create_index))
    }

    pub(crate) fn exists(&self, id: &str) -> bool {
        self.by_id.get(id).is_some()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, Session, u64)> {
        self.by_id.iter().map(|(id, entry)| (id, Session::from_entry(entry), entry.create_index))
    }

    /// Returns the sessions that have a TTL.
    pub(crate) fn ttls(&self) -> impl Iterator<Item = (&str, Duration)> {
        self.by_id
            .iter()
            .filter(|(_, entry)| entry.flags > 0)
            .map(|(id, entry)| (id, Duration::from_nanos(entry.flags)))
    }

    /// Returns the sessions that end when a server fails, each with that server's id.
    pub(crate) fn server_bound(&self) -> impl Iterator<Item = (&str, &str)> {
        self.server_bound.iter().filter_map(|(id, entry)| Some((id, str::from_utf8(&entry.value).ok()?)))
    }

    /// Returns the keys in a lock delay, each with the log index of its start and its length.
    pub(crate) fn delays(&self) -> impl Iterator<Item = (&str, u64, Duration)> {
        self.delays.iter().map(|(key, entry)| (key, entry.create_index, Duration::from_nanos(entry.flags)))
    }

    pub(crate) fn lock(&self, key: &str) -> Lock {
        let lock = |entry: &Entry| Lock {
            index: entry.flags,
            session: String::from_utf8_lossy(&entry.value).into_owned(),
        };
        self.locks.get(key).map(lock).unwrap_or_default()
    }

    pub(super) fn is_delayed(&self, key: &str) -> bool {
        self.delays.get(key).is_some()
    }

    /// Returns false if there are too many sessions, or the id is taken.
    pub(crate) fn create(&mut self, index: u64, id: &str, session: &Session) -> bool {
        if self.by_id.len() >= SESSIONS_MAX || self.exists(id) {
            return false;
        }
        let mut value = Vec::new();
        session.put(&mut value);
        session.details.iter().for_each(|details| details.put(&mut value));
        let value = Bytes::copy_from_slice(&value);
        self.insert(
            id,
            session,
            Entry { value, flags: nanos(session.ttl), create_index: index, modify_index: index },
        );
        self.index = index;
        true
    }

    fn insert(&mut self, id: &str, session: &Session, entry: Entry) {
        if let Some(details) = session.details.as_ref().filter(|details| !details.server.is_empty()) {
            self.server_bound.insert(id, Entry { value: details.server.clone().into(), ..Entry::NONE });
        }
        self.with_details += usize::from(session.details.is_some());
        self.by_id.insert(id, entry);
    }

    /// Removes a session and starts the lock delays. Returns it with the keys that it held.
    pub(super) fn end(&mut self, index: u64, id: &str) -> Option<(Session, Vec<String>)> {
        let (session, _) = self.get(id)?;
        let prefix = format!("{id}/");
        let keys: Vec<String> =
            self.held.with_prefix(&prefix).map(|(held, _)| held[prefix.len()..].to_owned()).collect();
        for key in &keys {
            self.set_lock(key, &Lock { session: String::new(), ..self.lock(key) });
            if session.lock_delay > IGNORED_DELAY_MAX {
                self.delays.insert(
                    key,
                    Entry { flags: nanos(session.lock_delay), create_index: index, ..Entry::NONE },
                );
            }
        }
        self.with_details -= usize::from(session.details.is_some());
        self.by_id.remove(id);
        self.server_bound.remove(id);
        self.index = index;
        Some((session, keys))
    }

    /// Ends the lock delay that began at this log index.
    pub(super) fn end_delay(&mut self, key: &str, start_index: u64) {
        if self.delays.get(key).is_some_and(|delay| delay.create_index == start_index) {
            self.delays.remove(key);
        }
    }

    pub(super) fn set_lock(&mut self, key: &str, lock: &Lock) {
        self.remove_lock(key);
        let value = Bytes::copy_from_slice(lock.session.as_bytes());
        self.locks.insert(key, Entry { value, flags: lock.index, ..Entry::NONE });
        if !lock.session.is_empty() {
            self.held.insert(&format!("{}/{key}", lock.session), Entry::NONE);
        }
    }

    /// Removes the lock of a deleted key, so that the end of the holder's session does not affect a new key of that
    /// name.
    pub(super) fn remove_lock(&mut self, key: &str) {
        if self.locks.get(key).is_some() {
            self.held.remove(&format!("{}/{key}", self.lock(key).session));
            self.locks.remove(key);
        }
    }

    pub(super) fn remove_locks_under(&mut self, prefix: &str) {
        self.locks.clone().with_prefix(prefix).for_each(|(key, _)| self.remove_lock(key));
    }

    /// Passes each snapshot record to `write`. There are none before the first session, so that earlier versions can
    /// read the snapshot.
    pub(super) fn records<E>(
        &self,
        mut write: impl FnMut(u8, &str, &Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.index > 0 {
            write(RECORD_INDEX, "", &Entry { modify_index: self.index, ..Entry::NONE })?;
        }
        for (tag, table) in self.tables() {
            table.iter().try_for_each(|(key, entry)| write(tag, key, entry))?;
        }
        Ok(())
    }

    /// The tables that a snapshot holds, with the tags of their records.
    pub(super) const fn tables(&self) -> [(u8, &Entries); 3] {
        [(RECORD_SESSION, &self.by_id), (RECORD_LOCK, &self.locks), (RECORD_DELAY, &self.delays)]
    }

    pub(super) const fn is_record(tag: u8) -> bool {
        matches!(tag, RECORD_INDEX..=RECORD_DELAY)
    }

    pub(super) fn restore_record(&mut self, tag: u8, key: &str, entry: Entry) -> Result<(), DecodeError> {
        match tag {
            RECORD_INDEX => self.index = entry.modify_index,
            RECORD_SESSION => self.insert(key, &Session::read_stored(&entry.value)?, entry),
            RECORD_LOCK => {
                let session = String::from_utf8(entry.value.to_vec())
                    .map_err(|_| DecodeError::NotUtf8 { what: "session" })?;
                self.set_lock(key, &Lock { index: entry.flags, session });
            }
            _ => self.delays.insert(key, entry),
        }
        Ok(())
    }
}
