//! Crashes after every operation on the disk, with every choice of what the disk kept (catalogue D01, D05, D08, D09, D16).

use std::collections::BTreeMap;
use std::io::{Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::core::SnapshotMeta;
use raft::storage::{
    DataDirectory, FileSnapshots, FileSystem, LogOptions, LogStore, SnapshotStore, StorageError,
};
use raft::testing::{Always, CrashChoice, Kept, LostPages, MemoryFileSystem, Torn};
use raft::{Configuration, EntryId, LogIndex, Server, Term};

use crate::storage_support::{DIRECTORY, append, disk, layouts, log_on, log_with, script, states, vote};

/// One choice of which unsynced data survives a crash.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    /// How many sixteenths of the unsynced bytes are kept. `extra` adds single bytes to that.
    sixteenths: u64,
    extra: u64,
    torn: Torn,
    hole: bool,
    /// Bit n decides whether the nth unsynced name is kept.
    names: u32,
    asked: u32,
}

impl CrashChoice for Outcome {
    fn file(&mut self, _path: &Path, units: u64) -> Kept {
        let kept = (units * self.sixteenths / 16 + self.extra).min(units);
        Kept { units: kept, torn: self.torn, hole: self.hole }
    }

    fn name(&mut self, _path: &Path) -> bool {
        self.asked += 1;
        self.names >> ((self.asked - 1) % 32) & 1 == 1
    }
}

fn outcomes() -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for (sixteenths, extra) in [(0, 0), (0, 41), (3, 0), (13, 5), (16, 0)] {
        // Fully kept data cannot be torn.
        let torn = [Torn::Cut, Torn::Zeros, Torn::Garbage];
        for torn in torn.into_iter().take(if sixteenths == 16 { 1 } else { 3 }) {
            for hole in [false, true] {
                for names in [0, u32::MAX, 0x5555_5555, 0xaaaa_aaaa] {
                    outcomes.push(Outcome { sixteenths, extra, torn, hole, names, asked: 0 });
                }
            }
        }
    }
    outcomes
}

/// Runs the script on a disk that stops after `operations`. Returns the number of acknowledged calls, and whether the script
/// finished.
fn run_until(fs: &MemoryFileSystem, options: LogOptions, operations: u64) -> (usize, bool) {
    fs.stop_after(Some(operations));
    let mut log = log_with(fs, options);
    if log.recover().is_err() {
        return (0, false);
    }
    let calls = script();
    for (acknowledged, call) in calls.iter().enumerate() {
        if log.write(call).is_err() {
            return (acknowledged, false);
        }
    }
    (calls.len(), true)
}

#[test]
#[ignore = "slow"]
fn crash_keeps_writes_atomic_and_acknowledged_entries() {
    let states = states(&script());
    for options in layouts() {
        for operations in 0.. {
            let mut ended = false;
            for outcome in outcomes() {
                let fs = disk();
                let (acknowledged, done) = run_until(&fs, options, operations);
                ended = done;
                fs.crash(&mut { outcome });
                let place = || format!("{options:?}, {operations} operations, {outcome:?}");

                let mut log = log_with(&fs, options);
                let found = log.recover().unwrap_or_else(|error| panic!("{}: {error}", place()));
                let candidates = &states[acknowledged..states.len().min(acknowledged + 2)];
                assert!(candidates.contains(&found), "{}: {acknowledged} acknowledged, {found:?}", place());

                // Recovered data must be durable, even if the call that wrote it never returned.
                fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
                let mut log = log_with(&fs, options);
                assert_eq!(log.recover().unwrap(), found, "{}", place());

                // The log accepts new writes.
                let last = found.entries.last().map_or(found.base.index, |entry| entry.id.index).0;
                log.write(&[append(9, last + 1..=last + 1, 5)]).expect("the store should be usable");
                fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
                let again = log_with(&fs, options).recover().unwrap();
                assert_eq!(again.entries.len(), found.entries.len() + 1, "{}", place());
            }
            if ended {
                assert!(operations > 30, "the script used too few operations");
                break;
            }
        }
    }
}

/// Fails every sync in turn: of a call's data, of a new segment, and of the directory after a rename.
#[test]
fn failed_sync_poisons_log_without_losing_acknowledged_entries() {
    let calls = script();
    let states = states(&calls);
    let nothing = Always { kept: Kept::NOTHING, names: false };
    for (options, pages) in layouts()
        .into_iter()
        .flat_map(|options| [LostPages::Kept, LostPages::Lost].map(|pages| (options, pages)))
    {
        let (mut failed, mut whole) = (0, 0);
        loop {
            let place = || format!("{options:?}, {pages:?}, sync {failed}");
            let fs = disk();
            let mut log = log_with(&fs, options);
            log.recover().unwrap();
            fs.fail_syncs_after(failed, 1, pages);
            let acknowledged = calls.iter().take_while(|call| log.write(call).is_ok()).count();
            if acknowledged == calls.len() {
                // Either no sync was left to fail, or it belonged to a spare segment that is not needed yet.
                drop(log);
                fs.crash(&mut nothing.clone());
                assert_eq!(log_with(&fs, options).recover().unwrap(), states[calls.len()], "{}", place());
                (failed, whole) = (failed + 1, whole + 1);
                if whole == 3 {
                    break;
                }
                continue;
            }
            whole = 0;
            let operations = fs.operations();
            let error = log.write(&calls[acknowledged]).expect_err("the log should be poisoned").to_string();
            assert!(error.contains("earlier write failed"), "{}: {error}", place());
            assert_eq!(fs.operations(), operations, "{}: a poisoned log accessed the disk", place());

            // The process restarts without a reboot, so the page cache still shows the lost pages.
            fs.kill();
            let mut log = log_with(&fs, options);
            let found = log.recover().unwrap_or_else(|error| panic!("{}: {error}", place()));
            assert!(states[acknowledged..=acknowledged + 1].contains(&found), "{}: {found:?}", place());
            let last = found.entries.last().map_or(found.base.index, |entry| entry.id.index).0;
            let next = append(9, last + 1..=last + 1, 300);
            for step in 0..2 {
                fs.crash(&mut nothing.clone());
                let mut log = log_with(&fs, options);
                let again = log.recover().unwrap_or_else(|error| panic!("{}: {error}", place()));
                let mut expected = found.clone();
                if step == 1 {
                    expected.entries.extend(next.entries.clone());
                } else {
                    log.write(std::slice::from_ref(&next)).unwrap();
                }
                assert_eq!(again, expected, "{}", place());
            }
            failed += 1;
        }
        assert!(failed >= calls.len() as u64, "expected at least one sync per call");
    }
}

/// Before each call the disk is full. Its capacity then grows in small steps until the call succeeds.
#[test]
fn d11_write_to_full_disk_is_atomic_and_retryable() {
    let calls = script();
    let states = states(&calls);
    for segment_bytes in [200, 1500, 1 << 20] {
        for crashed in 0..=calls.len() {
            for sixteenths in [0, 7, 16] {
                let place = || format!("{segment_bytes} B segments, call {crashed}, {sixteenths}/16 kept");
                let fs = disk();
                let mut log = log_on(&fs, segment_bytes);
                log.recover().unwrap();
                for call in &calls[..crashed] {
                    let mut capacity = fs.used();
                    fs.set_capacity(Some(capacity));
                    while let Err(error) = log.write(call) {
                        assert!(error.is_full() && log.may_try_again(), "{}: {error}", place());
                        capacity += 41;
                        fs.set_capacity(Some(capacity));
                    }
                }
                fs.set_capacity(Some(fs.used() + 20));
                if let Some(call) = calls.get(crashed) {
                    log.write(call).expect_err("the disk should be full");
                }
                drop(log);
                let names = u32::MAX;
                fs.crash(&mut Outcome {
                    sixteenths,
                    extra: 0,
                    torn: Torn::Cut,
                    hole: false,
                    names,
                    asked: 0,
                });
                let mut log = log_on(&fs, segment_bytes);
                let found = log.recover().unwrap_or_else(|error| panic!("{}: {error}", place()));
                assert_eq!(found, states[crashed], "{}", place());
                fs.set_capacity(None);
                if let Some(call) = calls.get(crashed) {
                    log.write(call).unwrap_or_else(|error| panic!("{}: {error}", place()));
                    let again = log_on(&fs, segment_bytes).recover().unwrap();
                    assert_eq!(again, states[crashed + 1], "{}", place());
                }
            }
        }
    }
}

/// The contents of every log file, by name.
fn contents(fs: &MemoryFileSystem) -> BTreeMap<String, Vec<u8>> {
    let names = fs.list(Path::new(DIRECTORY)).unwrap();
    names
        .into_iter()
        .map(|name| (name.clone(), fs.content(&Path::new(DIRECTORY).join(name)).unwrap()))
        .collect()
}

/// Catalogue D07 (b) to (e): one flipped bit anywhere in a log that was synced.
#[test]
fn d07_every_bit_flip_in_acknowledged_log_is_reported() {
    let fs = disk();
    let mut log = log_on(&fs, 400);
    log.recover().unwrap();
    for call in &script()[..6] {
        log.write(call).unwrap();
    }
    log.write(&[vote(6, "a")]).unwrap();
    drop(log);
    let before = contents(&fs);
    let whole = log_on(&fs, 400).recover().unwrap();
    assert_eq!(contents(&fs), before, "recovering an intact log changed it");
    assert!(before.len() >= 3, "expected several segments");
    let (last, _) = before.last_key_value().unwrap();

    let mut reported = 0;
    for (name, bytes) in &before {
        let path = Path::new(DIRECTORY).join(name);
        for offset in 0..bytes.len() {
            fs.flip(&path, offset as u64, 1 << (offset % 8));
            let damaged = contents(&fs);
            // The marker after the last frame was never synced and holds no data.
            if name == last && offset >= bytes.len() - 40 {
                assert_eq!(
                    log_on(&fs, 400).recover().expect("damage to the marker should be harmless"),
                    whole
                );
                // Restores the marker.
                let mut file = fs.create(&path).unwrap();
                file.write_at(0, bytes).unwrap();
                continue;
            }
            match log_on(&fs, 400).recover() {
                Err(StorageError::Corrupt { path: named, offset: at, .. }) => {
                    assert!(named.ends_with(name.as_str()), "{named}");
                    assert!(at <= offset as u64, "reported at {at}, flipped at {offset}");
                }
                other => panic!("{name} at {offset}: {other:?}"),
            }
            assert_eq!(contents(&fs), damaged, "a failed recovery changed the files");
            fs.flip(&path, offset as u64, 1 << (offset % 8));
            reported += 1;
        }
    }
    assert!(reported > 1000, "only {reported} bits");
}

/// Each frame of a large call holds complete writes, so a crash may keep just the first frames.
#[test]
fn large_write_is_split_into_frames() {
    let large = [1, 2, 3].map(|index| append(1, index..=index, 9 << 20));
    for damaged in [false, true] {
        let fs = disk();
        let mut log = log_on(&fs, 1 << 30);
        log.recover().unwrap();
        fs.fail_syncs(1, LostPages::Kept);
        log.write(&large).expect_err("the sync should fail");
        fs.kill();
        let path = Path::new(DIRECTORY).join("00000000000000000001.log");
        if damaged {
            fs.flip(&path, fs.file_len(&path).unwrap() - 100, 1);
        }
        let found = log_on(&fs, 1 << 30).recover().unwrap();
        assert_eq!(found.entries.len(), if damaged { 2 } else { 3 });
    }
}

/// With entries as large as a segment, every write fills its segment.
#[test]
fn damage_to_write_filling_segment_is_reported() {
    let fs = disk();
    let mut log = log_on(&fs, 1);
    log.recover().unwrap();
    log.write(&[append(1, 1..=2, 50)]).unwrap();
    drop(log);
    let path = Path::new(DIRECTORY).join("00000000000000000001.log");
    fs.flip(&path, fs.file_len(&path).unwrap() - 60, 1);
    let found = log_on(&fs, 1).recover();
    assert!(matches!(found, Err(StorageError::Corrupt { .. })), "{found:?}");
}

/// Catalogue D07 (a): only a record that was never acknowledged may be truncated silently.
#[test]
fn d07_damaged_unsynced_record_is_truncated() {
    let fs = disk();
    let mut log = log_on(&fs, 1 << 20);
    log.recover().unwrap();
    log.write(&[append(1, 1..=2, 50)]).unwrap();
    let path = Path::new(DIRECTORY).join("00000000000000000001.log");
    let before = fs.file_len(&path).unwrap();
    fs.fail_syncs(1, LostPages::Kept);
    log.write(&[append(1, 3..=4, 50)]).expect_err("the sync should fail");
    for offset in [before, before + 20, before + 60] {
        fs.kill();
        fs.flip(&path, offset, 4);
        assert_eq!(log_on(&fs, 1 << 20).recover().unwrap().entries.len(), 2);
        assert!(fs.file_len(&path).unwrap() <= before + 40);
        let mut log = log_on(&fs, 1 << 20);
        log.recover().unwrap();
        fs.fail_syncs(1, LostPages::Kept);
        log.write(&[append(1, 3..=4, 50)]).expect_err("the sync should fail");
    }
}

/// A log whose last segment is preallocated and holds one acknowledged call.
fn filled_segment() -> (MemoryFileSystem, LogOptions, PathBuf) {
    let (fs, mut options) = (disk(), LogOptions::default());
    (options.segment_bytes, options.spare_after_writes) = (4000, 1);
    let mut log = log_with(&fs, options);
    log.recover().unwrap();
    for index in 1..=3 {
        log.write(&[append(1, index..=index, 50)]).unwrap();
    }
    let name = fs.list(Path::new(DIRECTORY)).unwrap().pop().unwrap();
    let path = Path::new(DIRECTORY).join(name);
    assert_eq!(fs.file_len(&path).unwrap(), 4000);
    (fs, options, path)
}

#[test]
fn preallocated_space_is_distinguished_from_damage() {
    let (fs, options, path) = filled_segment();
    let whole = log_with(&fs, options).recover().unwrap();
    assert_eq!(
        (whole.entries.len(), fs.file_len(&path).unwrap()),
        (3, 4000),
        "the preallocated segment should be reused"
    );
    let bytes = fs.content(&path).unwrap();
    let mark = bytes.windows(4).rposition(|magic| magic == b"LGFR").unwrap() as u64;
    for offset in 0..4000 {
        let fs = fs.image();
        fs.flip(&path, offset, 1 << (offset % 8));
        let found = log_with(&fs, options).recover();
        if offset < mark {
            assert!(matches!(found, Err(StorageError::Corrupt { .. })), "{offset}: {found:?}");
            continue;
        }
        assert_eq!(found.expect("damage after the last frame should be harmless"), whole, "{offset}");
        assert_eq!(fs.file_len(&path).unwrap(), mark + 40, "{offset}: the damaged tail should be truncated");
        let mut log = log_with(&fs, options);
        log.recover().unwrap();
        log.write(&[append(1, 4..=4, 50)]).expect("the store should be usable");
        assert_eq!(log_with(&fs, options).recover().unwrap().entries.len(), 4, "{offset}");
    }
}

#[test]
fn preallocated_segment_closes_after_segment_size_shrinks() {
    let (fs, mut options, _) = filled_segment();
    options.segment_bytes = 100;
    let mut log = log_with(&fs, options);
    log.recover().unwrap();
    log.write(&[append(1, 4..=4, 50)]).unwrap();
    assert_eq!(log_with(&fs, options).recover().unwrap().entries.len(), 4);
}

#[test]
fn full_disk_reclaims_spare_segment() {
    let (fs, options, _) = filled_segment();
    let mut log = log_with(&fs, options);
    log.recover().unwrap();
    log.write(&[append(1, 4..=4, 2500)]).expect("the write should fit, and preallocate the next segment");
    fs.set_capacity(Some(fs.used()));
    let large = append(1, 5..=5, 3000);
    assert!(
        log.write(std::slice::from_ref(&large))
            .expect_err("the segment should not be able to grow")
            .is_full()
    );
    log.write(&[large]).expect("deleting the spare segment should free enough space");
    fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
    assert_eq!(log_with(&fs, options).recover().unwrap().entries.len(), 5);
}

/// The last write fits into the preallocated segment, its marker does not, and the next segment is started.
#[test]
fn segment_closed_on_full_disk_survives_power_failure() {
    for size in (1000..1500).step_by(4) {
        let (fs, options, _) = filled_segment();
        let mut log = log_with(&fs, options);
        log.recover().unwrap();
        log.write(&[append(1, 4..=4, 2500)]).unwrap();
        fs.set_capacity(Some(fs.used()));
        let written =
            (5..=6).take_while(|index| log.write(&[append(1, *index..=*index, size)]).is_ok()).count();
        fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
        fs.set_capacity(None);
        let recovered = log_with(&fs, options).recover().unwrap_or_else(|error| panic!("{size}: {error}"));
        assert_eq!(recovered.entries.len(), 4 + written, "{size}");
    }
}

/// The configured segment size, not the actual one, decides whether recovery uses several threads.
#[test]
fn parallel_recovery_keeps_order_and_reports_damage() {
    let fs = disk();
    let mut log = log_on(&fs, 200);
    log.recover().unwrap();
    for index in 1..=40 {
        log.write(&[append(1, index..=index, 300)]).unwrap();
    }
    drop(log);
    let whole = log_on(&fs, 200).recover().unwrap();
    assert_eq!(whole.entries.len(), 40);
    assert_eq!(log_on(&fs, 1 << 30).recover().unwrap(), whole);
    for sequence in [1, 2, 23, 40] {
        let path = Path::new(DIRECTORY).join(format!("{sequence:020}.log"));
        fs.flip(&path, 150, 1);
        match log_on(&fs, 1 << 30).recover() {
            Err(StorageError::Corrupt { path: named, .. }) => assert_eq!(Path::new(&named), path),
            other => panic!("{sequence}: {other:?}"),
        }
        fs.flip(&path, 150, 1);
    }
}

#[test]
fn missing_segment_is_reported() {
    let fs = disk();
    let mut log = log_on(&fs, 200);
    log.recover().unwrap();
    for index in 1..=8 {
        log.write(&[append(1, index..=index, 300)]).unwrap();
    }
    drop(log);
    let names = fs.list(Path::new(DIRECTORY)).unwrap();
    for name in &names[..names.len() - 1] {
        let path = Path::new(DIRECTORY).join(name);
        let bytes = fs.content(&path).unwrap();
        fs.remove_file(&path).unwrap();
        let error = log_on(&fs, 200).recover().expect_err("the gap should be detected");
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
        fs.create(&path).unwrap().write_at(0, &bytes).unwrap();
    }
    assert_eq!(log_on(&fs, 200).recover().unwrap().entries.len(), 8);
}

#[test]
fn crash_during_directory_creation_is_recoverable() {
    let open = |fs: &MemoryFileSystem| DataDirectory::open_on(Arc::new(fs.clone()), "srv/data");
    for operations in 0.. {
        let mut ended = false;
        for outcome in outcomes() {
            let fs = MemoryFileSystem::new();
            fs.stop_after(Some(operations));
            let run = || -> Result<(), StorageError> {
                let mut directory = open(&fs)?;
                directory.bind_id(&"a".into())?;
                let mut log = directory.log(LogOptions::default())?;
                log.recover()?;
                directory.snapshots(2)?;
                log.write(&[vote(1, "a")])
            };
            ended = run().is_ok();
            fs.crash(&mut { outcome });
            let mut directory = open(&fs).unwrap_or_else(|error| panic!("{operations} {outcome:?}: {error}"));
            assert!(directory.server_id().is_none_or(|id| id == "a".into()));
            let mut log = directory.log(LogOptions::default()).unwrap();
            let found = log.recover().unwrap_or_else(|error| panic!("{operations} {outcome:?}: {error}"));
            assert!(!ended || found.hard_state.term == Term(1), "{outcome:?}");
            assert!(!ended || directory.server_id().is_some());
        }
        if ended {
            assert!(operations > 10, "the script used too few operations");
            break;
        }
    }
}

#[test]
fn failed_sync_during_directory_creation_is_recoverable() {
    let nothing = Always { kept: Kept::NOTHING, names: false };
    let make = |fs: &MemoryFileSystem| -> Result<raft::storage::Recovered, StorageError> {
        let mut directory = DataDirectory::open_on(Arc::new(fs.clone()), "srv/data")?;
        directory.bind_id(&"a".into())?;
        let mut log = directory.log(LogOptions::default())?;
        let found = log.recover()?;
        directory.snapshots(2)?;
        log.write(&[vote(found.hard_state.term.0 + 1, "a")])?;
        Ok(found)
    };
    for power in [false, true] {
        let mut failed = 0;
        loop {
            let fs = MemoryFileSystem::new();
            fs.fail_syncs_after(failed, 1, LostPages::Lost);
            if make(&fs).is_ok() {
                break;
            }
            if power {
                fs.crash(&mut nothing.clone());
            } else {
                fs.kill();
            }
            let found = make(&fs).unwrap_or_else(|error| panic!("sync {failed}, {power}: {error}"));
            fs.crash(&mut nothing.clone());
            let again = make(&fs).unwrap_or_else(|error| panic!("sync {failed}, {power}: {error}"));
            assert_eq!(again.hard_state.term, found.hard_state.term.next(), "sync {failed}, {power}");
            failed += 1;
        }
        assert!(failed >= 5, "{failed} syncs");
    }
}

fn meta(term: u64, index: u64) -> SnapshotMeta {
    SnapshotMeta {
        last: EntryId::new(term, index),
        configuration: Configuration::new(vec![Server::voter("a", "a:1"), Server::nonvoter("b", "b:1")]),
        configuration_index: LogIndex(1),
        size: 0,
    }
}

fn state(index: u64) -> Vec<u8> {
    (0..700_u64).map(|byte| (byte * index) as u8).collect()
}

fn save(snapshots: &FileSnapshots, index: u64) -> Result<(), StorageError> {
    let mut sink = snapshots.create(&meta(2, index))?;
    for part in state(index).chunks(300) {
        sink.write_all(part).map_err(|error| StorageError::io("write", "snapshot", error))?;
        sink.flush().map_err(|error| StorageError::io("write", "snapshot", error))?;
    }
    sink.finish().map(drop)
}

fn snapshots_on(fs: &MemoryFileSystem) -> Result<FileSnapshots, StorageError> {
    Ok(FileSnapshots::open_on(Arc::new(fs.clone()), DIRECTORY, 2)?.with_clock(|| 1_795_176_681_949))
}

fn load(snapshots: &FileSnapshots) -> Option<(u64, Vec<u8>)> {
    let latest = snapshots.latest().unwrap()?;
    let (meta, mut reader) = snapshots.open(latest.last).expect("the latest snapshot should be intact");
    assert_eq!(meta, latest);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    Some((latest.last.index.0, bytes))
}

/// A log sync may have to wait for all dirty data on the disk, so snapshots must not accumulate it.
#[test]
fn large_snapshot_is_synced_incrementally() {
    let fs = disk();
    let mut sink = snapshots_on(&fs).unwrap().create(&meta(2, 5)).unwrap();
    for _ in 0..80 {
        sink.write_all(&[1; 64 << 10]).unwrap();
    }
    let crashed = fs.image();
    crashed.crash(&mut Always { kept: Kept::NOTHING, names: true });
    let state = Path::new(DIRECTORY).join("2-5-1795176681949.tmp/state.bin");
    assert!(crashed.content(&state).unwrap().len() >= 3 << 20);
}

#[test]
#[ignore = "slow"]
fn d05_crash_leaves_last_finished_or_newer_snapshot() {
    for operations in 0.. {
        let mut ended = false;
        for outcome in outcomes() {
            let fs = disk();
            fs.stop_after(Some(operations));
            let mut finished = 0;
            if let Ok(snapshots) = snapshots_on(&fs) {
                finished = (1..=4).take_while(|index| save(&snapshots, *index).is_ok()).count() as u64;
            }
            ended = finished == 4;
            fs.crash(&mut { outcome });
            let snapshots = snapshots_on(&fs).unwrap();
            let found = load(&snapshots);
            let index = found.as_ref().map_or(0, |(index, _)| *index);
            assert!(index == finished || index == finished + 1, "{index} after {finished}: {outcome:?}");
            assert!(found.is_none_or(|(index, bytes)| bytes == state(index)), "{outcome:?}");
            let names = fs.list(Path::new(DIRECTORY)).unwrap();
            let whole =
                |name: &String| fs.content(&Path::new(DIRECTORY).join(name).join("meta.json")).is_ok();
            assert!(names.iter().all(|name| !name.ends_with(".tmp") && whole(name)), "{names:?} {outcome:?}");
            save(&snapshots, 9).expect("the store should be usable");
            assert_eq!(load(&snapshots), Some((9, state(9))));
        }
        if ended {
            assert!(operations > 30, "the script used too few operations");
            break;
        }
    }
}

/// The metadata and checksum that a leader announces for the snapshot at `index`.
fn offered(index: u64) -> (SnapshotMeta, u64) {
    let elsewhere = snapshots_on(&disk()).unwrap();
    save(&elsewhere, index).unwrap();
    let checksum = elsewhere.checksum(EntryId::new(2, index)).unwrap().unwrap();
    (SnapshotMeta { size: 700, ..meta(2, index) }, checksum)
}

/// Receives `range`, which must start at the store's resume offset, and leaves the snapshot unfinished.
fn take_in(snapshots: &FileSnapshots, index: u64, range: std::ops::Range<usize>) -> Result<(), StorageError> {
    let (meta, checksum) = offered(index);
    let (mut sink, held) = snapshots.resume(&meta, checksum)?;
    assert_eq!(held, range.start as u64);
    for part in state(index)[range].chunks(50) {
        sink.write_all(part).map_err(|error| StorageError::io("write", "snapshot", error))?;
    }
    Ok(())
}

/// Receives the remainder, and returns the offset at which it resumed.
fn take_in_the_rest(snapshots: &FileSnapshots, index: u64) -> u64 {
    let (meta, checksum) = offered(index);
    let (mut sink, held) = snapshots.resume(&meta, checksum).expect("the store should be usable");
    sink.write_all(&state(index)[usize::try_from(held).unwrap()..]).unwrap();
    sink.finish().expect("the final checksum should match");
    assert_eq!(load(snapshots), Some((index, state(index))));
    held
}

fn parts(fs: &MemoryFileSystem) -> Vec<String> {
    let names = fs.list(Path::new(DIRECTORY)).unwrap();
    names.into_iter().filter(|name| name.ends_with(".tmp")).collect()
}

#[test]
#[ignore = "slow"]
fn crash_leaves_valid_partial_snapshot_or_none() {
    for operations in 0.. {
        let mut ended = false;
        for outcome in outcomes() {
            let fs = disk();
            fs.stop_after(Some(operations));
            let began = || {
                let snapshots = snapshots_on(&fs)?.with_checkpoint(100);
                save(&snapshots, 1)?;
                take_in(&snapshots, 3, 0..230)?;
                take_in(&snapshots, 3, 230..440)
            };
            ended = began().is_ok();
            fs.crash(&mut { outcome });
            let snapshots = snapshots_on(&fs).unwrap();
            assert!(parts(&fs).len() <= 1, "{:?} {outcome:?}", parts(&fs));
            let held = take_in_the_rest(&snapshots, 3);
            assert!(held <= 440, "{held} {outcome:?}");
            // The last chunk becomes durable after the call returns, which takes a few more operations.
            if ended && operations > 100 {
                assert_eq!(
                    held, 440,
                    "the bytes received before the disconnect should be durable: {outcome:?}"
                );
            }
            assert_eq!(parts(&fs), [""; 0], "{outcome:?}");
            fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
            assert_eq!(load(&snapshots_on(&fs).unwrap()), Some((3, state(3))), "{outcome:?}");
        }
        if ended && operations > 101 {
            break;
        }
    }
}

#[test]
fn mismatched_or_outdated_partial_snapshot_is_discarded() {
    let fs = disk();
    let snapshots = snapshots_on(&fs).unwrap();
    take_in(&snapshots, 3, 0..500).unwrap();
    let (meta, checksum) = offered(3);
    // A different checksum, a different size, and a later index.
    for (other, sum) in [
        (meta.clone(), checksum ^ 1),
        (SnapshotMeta { size: 701, ..meta.clone() }, checksum),
        (SnapshotMeta { last: EntryId::new(2, 4), ..meta }, checksum),
    ] {
        let (mut sink, held) = snapshots.resume(&other, sum).expect("the store should be usable");
        assert_eq!((held, parts(&fs).len()), (0, 1), "expected a single empty partial snapshot");
        sink.write_all(&[7; 10]).unwrap();
        assert!(snapshots.resume(&other, sum).is_err(), "a concurrent resume should fail");
    }
    take_in(&snapshots, 3, 0..500).unwrap();
    assert_eq!(take_in_the_rest(&snapshots_on(&fs).unwrap(), 3), 500);

    take_in(&snapshots, 4, 0..500).unwrap();
    save(&snapshots, 5).unwrap();
    assert_eq!(parts(&fs), [""; 0], "an outdated partial snapshot should be deleted");
    take_in(&snapshots, 4, 0..500).unwrap();
    snapshots_on(&fs).unwrap();
    assert_eq!(parts(&fs), [""; 0], "reopening should delete it too");
}

#[test]
fn damaged_partial_snapshot_is_received_again() {
    let part = |fs: &MemoryFileSystem| Path::new(DIRECTORY).join(&parts(fs)[0]);
    let begun = || {
        let fs = disk();
        take_in(&snapshots_on(&fs).unwrap(), 3, 0..500).unwrap();
        fs
    };
    for damaged in ["state.bin", "held"] {
        let fs = begun();
        fs.flip(&part(&fs).join(damaged), 1, 1);
        assert_eq!(take_in_the_rest(&snapshots_on(&fs).unwrap(), 3), 0, "{damaged}");
    }
    // A self-consistent partial snapshot is also discarded if the final checksum differs from the announced one.
    let fs = begun();
    let snapshots = snapshots_on(&fs).unwrap();
    let (meta, checksum) = offered(3);
    let (mut sink, held) = snapshots.resume(&meta, checksum).expect("the store should be usable");
    sink.write_all(&vec![9; 700 - usize::try_from(held).unwrap()]).unwrap();
    let refused = sink.finish().expect_err("the checksum should not match").to_string();
    assert!(refused.contains("checksum"), "{refused}");
    assert_eq!((load(&snapshots), parts(&fs)), (None, Vec::new()));
    assert_eq!(take_in_the_rest(&snapshots, 3), 0);
    // A full disk discards the partial snapshot.
    let fs = begun();
    let snapshots = snapshots_on(&fs).unwrap();
    let (mut sink, _) = snapshots.resume(&meta, checksum).expect("the store should be usable");
    fs.set_capacity(Some(600));
    sink.write_all(&[9; 200]).and_then(|()| sink.flush()).expect_err("the disk should be full");
    drop(sink);
    fs.set_capacity(None);
    assert_eq!(parts(&fs), [""; 0]);
}

/// Fails every sync in turn: of the state, the metadata, either directory, and the removal of older snapshots.
#[test]
fn failed_sync_leaves_complete_snapshot() {
    let nothing = Always { kept: Kept::NOTHING, names: false };
    let mut failed = 0;
    for skip in 0..12 {
        for pages in [LostPages::Kept, LostPages::Lost] {
            for power in [false, true] {
                let place = || format!("sync {skip}, {pages:?}, power lost: {power}");
                let fs = disk();
                let snapshots = snapshots_on(&fs).unwrap();
                (1..=2).for_each(|index| save(&snapshots, index).unwrap());
                fs.fail_syncs_after(skip, 1, pages);
                let saved = save(&snapshots, 3).is_ok();
                failed += u32::from(!saved);
                let newest = if saved { 3 } else { 2 };
                assert_eq!(load(&snapshots), Some((newest, state(newest))), "{}", place());
                drop(snapshots);
                if power {
                    fs.crash(&mut nothing.clone());
                } else {
                    fs.kill();
                }
                let snapshots = snapshots_on(&fs).unwrap_or_else(|error| panic!("{}: {error}", place()));
                let found = load(&snapshots).map(|(index, _)| index);
                // A snapshot whose save failed may reappear if its name had already become durable.
                assert!(found == Some(newest) || found == Some(3), "{}: {found:?}", place());
                save(&snapshots, 4).unwrap();
                fs.crash(&mut nothing.clone());
                let snapshots = snapshots_on(&fs).unwrap();
                assert_eq!(load(&snapshots), Some((4, state(4))), "{}", place());
            }
        }
    }
    assert!(failed >= 4 * 4, "expected failures for the state, the metadata and both directories");
}

#[test]
fn full_disk_keeps_older_snapshot() {
    let fs = disk();
    let snapshots = snapshots_on(&fs).unwrap();
    save(&snapshots, 1).unwrap();
    fs.set_capacity(Some(1500));
    save(&snapshots, 2).expect_err("the disk should be full");
    fs.set_capacity(None);
    assert_eq!(load(&snapshots).map(|(index, _)| index), Some(1));
    assert_eq!(fs.list(Path::new(DIRECTORY)).unwrap().len(), 1, "the unfinished snapshot should be deleted");
}

#[test]
fn damaged_snapshot_is_skipped() {
    let fs = disk();
    let snapshots = snapshots_on(&fs).unwrap();
    save(&snapshots, 1).unwrap();
    save(&snapshots, 2).unwrap();
    let path = Path::new(DIRECTORY).join("2-2-1795176681949").join("state.bin");
    fs.flip(&path, 77, 1);
    assert!(matches!(snapshots.open(EntryId::new(2, 2)), Err(StorageError::Corrupt { .. })));
    assert_eq!(load(&snapshots), Some((1, state(1))));
    fs.flip(&Path::new(DIRECTORY).join("2-1-1795176681949").join("meta.json"), 0, 1);
    assert_eq!(snapshots.latest().unwrap(), None);
    assert!(matches!(snapshots.open(EntryId::new(2, 1)), Err(StorageError::NoSnapshot { .. })));
}

/// After a save fails past its rename, the leftover may have been deleted only in the page cache.
#[test]
fn removal_is_durable_even_if_already_unlinked() {
    let nothing = Always { kept: Kept::NOTHING, names: false };
    let fs = disk();
    let snapshots = snapshots_on(&fs).unwrap();
    save(&snapshots, 1).unwrap();
    let last = snapshots.latest().unwrap().unwrap().last;
    let names = fs.list(Path::new(DIRECTORY)).unwrap();
    fs.remove_dir_all(&Path::new(DIRECTORY).join(&names[0])).unwrap();
    snapshots.remove(last).unwrap();
    fs.crash(&mut nothing.clone());
    assert_eq!(snapshots_on(&fs).unwrap().latest().unwrap(), None);
}

#[test]
fn snapshot_in_new_directory_survives_power_failure() {
    let nothing = Always { kept: Kept::NOTHING, names: false };
    let fs = MemoryFileSystem::new();
    let open = || FileSnapshots::open_on(Arc::new(fs.clone()), "srv/raft/snapshots", 2).unwrap();
    save(&open(), 3).unwrap();
    fs.crash(&mut nothing.clone());
    assert_eq!(load(&open()).map(|(index, _)| index), Some(3));
}

/// Found by the simulator (seeds 939, 1123 and 4820 with 20,000 events): the process dies between a rename and the directory
/// sync, the next start relies on the page cache, and then power fails.
#[test]
fn recovered_state_survives_next_power_failure() {
    let nothing = Always { kept: Kept::NOTHING, names: false };
    for operations in 0..70 {
        let fs = MemoryFileSystem::new();
        let open = || DataDirectory::open_on(Arc::new(fs.clone()), "srv/data");
        let stores = || -> Result<_, StorageError> {
            let mut directory = open()?;
            let mut options = LogOptions::default();
            options.segment_bytes = 1;
            let mut log = directory.log(options)?;
            let recovered = log.recover()?;
            let snapshots = directory.snapshots(2)?.with_clock(|| 1);
            Ok((log, snapshots, recovered))
        };
        fs.stop_after(Some(operations));
        let work = || -> Result<(), StorageError> {
            let (mut log, snapshots, _) = stores()?;
            log.write(&[vote(1, "a"), append(1, 1..=3, 10)])?;
            log.write(&[append(1, 4..=5, 10)])?;
            let last = EntryId::new(1, 4);
            let meta = SnapshotMeta {
                last,
                configuration: Configuration::default(),
                configuration_index: LogIndex(0),
                size: 0,
            };
            snapshots.create(&meta)?.finish().map(drop)
        };
        let finished = work().is_ok();
        fs.kill();
        let (mut log, snapshots, mut found) = stores().expect("the stores should open after a kill");
        let newest = snapshots.latest().unwrap();
        let last = found.entries.last().map_or(0, |entry| entry.id.index.0);
        let next = append(1, last + 1..=last + 1, 10);
        log.write(std::slice::from_ref(&next)).unwrap();
        found.entries.extend(next.entries);
        drop((log, snapshots));
        fs.crash(&mut nothing.clone());
        let (_, snapshots, again) = stores().expect("the stores should open after a power failure");
        assert_eq!(again, found, "{operations} operations");
        assert_eq!(snapshots.latest().unwrap(), newest, "{operations} operations");
        if finished {
            return;
        }
    }
    panic!("the script did not finish");
}
