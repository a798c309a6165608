//! The replicated state machine: a hash of all applied entries, the values of the commands, and the registers that they
//! write.

use std::sync::Arc;

use raft::core::{Entry, EntryKind, SnapshotMeta};
use raft::{Configuration, EntryId, LogIndex};

use crate::linearizable::Output;
use crate::random::{hash_bytes, hash_number};
use crate::register::{Registers, decode};

/// One server's state machine.
#[derive(Clone, Debug, Default)]
pub struct StateMachine {
    /// The last entry applied.
    pub last_applied: EntryId,
    /// A hash of all applied entries, in order.
    pub hash: u64,
    /// The values of all applied commands, in order. Each command carries a unique number, its value.
    pub values: Vec<u64>,
    /// The registers that commands operate on.
    pub registers: Registers,
    /// The latest applied configuration and its index.
    pub configuration: (LogIndex, Configuration),
    /// The entry id at which a backup was last restored. Zero if none was.
    pub last_restore: EntryId,
    /// An injected corruption of the state, or zero. Snapshots preserve it, and only comparing digests between servers
    /// reveals it.
    pub divergence: u64,
}

/// A stored snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The log position and configuration that it claims to hold.
    pub meta: SnapshotMeta,
    /// The state machine at that position.
    pub state: Arc<StateMachine>,
}

impl StateMachine {
    /// Applies the next entry. For a command, returns the client's response.
    pub fn apply(&mut self, entry: &Entry) -> Option<Output> {
        self.last_applied = entry.id;
        self.hash = hash_number(self.hash, fingerprint(entry));
        match &entry.kind {
            EntryKind::Command => {
                self.values.push(value(entry));
                return decode(&entry.data).map(|(key, action)| self.registers.apply(key, action));
            }
            EntryKind::Configuration(configuration) => {
                self.configuration = (entry.id.index, configuration.clone());
            }
            EntryKind::Noop | EntryKind::Barrier => {}
        }
        None
    }

    /// Encodes the state for a snapshot file. The configuration is stored in the snapshot's metadata instead.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let last = self.last_applied;
        let restored = self.last_restore;
        let header = [last.term.0, last.index.0, restored.term.0, restored.index.0, self.hash];
        let header = header.into_iter().chain([self.values.len() as u64]);
        let registers = self.registers.iter().flat_map(|(key, value)| [u64::from(key), value]);
        let numbers = header
            .chain(self.values.iter().copied())
            .chain(registers)
            .chain((self.divergence != 0).then_some(self.divergence));
        numbers.flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the output of [`StateMachine::encode`]. Returns `None` for malformed input.
    #[must_use]
    pub fn decode(meta: &SnapshotMeta, bytes: &[u8]) -> Option<Self> {
        let (numbers, rest) = bytes.as_chunks::<8>();
        let mut numbers = numbers.iter().map(|bytes| u64::from_le_bytes(*bytes));
        let last = EntryId::new(numbers.next()?, numbers.next()?);
        let restored = EntryId::new(numbers.next()?, numbers.next()?);
        let hash = numbers.next()?;
        let count = usize::try_from(numbers.next()?).ok()?;
        let values: Vec<u64> = numbers.by_ref().take(count).collect();
        let numbers: Vec<u64> = numbers.collect();
        let (pairs, divergence) = numbers.as_chunks::<2>();
        let registers = pairs
            .iter()
            .map(|[key, value]| Some(((*key).try_into().ok()?, *value)))
            .collect::<Option<_>>()?;
        let divergence = divergence.first().copied().unwrap_or(0);
        let is_valid = rest.is_empty() && values.len() == count;

        let configuration = (meta.configuration_index, meta.configuration.clone());
        is_valid.then_some(Self {
            last_applied: last,
            hash,
            values,
            registers,
            configuration,
            last_restore: restored,
            divergence,
        })
    }

    /// The state that results from restoring this one as a backup, with `meta` as the new snapshot's metadata.
    #[must_use]
    pub fn restored_as(&self, meta: &SnapshotMeta) -> Self {
        let (last, restored) = (meta.last, meta.last);
        let hash = hash_number(hash_number(self.hash, last.term.0), last.index.0 ^ 0xbac_0000);
        let configuration = (meta.configuration_index, meta.configuration.clone());
        Self { last_applied: last, hash, configuration, last_restore: restored, ..self.clone() }
    }

    /// Takes a snapshot of the current state.
    #[must_use]
    pub fn snapshot(&self, mut meta: SnapshotMeta) -> Snapshot {
        let numbers =
            6 + self.values.len() + 2 * self.registers.iter().count() + usize::from(self.divergence != 0);
        meta.size = 8 * numbers as u64;
        Snapshot { meta, state: Arc::new(self.clone()) }
    }
}

/// The unique value in the first eight bytes of a command.
#[must_use]
pub fn value(entry: &Entry) -> u64 {
    entry.data.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// A hash of the whole entry.
#[must_use]
pub fn fingerprint(entry: &Entry) -> u64 {
    let hash = hash_number(entry.id.term.0, entry.id.index.0);
    let hash = hash_bytes(hash, &entry.data);
    match &entry.kind {
        EntryKind::Command => hash_number(hash, 1),
        EntryKind::Noop => hash_number(hash, 2),
        EntryKind::Barrier => hash_number(hash, 3),
        EntryKind::Configuration(configuration) => {
            let servers = configuration.servers().iter().chain(configuration.outgoing());
            let hash = hash_number(hash, configuration.servers().len() as u64);
            servers.fold(hash, |hash, server| {
                let hash = hash_bytes(
                    hash_bytes(hash, server.id.as_str().as_bytes()),
                    server.address.as_str().as_bytes(),
                );
                hash_number(hash, server.suffrage as u64 + 4)
            })
        }
    }
}
