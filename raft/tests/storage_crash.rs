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

/// One way in which a crash may turn out.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    /// Sixteenths of the unsynced bytes that are kept; the remainder of the division decides single bytes.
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
        // What is kept as a whole is not torn.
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

/// Runs the script on a machine that stops after `operations`; gives how many calls were acknowledged, and whether the
/// script ended.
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
fn a_crash_leaves_the_log_before_or_after_a_call_and_never_less_than_acknowledged() {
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

                // What was recovered is durable, although the call that wrote it never returned.
                fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
                let mut log = log_with(&fs, options);
                assert_eq!(log.recover().expect("again"), found, "{}", place());

                // And the log can be used.
                let last = found.entries.last().map_or(found.base.index, |entry| entry.id.index).0;
                log.write(&[append(9, last + 1..=last + 1, 5)]).expect("usable");
                fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
                let again = log_with(&fs, options).recover().expect("again");
                assert_eq!(again.entries.len(), found.entries.len() + 1, "{}", place());
            }
            if ended {
                assert!(operations > 30, "the script was run");
                break;
            }
        }
    }
}

/// Whichever sync of whichever call fails: that of a call's bytes, of a new segment, or of the directory after its rename.
#[test]
fn a_failed_sync_poisons_the_log_and_nothing_acknowledged_is_lost() {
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
            log.recover().expect("new");
            fs.fail_syncs_after(failed, 1, pages);
            let acknowledged = calls.iter().take_while(|call| log.write(call).is_ok()).count();
            if acknowledged == calls.len() {
                // No sync was left to fail, or it was that of a segment which is not needed yet.
                drop(log);
                fs.crash(&mut nothing.clone());
                assert_eq!(
                    log_with(&fs, options).recover().expect("whole"),
                    states[calls.len()],
                    "{}",
                    place()
                );
                (failed, whole) = (failed + 1, whole + 1);
                if whole == 3 {
                    break;
                }
                continue;
            }
            whole = 0;
            let operations = fs.operations();
            let error = log.write(&calls[acknowledged]).expect_err("poisoned").to_string();
            assert!(error.contains("earlier write failed"), "{}: {error}", place());
            assert_eq!(fs.operations(), operations, "{}: the disk was left alone", place());

            // The process is started again on the same machine, where lost pages read as if they were written.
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
                    log.write(std::slice::from_ref(&next)).expect("a sound disk");
                }
                assert_eq!(again, expected, "{}", place());
            }
            failed += 1;
        }
        assert!(failed >= calls.len() as u64, "every call syncs, and a new segment twice more");
    }
}

/// Before each call there is no room, and then a little more until it fits.
#[test]
fn d11_what_a_full_disk_cannot_take_changes_nothing_and_is_taken_once_there_is_room() {
    let calls = script();
    let states = states(&calls);
    for segment_bytes in [200, 1500, 1 << 20] {
        for crashed in 0..=calls.len() {
            for sixteenths in [0, 7, 16] {
                let place = || format!("{segment_bytes} B segments, call {crashed}, {sixteenths}/16 kept");
                let fs = disk();
                let mut log = log_on(&fs, segment_bytes);
                log.recover().expect("new");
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
                    log.write(call).expect_err("full");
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
                    let again = log_on(&fs, segment_bytes).recover().expect("whole");
                    assert_eq!(again, states[crashed + 1], "{}", place());
                }
            }
        }
    }
}

/// All files of the log with their bytes.
fn contents(fs: &MemoryFileSystem) -> BTreeMap<String, Vec<u8>> {
    let names = fs.list(Path::new(DIRECTORY)).expect("there");
    names
        .into_iter()
        .map(|name| (name.clone(), fs.content(&Path::new(DIRECTORY).join(name)).expect("there")))
        .collect()
}

/// Catalogue D07 (b) to (e): one flipped bit anywhere in a log that was synced.
#[test]
fn d07_every_flipped_bit_of_an_acknowledged_log_is_reported_and_nothing_is_changed() {
    let fs = disk();
    let mut log = log_on(&fs, 400);
    log.recover().expect("new");
    for call in &script()[..6] {
        log.write(call).expect("healthy");
    }
    log.write(&[vote(6, "a")]).expect("a last call that does not fill its segment");
    drop(log);
    let before = contents(&fs);
    let whole = log_on(&fs, 400).recover().expect("whole");
    assert_eq!(contents(&fs), before, "recovery of a whole log changes nothing");
    assert!(before.len() >= 3, "several segments");
    let (last, _) = before.last_key_value().expect("segments");

    let mut reported = 0;
    for (name, bytes) in &before {
        let path = Path::new(DIRECTORY).join(name);
        for offset in 0..bytes.len() {
            fs.flip(&path, offset as u64, 1 << (offset % 8));
            let damaged = contents(&fs);
            // The mark behind the last frame was never synced and holds nothing.
            if name == last && offset >= bytes.len() - 40 {
                assert_eq!(log_on(&fs, 400).recover().expect("only a mark"), whole);
                // Put the mark back.
                let mut file = fs.create(&path).expect("there");
                file.write_at(0, bytes).expect("written");
                continue;
            }
            match log_on(&fs, 400).recover() {
                Err(StorageError::Corrupt { path: named, offset: at, .. }) => {
                    assert!(named.ends_with(name.as_str()), "{named}");
                    assert!(at <= offset as u64, "reported at {at}, flipped at {offset}");
                }
                other => panic!("{name} at {offset}: {other:?}"),
            }
            assert_eq!(contents(&fs), damaged, "nothing was changed");
            fs.flip(&path, offset as u64, 1 << (offset % 8));
            reported += 1;
        }
    }
    assert!(reported > 1000, "only {reported} bits");
}

/// However much one call brings, each of its frames holds whole writes: a crash may leave the first of them.
#[test]
fn a_large_call_is_several_frames() {
    let large = [1, 2, 3].map(|index| append(1, index..=index, 9 << 20));
    for damaged in [false, true] {
        let fs = disk();
        let mut log = log_on(&fs, 1 << 30);
        log.recover().expect("new");
        fs.fail_syncs(1, LostPages::Kept);
        log.write(&large).expect_err("never acknowledged");
        fs.kill();
        let path = Path::new(DIRECTORY).join("00000000000000000001.log");
        if damaged {
            fs.flip(&path, fs.file_len(&path).expect("there") - 100, 1);
        }
        let found = log_on(&fs, 1 << 30).recover().expect("whole, or cut");
        assert_eq!(found.entries.len(), if damaged { 2 } else { 3 });
    }
}

/// Where entries are as large as a segment that is every write.
#[test]
fn damage_to_the_write_that_filled_its_segment_is_reported() {
    let fs = disk();
    let mut log = log_on(&fs, 1);
    log.recover().expect("new");
    log.write(&[append(1, 1..=2, 50)]).expect("healthy");
    drop(log);
    let path = Path::new(DIRECTORY).join("00000000000000000001.log");
    fs.flip(&path, fs.file_len(&path).expect("there") - 60, 1);
    let found = log_on(&fs, 1).recover();
    assert!(matches!(found, Err(StorageError::Corrupt { .. })), "{found:?}");
}

/// Catalogue D07 (a): only a record that was never acknowledged may be cut without a word.
#[test]
fn d07_a_damaged_record_that_was_never_synced_is_cut() {
    let fs = disk();
    let mut log = log_on(&fs, 1 << 20);
    log.recover().expect("new");
    log.write(&[append(1, 1..=2, 50)]).expect("healthy");
    let path = Path::new(DIRECTORY).join("00000000000000000001.log");
    let before = fs.file_len(&path).expect("there");
    fs.fail_syncs(1, LostPages::Kept);
    log.write(&[append(1, 3..=4, 50)]).expect_err("never acknowledged");
    for offset in [before, before + 20, before + 60] {
        fs.kill();
        fs.flip(&path, offset, 4);
        assert_eq!(log_on(&fs, 1 << 20).recover().expect("cut").entries.len(), 2);
        assert!(fs.file_len(&path).expect("there") <= before + 40);
        let mut log = log_on(&fs, 1 << 20);
        log.recover().expect("whole");
        fs.fail_syncs(1, LostPages::Kept);
        log.write(&[append(1, 3..=4, 50)]).expect_err("never acknowledged");
    }
}

/// The last segment, which has its size from the start, with one acknowledged call in it.
fn filled_segment() -> (MemoryFileSystem, LogOptions, PathBuf) {
    let (fs, mut options) = (disk(), LogOptions::default());
    (options.segment_bytes, options.spare_after_writes) = (4000, 1);
    let mut log = log_with(&fs, options);
    log.recover().expect("new");
    for index in 1..=3 {
        log.write(&[append(1, index..=index, 50)]).expect("healthy");
    }
    let name = fs.list(Path::new(DIRECTORY)).expect("there").pop().expect("a segment");
    let path = Path::new(DIRECTORY).join(name);
    assert_eq!(fs.file_len(&path).expect("there"), 4000);
    (fs, options, path)
}

#[test]
fn room_behind_the_last_frame_is_told_from_damage_and_from_an_interrupted_write() {
    let (fs, options, path) = filled_segment();
    let whole = log_with(&fs, options).recover().expect("whole");
    assert_eq!((whole.entries.len(), fs.file_len(&path).expect("there")), (3, 4000), "it is used again");
    let bytes = fs.content(&path).expect("there");
    let mark = bytes.windows(4).rposition(|magic| magic == b"LGFR").expect("the last frame") as u64;
    for offset in 0..4000 {
        let fs = fs.image();
        fs.flip(&path, offset, 1 << (offset % 8));
        let found = log_with(&fs, options).recover();
        if offset < mark {
            assert!(matches!(found, Err(StorageError::Corrupt { .. })), "{offset}: {found:?}");
            continue;
        }
        assert_eq!(found.expect("only room, or a mark"), whole, "{offset}");
        assert_eq!(fs.file_len(&path).expect("there"), mark + 40, "{offset}: nothing is left of it");
        let mut log = log_with(&fs, options);
        log.recover().expect("whole");
        log.write(&[append(1, 4..=4, 50)]).expect("usable");
        assert_eq!(log_with(&fs, options).recover().expect("whole").entries.len(), 4, "{offset}");
    }
}

#[test]
fn a_segment_with_room_is_closed_without_it_where_segments_became_smaller() {
    let (fs, mut options, _) = filled_segment();
    options.segment_bytes = 100;
    let mut log = log_with(&fs, options);
    log.recover().expect("whole");
    log.write(&[append(1, 4..=4, 50)]).expect("healthy");
    assert_eq!(log_with(&fs, options).recover().expect("whole").entries.len(), 4);
}

#[test]
fn a_full_disk_gets_back_the_room_that_was_made_ready() {
    let (fs, options, _) = filled_segment();
    let mut log = log_with(&fs, options);
    log.recover().expect("whole");
    log.write(&[append(1, 4..=4, 2500)]).expect("there is room, and the next segment is made ready");
    fs.set_capacity(Some(fs.used()));
    let large = append(1, 5..=5, 3000);
    assert!(log.write(std::slice::from_ref(&large)).expect_err("the segment would grow").is_full());
    log.write(&[large]).expect("there is room now");
    fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
    assert_eq!(log_with(&fs, options).recover().expect("whole").entries.len(), 5);
}

/// The last write fits into the preallocated segment, its mark does not, and the next segment is started.
#[test]
fn a_segment_that_is_closed_on_a_full_disk_survives_a_power_failure() {
    for size in (1000..1500).step_by(4) {
        let (fs, options, _) = filled_segment();
        let mut log = log_with(&fs, options);
        log.recover().expect("whole");
        log.write(&[append(1, 4..=4, 2500)]).expect("there is space");
        fs.set_capacity(Some(fs.used()));
        let written =
            (5..=6).take_while(|index| log.write(&[append(1, *index..=*index, size)]).is_ok()).count();
        fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
        fs.set_capacity(None);
        let recovered = log_with(&fs, options).recover().unwrap_or_else(|error| panic!("{size}: {error}"));
        assert_eq!(recovered.entries.len(), 4 + written, "{size}");
    }
}

/// Which it is depends on the size that segments should have, not on the one that they have.
#[test]
fn what_several_threads_read_of_a_large_log_is_in_order_and_damage_is_reported() {
    let fs = disk();
    let mut log = log_on(&fs, 200);
    log.recover().expect("new");
    for index in 1..=40 {
        log.write(&[append(1, index..=index, 300)]).expect("healthy");
    }
    drop(log);
    let whole = log_on(&fs, 200).recover().expect("whole");
    assert_eq!(whole.entries.len(), 40);
    assert_eq!(log_on(&fs, 1 << 30).recover().expect("whole"), whole);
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
fn a_missing_segment_is_reported() {
    let fs = disk();
    let mut log = log_on(&fs, 200);
    log.recover().expect("new");
    for index in 1..=8 {
        log.write(&[append(1, index..=index, 300)]).expect("healthy");
    }
    drop(log);
    let names = fs.list(Path::new(DIRECTORY)).expect("there");
    for name in &names[..names.len() - 1] {
        let path = Path::new(DIRECTORY).join(name);
        let bytes = fs.content(&path).expect("there");
        fs.remove_file(&path).expect("there");
        let error = log_on(&fs, 200).recover().expect_err("a gap");
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
        fs.create(&path).expect("again").write_at(0, &bytes).expect("again");
    }
    assert_eq!(log_on(&fs, 200).recover().expect("complete").entries.len(), 8);
}

#[test]
fn a_crash_while_a_data_directory_is_made_leaves_one_that_opens() {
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
            let mut log = directory.log(LogOptions::default()).expect("made or there");
            let found = log.recover().unwrap_or_else(|error| panic!("{operations} {outcome:?}: {error}"));
            assert!(!ended || found.hard_state.term == Term(1), "{outcome:?}");
            assert!(!ended || directory.server_id().is_some());
        }
        if ended {
            assert!(operations > 10, "everything was made");
            break;
        }
    }
}

#[test]
fn a_failed_sync_while_a_data_directory_is_made_is_reported_and_the_next_start_completes_it() {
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
    let latest = snapshots.latest().expect("readable")?;
    let (meta, mut reader) = snapshots.open(latest.last).expect("the newest is whole");
    assert_eq!(meta, latest);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).expect("readable");
    Some((latest.last.index.0, bytes))
}

/// A sync of the log may have to wait for all that is new on the disk.
#[test]
fn a_large_state_reaches_the_disk_while_it_is_written() {
    let fs = disk();
    let mut sink = snapshots_on(&fs).expect("opens").create(&meta(2, 5)).expect("room");
    for _ in 0..80 {
        sink.write_all(&[1; 64 << 10]).expect("room");
    }
    let crashed = fs.image();
    crashed.crash(&mut Always { kept: Kept::NOTHING, names: true });
    let state = Path::new(DIRECTORY).join("2-5-1795176681949.tmp/state.bin");
    assert!(crashed.content(&state).expect("there").len() >= 3 << 20);
}

#[test]
#[ignore = "slow"]
fn d05_a_crash_leaves_the_newest_finished_snapshot_or_a_whole_newer_one() {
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
            let snapshots = snapshots_on(&fs).expect("opens");
            let found = load(&snapshots);
            let index = found.as_ref().map_or(0, |(index, _)| *index);
            assert!(index == finished || index == finished + 1, "{index} after {finished}: {outcome:?}");
            assert!(found.is_none_or(|(index, bytes)| bytes == state(index)), "{outcome:?}");
            let names = fs.list(Path::new(DIRECTORY)).expect("there");
            let whole =
                |name: &String| fs.content(&Path::new(DIRECTORY).join(name).join("meta.json")).is_ok();
            assert!(names.iter().all(|name| !name.ends_with(".tmp") && whole(name)), "{names:?} {outcome:?}");
            save(&snapshots, 9).expect("usable");
            assert_eq!(load(&snapshots), Some((9, state(9))));
        }
        if ended {
            assert!(operations > 30, "the script was run");
            break;
        }
    }
}

/// The snapshot at this index as a leader offers it.
fn offered(index: u64) -> (SnapshotMeta, u64) {
    let elsewhere = snapshots_on(&disk()).expect("opens");
    save(&elsewhere, index).expect("healthy");
    let checksum = elsewhere.checksum(EntryId::new(2, index)).expect("readable").expect("known");
    (SnapshotMeta { size: 700, ..meta(2, index) }, checksum)
}

/// Takes in the bytes in this range, which begins where the store says, and leaves the rest to another attempt.
fn take_in(snapshots: &FileSnapshots, index: u64, range: std::ops::Range<usize>) -> Result<(), StorageError> {
    let (meta, checksum) = offered(index);
    let (mut sink, held) = snapshots.resume(&meta, checksum)?;
    assert_eq!(held, range.start as u64);
    for part in state(index)[range].chunks(50) {
        sink.write_all(part).map_err(|error| StorageError::io("write", "snapshot", error))?;
    }
    Ok(())
}

/// Takes in the rest, and gives how many bytes were there.
fn take_in_the_rest(snapshots: &FileSnapshots, index: u64) -> u64 {
    let (meta, checksum) = offered(index);
    let (mut sink, held) = snapshots.resume(&meta, checksum).expect("usable");
    sink.write_all(&state(index)[usize::try_from(held).expect("small")..]).expect("healthy");
    sink.finish().expect("the checksum is that of the whole");
    assert_eq!(load(snapshots), Some((index, state(index))));
    held
}

fn parts(fs: &MemoryFileSystem) -> Vec<String> {
    let names = fs.list(Path::new(DIRECTORY)).expect("there");
    names.into_iter().filter(|name| name.ends_with(".tmp")).collect()
}

#[test]
#[ignore = "slow"]
fn a_crash_leaves_a_true_part_of_an_incoming_snapshot_or_none() {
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
            let snapshots = snapshots_on(&fs).expect("opens");
            assert!(parts(&fs).len() <= 1, "{:?} {outcome:?}", parts(&fs));
            let held = take_in_the_rest(&snapshots, 3);
            assert!(held <= 440, "{held} {outcome:?}");
            // The last part is made durable after the call, so some more operations have to succeed.
            if ended && operations > 100 {
                assert_eq!(held, 440, "what came before the connection broke is durable: {outcome:?}");
            }
            assert_eq!(parts(&fs), [""; 0], "{outcome:?}");
            fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
            assert_eq!(load(&snapshots_on(&fs).expect("opens")), Some((3, state(3))), "{outcome:?}");
        }
        if ended && operations > 101 {
            break;
        }
    }
}

#[test]
fn a_part_of_another_snapshot_is_not_used_and_an_older_one_goes() {
    let fs = disk();
    let snapshots = snapshots_on(&fs).expect("opens");
    take_in(&snapshots, 3, 0..500).expect("healthy");
    let (meta, checksum) = offered(3);
    // The same place with another state, another size, and a later place.
    for (other, sum) in [
        (meta.clone(), checksum ^ 1),
        (SnapshotMeta { size: 701, ..meta.clone() }, checksum),
        (SnapshotMeta { last: EntryId::new(2, 4), ..meta }, checksum),
    ] {
        let (mut sink, held) = snapshots.resume(&other, sum).expect("usable");
        assert_eq!((held, parts(&fs).len()), (0, 1), "one part at most");
        sink.write_all(&[7; 10]).expect("healthy");
        assert!(snapshots.resume(&other, sum).is_err(), "one at a time");
    }
    take_in(&snapshots, 3, 0..500).expect("healthy");
    assert_eq!(take_in_the_rest(&snapshots_on(&fs).expect("opens"), 3), 500);

    take_in(&snapshots, 4, 0..500).expect("healthy");
    save(&snapshots, 5).expect("healthy");
    assert_eq!(parts(&fs), [""; 0], "nobody sends it any more");
    take_in(&snapshots, 4, 0..500).expect("healthy");
    snapshots_on(&fs).expect("opens");
    assert_eq!(parts(&fs), [""; 0], "nor after a start");
}

#[test]
fn a_damaged_part_ends_in_a_whole_snapshot() {
    let part = |fs: &MemoryFileSystem| Path::new(DIRECTORY).join(&parts(fs)[0]);
    let begun = || {
        let fs = disk();
        take_in(&snapshots_on(&fs).expect("opens"), 3, 0..500).expect("healthy");
        fs
    };
    for damaged in ["state.bin", "held"] {
        let fs = begun();
        fs.flip(&part(&fs).join(damaged), 1, 1);
        assert_eq!(take_in_the_rest(&snapshots_on(&fs).expect("opens"), 3), 0, "{damaged}");
    }
    // Nor does a part count that says of itself that it is right: the whole has another checksum than the one announced.
    let fs = begun();
    let snapshots = snapshots_on(&fs).expect("opens");
    let (meta, checksum) = offered(3);
    let (mut sink, held) = snapshots.resume(&meta, checksum).expect("usable");
    sink.write_all(&vec![9; 700 - usize::try_from(held).expect("small")]).expect("healthy");
    let refused = sink.finish().expect_err("another state").to_string();
    assert!(refused.contains("checksum"), "{refused}");
    assert_eq!((load(&snapshots), parts(&fs)), (None, Vec::new()));
    assert_eq!(take_in_the_rest(&snapshots, 3), 0);
    // A full disk keeps no part.
    let fs = begun();
    let snapshots = snapshots_on(&fs).expect("opens");
    let (mut sink, _) = snapshots.resume(&meta, checksum).expect("usable");
    fs.set_capacity(Some(600));
    sink.write_all(&[9; 200]).and_then(|()| sink.flush()).expect_err("full");
    drop(sink);
    fs.set_capacity(None);
    assert_eq!(parts(&fs), [""; 0]);
}

/// Whichever sync fails: of the state, of what describes it, of either directory, or while older snapshots are removed.
#[test]
fn a_failed_sync_leaves_a_whole_snapshot_and_the_next_one_is_durable() {
    let nothing = Always { kept: Kept::NOTHING, names: false };
    let mut failed = 0;
    for skip in 0..12 {
        for pages in [LostPages::Kept, LostPages::Lost] {
            for power in [false, true] {
                let place = || format!("sync {skip}, {pages:?}, power lost: {power}");
                let fs = disk();
                let snapshots = snapshots_on(&fs).expect("opens");
                (1..=2).for_each(|index| save(&snapshots, index).expect("healthy"));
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
                // One whose name may be durable although nobody was told may be there again.
                assert!(found == Some(newest) || found == Some(3), "{}: {found:?}", place());
                save(&snapshots, 4).expect("a sound disk");
                fs.crash(&mut nothing.clone());
                let snapshots = snapshots_on(&fs).expect("opens");
                assert_eq!(load(&snapshots), Some((4, state(4))), "{}", place());
            }
        }
    }
    assert!(failed >= 4 * 4, "the state, what describes it, and both directories");
}

#[test]
fn a_full_disk_leaves_the_older_snapshot() {
    let fs = disk();
    let snapshots = snapshots_on(&fs).expect("opens");
    save(&snapshots, 1).expect("healthy");
    fs.set_capacity(Some(1500));
    save(&snapshots, 2).expect_err("full");
    fs.set_capacity(None);
    assert_eq!(load(&snapshots).map(|(index, _)| index), Some(1));
    assert_eq!(fs.list(Path::new(DIRECTORY)).expect("there").len(), 1, "the unfinished one is gone");
}

#[test]
fn a_damaged_snapshot_is_passed_over() {
    let fs = disk();
    let snapshots = snapshots_on(&fs).expect("opens");
    save(&snapshots, 1).expect("healthy");
    save(&snapshots, 2).expect("healthy");
    let path = Path::new(DIRECTORY).join("2-2-1795176681949").join("state.bin");
    fs.flip(&path, 77, 1);
    assert!(matches!(snapshots.open(EntryId::new(2, 2)), Err(StorageError::Corrupt { .. })));
    assert_eq!(load(&snapshots), Some((1, state(1))));
    fs.flip(&Path::new(DIRECTORY).join("2-1-1795176681949").join("meta.json"), 0, 1);
    assert_eq!(snapshots.latest().expect("readable"), None);
    assert!(matches!(snapshots.open(EntryId::new(2, 1)), Err(StorageError::NoSnapshot { .. })));
}

/// What a write left that failed after the rename may be gone from the cache alone.
#[test]
fn a_removed_snapshot_is_gone_for_good_also_where_only_its_name_was_left() {
    let nothing = Always { kept: Kept::NOTHING, names: false };
    let fs = disk();
    let snapshots = snapshots_on(&fs).expect("opens");
    save(&snapshots, 1).expect("a sound disk");
    let last = snapshots.latest().expect("readable").expect("there").last;
    let names = fs.list(Path::new(DIRECTORY)).expect("there");
    fs.remove_dir_all(&Path::new(DIRECTORY).join(&names[0])).expect("there");
    snapshots.remove(last).expect("nothing is left to do");
    fs.crash(&mut nothing.clone());
    assert_eq!(snapshots_on(&fs).expect("opens").latest().expect("readable"), None);
}

#[test]
fn a_snapshot_in_a_new_directory_survives_a_power_failure() {
    let nothing = Always { kept: Kept::NOTHING, names: false };
    let fs = MemoryFileSystem::new();
    let open = || FileSnapshots::open_on(Arc::new(fs.clone()), "srv/raft/snapshots", 2).expect("opens");
    save(&open(), 3).expect("a sound disk");
    fs.crash(&mut nothing.clone());
    assert_eq!(load(&open()).map(|(index, _)| index), Some(3));
}

/// Found by the simulator (seeds 939, 1123 and 4820 with 20,000 events): the process dies between a rename and the sync of
/// the directory, the next start goes on with what the cache shows, and then power fails.
#[test]
fn what_a_start_finds_survives_the_next_power_failure() {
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
        let (mut log, snapshots, mut found) = stores().expect("starts after a kill");
        let newest = snapshots.latest().expect("readable");
        let last = found.entries.last().map_or(0, |entry| entry.id.index.0);
        let next = append(1, last + 1..=last + 1, 10);
        log.write(std::slice::from_ref(&next)).expect("a sound disk");
        found.entries.extend(next.entries);
        drop((log, snapshots));
        fs.crash(&mut nothing.clone());
        let (_, snapshots, again) = stores().expect("starts after a power failure");
        assert_eq!(again, found, "{operations} operations");
        assert_eq!(snapshots.latest().expect("readable"), newest, "{operations} operations");
        if finished {
            return;
        }
    }
    panic!("the script does not end");
}
