//! Segments that are built from the documented layout, with contents that the log itself never writes.

use raft::storage::{DataDirectory, LogOptions, LogStore, StorageError};

use super::{Disk, assert_fails, segment};
use crate::support::logs::capture_thread;

const RESET: u8 = 2;
const TRUNCATE: u8 = 3;
const COMPACT: u8 = 4;
const COMMIT: u8 = 6;
const TOO_HIGH: u64 = 1 << 63;

fn record(tag: u8, numbers: &[u64]) -> Vec<u8> {
    [tag].into_iter().chain(numbers.iter().flat_map(|number| number.to_le_bytes())).collect()
}

fn hard_state(term: u64, flags: u8) -> Vec<u8> {
    [record(1, &[term]), vec![flags]].concat()
}

fn entry(term: u64, index: u64) -> Vec<u8> {
    record(0x10, &[term, index, 0])
}

fn start(last: u64, first_needed: u64) -> Vec<u8> {
    [record(5, &[0, 0, last, first_needed]), hard_state(0, 0)].concat()
}

/// Each frame has a body, and the offset up to which it calls the file durable.
fn encode(sequence: u64, frames: &[(Vec<u8>, u64)]) -> Vec<u8> {
    let crc = |bytes: &[u8]| crc32fast::hash(bytes).to_le_bytes();
    let mut file = b"raft-log\x01\0\0\0".to_vec();
    file.extend(crc(&file));
    for (body, synced) in frames {
        let mut header = [sequence, file.len() as u64, *synced].map(u64::to_le_bytes).concat();
        header.extend([(body.len() as u32).to_le_bytes(), crc(body)].concat());
        file.extend([&b"LGFR"[..], &crc(&header), &header, body].concat());
        file.resize(file.len().next_multiple_of(8), 0);
    }
    file
}

fn with_segments(first: u64, files: &[Vec<u8>]) -> (Disk, DataDirectory) {
    let disk = Disk::default();
    let directory = DataDirectory::open_on(disk.shared(), "data").unwrap();
    (first..).zip(files).for_each(|(sequence, file)| disk.put(&segment(sequence), file));
    (disk, directory)
}

fn recover(first: u64, files: &[Vec<u8>]) -> Result<(), StorageError> {
    with_segments(first, files).1.log(LogOptions::default())?.recover_lazily(0).map(drop)
}

#[test]
fn impossible_record_is_reported_with_its_offset() {
    let valid = [start(0, 1), entry(1, 1), record(COMMIT, &[1])].concat();
    for (invalid, detail) in [
        (hard_state(1, 4), "unknown flag"),
        (record(0x15, &[1, 2, 0, 0]), "unknown record type"),
        (hard_state(TOO_HIGH, 0), "term or index"),
        (entry(TOO_HIGH, 2), "term or index"),
        (record(RESET, &[1, TOO_HIGH]), "term or index"),
        (record(COMPACT, &[TOO_HIGH, 1, 1]), "term or index"),
        (record(COMMIT, &[TOO_HIGH]), "term or index"),
        (record(COMPACT, &[1, 1, 2]), "segment 1 names the later segment 2"),
        (record(TRUNCATE, &[0]), "entries from 0 on removed, but compacted"),
        (record(TRUNCATE, &[1]), "entries from 1 on removed, but committed"),
        (start(1, 1), "start record in the middle"),
    ] {
        let files = [encode(1, &[([valid.clone(), invalid].concat(), 0)]), encode(2, &[(start(1, 1), 0)])];
        for count in [1, 2] {
            assert_fails(
                recover(1, &files[..count]),
                &format!("at byte {}: {detail}", 16 + 40 + valid.len()),
            );
        }
    }
}

#[test]
fn segment_must_continue_the_previous_one() {
    for (body, detail) in [
        (entry(1, 1), "start record or hard state is missing"),
        (start(TOO_HIGH, 2), "out of range"),
        (start(0, 1), "log segment 1 is missing"),
        (start(3, 2), "the entries from 1 to 3 are missing"),
    ] {
        assert_fails(recover(2, &[encode(2, &[(body, 0)])]), detail);
    }
    let files = [encode(1, &[(start(0, 1), 0)]), encode(2, &[(start(3, 1), 0)])];
    assert_fails(recover(1, &files), "the previous segment ends at index 0");
    assert_fails(recover(1, &[encode(1, &[])]), "first frame is missing");
    assert_fails(recover(1, &[[encode(1, &[]), vec![0; 80]].concat()]), "no valid frame header");
}

#[test]
fn invalid_frame_is_a_torn_write_unless_a_later_one_calls_it_durable() {
    // The frames begin at 16, 104 and 176.
    for (synced, is_damage) in [(0, false), (104, false), (176, true)] {
        let logs = capture_thread();
        let mut files = [encode(1, &[(start(0, 1), 0), (entry(1, 1), 104), (Vec::new(), synced)])];
        files[0][150] ^= 1;
        let scrubber = with_segments(1, &files).1.scrubber();
        let scrubbed = scrubber.check(&scrubber.files().unwrap()[0], |_| Ok(()));
        assert_eq!([scrubbed.is_err(), recover(1, &files).is_err()], [is_damage; 2], "{synced}");
        assert_eq!(logs.contains(&["truncating an interrupted write", "offset=104"]), !is_damage);
    }
}

#[test]
fn scrub_ignores_damage_that_moves_only_in_the_active_segment() {
    let files = [1, 2].map(|sequence| encode(sequence, &[(start(0, 1), 0)]));
    let (disk, directory) = with_segments(1, &files);
    let scrubber = directory.scrubber();
    let [sealed, active] = [0, 1].map(|position| {
        let file = &scrubber.files().unwrap()[position];
        disk.files.flip(&file.path, 0, 1);
        scrubber.check(file, |_| {
            disk.files.flip(&file.path, 0, 1);
            disk.files.flip(&file.path, 60, 1);
            Ok(())
        })
    });
    assert_fails(sealed, "at byte 0: invalid log segment preamble");
    active.unwrap();
}

#[test]
fn preamble_and_padding_of_a_sealed_segment_are_checked() {
    // The first frame's body ends at 99, and its padding at 104.
    for (offset, detail) in [(0, "invalid log segment preamble"), (103, "padding is not zero")] {
        let mut files = [1, 2].map(|sequence| encode(sequence, &[(start(0, 1), 0)]));
        files[0][offset] ^= 1;
        assert_fails(recover(1, &files), detail);
    }
}
