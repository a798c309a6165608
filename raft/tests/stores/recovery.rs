//! Recoveries of a stopped server: from quorum loss, from a short log, and of what a damaged one still holds.

use std::io;

use bytes::Bytes;
use raft::core::{Entry, EntryKind, HardState, SnapshotMeta, Write};
use raft::internals::repair::Remains;
use raft::recovery::{
    RECOVERY_TERMS, RecoverError, Recovery, ShortLog, accept_short_log, detach_cluster, last_stored,
    recover_cluster, recover_from_file,
};
use raft::storage::{FileSystem, LogOptions, LogStore, MemoryLog};
use raft::{
    Checkpoint, ClusterId, Configuration, EntryId, History, Incarnation, LogIndex, Server, SnapshotWriter,
    StateMachine, Term,
};

use super::{Disk, Stores, assert_fails, meta, save, segment, segments_of};
use crate::support::storage::{append, reset, vote};

const CLUSTER: ClusterId = ClusterId::bootstrapped(7 << 40);
/// Where a recovery of [`survivor`] begins.
const RECOVERED: EntryId = EntryId::new(1 + RECOVERY_TERMS, 3);

#[derive(Default)]
pub(super) struct Machine {
    applied: Option<EntryId>,
    failing: &'static str,
}

impl Machine {
    fn run(&self, call: &str) -> io::Result<()> {
        if call == self.failing { Err(io::Error::other("injected")) } else { Ok(()) }
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        self.run("apply").map(|()| self.apply(commands))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        Ok(self.applied.map(Checkpoint::new))
    }

    fn snapshot(&self) -> SnapshotWriter {
        let result = self.run("snapshot");
        Box::new(|_| result)
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        self.run("restore")
    }
}

fn members() -> Configuration {
    meta(1).configuration.with_raw_cluster_id(CLUSTER.0)
}

/// The only member, with a configuration and a command in its first segment.
fn survivor() -> Stores {
    let (mut it, mut write) = (Stores::open(Disk::default(), segments_of(1)), append(1, 1..=2, 0));
    write.entries[0].kind = EntryKind::Configuration(members());
    it.log.write(&[vote(1, "a"), write]).unwrap();
    it
}

fn recover(
    it: &mut Stores,
    applied: Option<EntryId>,
    failing: &'static str,
) -> Result<Recovery, RecoverError> {
    recover_cluster(&mut it.log, &it.snapshots, &mut Machine { applied, failing }, &members())
}

#[test]
fn recovery_changes_nothing_if_the_state_machine_fails() {
    let mut it = survivor();
    assert_fails(recover(&mut it, Some(EntryId::new(2, 2)), ""), "not in this log");
    save(&it.snapshots, &meta(1)).unwrap();
    for failing in ["restore", "apply", "snapshot"] {
        assert_fails(recover(&mut it, None, failing), "injected");
    }
    assert_eq!(last_stored(&mut it.log, &it.snapshots).unwrap(), (EntryId::new(1, 2), members()));
    recover(&mut it, Some(RECOVERED), "apply").expect("a durable state should not apply the log twice");
}

#[test]
fn repeated_recovery_completes_the_log_and_keeps_a_vote_in_the_new_cluster() {
    let mut it = survivor();
    recover(&mut it, None, "").unwrap();
    let fresh = HardState { term: RECOVERED.term, ..HardState::default() };
    let voted = HardState { voted_for: Some("a".into()), ..fresh.clone() };
    for (base, before, expected) in [
        (EntryId::default(), HardState { term: Term(1), ..voted.clone() }, &fresh),
        (EntryId::default(), voted.clone(), &voted),
        (RECOVERED, HardState { incarnation: Incarnation(7), ..voted.clone() }, &fresh),
    ] {
        let mut log = MemoryLog::new();
        log.write(&[Write { hard_state: Some(before), ..reset(base.term.0, base.index.0) }]).unwrap();
        assert!(
            recover_cluster(&mut log, &it.snapshots, &mut Machine::default(), &members()).unwrap().repeated
        );
        let log = log.recover().unwrap();
        assert_eq!((log.base, &log.hard_state), (RECOVERED, expected));
    }
    let end = it.disk.get("data/log/synced");
    recover(&mut it, None, "").unwrap();
    assert_eq!(it.disk.get("data/log/synced"), end, "a complete recovery should not be written again");
}

#[test]
fn detaching_is_a_repeat_only_with_the_same_arguments() {
    let mut it = survivor();
    for (address, random, repeated) in
        [("a:1", 1, false), ("a:1", 1, true), ("a:2", 1, false), ("a:1", 2, false)]
    {
        let server = Server::voter("a", address);
        let detached =
            detach_cluster(&mut it.log, &it.snapshots, &mut Machine::default(), server, random << 40);
        assert_eq!(detached.unwrap().repeated, repeated, "{address} {random}");
    }
    assert!(!recover(&mut it, None, "").unwrap().repeated, "detaching is no recovery");
}

#[test]
fn recovery_records_the_survivor_and_whether_it_moved() {
    for (address, moved) in [("a:1", false), ("a:2", true)] {
        let Stores { disk, mut directory, .. } = survivor();
        let other = r#"{"id": "b", "address": "b:1", "non_voter": true}"#;
        disk.put(
            "data/peers.json",
            format!(r#"[{{"id": "a", "address": "{address}"}}, {other}]"#).as_bytes(),
        );
        let recovery =
            recover_from_file(&mut directory, &"a".into(), LogOptions::default(), 2, &mut Machine::default());
        let recovery = recovery.unwrap().unwrap();
        let history = recovery.snapshot.history();
        let fork = history.fork_from(&History::new(Some(CLUSTER), recovery.last)).unwrap();
        assert_eq!((&fork.servers, fork.moved), (&vec![("a".into(), Incarnation::BOOTSTRAP)], moved));
        let text =
            format!("recovered the log up to index 2; the members are now a ({address}), b (b:1, non-voter)");
        assert_eq!(recovery.to_string(), text);
    }
}

#[test]
fn short_log_finds_its_members_in_its_entries_and_other_damage_stays() {
    for (lost, knows_others, expected) in
        [(1, false, ShortLog::Unchanged), (2, false, ShortLog::KeepsVote), (2, true, ShortLog::LosesVote)]
    {
        let mut it = survivor();
        it.disk.remove_file(segment(lost).as_ref()).unwrap();
        assert_eq!(accept_short_log(&mut it.directory, knows_others, u64::MAX).unwrap(), expected);
        let is_pending = it.log.recover().ok().map(|log| log.hard_state.incarnation == Incarnation::PENDING);
        assert_eq!(is_pending, (expected != ShortLog::Unchanged).then_some(false));
    }
}

#[test]
fn remains_hold_only_what_is_known_to_be_committed() {
    let ends = |it: &mut Stores| -> Vec<u64> {
        let remains = Remains::read(&mut it.log, &it.snapshots).unwrap();
        remains.committed.iter().map(|part| part.last().index.0).collect()
    };
    let mut it = survivor();
    assert_eq!(ends(&mut it), [0; 0]);
    let empty = it.disk.get(&segment(2));
    for index in 3..=5 {
        it.log.write(&[Write { commit: Some(LogIndex(index - 1)), ..append(1, index..=index, 0) }]).unwrap();
    }
    // The lost write may have replaced the entries before it.
    it.disk.put(&segment(2), &empty);
    let remains = Remains::read(&mut it.log, &it.snapshots).unwrap();
    assert_eq!(remains.committed, [History::new(None, EntryId::new(1, 4))]);
    for (index, is_tentative, expected) in [(4, false, &[4][..]), (9, true, &[])] {
        let history = History::new(None, meta(index).last).tentative(is_tentative);
        let configuration = members().with_history(Some(history));
        save(&it.snapshots, &SnapshotMeta { configuration, ..meta(index) }).unwrap();
        assert_eq!(ends(&mut it), expected);
    }
}

#[test]
fn log_stays_short_after_an_interrupted_acceptance_has_grown_it() {
    let mut it = Stores::new();
    let copy = it.disk.get(&segment(1));
    it.log.write(&[vote(1, "a")]).unwrap();
    it.disk.put(&segment(1), &copy);
    it.disk.fail_next("remove synced");
    assert_fails(accept_short_log(&mut it.directory, true, 7), "injected");
    assert!(it.log.recover().unwrap_err().is_short_log());
}
