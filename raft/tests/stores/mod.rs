//! The stores: their contract, on disks that fail, and with files that are damaged or left over.

mod conformance;
mod directory;
mod disk;
#[cfg(unix)]
mod hard_links;
mod io_errors;
mod log;
mod log_format;
mod log_writes;
mod recovery;
mod snapshot_format;
mod snapshots;

use std::error::Error;

use raft::core::SnapshotMeta;
use raft::fence::Record;
use raft::storage::{
    DataDirectory, FileLog, FileSnapshots, LogOptions, LogStore, SnapshotStore, StorageError,
};
use raft::{Configuration, EntryId, LogIndex, Server};

use self::disk::Disk;

type Outcome = Result<(), Box<dyn Error>>;

const STATE: &[u8] = b"123456789";
/// The published check value of CRC-64/XZ.
const CHECKSUM: u64 = 0x995d_c9bb_df19_39fa;

/// The open stores of the directory `data`.
struct Stores {
    disk: Disk,
    directory: DataDirectory,
    log: FileLog,
    snapshots: FileSnapshots,
}

impl Stores {
    fn new() -> Self {
        Self::open(Disk::default(), LogOptions::default())
    }

    fn open(disk: Disk, options: LogOptions) -> Self {
        let mut directory = DataDirectory::open_on(disk.shared(), "data").unwrap();
        let mut log = directory.log(options).unwrap();
        log.recover().unwrap();
        let snapshots = directory.snapshots(2).unwrap().with_clock(|| 7);
        Self { disk, directory, log, snapshots }
    }

    fn scrub(&self) -> Result<(), StorageError> {
        let scrubber = self.directory.scrubber();
        scrubber.files()?.iter().try_for_each(|file| scrubber.check(file, |_| Ok(())))
    }
}

fn segments_of(bytes: u64) -> LogOptions {
    let mut options = LogOptions::default();
    options.segment_bytes = bytes;
    options
}

fn segment(sequence: u64) -> String {
    format!("data/log/{sequence:020}.log")
}

fn meta(index: u64) -> SnapshotMeta {
    let configuration = Configuration::new(vec![Server::voter("a", "a:1")]);
    SnapshotMeta {
        last: EntryId::new(1, index),
        configuration,
        configuration_index: LogIndex(1),
        size: 9,
        annex: Default::default(),
    }
}

fn fence(conflict: u64) -> Record {
    serde_json::from_str(&format!(r#"{{"conflict": {conflict}}}"#)).unwrap()
}

fn save(store: &dyn SnapshotStore, meta: &SnapshotMeta) -> Outcome {
    let mut sink = store.create(meta)?;
    sink.write_all(STATE)?;
    Ok(sink.finish().map(drop)?)
}

/// Starts or continues a transfer, and interrupts it at `end` unless that is the end of the state.
fn receive(store: &dyn SnapshotStore, index: u64, end: usize) -> Outcome {
    let (mut sink, offset) = store.resume(&meta(index), CHECKSUM)?;
    STATE[offset as usize..end].chunks(1).try_for_each(|byte| sink.write_all(byte))?;
    if end == STATE.len() {
        sink.finish()?;
    }
    Ok(())
}

#[track_caller]
fn assert_fails<T>(result: Result<T, impl ToString>, text: &str) {
    let error = result.err().map(|error| error.to_string());
    assert!(error.as_ref().is_some_and(|error| error.contains(text)), "expected {text:?}, got {error:?}");
}
