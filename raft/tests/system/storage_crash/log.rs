//! The file log under crashes, failed syncs and a full disk.

use raft::EntryId;
use raft::core::{Entry, EntryKind, Write};
use raft::storage::{LogOptions, LogStore, StorageError};
use raft::testing::{LostPages, MemoryFileSystem, Torn};

use super::{CrashOutcome, crashed_disks};
use crate::support::storage::{
    DIRECTORY, LOSE_UNSYNCED, append, disk, expected_states, open_log, open_log_with, segment_layouts,
    write_script,
};

/// Runs the script on a disk that stops after `operations`. Returns the number of acknowledged calls, and whether the
/// script finished.
fn run_until(fs: &MemoryFileSystem, options: LogOptions, operations: u64) -> (usize, bool) {
    fs.stop_after(Some(operations));
    let mut log = open_log_with(fs, options);
    if log.recover().is_err() {
        return (0, false);
    }
    let calls = write_script();
    for (acknowledged, call) in calls.iter().enumerate() {
        if log.write(call).is_err() {
            return (acknowledged, false);
        }
    }
    (calls.len(), true)
}

#[test]
fn crash_keeps_writes_atomic_and_acknowledged_entries() {
    let states = expected_states(&write_script());
    let check = |options| {
        for operations in 0.. {
            let running = disk();
            let (acknowledged, completed) = run_until(&running, options, operations);
            for (fs, outcome) in crashed_disks(&running, DIRECTORY) {
                let context = || format!("{options:?}, {operations} operations, {outcome:?}");

                let mut log = open_log_with(&fs, options);
                let recovered = log.recover().unwrap_or_else(|error| panic!("{}: {error}", context()));
                let candidates = &states[acknowledged..states.len().min(acknowledged + 2)];
                assert!(
                    candidates.contains(&recovered),
                    "{}: {acknowledged} acknowledged, {recovered:?}",
                    context()
                );

                // Recovered data must be durable, even if the call that wrote it never returned.
                fs.crash(&mut LOSE_UNSYNCED.clone());
                let mut log = open_log_with(&fs, options);
                assert_eq!(log.recover().unwrap(), recovered, "{}", context());

                // The log accepts new writes.
                let last = recovered.entries.last().map_or(recovered.base.index, |entry| entry.id.index).0;
                log.write(&[append(9, last + 1..=last + 1, 5)]).expect("the store should be usable");
                fs.crash(&mut LOSE_UNSYNCED.clone());
                let recovered_again = open_log_with(&fs, options).recover().unwrap();
                assert_eq!(recovered_again.entries.len(), recovered.entries.len() + 1, "{}", context());
            }
            if completed {
                assert!(operations > 30, "the script used too few operations");
                break;
            }
        }
    };
    std::thread::scope(|scope| {
        for options in segment_layouts() {
            scope.spawn(move || check(options));
        }
    });
}

/// Fails every sync in turn: of a call's data, of a new segment, and of the directory after a rename.
#[test]
fn failed_sync_poisons_log_without_losing_acknowledged_entries() {
    let calls = write_script();
    let states = expected_states(&calls);
    for (options, pages) in segment_layouts()
        .into_iter()
        .flat_map(|options| [LostPages::Kept, LostPages::Lost].map(|pages| (options, pages)))
    {
        let (mut failing_sync, mut clean_runs) = (0, 0);
        loop {
            let context = || format!("{options:?}, {pages:?}, sync {failing_sync}");
            let fs = disk();
            let mut log = open_log_with(&fs, options);
            log.recover().unwrap();
            fs.fail_syncs_after(failing_sync, 1, pages);
            let acknowledged = calls.iter().take_while(|call| log.write(call).is_ok()).count();
            if acknowledged == calls.len() {
                // Either no sync was left to fail, or it belonged to a preallocated segment that is not needed yet.
                drop(log);
                fs.crash(&mut LOSE_UNSYNCED.clone());
                assert_eq!(
                    open_log_with(&fs, options).recover().unwrap(),
                    states[calls.len()],
                    "{}",
                    context()
                );
                failing_sync += 1;
                clean_runs += 1;
                if clean_runs == 3 {
                    break;
                }
                continue;
            }
            clean_runs = 0;
            let operations = fs.operations();
            let refused = log.write(&calls[acknowledged]);
            assert!(matches!(refused, Err(StorageError::Io { .. })) && !log.may_try_again(), "{}", context());
            assert_eq!(fs.operations(), operations, "{}: a poisoned log accessed the disk", context());

            // The process restarts without a reboot, so the page cache still shows the lost pages.
            fs.kill();
            let mut log = open_log_with(&fs, options);
            let recovered = log.recover().unwrap_or_else(|error| panic!("{}: {error}", context()));
            assert!(
                states[acknowledged..=acknowledged + 1].contains(&recovered),
                "{}: {recovered:?}",
                context()
            );
            let last = recovered.entries.last().map_or(recovered.base.index, |entry| entry.id.index).0;
            let next = append(9, last + 1..=last + 1, 300);
            for step in 0..2 {
                fs.crash(&mut LOSE_UNSYNCED.clone());
                let mut log = open_log_with(&fs, options);
                let recovered_again = log.recover().unwrap_or_else(|error| panic!("{}: {error}", context()));
                let mut expected = recovered.clone();
                if step == 1 {
                    expected.entries.extend(next.entries.clone());
                } else {
                    log.write(std::slice::from_ref(&next)).unwrap();
                }
                assert_eq!(recovered_again, expected, "{}", context());
            }
            failing_sync += 1;
        }
        assert!(failing_sync >= calls.len() as u64, "expected at least one sync per call");
    }
}

/// A full disk must leave no partial record, and writes must resume once there is space (D11 in
/// `tests/simulation/catalogue.md`). Before each call the disk is full, and its capacity then grows in small steps.
#[test]
fn d11_write_to_full_disk_is_atomic_and_retryable() {
    let calls = write_script();
    let states = expected_states(&calls);
    for segment_bytes in [200, 1500, 1 << 20] {
        for crashed_call in 0..=calls.len() {
            for sixteenths in [0, 7, 16] {
                let context =
                    || format!("{segment_bytes} B segments, call {crashed_call}, {sixteenths}/16 kept");
                let fs = disk();
                let mut log = open_log(&fs, segment_bytes);
                log.recover().unwrap();
                for call in &calls[..crashed_call] {
                    let mut capacity = fs.used();
                    fs.set_capacity(Some(capacity));
                    while let Err(error) = log.write(call) {
                        assert!(error.is_full() && log.may_try_again(), "{}: {error}", context());
                        capacity += 41;
                        fs.set_capacity(Some(capacity));
                    }
                }
                fs.set_capacity(Some(fs.used() + 20));
                if let Some(call) = calls.get(crashed_call) {
                    log.write(call).expect_err("the disk should be full");
                }
                drop(log);
                // All unsynced directory entries survive.
                let dir_entry_mask = u32::MAX;
                // The crash keeps a fraction of the unsynced bytes, and the file ends cleanly after them.
                fs.crash(&mut CrashOutcome {
                    sixteenths,
                    extra: 0,
                    torn: Torn::Cut,
                    hole: false,
                    dir_entry_mask,
                    dir_entries_decided: 0,
                });
                let mut log = open_log(&fs, segment_bytes);
                let recovered = log.recover().unwrap_or_else(|error| panic!("{}: {error}", context()));
                assert_eq!(recovered, states[crashed_call], "{}", context());
                fs.set_capacity(None);
                if let Some(call) = calls.get(crashed_call) {
                    log.write(call).unwrap_or_else(|error| panic!("{}: {error}", context()));
                    let recovered_again = open_log(&fs, segment_bytes).recover().unwrap();
                    assert_eq!(recovered_again, states[crashed_call + 1], "{}", context());
                }
            }
        }
    }
}

#[test]
fn full_disk_rolls_back_all_frames_of_a_batch() {
    let fs = disk();
    let mut log = open_log(&fs, 16 << 20);
    log.recover().unwrap();
    let command = |index| Entry::new(EntryId::new(1, index), EntryKind::Command, vec![7; 1 << 20].into());
    let batch = [1, 2, 3].map(|index| Write { entries: vec![command(index)], ..Write::default() });
    fs.set_capacity(Some(fs.used() + (3 << 20)));
    assert!(log.write(&batch).unwrap_err().is_full());
    log.write(&batch[..1]).unwrap();
    drop(log);
    assert_eq!(open_log(&fs, 16 << 20).recover().unwrap().entries.len(), 1);
}
