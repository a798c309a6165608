//! Atomic transactions on keys.
//!
//! A transaction is one command, and its reads run at its position in the log. A read-only transaction therefore
//! depends on neither a lease nor a round of heartbeats. Each operation sees the effects of the previous ones.

use autopilot_node::internals::control::encoding::{DecodeError, Outcome, Reader, put_bytes, put_cas};
use bytes::{BufMut, Bytes, BytesMut};

use super::entries::Entry;
use super::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// Maximum operations in one transaction (as in Consul).
pub const OPERATIONS_MAX: usize = 128;
/// Maximum bytes that one transaction may read. Every server builds the response, even if no client waits for it.
pub const RESULT_BYTES_MAX: usize = 2 << 20;
/// Bytes charged per result in addition to its key and value.
pub(super) const RESULT_OVERHEAD: usize = 64;
/// Maximum bytes in a failure message: a sentence and a key, whose bytes may each escape to six, such as `\u{7f}`.
const TEXT_BYTES_MAX: usize = 6 * KEY_BYTES_MAX + 256;

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Store a value.
    Set {
        /// The key to write.
        key: String,
        /// The value that replaces any current one.
        value: Bytes,
        /// An opaque number set by the client.
        flags: u64,
        /// Check-and-set: the required modify index, or 0 if the key must not exist.
        cas: Option<u64>,
    },
    /// Remove one key.
    Delete {
        /// The key to remove.
        key: String,
        /// Fails if the key was last changed at another index.
        cas: Option<u64>,
    },
    /// Remove all keys that start with a prefix.
    DeleteTree {
        /// The prefix; empty removes everything.
        prefix: String,
    },
    /// Read one key.
    Get {
        /// The key to read.
        key: String,
        /// Whether the operation fails if the key does not exist.
        required: bool,
    },
    /// Read all keys that start with a prefix.
    GetTree {
        /// The prefix; empty reads everything.
        prefix: String,
    },
    /// Fails unless the key was last changed at an index.
    CheckIndex {
        /// The key whose modify index is compared.
        key: String,
        /// The required modify index.
        index: u64,
    },
    /// Fails if the key exists.
    CheckNotExists {
        /// The key that must not exist.
        key: String,
    },
}

impl Operation {
    pub(super) fn key(&self) -> &str {
        match self {
            Self::Set { key, .. }
            | Self::Delete { key, .. }
            | Self::DeleteTree { prefix: key }
            | Self::Get { key, .. }
            | Self::GetTree { prefix: key }
            | Self::CheckIndex { key, .. }
            | Self::CheckNotExists { key } => key,
        }
    }

    /// Returns the total size of its key and value.
    pub(super) fn payload(&self) -> usize {
        self.key().len() + if let Self::Set { value, .. } = self { value.len() } else { 0 }
    }
}

/// The result of an operation: the entry that it read or wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The key under which the entry is stored.
    pub key: String,
    /// The entry. The value is omitted unless it was read; all fields are zero if a read found nothing.
    pub entry: Entry,
}

/// A failed operation, which rolled back its transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The zero-based position of the operation.
    pub operation: usize,
    /// The error message.
    pub why: String,
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// All operations were applied.
    Done(Vec<Found>),
    /// Nothing was changed. The list is empty if the responses to one batch of log entries exceeded their size limit.
    RolledBack(Vec<Failure>),
    /// All operations were applied, but the results were dropped because that size limit was exceeded.
    #[doc(alias = "applied without response")]
    DoneWithoutAnswer,
    /// This version cannot decode the command, so it was not replicated and nothing was changed; or the response comes
    /// from another version.
    Unknown,
}

const SET: u8 = 1;
const DELETE: u8 = 2;
const DELETE_TREE: u8 = 3;
const GET: u8 = 4;
const GET_TREE: u8 = 5;
const CHECK_INDEX: u8 = 6;
const CHECK_NOT_EXISTS: u8 = 7;

/// Response tags, distinct from those of [`Outcome`].
const DONE: u8 = 3;
const ROLLED_BACK: u8 = 4;
const DONE_WITHOUT_RESULTS: u8 = 5;

pub(super) fn put_operations(out: &mut BytesMut, operations: &[Operation]) {
    out.put_u32_le(u32::try_from(operations.len()).expect("a transaction is limited"));
    for operation in operations {
        put_operation(out, operation);
    }
}

pub(super) fn put_operation(out: &mut BytesMut, operation: &Operation) {
    match operation {
        Operation::Set { key, value, flags, cas } => {
            out.put_u8(SET);
            put_bytes(out, key.as_bytes());
            put_bytes(out, value);
            out.put_u64_le(*flags);
            put_cas(out, *cas);
        }
        Operation::Delete { key, cas } => {
            out.put_u8(DELETE);
            put_bytes(out, key.as_bytes());
            put_cas(out, *cas);
        }
        Operation::DeleteTree { prefix } => {
            out.put_u8(DELETE_TREE);
            put_bytes(out, prefix.as_bytes());
        }
        Operation::Get { key, required } => {
            out.put_u8(GET);
            put_bytes(out, key.as_bytes());
            out.put_u8(u8::from(*required));
        }
        Operation::GetTree { prefix } => {
            out.put_u8(GET_TREE);
            put_bytes(out, prefix.as_bytes());
        }
        Operation::CheckIndex { key, index } => {
            out.put_u8(CHECK_INDEX);
            put_bytes(out, key.as_bytes());
            out.put_u64_le(*index);
        }
        Operation::CheckNotExists { key } => {
            out.put_u8(CHECK_NOT_EXISTS);
            put_bytes(out, key.as_bytes());
        }
    }
}

pub(super) fn operations(reader: &mut Reader) -> Result<Vec<Operation>, DecodeError> {
    let count = reader.count("operations", OPERATIONS_MAX)?;
    (0..count).map(|_| operation(reader)).collect()
}

pub(super) fn operation(reader: &mut Reader) -> Result<Operation, DecodeError> {
    let tag = reader.u8()?;
    Ok(match tag {
        SET => Operation::Set {
            key: reader.text("key", KEY_BYTES_MAX)?,
            value: reader.bytes("value", VALUE_BYTES_MAX)?,
            flags: reader.u64()?,
            cas: reader.cas()?,
        },
        DELETE => Operation::Delete { key: reader.text("key", KEY_BYTES_MAX)?, cas: reader.cas()? },
        DELETE_TREE => Operation::DeleteTree { prefix: reader.text("prefix", KEY_BYTES_MAX)? },
        GET => Operation::Get { key: reader.text("key", KEY_BYTES_MAX)?, required: reader.flag("required")? },
        GET_TREE => Operation::GetTree { prefix: reader.text("prefix", KEY_BYTES_MAX)? },
        CHECK_INDEX => {
            Operation::CheckIndex { key: reader.text("key", KEY_BYTES_MAX)?, index: reader.u64()? }
        }
        CHECK_NOT_EXISTS => Operation::CheckNotExists { key: reader.text("key", KEY_BYTES_MAX)? },
        value => return Err(DecodeError::Unknown { what: "operation", value }),
    })
}

impl TransactionOutcome {
    /// Drops the results and failure messages.
    pub(super) fn without_results(self) -> Self {
        match self {
            Self::Done(_) => Self::DoneWithoutAnswer,
            Self::RolledBack(_) => Self::RolledBack(Vec::new()),
            Self::DoneWithoutAnswer | Self::Unknown => self,
        }
    }

    /// Encodes the response.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        let count = |length: usize| u32::try_from(length).expect("responses are limited");
        match self {
            Self::Done(found) => {
                out.put_u8(DONE);
                out.put_u32_le(count(found.len()));
                for Found { key, entry } in found {
                    put_bytes(&mut out, key.as_bytes());
                    put_bytes(&mut out, &entry.value);
                    out.put_u64_le(entry.flags);
                    out.put_u64_le(entry.create_index);
                    out.put_u64_le(entry.modify_index);
                }
            }
            Self::RolledBack(failures) => {
                out.put_u8(ROLLED_BACK);
                out.put_u32_le(count(failures.len()));
                for Failure { operation, why } in failures {
                    out.put_u32_le(count(*operation));
                    put_bytes(&mut out, why.as_bytes());
                }
            }
            Self::DoneWithoutAnswer => out.put_u8(DONE_WITHOUT_RESULTS),
            Self::Unknown => return Outcome::Unknown.encode(),
        }
        out.freeze()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// The bytes are not exactly one valid response.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes.clone());
        let outcome = match reader.u8()? {
            DONE => {
                let count = reader.count("results", RESULT_BYTES_MAX / RESULT_OVERHEAD)?;
                Self::Done((0..count).map(|_| found(&mut reader)).collect::<Result<_, _>>()?)
            }
            ROLLED_BACK => {
                let count = reader.count("failures", OPERATIONS_MAX)?;
                Self::RolledBack((0..count).map(|_| failure(&mut reader)).collect::<Result<_, _>>()?)
            }
            DONE_WITHOUT_RESULTS => Self::DoneWithoutAnswer,
            _ => return Ok(Self::Unknown),
        };
        reader.finish()?;
        Ok(outcome)
    }
}

fn found(reader: &mut Reader) -> Result<Found, DecodeError> {
    Ok(Found {
        key: reader.text("key", KEY_BYTES_MAX)?,
        entry: Entry {
            value: reader.bytes("value", VALUE_BYTES_MAX)?,
            flags: reader.u64()?,
            create_index: reader.u64()?,
            modify_index: reader.u64()?,
        },
    })
}

fn failure(reader: &mut Reader) -> Result<Failure, DecodeError> {
    let operation = reader.u32()? as usize;
    Ok(Failure { operation, why: reader.text("failure", TEXT_BYTES_MAX)? })
}

#[cfg(test)]
mod tests {
    use raft::EntryId;
    use raft::StateMachine;
    use raft::core::EntryKind;

    use super::*;
    use crate::kv::{Command, KvMachine, KvStore};

    struct Fixture {
        machine: KvMachine,
        store: KvStore,
        index: u64,
    }

    impl Fixture {
        fn new() -> Self {
            let (machine, store) = KvMachine::new();
            Self { machine, store, index: 0 }
        }

        fn entry(&mut self, operations: &[Operation]) -> raft::core::Entry {
            self.index += 1;
            let data = Command::Transaction(operations.to_vec()).encode();
            raft::core::Entry::new(EntryId::new(1, self.index), EntryKind::Command, data)
        }

        fn run(&mut self, operations: &[Operation]) -> TransactionOutcome {
            let entry = self.entry(operations);
            TransactionOutcome::decode(&self.machine.apply(&[entry])[0]).expect("a response")
        }

        fn value(&self, key: &str) -> Option<Bytes> {
            self.store.get(key).value.map(|entry| entry.value)
        }
    }

    fn set(key: &str, value: &'static str, cas: Option<u64>) -> Operation {
        Operation::Set { key: key.into(), value: value.into(), flags: 7, cas }
    }

    fn get(key: &str) -> Operation {
        Operation::Get { key: key.into(), required: true }
    }

    fn get_or_empty(key: &str) -> Operation {
        Operation::Get { key: key.into(), required: false }
    }

    fn delete(key: &str, cas: Option<u64>) -> Operation {
        Operation::Delete { key: key.into(), cas }
    }

    fn done(outcome: TransactionOutcome) -> Vec<(String, Bytes, u64)> {
        let TransactionOutcome::Done(found) = outcome else { panic!("{outcome:?}") };
        found.into_iter().map(|f| (f.key, f.entry.value, f.entry.modify_index)).collect()
    }

    fn failed_at(outcome: TransactionOutcome) -> Vec<usize> {
        let TransactionOutcome::RolledBack(failures) = outcome else { panic!("{outcome:?}") };
        failures.iter().map(|failure| failure.operation).collect()
    }

    #[test]
    fn small_value_does_not_retain_the_command_buffer() {
        let mut fixture = Fixture::new();
        let large = |key: &str| Operation::Set {
            key: key.into(),
            value: vec![7; 100_000].into(),
            flags: 0,
            cas: None,
        };
        let command = fixture.entry(&[set("small", "1", None), large("large")]);
        fixture.machine.apply(std::slice::from_ref(&command));
        assert!(!command.data.is_unique(), "the large value shares the buffer");
        let next = fixture.entry(&[Operation::Delete { key: "large".into(), cas: None }]);
        fixture.machine.apply(&[next]);
        assert!(command.data.is_unique());
        assert_eq!(fixture.value("small"), Some("1".into()));
    }

    #[test]
    fn operations_see_earlier_operations() {
        let mut fixture = Fixture::new();
        let found = done(fixture.run(&[
            get_or_empty("a"),
            set("a", "1", None),
            get("a"),
            set("a", "2", Some(1)),
            get("a"),
            delete("a", None),
            get_or_empty("a"),
            set("a", "3", Some(0)),
        ]));
        let result = |value: &'static str, index| ("a".to_owned(), Bytes::from(value), index);
        // A write returns its index but not its value.
        let expected = [
            result("", 0),
            result("", 1),
            result("1", 1),
            result("", 1),
            result("2", 1),
            result("", 0),
            result("", 1),
        ];
        assert_eq!(found, expected);
        assert_eq!(fixture.value("a").as_deref(), Some(&b"3"[..]));
        assert_eq!(fixture.store.get("a").value.expect("the key exists").flags, 7);
    }

    #[test]
    fn failure_rolls_back_and_reports_every_error() {
        let mut fixture = Fixture::new();
        fixture.run(&[set("a", "1", None), set("t/x", "1", None), set("t/y", "1", None)]);
        let before = fixture.store.list("");
        let mut changed = fixture.store.watch();
        changed.borrow_and_update();
        let outcome = fixture.run(&[
            set("a", "2", None),
            delete("a", None),
            set("a", "3", None),
            set("new", "1", None),
            Operation::DeleteTree { prefix: "t/".into() },
            set("t/y", "2", None),
            get("missing"),
            set("a", "no", Some(1)),
        ]);
        assert_eq!(failed_at(outcome), [6, 7]);
        assert_eq!(fixture.store.list(""), before, "entries and index are unchanged");
        assert!(!changed.has_changed().expect("the sender is alive"), "watchers are not woken");
    }

    #[test]
    fn each_condition_commits_or_rolls_back() {
        let check_index = |key: &str, index| Operation::CheckIndex { key: key.into(), index };
        let absent = |key: &str| Operation::CheckNotExists { key: key.into() };
        for (operation, should_commit) in [
            (set("a", "2", Some(1)), true),
            (set("a", "2", Some(0)), false),
            (set("a", "2", Some(9)), false),
            (set("new", "2", Some(0)), true),
            (set("new", "2", Some(1)), false),
            (delete("a", Some(1)), true),
            (delete("a", Some(0)), false),
            (delete("a", Some(9)), false),
            (delete("new", Some(1)), true),
            (check_index("a", 1), true),
            (check_index("a", 2), false),
            (check_index("new", 0), false),
            (absent("new"), true),
            (absent("a"), false),
            (get("a"), true),
            (get("new"), false),
            (get_or_empty("new"), true),
        ] {
            let mut fixture = Fixture::new();
            fixture.run(&[set("a", "1", None)]);
            let outcome = fixture.run(&[set("mark", "1", None), operation.clone()]);
            assert_eq!(
                matches!(outcome, TransactionOutcome::Done(_)),
                should_commit,
                "{operation:?}: {outcome:?}"
            );
            assert_eq!(fixture.value("mark").is_some(), should_commit, "{operation:?}");
        }
    }

    #[test]
    fn longest_failure_message_round_trips() {
        for character in ["\\", "\u{7f}", "\u{80}", "\u{200b}", "\u{e0001}"] {
            let key = character.repeat(KEY_BYTES_MAX / character.len());
            let wrong = Operation::CheckIndex { key: key.clone(), index: u64::MAX };
            let mut fixture = Fixture::new();
            fixture.run(&[set(&key, "1", None)]);
            assert_eq!(failed_at(fixture.run(&[wrong, set(&key, "2", Some(9))])), [0, 1], "{character:?}");
        }
    }

    #[test]
    fn tree_operations_cover_the_whole_prefix() {
        let mut fixture = Fixture::new();
        fixture.run(&[set("t/x", "1", None), set("t/y", "2", None), set("u", "3", None)]);
        let tree = Operation::GetTree { prefix: "t/".into() };
        let found = done(fixture.run(&[tree.clone(), Operation::DeleteTree { prefix: "t/".into() }, tree]));
        let keys: Vec<_> = found.iter().map(|(key, ..)| key.as_str()).collect();
        assert_eq!(keys, ["t/x", "t/y"]);
        assert_eq!(fixture.store.keys("", None).value, ["u"]);
        assert_eq!(fixture.store.list("").index, 2);
    }

    #[test]
    fn result_size_is_limited_per_transaction_and_batch() {
        let mut fixture = Fixture::new();
        let value = Bytes::from(vec![7; VALUE_BYTES_MAX]);
        for name in ["t/1", "t/2", "t/3", "t/4"] {
            let large = Operation::Set { key: name.into(), value: value.clone(), flags: 0, cas: None };
            done(fixture.run(&[large]));
        }
        let tree = Operation::GetTree { prefix: "t/".into() };
        assert_eq!(failed_at(fixture.run(&[set("a", "1", None), tree])), [1], "four values exceed the limit");
        assert_eq!(fixture.value("a"), None);
        let three = [set("a", "1", None), get("t/1"), get("t/2"), get("t/3")];
        assert_eq!(done(fixture.run(&three)).len(), 4);

        // As after a restart, when the whole log is applied in one batch.
        let changed = [&[set("a", "2", None)], &three[1..]].concat();
        let mut entries: Vec<_> =
            [&changed[..], &three].repeat(50).into_iter().map(|run| fixture.entry(run)).collect();
        let done_at = fixture.index;
        entries.push(fixture.entry(&[set("a", "2", Some(0)), get("t/1"), get("t/2"), get("t/3")]));
        let responses = fixture.machine.apply(&entries);
        let bytes: usize = responses.iter().map(Bytes::len).sum();
        assert!(bytes <= crate::kv::store::RESPONSES_BYTES_MAX + 8 * responses.len(), "{bytes}");
        let outcome_at = |at: usize| TransactionOutcome::decode(&responses[at]).expect("a response");
        assert_eq!(outcome_at(99), TransactionOutcome::DoneWithoutAnswer);
        assert_eq!(fixture.store.get("a").index, done_at, "the transaction was still applied");
        assert!(matches!(outcome_at(100), TransactionOutcome::RolledBack(_)), "{:?}", outcome_at(100));
    }

    #[test]
    fn operations_and_responses_round_trip() {
        let operations = vec![
            set("ü", "v", Some(3)),
            delete("a", None),
            Operation::DeleteTree { prefix: String::new() },
            get("a"),
            get_or_empty("a"),
            Operation::GetTree { prefix: "a/".into() },
            Operation::CheckIndex { key: "a".into(), index: 9 },
            Operation::CheckNotExists { key: "a".into() },
        ];
        let command = Command::Transaction(operations);
        let bytes = command.encode();
        assert_eq!(Command::decode(&bytes), Ok(command));
        for length in 0..bytes.len() {
            assert!(Command::decode(&bytes.slice(..length)).is_err(), "truncated to {length}");
        }
        autopilot_node::testing::fuzz::run(&[bytes.to_vec()], |bytes| {
            if let Ok(command) = Command::decode(&Bytes::copy_from_slice(bytes)) {
                assert_eq!(Command::decode(&command.encode()), Ok(command));
            }
        });
        let many = Command::Transaction(vec![get("a"); OPERATIONS_MAX + 1]).encode();
        let result = Command::decode(&many);
        assert!(matches!(result, Err(DecodeError::TooLong { what: "operations", .. })), "{result:?}");

        let entry = Entry { value: "v".into(), flags: 1, create_index: 2, modify_index: 3 };
        for outcome in [
            TransactionOutcome::Done(vec![Found { key: "a".into(), entry }]),
            TransactionOutcome::RolledBack(vec![Failure { operation: 5, why: "because".into() }]),
            TransactionOutcome::DoneWithoutAnswer,
            TransactionOutcome::Unknown,
        ] {
            let bytes = outcome.encode();
            assert_eq!(TransactionOutcome::decode(&bytes), Ok(outcome.clone()));
            autopilot_node::testing::fuzz::run(&[bytes.to_vec()], |bytes| {
                drop(TransactionOutcome::decode(&Bytes::copy_from_slice(bytes)));
            });
            for length in 0..bytes.len() {
                assert_ne!(TransactionOutcome::decode(&bytes.slice(..length)), Ok(outcome.clone()));
            }
        }
    }
}
