//! Tests of recovery from quorum loss.
//!
//! The prefix `m16` is the id, in `tests/simulation/catalogue.md`, of the rule that clusters that were recovered
//! separately must not merge.

use std::io::{Read, Write as IoWrite};
use std::sync::Arc;

use bytes::Bytes;
use raft_types::{Term, Time};

use super::*;
use crate::SnapshotWriter;
use crate::config::Config;
use crate::core::{Effect, Input, Peer, Persisted, RaftCore};
use crate::storage::{MemoryLog, MemorySnapshots};
use crate::testing::{Always, CrashChoice, Kept, MemoryFileSystem};

/// Stores every command as a line of text.
#[derive(Default)]
struct Lines(Vec<String>);

impl StateMachine for Lines {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.0.extend(commands.iter().map(|entry| String::from_utf8_lossy(&entry.data).into_owned()));
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        let text = self.0.join("\n");
        Box::new(move |out: &mut dyn IoWrite| out.write_all(text.as_bytes()))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let text = io::read_to_string(state)?;
        self.0 = text.lines().map(str::to_owned).collect();
        Ok(())
    }
}

fn three_voters() -> Configuration {
    Configuration::new(["a", "b", "c"].map(|id| Server::voter(id, format!("{id}:1"))).to_vec())
}

fn single_voter() -> Configuration {
    Configuration::new(vec![Server::voter("a", "a:1")])
}

fn command(term: u64, index: u64) -> Entry {
    Entry::new(EntryId::new(term, index), EntryKind::Command, Bytes::from(format!("command {index}")))
}

/// Stores a snapshot at index 4 and a log through index 9, whose last entries have a higher term.
fn fill(log: &mut dyn LogStore, snapshots: &dyn SnapshotStore) {
    let first = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(three_voters()), Bytes::new());
    let noop = Entry::new(EntryId::new(3, 7), EntryKind::Noop, Bytes::new());
    let mut entries = vec![first];
    entries.extend((2..=6).map(|index| command(1, index)));
    entries.push(noop);
    entries.extend((8..=9).map(|index| command(3, index)));
    let hard_state = HardState { term: Term(5), voted_for: Some("b".into()), ..HardState::default() };
    log.recover().expect("an empty log");
    log.write(&[Write { id: WriteId(1), hard_state: Some(hard_state), entries, ..Write::default() }])
        .expect("no injected fault");
    let meta = SnapshotMeta {
        last: EntryId::new(1, 4),
        configuration: three_voters(),
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    let mut sink = snapshots.create(&meta).expect("no injected fault");
    sink.write_all(b"command 2\ncommand 3\ncommand 4").expect("no injected fault");
    sink.finish().expect("no injected fault");
}

const ALL_COMMANDS: [&str; 7] =
    ["command 2", "command 3", "command 4", "command 5", "command 6", "command 8", "command 9"];

/// Starts a core from the stores, as a server would. Returns it with the state machine's contents.
fn start_core(log: &mut dyn LogStore, snapshots: &dyn SnapshotStore) -> (RaftCore, Vec<String>) {
    let Recovered { hard_state, base, entries, commit } = log.recover().expect("readable");
    let snapshot = snapshots.latest().expect("readable");
    let mut machine = Lines::default();
    if let Some(meta) = &snapshot {
        machine.restore(&mut *snapshots.open(meta.last).expect("readable").1).expect("well formed");
    }
    let me = Peer { id: "a".into(), address: "a:1".into() };
    let persisted = Persisted { hard_state, snapshot, base, entries, commit };
    let core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut Vec::new());
    (core.expect("a consistent disk"), machine.0)
}

#[test]
fn peers_json_accepts_both_formats_and_explains_errors() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(PEERS_FILE);
    let read = |text: &str| {
        std::fs::write(&path, text).expect("a file");
        read_peers_json(&path)
    };
    let named = r#"
        [{"id": "a", "address": "a:1"}, {"address": "b:1", "id": "b", "non_voter": true}]"#;
    let expected = Configuration::new(vec![Server::voter("a", "a:1"), Server::nonvoter("b", "b:1")]);
    assert_eq!(read(named).expect("the newer form"), expected);
    let addresses = Configuration::new(vec![Server::voter("a:1", "a:1"), Server::voter("b:1", "b:1")]);
    assert_eq!(read(r#"[ "a:1", "b:1" ]"#).expect("the older form"), addresses);

    for (text, reason) in [
        ("", "EOF"),
        ("{}", "expected a sequence"),
        (r#"["a:1", {"id": "b", "address": "b:1"}]"#, "expected a string"),
        (r#"[{"id": "a", "address": "a:1"}, "b:1"]"#, "expected struct"),
        (r#"[{"id": "a"}]"#, "missing field `address`"),
        (r#"[{"id": "a", "address": "a:1", "nonvoter": true}]"#, "unknown field `nonvoter`"),
        (r#"[{"id": "a", "address": "a:1"}] ["#, "trailing"),
    ] {
        let error = read(text).expect_err(text);
        assert!(matches!(error, PeersError::Malformed { .. }), "{text}: {error}");
        assert!(error.to_string().contains(reason), "{text}: {error}");
        assert!(error.to_string().contains("non_voter"), "should describe the formats: {error}");
    }
    for text in [
        "[]",
        r#"["a:1", "a:1"]"#,
        r#"[{"id": "", "address": "a:1"}]"#,
        r#"[{"id": "a", "address": "a:1", "non_voter": true}]"#,
    ] {
        assert!(matches!(read(text), Err(PeersError::Invalid { .. })), "{text}");
    }
    let large = " ".repeat(usize::try_from(PEERS_BYTES_MAX).expect("fits") + 1);
    assert!(matches!(read(&large), Err(PeersError::TooLarge { .. })));
    let missing = read_peers_json(directory.path().join("no such file"));
    assert!(matches!(missing, Err(PeersError::Io { .. })), "{missing:?}");
}

#[test]
fn recovery_keeps_data_and_forces_configuration() {
    let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    fill(&mut log, &snapshots);
    let recovery = recover_cluster(&mut log.clone(), &snapshots, &mut Lines::default(), &single_voter())
        .expect("recoverable");
    assert_eq!(recovery.last, EntryId::new(3, 9));
    assert_eq!(recovery.snapshot.last, EntryId::new(3 + RECOVERY_TERMS, 10));
    assert!(!recovery.repeated);
    let (core, lines) = start_core(&mut log, &snapshots);
    assert_eq!(lines, ALL_COMMANDS);
    assert_eq!(core.configuration().servers(), single_voter().servers());
    assert_ne!(core.configuration().raw_cluster_id(), 0, "recovery should assign a cluster id");
    assert_eq!(core.configuration_index(), LogIndex(10), "the configuration should get a new index");
    assert_eq!(core.hard_state(), &HardState { term: Term(3 + RECOVERY_TERMS), ..HardState::default() });
    assert_eq!((core.last(), core.commit_index()), (EntryId::new(3 + RECOVERY_TERMS, 10), LogIndex(10)));

    let second = recover_cluster(&mut log.clone(), &snapshots, &mut Lines::default(), &single_voter())
        .expect("recoverable");
    assert!(second.repeated);
    assert_eq!(second.snapshot.last, recovery.snapshot.last, "nothing was changed");
    let other = recover_cluster(&mut log, &snapshots, &mut Lines::default(), &three_voters())
        .expect("another configuration");
    assert_eq!(other.snapshot.last, EntryId::new(3 + 2 * RECOVERY_TERMS, 11));
    assert_eq!(start_core(&mut log, &snapshots).1, ALL_COMMANDS);
}

/// An operator takes the last configuration and removes the lost servers. Members that joined later have an
/// incarnation in it, and a joint change may have been in progress.
#[test]
fn survivor_leads_despite_old_incarnation_and_joint_configuration() {
    let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    fill(&mut log, &snapshots);
    let survivor = Server { incarnation: Incarnation(7), ..Server::voter("a", "a:1") };
    let forced = Configuration::joint(vec![survivor], three_voters().servers().to_vec());
    recover_cluster(&mut log.clone(), &snapshots, &mut Lines::default(), &forced).expect("recoverable");
    let second = recover_cluster(&mut log.clone(), &snapshots, &mut Lines::default(), &forced);
    assert!(second.expect("recoverable").repeated);
    let (mut core, _) = start_core(&mut log, &snapshots);
    assert_eq!(core.configuration().servers(), single_voter().servers());
    let mut now = Time::ZERO;
    while core.role() != crate::Role::Leader {
        now = now + std::time::Duration::from_millis(10);
        assert!(now < Time::from_millis(10_000), "the survivor should have elected itself");
        let mut effects = Vec::new();
        core.step(now, Input::Tick, &mut effects);
        for effect in effects {
            if let Effect::Persist(write) = effect {
                core.step(now, Input::Persisted { through: write.id }, &mut Vec::new());
            }
        }
    }
}

/// Survivors with equal logs and equal forced members form one cluster; all others stay separate.
#[test]
fn m16_cluster_id_depends_on_log_and_members() {
    let recovered = |members: &Configuration, extra_entries: u64| {
        let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::new(2));
        fill(&mut log, &snapshots);
        let entries = (10..10 + extra_entries).map(|index| command(3, index)).collect();
        log.write(&[Write { id: WriteId(2), entries, ..Write::default() }]).expect("in-memory I/O");
        let mut log = log.clone();
        let forced =
            recover_cluster(&mut log, &snapshots, &mut Lines::default(), members).expect("recoverable");
        forced.snapshot.configuration.raw_cluster_id()
    };
    let baseline = recovered(&three_voters(), 0);
    assert_ne!(baseline, 0);
    assert_eq!(baseline, recovered(&three_voters(), 0), "the same log and the same members");
    assert_ne!(baseline, recovered(&three_voters(), 1), "another log");
    assert_ne!(baseline, recovered(&single_voter(), 0), "other members");
}

/// Compaction may have reached the last entry on one survivor and not on another, and a snapshot may hold a
/// joint configuration: a snapshot that lists the forced members need not come from a recovery.
#[test]
fn m16_ordinary_snapshot_is_not_mistaken_for_recovery() {
    let compacted = |configuration: Configuration| {
        let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::new(2));
        fill(&mut log, &snapshots);
        let meta = SnapshotMeta {
            last: EntryId::new(3, 9),
            configuration,
            configuration_index: LogIndex(9),
            size: 0,
            annex: Default::default(),
        };
        let mut sink = snapshots.create(&meta).expect("in-memory I/O");
        sink.write_all(ALL_COMMANDS.join("\n").as_bytes()).expect("in-memory I/O");
        sink.finish().expect("in-memory I/O");
        (log, snapshots)
    };
    let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::new(2));
    fill(&mut log, &snapshots);
    let expected = recover_cluster(&mut log, &snapshots, &mut Lines::default(), &three_voters())
        .expect("recoverable")
        .snapshot;
    let joint = Configuration::joint(three_voters().servers().to_vec(), single_voter().servers().to_vec());
    for before in [three_voters(), joint] {
        let (mut log, snapshots) = compacted(before.clone());
        let found = recover_cluster(&mut log.clone(), &snapshots, &mut Lines::default(), &three_voters())
            .expect("recoverable");
        assert!(!found.repeated, "{before:?}");
        assert_eq!(found.snapshot.configuration, expected.configuration, "{before:?}");
        assert_eq!(found.snapshot.last, expected.last, "{before:?}");
        assert_eq!(start_core(&mut log, &snapshots).1, ALL_COMMANDS, "{before:?}");
        let second = recover_cluster(&mut log, &snapshots, &mut Lines::default(), &three_voters())
            .expect("recoverable");
        assert!(second.repeated, "{before:?}");
    }
}

#[test]
fn empty_or_gapped_store_is_rejected_unchanged() {
    let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let run = |log: &MemoryLog, configuration: &Configuration| {
        recover_cluster(&mut log.clone(), &snapshots, &mut Lines::default(), configuration)
    };
    assert!(matches!(run(&log, &single_voter()), Err(RecoverError::Empty)));
    assert!(matches!(run(&log, &Configuration::default()), Err(RecoverError::Invalid(_))));
    log.write(&[Write { reset_to: Some(EntryId::new(2, 7)), ..Write::default() }]).expect("in-memory I/O");
    assert!(matches!(run(&log, &single_voter()), Err(RecoverError::Gap { .. })));
    assert_eq!(log.recover().expect("in-memory I/O").base, EntryId::new(2, 7));
    assert_eq!(snapshots.latest().expect("in-memory I/O"), None);
}

#[test]
fn stale_snapshot_is_ignored() {
    let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    fill(&mut log, &snapshots);
    // A leader of term 2 sent the snapshot, and entries of term 3 were acknowledged before it was complete.
    let meta = SnapshotMeta {
        last: EntryId::new(2, 1000),
        configuration: three_voters(),
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    let mut sink = snapshots.create(&meta).expect("in-memory I/O");
    sink.write_all(b"late").expect("in-memory I/O");
    sink.finish().expect("in-memory I/O");
    let recovery = recover_cluster(&mut log.clone(), &snapshots, &mut Lines::default(), &single_voter())
        .expect("recoverable");
    assert_eq!(recovery.last, EntryId::new(3, 9));
    assert_eq!(start_core(&mut log, &snapshots).1, ALL_COMMANDS);
}

#[test]
fn log_superseded_by_snapshot_is_not_applied() {
    let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    fill(&mut log, &snapshots);
    // A leader's snapshot arrived, and the server crashed before the log was reset.
    let meta = SnapshotMeta {
        last: EntryId::new(6, 8),
        configuration: three_voters(),
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    let mut sink = snapshots.create(&meta).expect("in-memory I/O");
    sink.write_all(b"leader state").expect("in-memory I/O");
    sink.finish().expect("in-memory I/O");
    let recovery = recover_cluster(&mut log.clone(), &snapshots, &mut Lines::default(), &single_voter())
        .expect("recoverable");
    assert_eq!(recovery.last, EntryId::new(6, 8));
    assert_eq!(start_core(&mut log, &snapshots).1, ["leader state"]);
}

const LOSE_UNSYNCED: Always = Always { kept: Kept::NOTHING, names: false };

const DATA: &str = "data";
const PEERS: &str = r#"[{"id": "a", "address": "a:1"}]"#;

/// A disk with a server's data and a `peers.json`, all synced.
fn disk() -> MemoryFileSystem {
    let fs = MemoryFileSystem::new();
    let mut directory = open(&fs).expect("a new disk");
    directory.bind_id(&"a".into()).expect("no injected fault");
    let mut log = directory.log(LogOptions::default()).expect("no injected fault");
    fill(&mut log, &directory.snapshots(2).expect("no injected fault"));
    let mut file = fs.create(&Path::new(DATA).join(PEERS_FILE)).expect("no injected fault");
    file.write_at(0, PEERS.as_bytes()).expect("no injected fault");
    file.sync_data().expect("no injected fault");
    fs.sync_dir(Path::new(DATA)).expect("no injected fault");
    drop((log, directory));
    fs.crash(&mut LOSE_UNSYNCED.clone());
    fs
}

fn open(fs: &MemoryFileSystem) -> Result<DataDirectory, StorageError> {
    DataDirectory::open_on(Arc::new(fs.clone()), DATA)
}

fn run(fs: &MemoryFileSystem) -> Result<Option<Recovery>, RecoverError> {
    let mut directory = open(fs)?;
    recover_from_file(&mut directory, &"a".into(), LogOptions::default(), 2, &mut Lines::default())
}

/// A crash that keeps none (mode 0), all (mode 1) or half of the unsynced changes.
struct CrashMode {
    mode: u32,
    dir_entry_count: u32,
}

impl CrashChoice for CrashMode {
    fn file(&mut self, _path: &Path, units: u64) -> Kept {
        match self.mode {
            0 => Kept::NOTHING,
            1 => Kept { units, ..Kept::NOTHING },
            _ => Kept { units: units / 2, ..Kept::NOTHING },
        }
    }

    fn name(&mut self, _path: &Path) -> bool {
        self.dir_entry_count += 1;
        match self.mode {
            0 => false,
            1 => true,
            _ => self.dir_entry_count.is_multiple_of(2),
        }
    }
}

#[test]
fn recovery_resumes_after_crash_at_any_step() {
    let recovery = run(&disk()).expect("no injected fault").expect("there is a file");
    let cluster_id = recovery.snapshot.configuration.raw_cluster_id();
    assert_ne!(cluster_id, 0);
    for operations in 0.. {
        let mut completed = false;
        for choice in 0..3 {
            let fs = disk();
            fs.stop_after(Some(operations));
            let first = run(&fs);
            completed = first.is_ok();
            fs.stop_after(None);
            fs.crash(&mut CrashMode { mode: choice, dir_entry_count: 0 });
            let context = format!("{operations} operations, choice {choice}");
            check_after_crash(&fs, cluster_id, &context);
        }
        if completed {
            assert!(operations > 10, "recovery should take more than ten operations");
            return;
        }
    }
}

/// `cluster_id` is the id that an uninterrupted recovery produces.
fn check_after_crash(fs: &MemoryFileSystem, cluster_id: u64, context: &str) {
    // The state as an older version, or a start that ignores `peers.json`, would find it.
    let stores = || {
        let mut directory = open(fs).unwrap_or_else(|error| panic!("{context}: {error}"));
        let log = directory.log(LogOptions::default()).unwrap_or_else(|error| panic!("{context}: {error}"));
        (log, directory.snapshots(2).unwrap_or_else(|error| panic!("{context}: {error}")))
    };
    let (mut log, snapshots) = stores();
    let (core, _) = start_core(&mut log, &snapshots);
    // The forced members and the new cluster id take effect together or not at all.
    let recovered = single_voter().with_raw_cluster_id(cluster_id);
    let forced = core.configuration() == &recovered;
    assert!(forced || core.configuration() == &three_voters(), "{context}: {:?}", core.configuration());
    drop((log, snapshots));

    let second = run(fs).unwrap_or_else(|error| panic!("{context}: {error}"));
    assert!(forced || second.is_some(), "{context}: the file was removed before it took effect");
    assert!(
        run(fs).unwrap_or_else(|error| panic!("{context}: {error}")).is_none(),
        "{context}: the file remains"
    );
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert!(
        run(fs).unwrap_or_else(|error| panic!("{context}: {error}")).is_none(),
        "{context}: the file is back"
    );

    let (mut log, snapshots) = stores();
    let (core, lines) = start_core(&mut log, &snapshots);
    assert_eq!(lines, ALL_COMMANDS, "{context}");
    assert_eq!(core.configuration(), &recovered, "{context}");
    assert_eq!(core.cluster(), recovered.cluster(), "{context}: the crash changed the cluster id");
    assert_eq!(core.last(), EntryId::new(3 + RECOVERY_TERMS, 10), "{context}: recovered twice");
}

#[test]
fn peers_json_without_this_server_fails_and_is_kept() {
    let fs = disk();
    let mut directory = open(&fs).expect("no injected fault");
    let result =
        recover_from_file(&mut directory, &"b".into(), LogOptions::default(), 2, &mut Lines::default());
    assert!(matches!(result, Err(RecoverError::NotNamed { .. })), "{result:?}");
    drop(directory);
    assert!(run(&fs).expect("the file lists server a").is_some());
}

/// This server restored a backup that no other server received, and then got a snapshot from the new leader. A restart
/// would replace the log with the leader's snapshot, so recovery continues from that snapshot too.
#[test]
fn recovery_uses_snapshot_that_supersedes_abandoned_restore() {
    let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    fill(&mut log, &snapshots);
    let local_restore = EntryId::new(3, 20);
    log.write(&[Write { id: WriteId(2), reset_to: Some(local_restore), ..Write::default() }])
        .expect("no injected fault");
    let last = EntryId::new(5, 6);
    let meta = SnapshotMeta {
        last,
        configuration: three_voters(),
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    let mut sink = snapshots.create(&meta).expect("no injected fault");
    sink.write_all(b"command 2").expect("no injected fault");
    sink.finish().expect("no injected fault");
    let (core, _) = start_core(&mut log.clone(), &snapshots);
    assert_eq!(core.last(), last);
    let mut machine = Lines::default();
    let recovery = recover_cluster(&mut log, &snapshots, &mut machine, &single_voter())
        .expect("a store that can start is recoverable");
    assert_eq!((recovery.last, machine.0), (last, vec!["command 2".to_owned()]));
}

/// Survivors that run different releases must derive the same id.
#[test]
fn derivation_of_the_recovered_id_is_stable() {
    let members = Configuration::new(vec![Server::voter("a", "a:1"), Server::nonvoter("b", "b:1")]);
    assert_eq!(recovered_cluster_id(None, EntryId::new(2, 7), &members), 0xc443_ed13_05b8_dfd5);
}
