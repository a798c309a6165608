//! Fails each disk operation of each call in turn. The later operations succeed, so an ignored error goes unreported.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use raft::internals::Pacer;
use raft::internals::repair::Remains;
use raft::recovery::{accept_short_log, recover_from_file};
use raft::storage::{
    DataDirectory, FileLog, FileSnapshots, FileSystem, LogOptions, LogStore, Recovered, SnapshotStore,
};
use raft::{EntryId, LogIndex};

use super::recovery::Machine;
use super::{Disk, Outcome, STATE, Stores, fence, meta, receive, save, segment, segments_of};
use crate::support::storage::{KEEP_UNSYNCED, LOSE_UNSYNCED, append, vote};

type Call = fn(&mut Stores) -> Outcome;

/// An error in these only weakens a later check, or wastes space.
const ALWAYS_OPTIONAL: [&str; 5] =
    ["open synced", "create synced", "write synced", "read-length .log", "remove 0000"];
/// The store also lists its snapshots to prune them, and for the scrubber.
const LISTING: &str = "read snapshots";

/// Two entries in a sealed segment, an empty active one, and a snapshot.
fn populated() -> Disk {
    let mut it = Stores::open(Disk::default(), segments_of(400));
    it.log.write(&[vote(1, "a"), append(1, 1..=2, 150)]).unwrap();
    save(&it.snapshots, &meta(1)).unwrap();
    it.snapshots.mark_applied(meta(1).last).unwrap();
    it.disk.files.crash(&mut KEEP_UNSYNCED.clone());
    it.disk
}

/// Asserts that the call returns each error, except those of `optional` operations. Returns the disk after each run, the
/// first without a fault, and whether the call succeeded.
#[track_caller]
fn assert_reported(disk: &Disk, optional: &[&str], call: Call) -> Vec<(Disk, bool)> {
    let run = |failure| {
        let mut stores = Stores::open(disk.image(), segments_of(400));
        stores.disk.watch("", failure);
        let result = call(&mut stores).map_err(|error| error.to_string());
        (stores.disk.seen(), stores.disk, result)
    };
    let (operations, disk, result) = run(None);
    assert_eq!(result, Ok(()));
    let mut runs = vec![(disk, true)];
    for (at, operation) in operations.iter().enumerate() {
        let is_optional = optional.iter().chain(&ALWAYS_OPTIONAL).any(|pattern| operation.matches(pattern));
        let (_, disk, result) = run(Some((at, ErrorKind::Other)));
        // If the log fails after a write is durable, it refuses the next one.
        let is_reported = |error: &String| error.contains("injected") || error.contains("until a restart");
        assert!(is_optional || result.as_ref().is_err_and(is_reported), "{operation:?} at {at}: {result:?}");
        runs.push((disk, result.is_ok()));
    }
    runs
}

/// Also asserts that a power failure then leaves the new contents or, after an error, the old ones.
#[track_caller]
fn assert_atomic(optional: &[&str], call: Call) {
    let contents = |disk: &Disk| {
        let Stores { mut log, snapshots, .. } = Stores::open(disk.image(), segments_of(400));
        let state = |last| io::read_to_string(snapshots.open(last).unwrap().1).unwrap();
        let latest =
            snapshots.latest().unwrap().map(|it| (it.last, state(it.last), snapshots.is_applied(it.last)));
        let records = (snapshots.load_fence().unwrap(), snapshots.load_promise().unwrap());
        (log.recover().unwrap(), latest, snapshots.load_checkpoint().unwrap(), records)
    };
    let disk = populated();
    let runs = assert_reported(&disk, optional, call);
    let (old, new) = (contents(&disk), contents(&runs[0].0));
    assert_ne!(old, new);
    for (disk, is_acknowledged) in runs {
        disk.files.crash(&mut LOSE_UNSYNCED.clone());
        let found = contents(&disk);
        assert!(found == new || (found == old && !is_acknowledged), "{found:?}");
    }
}

#[test]
fn opening_reports_each_error() {
    let disk = populated();
    assert_reported(&disk, &[LISTING], |it| {
        let mut directory = DataDirectory::open_on(it.disk.shared(), "new")?;
        directory.log(LogOptions::default())?;
        Ok(directory.snapshots(2).map(drop)?)
    });
    assert_reported(&disk, &[], |it| {
        for name in
            ["1-9-0.tmp/state.bin", "1-9-9-0.part.tmp/held", "1-8-9-0.part.tmp/held", "checkpoint.tmp"]
        {
            it.disk.put(&format!("new/{name}"), b"");
        }
        Ok(FileSnapshots::open_on(it.disk.shared(), "new", 2).map(drop)?)
    });
    assert_reported(&disk, &[], |it| {
        it.disk.files.create_dir("new".as_ref())?;
        Ok(FileLog::new(it.disk.shared(), "new", LogOptions::default()).recover().map(drop)?)
    });
    assert_reported(&disk, &[], |it| {
        it.disk.put(&segment(2), &[it.disk.get(&segment(2)), b"torn".to_vec()].concat());
        Ok(it.log.recover().map(drop)?)
    });
}

#[test]
fn reading_reports_each_error() {
    let mut it = Stores::open(populated(), LogOptions::default());
    it.snapshots.store_promise(Duration::from_secs(1)).unwrap();
    assert_reported(&it.disk, &[], |it| Ok(it.scrub()?));
    assert_reported(&it.disk, &[], |it| Ok(it.snapshots.load_checkpoint().map(drop)?));
    assert_reported(&it.disk, &[], |it| Ok(it.snapshots.load_promise().map(drop)?));
    assert_reported(&it.disk, &["read"], |it| Ok(Remains::read(&mut it.log, &it.snapshots).map(drop)?));
    // This takes more than one read.
    it.log.write(&[append(1, 3..=3, 270_000)]).unwrap();
    assert_reported(&it.disk, &[], |it| {
        Ok(it.log.recover_lazily(0)?.reader().unwrap().read(LogIndex(3), LogIndex(3)).map(drop)?)
    });
}

#[test]
fn writing_the_log_reports_each_error() {
    assert_atomic(&[], |it| Ok(it.log.write(&[append(1, 3..=4, 150)]).and_then(|()| it.log.write(&[]))?));
    assert_atomic(&[], |it| {
        it.log.rewrite(&Recovered { entries: append(1, 1..=2, 1).entries, ..Recovered::default() })?;
        Ok(it.log.write(&[])?)
    });
    // The first frame fits, and both are rolled back.
    assert_reported(&populated(), &[], |it| {
        it.disk.files.set_capacity(Some(it.disk.files.used() + (1 << 20) + 500));
        let error = it.log.write(&[append(1, 3..=3, 1 << 20), append(1, 4..=4, 1000)]).unwrap_err();
        assert_eq!(it.log.may_try_again(), error.is_full());
        if error.is_full() { Ok(()) } else { Err(error.into()) }
    });
}

#[test]
fn writing_a_snapshot_reports_each_error() {
    assert_atomic(&[LISTING], |it| save(&it.snapshots, &meta(2)));
    assert_reported(&populated(), &[LISTING, "remove"], |it| {
        it.disk.files.remove_dir_all("data/snapshots".as_ref())?;
        let mut sink = it.snapshots.create(&meta(2))?;
        sink.write_all(STATE)?;
        Ok(sink.write_all(&vec![0; Pacer::STEP_BYTES])?)
    });
}

#[test]
fn receiving_a_snapshot_reports_each_error() {
    assert_atomic(&[LISTING], |it| {
        it.disk.put("data/snapshots/1-2-9-995dc9bbdf1939fa.part.tmp/held", b"damaged");
        receive(&it.snapshots.clone().with_checkpoint(5), 2, 9)
    });
    assert_reported(&populated(), &[LISTING], |it| {
        receive(&FileSnapshots::open_on(Arc::new(it.disk.files.clone()), "data/snapshots", 2)?, 2, 4)?;
        receive(&it.snapshots, 2, 9)
    });
}

#[test]
fn changing_a_record_reports_each_error() {
    assert_atomic(&[], |it| Ok(it.snapshots.clear_applied()?));
    assert_atomic(&[LISTING], |it| Ok(it.snapshots.store_checkpoint(&meta(2)).map(drop)?));
    assert_atomic(&[], |it| Ok(it.snapshots.store_promise(Duration::from_secs(1)).map(drop)?));
    assert_atomic(&["read fence"], |it| Ok(it.snapshots.store_fence(&fence(3)).map(drop)?));
    assert_atomic(&[LISTING], |it| {
        let conflicting = Recovered { base: EntryId::new(2, 1), ..Recovered::default() };
        Ok(conflicting.newest_snapshot(&it.snapshots).map(drop)?)
    });
    assert_reported(&populated(), &[LISTING], |it| {
        it.disk.files.remove_dir_all("data/snapshots".as_ref())?;
        Ok(it.snapshots.store_checkpoint(&meta(2)).map(drop)?)
    });
}

#[test]
fn replacing_damaged_data_reports_each_error() {
    let mut disk = populated();
    for has_mounts in [false, true] {
        disk.has_mounts = has_mounts;
        assert_reported(&disk, &[LISTING], |it| {
            Ok(it.directory.replace_damaged(&meta(2), &mut &*STATE, "old")?)
        });
    }
}

#[test]
fn recoveries_report_each_error() {
    // The log is closed after its last sync marker, so no write is left to report the failure of that.
    let optional = [LISTING, "write .log"];
    assert_reported(&populated(), &optional, |it| {
        it.disk.files.remove_file(segment(2).as_ref())?;
        Ok(accept_short_log(&mut it.directory, true, 7).map(drop)?)
    });
    assert_reported(&populated(), &optional, |it| {
        it.disk.put("data/peers.json", br#"["a"]"#);
        let mut machine = Machine::default();
        Ok(recover_from_file(&mut it.directory, &"a".into(), LogOptions::default(), 2, &mut machine)
            .map(drop)?)
    });
}
