//! Finds the watches that a change concerns, so that the others cost a write nothing.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch::{Receiver, Sender};

use super::deletions::{common_prefix, terminated};
use super::state::State;

/// What a blocking query reads.
#[derive(Clone, Debug)]
pub(crate) enum Topic {
    Key(String),
    Prefix(String),
    Sessions,
}

#[derive(Debug, Default)]
pub(super) struct Watches {
    /// By prefix. A key is [`terminated`], like its tombstone.
    prefixes: Mutex<BTreeMap<String, Sender<()>>>,
    sessions: Sender<()>,
    /// Rises before and after each restore.
    epoch: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct Subscription<'a> {
    changes: Receiver<()>,
    epoch: u64,
    /// Must be dropped after `changes`.
    entry: IndexEntry<'a>,
}

/// Removes a prefix with its last watch.
#[derive(Debug)]
struct IndexEntry<'a> {
    watches: &'a Watches,
    prefix: Option<String>,
}

impl Watches {
    pub(super) fn subscribe(&self, topic: &Topic) -> Subscription<'_> {
        let prefix = match topic {
            Topic::Key(key) => Some(terminated(key)),
            Topic::Prefix(prefix) => Some(prefix.clone()),
            Topic::Sessions => None,
        };
        let changes = match &prefix {
            Some(prefix) => self.prefixes.lock().entry(prefix.clone()).or_default().subscribe(),
            None => self.sessions.subscribe(),
        };
        let epoch = self.epoch.load(Ordering::SeqCst);
        Subscription { changes, epoch, entry: IndexEntry { watches: self, prefix } }
    }

    /// Call this once readers see `after`.
    pub(super) fn wake_changed(&self, before: &State, after: &State) {
        if after.sessions.index != before.sessions.index {
            self.sessions.send_replace(());
        }
        let prefixes = self.prefixes.lock();
        if !prefixes.is_empty() {
            after.entries.modified_after(before.kv_index, |key| wake(&prefixes, &terminated(key)));
            after.deletions.tombstones.modified_after(before.kv_index, |prefix| wake(&prefixes, prefix));
        }
    }

    pub(super) fn begin_restore(&self) {
        self.epoch.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn end_restore(&self) {
        self.epoch.fetch_add(1, Ordering::SeqCst);
        self.sessions.send_replace(());
        wake(&self.prefixes.lock(), "");
    }
}

/// Wakes the prefixes that begin with `changed`, and those with which it begins.
fn wake(prefixes: &BTreeMap<String, Sender<()>>, changed: &str) {
    let from_changed = prefixes.range::<str, _>((Included(changed), Unbounded));
    for (_, sender) in from_changed.take_while(|(prefix, _)| prefix.starts_with(changed)) {
        sender.send_replace(());
    }
    let mut end = Excluded(changed);
    while let Some((prefix, sender)) = prefixes.range::<str, _>((Unbounded, end)).next_back() {
        let common = common_prefix(changed, prefix);
        end = if common == prefix {
            sender.send_replace(());
            Excluded(common)
        } else {
            Included(common)
        };
    }
}

impl Subscription<'_> {
    /// Resolves once the topic may have changed. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        self.changes.changed().await.expect("a sender outlives its receivers");
    }

    /// Whether a snapshot has begun to replace the state, which can lower its indexes.
    pub(crate) fn saw_restore(&self) -> bool {
        self.entry.watches.epoch.load(Ordering::SeqCst) != self.epoch
    }
}

impl Drop for IndexEntry<'_> {
    fn drop(&mut self) {
        let Some(prefix) = &self.prefix else { return };
        let mut prefixes = self.watches.prefixes.lock();
        if prefixes.get(prefix).is_some_and(Sender::is_closed) {
            prefixes.remove(prefix);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::StateMachine;

    use super::*;
    use crate::kv::testing::{put, run, snapshot_bytes};
    use crate::kv::{Command, KvMachine};

    const NAMES: [&str; 9] = ["", "a", "a/", "a/a", "a/b", "a/b/é", "a/c", "ab", "é"];

    fn topics() -> Vec<Topic> {
        let both = |name: &str| [Topic::Key(name.to_owned()), Topic::Prefix(name.to_owned())];
        NAMES.into_iter().flat_map(both).chain([Topic::Sessions]).collect()
    }

    #[test]
    fn change_wakes_exactly_the_watches_whose_index_rises() {
        for name in NAMES {
            let delete = Command::Delete { key: name.into(), cas: None };
            for command in [put(name, "new", None), delete, Command::DeletePrefix { prefix: name.into() }] {
                let (mut machine, store) = KvMachine::new();
                for (index, key) in (2..).zip(&NAMES[1..]) {
                    run(&mut machine, index, &put(key, "old", None));
                }
                if name.is_empty() && !matches!(command, Command::DeletePrefix { .. }) {
                    continue;
                }
                let watches: Vec<_> = topics().into_iter().map(|it| (store.subscribe(&it), it)).collect();
                run(&mut machine, 100, &command);
                for (watch, topic) in watches {
                    let is_woken = watch.changes.has_changed().expect("open");
                    assert_eq!(is_woken, store.index_of(&topic) == 100, "{topic:?} after {command:?}");
                }
            }
        }
    }

    #[test]
    fn restore_wakes_all_watches() {
        let (mut machine, store) = KvMachine::new();
        let watches: Vec<_> = topics().iter().map(|topic| store.subscribe(topic)).collect();
        let snapshot = snapshot_bytes(&machine);
        machine.restore(&mut snapshot.as_slice()).expect("a valid snapshot");
        assert!(
            watches.iter().all(|watch| watch.saw_restore() && watch.changes.has_changed().expect("open"))
        );
    }

    #[test]
    fn prefix_is_removed_with_its_last_watch() {
        let watches = Watches::default();
        let [first, second] = [(); 2].map(|()| watches.subscribe(&Topic::Key("a".into())));
        drop(first);
        assert_eq!(watches.prefixes.lock().len(), 1);
        drop(second);
        assert!(watches.prefixes.lock().is_empty());
    }
}
