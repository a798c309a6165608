//! Crashes and failed syncs while a data directory is created or reopened.

use std::sync::Arc;

use raft::core::SnapshotMeta;
use raft::storage::{DataDirectory, LogOptions, LogStore, SnapshotStore, StorageError};
use raft::testing::{LostPages, MemoryFileSystem};
use raft::{Configuration, EntryId, LogIndex, Term};

use super::crashed_disks;
use crate::support::storage::{LOSE_UNSYNCED, append, vote};

#[test]
fn crash_during_directory_creation_is_recoverable() {
    let open = |fs: &MemoryFileSystem| DataDirectory::open_on(Arc::new(fs.clone()), "srv/data");
    for operations in 0.. {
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
        let completed = run().is_ok();
        for (fs, outcome) in crashed_disks(&fs, "srv") {
            let mut directory = open(&fs).unwrap_or_else(|error| panic!("{operations} {outcome:?}: {error}"));
            assert!(directory.server_id().is_none_or(|id| id == "a".into()));
            let mut log = directory.log(LogOptions::default()).unwrap();
            let recovered = log.recover().unwrap_or_else(|error| panic!("{operations} {outcome:?}: {error}"));
            assert!(!completed || recovered.hard_state.term == Term(1), "{outcome:?}");
            assert!(!completed || directory.server_id().is_some());
        }
        if completed {
            assert!(operations > 10, "the setup used too few disk operations");
            break;
        }
    }
}

#[test]
fn failed_sync_during_directory_creation_is_recoverable() {
    let initialize = |fs: &MemoryFileSystem| -> Result<raft::storage::Recovered, StorageError> {
        let mut directory = DataDirectory::open_on(Arc::new(fs.clone()), "srv/data")?;
        directory.bind_id(&"a".into())?;
        let mut log = directory.log(LogOptions::default())?;
        let recovered = log.recover()?;
        directory.snapshots(2)?;
        log.write(&[vote(recovered.hard_state.term.0 + 1, "a")])?;
        Ok(recovered)
    };
    for power_failure in [false, true] {
        // The number of the sync that fails.
        let mut failed = 0;
        loop {
            let fs = MemoryFileSystem::new();
            fs.fail_syncs_after(failed, 1, LostPages::Lost);
            if initialize(&fs).is_ok() {
                break;
            }
            if power_failure {
                fs.crash(&mut LOSE_UNSYNCED.clone());
            } else {
                fs.kill();
            }
            let recovered =
                initialize(&fs).unwrap_or_else(|error| panic!("sync {failed}, {power_failure}: {error}"));
            fs.crash(&mut LOSE_UNSYNCED.clone());
            let recovered_again =
                initialize(&fs).unwrap_or_else(|error| panic!("sync {failed}, {power_failure}: {error}"));
            assert_eq!(
                recovered_again.hard_state.term,
                recovered.hard_state.term.next(),
                "sync {failed}, {power_failure}"
            );
            failed += 1;
        }
        assert!(failed >= 5, "{failed} syncs");
    }
}

/// Found by the simulator (seeds 939, 1123 and 4820 with 20,000 events): the process dies between a rename and the
/// directory sync, the next start relies on the page cache, and then power fails.
#[test]
fn recovered_state_survives_next_power_failure() {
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
                annex: Default::default(),
            };
            snapshots.create(&meta)?.finish().map(drop)
        };
        let finished = work().is_ok();
        fs.kill();
        let (mut log, snapshots, mut recovered) = stores().expect("the stores should open after a kill");
        let newest = snapshots.latest().unwrap();
        let last = recovered.entries.last().map_or(0, |entry| entry.id.index.0);
        let next = append(1, last + 1..=last + 1, 10);
        log.write(std::slice::from_ref(&next)).unwrap();
        recovered.entries.extend(next.entries);
        drop((log, snapshots));
        fs.crash(&mut LOSE_UNSYNCED.clone());
        let (_, snapshots, recovered_again) = stores().expect("the stores should open after a power failure");
        assert_eq!(recovered_again, recovered, "{operations} operations");
        assert_eq!(snapshots.latest().unwrap(), newest, "{operations} operations");
        if finished {
            return;
        }
    }
    panic!("the writes never completed");
}
