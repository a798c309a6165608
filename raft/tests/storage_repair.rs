//! Finding damaged files by scrubbing and repairing them, with a crash after every disk operation.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::core::SnapshotMeta;
use raft::internals::repair::Remains;
use raft::recovery::{ShortLog, accept_short_log};
use raft::storage::{
    DataDirectory, FileLog, FileSystem, LogOptions, LogStore, Recovered, SnapshotStore, StorageError,
};
use raft::testing::MemoryFileSystem;
use raft::{Configuration, EntryId, LogIndex, Server};

use crate::support::storage::{KEEP_DIR_ENTRIES, KEEP_UNSYNCED, LOSE_UNSYNCED, append, vote};

fn directory(fs: &MemoryFileSystem) -> Result<DataDirectory, StorageError> {
    DataDirectory::open_on(Arc::new(fs.clone()), "data")
}

fn meta(index: u64) -> SnapshotMeta {
    let configuration = Configuration::new(vec![Server::voter("a", "a:1")]);
    SnapshotMeta {
        last: EntryId::new(1, index),
        configuration,
        configuration_index: LogIndex(1),
        size: 5,
        annex: Default::default(),
    }
}

/// Reads everything, as a server does on startup.
fn start(fs: &MemoryFileSystem) -> Result<(FileLog, Recovered, Option<EntryId>), StorageError> {
    let (mut directory, mut options) = (directory(fs)?, LogOptions::default());
    options.segment_bytes = 400;
    let (mut log, snapshots) = (directory.log(options)?, directory.snapshots(2)?);
    let recovered = log.recover()?;
    let snapshot = recovered.newest_snapshot(&snapshots)?.map(|meta| meta.last);
    snapshot.map(|last| snapshots.open(last)).transpose()?;
    snapshots.load_checkpoint()?;
    Ok((log, recovered, snapshot))
}

/// A log of three segments, a snapshot and a checkpoint, all durable.
fn populated_disk() -> MemoryFileSystem {
    let fs = MemoryFileSystem::new();
    let mut log = start(&fs).unwrap().0;
    log.write(&[vote(1, "a")]).unwrap();
    for first in [1, 3, 5, 7, 9] {
        log.write(&[append(1, first..=first + 1, 10)]).unwrap();
    }
    drop(log);
    let mut sink = directory(&fs).unwrap().snapshots(2).unwrap().create(&meta(4)).unwrap();
    sink.write_all(b"state").unwrap();
    sink.finish().unwrap();
    directory(&fs).unwrap().snapshots(2).unwrap().store_checkpoint(&meta(6)).unwrap();
    fs.crash(&mut KEEP_UNSYNCED.clone());
    fs
}

/// The files that hold data.
fn files(fs: &MemoryFileSystem, path: &Path) -> Vec<PathBuf> {
    fs.list(path).map_or_else(
        |_| vec![path.to_owned()],
        |names| {
            names
                .iter()
                .filter(|name| *name != "synced")
                .flat_map(|name| files(fs, &path.join(name)))
                .collect()
        },
    )
}

fn scrub(fs: &MemoryFileSystem) -> Result<(), StorageError> {
    let scrubber = directory(fs)?.scrubber();
    scrubber.files()?.iter().try_for_each(|file| scrubber.check(file, |_| Ok(())))
}

#[test]
fn scrub_detects_every_harmful_bit_flip() {
    let intact = populated_disk();
    scrub(&intact).expect("an intact directory should pass the scrub");
    let (_, expected, snapshot) = start(&intact.image()).unwrap();
    let paths = [files(&intact, "data/log".as_ref()), files(&intact, "data/snapshots".as_ref())].concat();
    assert!(paths.len() >= 6, "{paths:?}");
    let mut harmless = 0;
    for path in paths {
        for offset in 0..intact.file_len(&path).unwrap() {
            let fs = intact.image();
            fs.flip(&path, offset, 1);
            if scrub(&fs).is_err_and(|error| error.is_damage()) {
                continue;
            }
            let (_, recovered_after, newest) =
                start(&fs).unwrap_or_else(|error| panic!("{} at {offset}: {error}", path.display()));
            assert_eq!((&recovered_after, newest), (&expected, snapshot), "{} at {offset}", path.display());
            harmless += 1;
        }
    }
    assert!(harmless <= 40, "only the empty 40-byte frame that ends the log holds no data: {harmless}");
}

#[test]
fn rewrite_is_atomic_and_repairs_any_segment() {
    let intact = populated_disk();
    for damaged in files(&intact, "data/log".as_ref()) {
        for mut crash in [LOSE_UNSYNCED, KEEP_DIR_ENTRIES, KEEP_UNSYNCED] {
            for operations in 0.. {
                let fs = intact.image();
                let (mut log, mut state, _) = start(&fs).unwrap();
                fs.flip(&damaged, 20, 1);
                fs.stop_after(Some(operations));
                let next = append(1, 11..=11, 10);
                let is_rewritten = log.rewrite(&state).is_ok();
                let is_done = is_rewritten && log.write(std::slice::from_ref(&next)).is_ok();
                drop(log);
                fs.crash(&mut crash);
                match start(&fs) {
                    Ok((_, recovered_after, _)) => {
                        state.entries.extend(
                            next.entries
                                .into_iter()
                                .filter(|_| is_done || recovered_after.entries.len() == 11),
                        );
                        assert_eq!(recovered_after, state, "after {operations} operations");
                    }
                    Err(error) => {
                        assert!(error.is_damage() && !is_rewritten, "after {operations} operations: {error}");
                    }
                }
                if is_done {
                    scrub(&fs).expect("the damaged segment should be gone");
                    break;
                }
            }
        }
    }
}

#[test]
fn replacing_damaged_data_never_leaves_empty_directory() {
    let replace =
        |fs: &MemoryFileSystem, suffix| directory(fs)?.replace_damaged(&meta(20), &mut &b"newer"[..], suffix);
    let intact = populated_disk();
    let (_, old, _) = start(&intact.image()).unwrap();
    let state = files(&intact, "data/snapshots".as_ref())
        .into_iter()
        .find(|path| path.ends_with("state.bin"))
        .unwrap();
    for damaged in [files(&intact, "data/log".as_ref()).remove(0), state] {
        for mut crash in [LOSE_UNSYNCED, KEEP_DIR_ENTRIES, KEEP_UNSYNCED] {
            for operations in 0.. {
                let fs = intact.image();
                fs.flip(&damaged, 2, 1);
                fs.stop_after(Some(operations));
                let is_done = replace(&fs, "first").is_ok();
                fs.crash(&mut crash);
                if start(&fs).is_err_and(|error| error.is_damage()) {
                    assert!(!is_done);
                    replace(&fs, "second").unwrap();
                }
                let (_, log, snapshot) = start(&fs).unwrap();
                let is_replaced = log == Recovered::default() && snapshot == Some(meta(20).last);
                assert!(
                    is_replaced || (log == old && !is_done),
                    "after {operations} operations: {log:?}, {snapshot:?}"
                );
                if is_done {
                    assert!(
                        files(&fs, "data/log.first".as_ref()).len() >= 3,
                        "the damaged files should be kept"
                    );
                    break;
                }
            }
        }
    }
}

#[test]
fn truncated_snapshot_replaces_nothing() {
    let fs = populated_disk();
    let (_, before, snapshot) = start(&fs).unwrap();
    directory(&fs)
        .unwrap()
        .replace_damaged(&meta(20), &mut io::repeat(0).take(4), "old")
        .expect_err("a truncated snapshot should be rejected");
    let (_, after, newest) = start(&fs).unwrap();
    assert_eq!((after, newest), (before, snapshot));
}

#[test]
fn log_that_lost_its_end_is_damaged() {
    let intact = populated_disk();
    let (mut log, ..) = start(&intact).unwrap();
    log.write(&[vote(2, "b")]).unwrap();
    drop(log);
    intact.kill();
    let (_, expected, _) = start(&intact.image()).unwrap();
    let last = files(&intact, "data/log".as_ref()).pop().unwrap();
    for length in (0..intact.file_len(&last).unwrap()).map(Some).chain([None]) {
        let fs = intact.image();
        length.map_or_else(|| fs.remove_file(&last), |length| fs.open(&last)?.set_len(length)).unwrap();
        match start(&fs) {
            Ok((_, recovered, _)) => assert_eq!(recovered, expected, "{length:?}"),
            Err(error) => assert!(error.is_damage(), "{length:?}: {error}"),
        }
    }
}

#[test]
fn power_failure_hides_a_bounded_loss() {
    let fs = MemoryFileSystem::new();
    let open = || directory(&fs)?.log(LogOptions::default()).and_then(|mut log| Ok((log.recover()?, log)));
    let (_, mut log) = open().unwrap();
    log.write(&[vote(1, "a")]).unwrap();
    let first = files(&fs, "data/log".as_ref()).remove(0);
    let early = fs.file_len(&first).unwrap();
    (1..=256).for_each(|index| log.write(&[append(1, index..=index, 10)]).unwrap());
    drop(log);
    fs.crash(&mut KEEP_DIR_ENTRIES.clone());
    files(&fs, "data/log".as_ref())[1..].iter().for_each(|later| fs.remove_file(later).unwrap());
    fs.open(&first).unwrap().set_len(early).unwrap();
    assert!(open().unwrap_err().is_damage());
}

#[test]
fn scrub_of_open_stores_detects_missing_and_shortened_files() {
    let intact = populated_disk();
    let paths = [files(&intact, "data/log".as_ref()), vec!["data/snapshots/checkpoint".into()]].concat();
    for path in paths {
        // The last 40 bytes may be a sync marker, which holds no data.
        for length in (0..intact.file_len(&path).unwrap() - 40).map(Some).chain([None]) {
            let fs = intact.image();
            let mut directory = directory(&fs).unwrap();
            directory.log(LogOptions::default()).unwrap().recover().unwrap();
            directory.snapshots(2).unwrap();
            length.map_or_else(|| fs.remove_file(&path), |length| fs.open(&path)?.set_len(length)).unwrap();
            let scrubber = directory.scrubber();
            let result =
                scrubber.files().unwrap().iter().try_for_each(|file| scrubber.check(file, |_| Ok(())));
            assert!(result.is_err_and(|error| error.is_damage()), "{} at {length:?}", path.display());
        }
    }
}

#[test]
fn scrub_stops_reading_a_snapshot_that_the_server_deletes() {
    let directory = directory(&populated_disk()).unwrap();
    let (snapshots, scrubber, mut chunks) = (directory.snapshots(2).unwrap(), directory.scrubber(), 0);
    let mut sink = snapshots.create(&meta(9)).unwrap();
    sink.write_all(&vec![1; 1 << 20]).unwrap();
    sink.finish().unwrap();
    let is_newest = |path: &Path| path.iter().any(|name| name.to_string_lossy().starts_with("1-9-"));
    let file = scrubber.files().unwrap().into_iter().find(|file| is_newest(&file.path)).unwrap();
    let remove = |_| {
        chunks += 1;
        snapshots.remove(meta(9).last).map_err(io::Error::other)
    };
    scrubber.check(&file, remove).unwrap();
    assert_eq!(chunks, 1);
}

/// A disk whose log lacks its last write, as if the segments were copied before `synced`.
fn hot_copy() -> MemoryFileSystem {
    let fs = populated_disk();
    let mut log = directory(&fs).unwrap().log(LogOptions::default()).unwrap();
    log.recover().unwrap();
    let last = files(&fs, "data/log".as_ref()).pop().unwrap();
    let length = fs.file_len(&last).unwrap();
    log.write(&[vote(2, "b")]).unwrap();
    drop(log);
    fs.open(&last).unwrap().set_len(length).unwrap();
    fs.crash(&mut KEEP_UNSYNCED.clone());
    fs
}

#[test]
fn short_log_never_starts_with_its_old_vote() {
    let accept = |fs: &MemoryFileSystem| accept_short_log(&mut directory(fs)?, true, 7);
    let copy = hot_copy();
    for mut crash in [LOSE_UNSYNCED, KEEP_DIR_ENTRIES, KEEP_UNSYNCED] {
        for operations in 0.. {
            let fs = copy.image();
            fs.stop_after(Some(operations));
            let is_done = accept(&fs).is_ok();
            fs.crash(&mut crash);
            if !is_done && start(&fs).is_err() {
                assert_eq!(accept(&fs).unwrap(), ShortLog::LosesVote);
            }
            let (_, log, _) = start(&fs).unwrap();
            assert_eq!((log.hard_state.incarnation.0, log.entries.len()), (7, 10), "after {operations}");
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn only_an_intact_log_or_a_sole_member_keeps_its_vote() {
    let grown = hot_copy();
    let configuration = Configuration::new(vec![Server::voter("a", "a:1"), Server::voter("b", "b:1")]);
    directory(&grown)
        .unwrap()
        .snapshots(2)
        .unwrap()
        .store_checkpoint(&SnapshotMeta { configuration, ..meta(8) })
        .unwrap();
    for (fs, knows_others, expected) in [
        (populated_disk(), true, ShortLog::Unchanged),
        (hot_copy(), false, ShortLog::KeepsVote),
        (grown, false, ShortLog::LosesVote),
    ] {
        assert_eq!(accept_short_log(&mut directory(&fs).unwrap(), knows_others, 7).unwrap(), expected);
        assert_eq!(start(&fs).unwrap().1.hard_state.incarnation.0 == 7, expected == ShortLog::LosesVote);
    }
}

#[cfg(unix)]
#[test]
fn linked_stores_stay_in_place_through_interrupted_repairs() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    std::fs::create_dir(&data).unwrap();
    for store in ["log", "snapshots"] {
        std::fs::create_dir_all(root.path().join(store).join("lost+found")).unwrap();
        std::os::unix::fs::symlink(root.path().join(store), data.join(store)).unwrap();
    }
    let mut directory = DataDirectory::open(&data).unwrap();
    let mut log = directory.log(LogOptions::default()).unwrap();
    log.recover().unwrap();
    log.write(&[vote(1, "a"), append(1, 1..=3, 10)]).unwrap();
    drop(log);

    // A copy has a lock file of its own, but the same links.
    let copy = root.path().join("copy");
    assert!(std::process::Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    assert!(matches!(DataDirectory::open(&copy), Err(StorageError::Locked { .. })));

    // This fails after the snapshots were replaced, and before the log is.
    std::fs::create_dir(data.join("log/log.first")).unwrap();
    directory.replace_damaged(&meta(30), &mut &b"newer"[..], "first").unwrap_err();
    assert!(directory.log(LogOptions::default()).unwrap().recover().unwrap_err().is_damage());

    directory.replace_damaged(&meta(20), &mut &b"newer"[..], "second").unwrap();
    assert_eq!(directory.log(LogOptions::default()).unwrap().recover().unwrap(), Recovered::default());
    assert_eq!(directory.snapshots(2).unwrap().latest().unwrap().unwrap().last, meta(20).last);
    for kept in
        ["log/lost+found", "log/log.second/00000000000000000001.log", "snapshots/snapshots.second/1-30-0"]
    {
        assert!(data.join(kept).exists() && root.path().join(kept).exists(), "{kept}");
    }

    // A new server must not adopt what is on the volumes.
    drop(directory);
    std::fs::remove_file(data.join("identity")).unwrap();
    assert!(matches!(DataDirectory::open(&data), Err(StorageError::Foreign { .. })));
}

#[test]
fn history_of_a_log_is_readable_around_a_flipped_bit() {
    let fs = populated_disk();
    let mut log = start(&fs).unwrap().0;
    log.write(&[vote(3, "a"), append(2, 11..=12, 10)]).unwrap();
    for index in 13..=18 {
        let mut write = append(3, index..=index, 10);
        write.commit = Some(LogIndex(index - 1));
        log.write(&[write]).unwrap();
    }
    drop(log);
    let read = |fs: &MemoryFileSystem| {
        let mut directory = directory(fs).unwrap();
        let mut log = directory.log(LogOptions::default()).unwrap();
        Remains::read(&mut log, &directory.snapshots(2).unwrap()).unwrap()
    };
    let intact = read(&fs);
    let whole = &intact.committed[0];
    assert_eq!((whole.last(), intact.log.unwrap().1.last()), (EntryId::new(3, 17), EntryId::new(3, 18)));
    for path in files(&fs, Path::new("data/log")) {
        for offset in (0..fs.content(&path).unwrap().len() as u64).step_by(7) {
            let damaged = fs.image();
            damaged.flip(&path, offset, 1);
            let parts = read(&damaged).committed;
            let case = format!("{} at {offset}: {parts:?}", path.display());
            assert!(parts.iter().any(|it| it.last() >= EntryId::new(3, 15)), "{case}");
            assert!(
                parts.iter().all(|it| it.last() <= whole.last() && it.parts_at(whole).is_none()),
                "{case}"
            );
        }
    }
}
