//! The state machine and the shared view that serves reads.
//!
//! Raft drives [`KvMachine`], the only writer; [`KvStore`] is the cloneable reader. The machine updates a private state
//! and then publishes a cheap clone of it. The lock is therefore held for at most one lookup, and never across an
//! await.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use autopilot_node::internals::control::KeptLedger;
use autopilot_node::internals::control::{ControlState, ControlStore, StagedBackup, StateError};
pub use autopilot_operator::settings::Versioned;
use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};
use raft::core::EntryKind;
use raft::{Digester, EntryId, SnapshotWriter, StateMachine};
use tokio::sync::watch;

use super::command::{AutopilotSettings, Command, DecodeError};
use super::entries::Entries;
pub use super::entries::Entry;
use super::format::{self, SHORT_KEY_BYTES_MAX};
use super::session::{Lock, Sessions};
use super::session_command::{SessionCommand, TxnOp};
use super::snapshot;
use super::state::State;
use super::transaction::{Operation, RESULT_BYTES_MAX, RESULT_OVERHEAD};
use super::view::View;
use super::watches::{Subscription, Topic, Watches};

/// Maximum total bytes of the responses to one batch of commands. All are built before the first is delivered.
pub(super) const RESPONSES_BYTES_MAX: usize = 64 << 20;
/// A restore drops a larger state before it loads the new one, so that memory never holds both.
const KEPT_DURING_RESTORE_BYTES: usize = 8 << 20;
const KEYS_LOST: &str = "this server has no state, because it failed to restore a snapshot";

/// A read result with its index for blocking queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading<T> {
    /// What was read.
    pub value: T,
    /// The value reflects every change up to this index. Never 0.
    pub index: u64,
}

/// Reads the replicated state of this server. Cheap to clone.
///
/// A read of keys blocks while a snapshot replaces a large state. If that fails, the server stops and has no keys.
#[derive(Clone, Debug)]
pub struct KvStore {
    published: Arc<RwLock<State>>,
    /// Locked while a restore has dropped the old keys, and false if that restore has failed.
    has_keys: Arc<RwLock<bool>>,
    restore_count: Arc<AtomicU64>,
    watches: Arc<Watches>,
    changed: watch::Receiver<u64>,
    sessions_changed: watch::Receiver<u64>,
}

impl KvStore {
    fn with_keys(&self) -> RwLockReadGuard<'_, State> {
        let _no_restore = self.has_keys.read();
        self.published.read()
    }

    /// Waits until a read of keys would not block.
    pub(crate) async fn wait_for_restore(&self) {
        while self.has_keys.is_locked_exclusive() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Fails if the preceding read has found no keys because of a failed restore.
    pub(crate) fn check_keys(&self) -> Result<(), &'static str> {
        self.has_keys.read().then_some(()).ok_or(KEYS_LOST)
    }

    /// Whether a release that cannot read [`format::DETAILS`] would stop on this state.
    pub(crate) fn has_format_marker(&self) -> bool {
        self.published.read().has_format_marker
    }

    /// Returns the response to an encoded command on keys or sessions, if it would change none of them.
    pub(crate) fn dry_run(&self, command: Bytes) -> Option<Bytes> {
        let mut state = self.with_keys().clone();
        let before = (state.kv_index, state.sessions.index);
        let mut budget = RESPONSES_BYTES_MAX;
        let entry = raft::core::Entry::new(EntryId::new(0, u64::MAX), EntryKind::Command, command);
        apply_one(&mut state, &entry, &mut budget)
            .ok()
            .filter(|_| (state.kv_index, state.sessions.index) == before)
    }

    /// Estimates the size of a transaction's results from the current keys.
    pub(crate) fn result_bytes(&self, ops: &[TxnOp]) -> usize {
        let entries = self.published.read().entries.clone();
        let found = ops.iter().flat_map(|op| {
            let (prefix, count) = match op {
                TxnOp::Kv(Operation::Get { key, .. }) => {
                    (key.as_str(), usize::from(entries.get(key).is_some()))
                }
                TxnOp::Kv(Operation::GetTree { prefix }) => (prefix.as_str(), usize::MAX),
                _ => ("", 0),
            };
            entries.with_prefix(prefix).take(count)
        });
        let sizes = found.map(|(key, entry)| key.len() + entry.value.len() + RESULT_OVERHEAD);
        sizes.take(RESULT_BYTES_MAX / RESULT_OVERHEAD).sum::<usize>().min(RESULT_BYTES_MAX)
    }

    /// Whether the sizes of a topic's keys add up to more than `limit`. `size` gets a key and the length of its value.
    pub(crate) fn exceeds(&self, topic: &Topic, limit: usize, size: impl Fn(&str, usize) -> usize) -> bool {
        let prefix = match topic {
            Topic::Key(key) => {
                return self
                    .published
                    .read()
                    .entries
                    .get(key)
                    .is_some_and(|it| size(key, it.value.len()) > limit);
            }
            Topic::Prefix(prefix) => prefix,
            Topic::Sessions => return false,
        };
        let (entries, mut total) = (self.published.read().entries.clone(), 0);
        entries.with_prefix(prefix).any(|(key, entry)| {
            total += size(key, entry.value.len());
            total > limit
        })
    }

    /// Returns one key. The index is its modify index or, if it is absent, an index no lower than that of its deletion.
    #[must_use]
    pub fn get(&self, key: &str) -> Reading<Option<Entry>> {
        self.get_with_lock(key).0
    }

    pub(crate) fn get_with_lock(&self, key: &str) -> (Reading<Option<Entry>>, Lock) {
        let state = self.with_keys();
        let value = state.entries.get(key).cloned();
        let index = value.as_ref().map_or_else(|| state.deletions.key_index(key), |entry| entry.modify_index);
        (Reading { value, index: index.max(1) }, state.sessions.lock(key))
    }

    /// Returns a point-in-time view of the sessions.
    pub(crate) fn sessions(&self) -> Sessions {
        self.published.read().sessions.clone()
    }

    /// Watches the index of the last change to any session.
    pub(crate) fn watch_sessions(&self) -> watch::Receiver<u64> {
        self.sessions_changed.clone()
    }

    pub(crate) fn subscribe(&self, topic: &Topic) -> Subscription<'_> {
        self.watches.subscribe(topic)
    }

    /// Like [`KvStore::index_of`], but `None` during a restore.
    pub(crate) fn try_index_of(&self, topic: &Topic) -> Option<u64> {
        (!self.has_keys.is_locked_exclusive()).then(|| self.index_of(topic))
    }

    pub(crate) fn index_of(&self, topic: &Topic) -> u64 {
        match topic {
            Topic::Key(key) => self.get(key).index,
            Topic::Prefix(prefix) => self.index_below(prefix),
            Topic::Sessions => self.published.read().sessions.index.max(1),
        }
    }

    /// Returns the blocking-query index of a prefix: the index of the last change to any key under it.
    #[must_use]
    pub fn index_below(&self, prefix: &str) -> u64 {
        self.with_keys().prefix_index(prefix)
    }

    /// Returns a point-in-time view of a prefix, which can be iterated without a lock.
    pub(crate) fn view(&self, prefix: &str) -> Reading<View> {
        let state = self.with_keys();
        Reading {
            value: View::new(state.entries.clone(), state.sessions.clone(), prefix),
            index: state.prefix_index(prefix),
        }
    }

    /// All keys with a prefix, in order.
    #[must_use]
    pub fn list(&self, prefix: &str) -> Reading<Vec<(String, Entry)>> {
        let Reading { value: mut view, index } = self.view(prefix);
        let mut value = Vec::new();
        view.entries(|key, entry| {
            value.push((key.to_owned(), entry.clone()));
            true
        });
        Reading { value, index }
    }

    /// Returns the key names with a prefix, in order. With a separator, each name is truncated after the first
    /// separator that follows the prefix, and duplicates are removed.
    #[must_use]
    pub fn keys(&self, prefix: &str, separator: Option<&str>) -> Reading<Vec<String>> {
        let Reading { value: mut view, index } = self.view(prefix);
        let mut names = Vec::new();
        view.names(separator, |name| {
            names.push(name.to_owned());
            true
        });
        Reading { value: names, index }
    }

    /// Returns the autopilot configuration; `None` until the first leader has stored it.
    #[must_use]
    pub fn autopilot(&self) -> Option<Versioned<AutopilotSettings>> {
        self.published.read().control.autopilot.as_deref().cloned()
    }

    /// Returns the ledger that the last leader stored.
    #[must_use]
    pub fn ledger(&self) -> Option<KeptLedger> {
        self.published.read().control.ledger.clone()
    }

    /// Returns the generation of a server that an operator last removed, if any.
    #[must_use]
    pub fn removed_generation(&self, id: &str) -> Option<u64> {
        self.published.read().control.kept_out.get(id).copied()
    }

    /// Returns whether a server is barred from rejoining the cluster, because an operator removed this generation of it
    /// or a later one.
    #[must_use]
    pub fn is_kept_out(&self, id: &str, generation: u64) -> bool {
        self.published.read().control.kept_out.get(id).is_some_and(|removed| generation <= *removed)
    }

    /// Returns the number of snapshot restores. Indexes may decrease across a restore.
    pub(crate) fn restore_count(&self) -> u64 {
        self.restore_count.load(Ordering::Acquire)
    }

    /// Watches the index of the last change to any key.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }
}

impl ControlStore for KvStore {
    fn control(&self) -> ControlState {
        self.published.read().control.clone()
    }

    fn format_in_use(&self) -> u32 {
        self.published.read().format()
    }

    fn oldest_release(&self) -> Option<&'static str> {
        Some(format::oldest_release(self.format_in_use()))
    }

    fn snapshot_bytes(&self) -> Option<u64> {
        let _present = self.has_keys.try_read().filter(|has_keys| **has_keys)?;
        Some(snapshot::size(&self.published.read()))
    }

    fn stage_backup(
        &self,
        snapshot: &mut dyn Read,
        out: &mut dyn io::Write,
    ) -> Result<StagedBackup, StateError> {
        super::backup::stage(snapshot, out)
    }
}

/// The state machine that Raft drives.
#[derive(Debug)]
pub struct KvMachine {
    state: State,
    published: Arc<RwLock<State>>,
    has_keys: Arc<RwLock<bool>>,
    restore_count: Arc<AtomicU64>,
    watches: Arc<Watches>,
    changed: watch::Sender<u64>,
    sessions_changed: watch::Sender<u64>,
}

impl KvMachine {
    /// An empty state, and the handle to read it.
    #[must_use]
    pub fn new() -> (Self, KvStore) {
        let published = Arc::new(RwLock::new(State::default()));
        let (sender, changed) = watch::channel(0);
        let (sessions_sender, sessions_changed) = watch::channel(0);
        let restore_count = Arc::default();
        let has_keys = Arc::new(RwLock::new(true));
        let store = KvStore {
            published: Arc::clone(&published),
            has_keys: Arc::clone(&has_keys),
            restore_count: Arc::clone(&restore_count),
            watches: Arc::default(),
            changed,
            sessions_changed,
        };
        (
            Self {
                state: State::default(),
                published,
                has_keys,
                restore_count,
                watches: Arc::clone(&store.watches),
                changed: sender,
                sessions_changed: sessions_sender,
            },
            store,
        )
    }

    /// Publishes the current state to readers, and returns the previous one. That is dropped outside the lock, because it
    /// may be the last reference to a lot of deleted data.
    fn publish(&self) -> State {
        let before = std::mem::replace(&mut *self.published.write(), self.state.clone());
        for (sender, index) in
            [(&self.changed, self.state.kv_index), (&self.sessions_changed, self.state.sessions.index)]
        {
            sender.send_if_modified(|current| std::mem::replace(current, index) != index);
        }
        before
    }
}

fn apply_one(state: &mut State, entry: &raft::core::Entry, budget: &mut usize) -> Result<Bytes, DecodeError> {
    let data = &entry.data;
    if SessionCommand::matches(data) {
        let command = SessionCommand::decode(data)?.with_extensions(&entry.extensions)?;
        state.has_format_marker |= command.longest_key() > SHORT_KEY_BYTES_MAX;
        return Ok(state.apply_session(entry.id, command, data.len(), budget));
    }
    let (command, policy) = Command::decode_with_policy(data)?;
    state.has_format_marker |= command.longest_key() > SHORT_KEY_BYTES_MAX;
    Ok(state.apply(entry.id.index.0, (command, policy), data.len(), budget))
}

impl StateMachine for KvMachine {
    /// # Panics
    /// If this version cannot decode a command, or a failed restore has left no state.
    fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<Bytes> {
        assert!(*self.has_keys.read(), "{KEYS_LOST}");
        let mut budget = RESPONSES_BYTES_MAX;
        let responses = commands
            .iter()
            .map(|entry| match apply_one(&mut self.state, entry, &mut budget) {
                Ok(response) => response,
                // Skipping the command would make this state diverge permanently, and a snapshot would hide the gap.
                // The server stops participating until it is upgraded.
                Err(error) => panic!(
                    "the command at index {} in the log is unknown to this version ({error}); upgrade this server",
                    entry.id.index
                ),
            })
            .collect();
        let before = self.publish();
        self.watches.wake_changed(&before, &self.state);
        responses
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = self.has_keys.read().then(|| self.state.clone());
        Box::new(move |out| snapshot::write(state.ok_or_else(|| io::Error::other(KEYS_LOST))?, out))
    }

    fn digest(&self) -> Option<Digester> {
        Some(raft::digest::of_snapshot(self.snapshot()))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.watches.begin_restore();
        let is_exclusive = self.state.entries.bytes() > KEPT_DURING_RESTORE_BYTES || !*self.has_keys.read();
        let mut has_keys = is_exclusive.then(|| self.has_keys.write());
        if let Some(has_keys) = &mut has_keys {
            **has_keys = false;
            self.state.entries = Entries::default();
            self.publish();
        }
        self.state = snapshot::read(state)?;
        self.publish();
        if let Some(mut has_keys) = has_keys {
            *has_keys = true;
        }
        self.restore_count.fetch_add(1, Ordering::Release);
        self.watches.end_restore();
        // The indexes may be the same as before.
        self.changed.send_modify(|_| {});
        self.sessions_changed.send_modify(|_| {});
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft::EntryId;
    use raft::core::EntryKind;

    use super::super::command::{LedgerVersion, Outcome};
    use super::super::testing::{put, run, snapshot_bytes};
    use super::*;
    use autopilot_node::internals::control::KEPT_OUT_MAX;

    #[test]
    fn update_keeps_create_index_and_advances_modify_index() {
        let (mut machine, store) = KvMachine::new();
        run(&mut machine, 5, &put("a", "1", None));
        run(&mut machine, 9, &put("a", "2", None));
        let reading = store.get("a");
        let entry = reading.value.expect("the key exists");
        assert_eq!((entry.create_index, entry.modify_index, reading.index), (5, 9, 9));
        assert_eq!(entry.value, "2");
    }

    #[test]
    fn check_and_set_guards_puts_and_deletes() {
        let (mut machine, store) = KvMachine::new();
        assert_eq!(run(&mut machine, 2, &put("a", "x", Some(1))), Outcome::Refused, "there is no such key");
        assert_eq!(run(&mut machine, 3, &put("a", "1", Some(0))), Outcome::Applied, "0 creates");
        assert_eq!(run(&mut machine, 4, &put("a", "x", Some(0))), Outcome::Refused, "0 only creates");
        assert_eq!(run(&mut machine, 5, &put("a", "2", Some(3))), Outcome::Applied);
        assert_eq!(run(&mut machine, 6, &put("a", "x", Some(3))), Outcome::Refused, "stale modify index");
        let delete = |cas| Command::Delete { key: "a".into(), cas };
        assert_eq!(run(&mut machine, 7, &delete(Some(0))), Outcome::Refused, "0 never deletes");
        assert_eq!(run(&mut machine, 8, &delete(Some(3))), Outcome::Refused);
        assert_eq!(store.get("a").value.expect("the key still exists").value, "2");
        assert_eq!(run(&mut machine, 9, &delete(Some(5))), Outcome::Applied);
        assert_eq!(store.get("a"), Reading { value: None, index: 9 });
        assert_eq!(run(&mut machine, 10, &delete(None)), Outcome::Applied, "deleting a missing key succeeds");
    }

    #[test]
    fn prefixes_are_listed_split_and_deleted() {
        let (mut machine, store) = KvMachine::new();
        for (index, key) in ["a/1", "a/2/x", "a/2/y", "ab", "b"].iter().enumerate() {
            run(&mut machine, index as u64 + 1, &put(key, "v", None));
        }
        let names = |prefix, separator| store.keys(prefix, separator).value;
        assert_eq!(names("", None).len(), 5);
        assert_eq!(names("a/", Some("/")), ["a/1", "a/2/"]);
        assert_eq!(names("", Some("/")), ["a/", "ab", "b"]);
        assert_eq!(names("zzz", Some("/")), [""; 0]);
        assert_eq!(store.list("a/2").value.len(), 2);
        run(&mut machine, 20, &Command::DeletePrefix { prefix: "a/".into() });
        assert_eq!(names("", None), ["ab", "b"]);
        assert_eq!(store.list("").index, 20);
    }

    #[test]
    fn prefix_index_advances_only_with_its_own_keys() {
        let (mut machine, store) = KvMachine::new();
        run(&mut machine, 2, &put("a/1", "1", None));
        run(&mut machine, 3, &put("a/2", "1", None));
        run(&mut machine, 4, &put("b/1", "1", None));
        let indexes = || {
            let all = [store.index_below("a/"), store.list("a/").index, store.keys("a/", None).index];
            assert!(all.iter().all(|index| *index == all[0]), "{all:?}");
            all[0]
        };
        assert_eq!(indexes(), 3, "a write to b/ does not affect a/");
        assert_eq!(store.get("a/3").index, 1, "unrelated writes do not affect a missing key");
        run(&mut machine, 5, &Command::Delete { key: "a/2".into(), cas: None });
        assert_eq!(indexes(), 5, "the deletion is newer than the remaining keys");
        run(&mut machine, 6, &put("a/1", "2", None));
        assert_eq!(indexes(), 6);
        run(&mut machine, 7, &Command::DeletePrefix { prefix: "a/".into() });
        assert_eq!((indexes(), store.get("a/1").index), (7, 7));
        run(&mut machine, 8, &Command::Delete { key: "b/1".into(), cas: None });
        assert_eq!((indexes(), store.get("c").index), (7, 1), "a deletion elsewhere");
        let (mut copy, store) = KvMachine::new();
        copy.restore(&mut snapshot_bytes(&machine).as_slice()).expect("a valid snapshot");
        assert_eq!(store.index_below("a/"), 8, "a snapshot does not record deletion indexes");
    }

    #[test]
    fn long_key_raises_the_format_permanently() {
        let (mut machine, store) = KvMachine::new();
        run(&mut machine, 1, &put(&"k".repeat(SHORT_KEY_BYTES_MAX), "1", None));
        assert_eq!(store.format_in_use(), 0);
        run(&mut machine, 2, &put(&"k".repeat(SHORT_KEY_BYTES_MAX + 1), "1", None));
        run(&mut machine, 3, &Command::DeletePrefix { prefix: String::new() });
        let (mut copy, store) = KvMachine::new();
        copy.restore(&mut snapshot_bytes(&machine).as_slice()).expect("a valid snapshot");
        assert_eq!(store.format_in_use(), format::DETAILS);
    }

    #[test]
    fn dry_run_answers_only_commands_that_change_nothing() {
        let ((_machine, store), key) = (KvMachine::new(), "k".repeat(SHORT_KEY_BYTES_MAX + 1));
        let outcome = |command: Command| store.dry_run(command.encode()).map(|it| Outcome::decode(&it));
        assert_eq!(outcome(put(&key, "1", Some(7))), Some(Outcome::Refused));
        assert_eq!(outcome(put(&key, "1", None)), None);
        assert_eq!(outcome(Command::Delete { key, cas: None }), Some(Outcome::Applied));
        assert_eq!(store.format_in_use(), 0);
    }

    fn large_state() -> (KvMachine, KvStore) {
        let ((mut machine, store), value) = (KvMachine::new(), Bytes::from(vec![7; 100_000]));
        for index in 1..=100 {
            run(
                &mut machine,
                index,
                &Command::Put { key: index.to_string(), value: value.clone(), flags: 0, cas: None },
            );
        }
        (machine, store)
    }

    #[test]
    fn size_follows_overwrites_deletions_and_restores() {
        let (mut machine, store) = large_state();
        run(&mut machine, 101, &put("5", "short", None));
        run(&mut machine, 102, &Command::DeletePrefix { prefix: "1".to_owned() });
        let (estimate, snapshot) = (store.snapshot_bytes().unwrap(), snapshot_bytes(&machine));
        assert!(estimate.abs_diff(snapshot.len() as u64) < 64, "{estimate} of {}", snapshot.len());
        machine.restore(&mut snapshot.as_slice()).unwrap();
        assert_eq!(store.snapshot_bytes(), Some(estimate));
    }

    #[test]
    fn restore_frees_a_large_state_first_and_readers_wait() {
        let (mut machine, store) = large_state();
        let (snapshot, old) = (snapshot_bytes(&machine), store.get("1").value.unwrap().value);
        let (mut input, mut output) = io::pipe().unwrap();
        let restore = std::thread::spawn(move || machine.restore(&mut input));
        let (first, rest) = snapshot.split_at(snapshot.len() / 2);
        io::Write::write_all(&mut output, first).unwrap();
        assert!(old.is_unique());
        let read = std::thread::spawn(move || store.get("1").value);
        io::Write::write_all(&mut output, rest).unwrap();
        drop(output);
        restore.join().unwrap().unwrap();
        assert_eq!(read.join().unwrap().unwrap().value, old);
    }

    #[test]
    fn failed_restore_of_a_large_state_is_not_taken_for_an_empty_one() {
        let (mut machine, store) = large_state();
        let snapshot = snapshot_bytes(&machine);
        machine.restore(&mut &snapshot[..100]).unwrap_err();
        assert!(store.check_keys().is_err() && machine.snapshot()(&mut io::sink()).is_err());
        machine.restore(&mut snapshot.as_slice()).unwrap();
        assert_eq!(store.check_keys(), Ok(()));
    }

    #[test]
    fn only_applied_changes_wake_watchers() {
        let (mut machine, store) = KvMachine::new();
        let mut changed = store.watch();
        run(&mut machine, 1, &put("a", "1", Some(7)));
        assert!(!changed.has_changed().expect("the sender is alive"));
        run(&mut machine, 2, &put("a", "1", None));
        assert_eq!(*changed.borrow_and_update(), 2);
    }

    #[test]
    fn identical_put_changes_nothing() {
        let (mut machine, store) = KvMachine::new();
        run(&mut machine, 1, &put("a", "1", None));
        let mut changed = store.watch();
        changed.borrow_and_update();
        assert_eq!(run(&mut machine, 2, &put("a", "1", Some(1))), Outcome::Applied);
        assert!(!changed.has_changed().expect("the sender is alive"));
        assert_eq!(store.get("a").index, 1);
        assert_eq!(run(&mut machine, 3, &put("a", "1", Some(1))), Outcome::Applied, "still the same version");
        let flagged = Command::Put { key: "a".into(), value: "1".into(), flags: 7, cas: None };
        assert_eq!(run(&mut machine, 4, &flagged), Outcome::Applied);
        assert_eq!(store.get("a").index, 4, "a change of flags is a change");
    }

    #[test]
    #[should_panic(expected = "the command at index 2 in the log is unknown to this version")]
    fn unknown_command_stops_the_server() {
        let (mut machine, _) = KvMachine::new();
        let data = Bytes::from_static(b"from the future");
        let entry = raft::core::Entry::new(EntryId::new(1, 2), EntryKind::Command, data);
        machine.apply(&[entry]);
    }

    #[test]
    fn removed_generation_is_excluded_but_not_the_next() {
        let (mut machine, store) = KvMachine::new();
        for generation in 1..=KEPT_OUT_MAX as u64 + 1 {
            run(
                &mut machine,
                generation,
                &Command::KeepOut { id: format!("id-{generation}"), life: generation },
            );
        }
        assert!(store.is_kept_out("id-7", 7) && store.is_kept_out("id-7", 6));
        assert!(!store.is_kept_out("id-7", 8), "a restarted server has a new generation");
        assert!(!store.is_kept_out("id-1", 1), "the oldest record is evicted");
        run(&mut machine, 999, &Command::KeepOut { id: "id-7".into(), life: 0 });
        assert!(!store.is_kept_out("id-7", 7), "generation 0 clears the record");
    }

    #[test]
    fn ledger_update_does_not_touch_keys_or_watchers() {
        let (mut machine, store) = KvMachine::new();
        run(&mut machine, 1, &put("a", "1", None));
        let mut changed = store.watch();
        changed.borrow_and_update();
        store_ledger(&mut machine, "old", (4, 1));
        assert_eq!(store_ledger(&mut machine, "new", (4, 2)), Outcome::Applied);
        assert_eq!(store.ledger().expect("a stored ledger").ledger, "new");
        assert_eq!(store.keys("", None).value, ["a"]);
        assert!(!changed.has_changed().expect("the sender is alive"));
    }

    fn store_ledger(machine: &mut KvMachine, ledger: &'static str, (term, sequence): (u64, u64)) -> Outcome {
        let version = LedgerVersion { term, sequence };
        run(machine, 2, &Command::KeepLedger { ledger: ledger.into(), unix_ms: 1, made: version })
    }

    #[test]
    fn stale_ledger_does_not_replace_a_newer_one() {
        let (mut machine, store) = KvMachine::new();
        store_ledger(&mut machine, "current", (4, 2));
        assert_eq!(store_ledger(&mut machine, "earlier sequence", (4, 1)), Outcome::Refused);
        assert_eq!(store_ledger(&mut machine, "earlier term", (3, 9)), Outcome::Refused);
        assert_eq!(store.ledger().expect("a stored ledger").ledger, "current");
        assert_eq!(store_ledger(&mut machine, "next term", (5, 0)), Outcome::Applied);
        // A leader of an earlier release sends no ledger version.
        assert_eq!(store_ledger(&mut machine, "unversioned", (0, 0)), Outcome::Applied);
    }
}
