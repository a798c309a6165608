//! Tests of file handling on errors. The live tests cover valid snapshots from real servers.

use super::super::fake::Fake;
use super::super::outcome::VerbError;
use super::watched::Moved;
use super::{restore, save};

#[test]
fn a_backup_stays_until_a_new_one_is_whole() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("backup.snap");
    std::fs::write(&file, "the last good one").expect("written");
    let fake = Fake::start(|_| (200, "not what was asked for".into()));
    let error = save::save(&fake.client().stale(true), &file, &Moved::default()).expect_err("no snapshot");
    assert!(matches!(error, VerbError::Snapshot { .. }), "{error:?}");
    assert_eq!(std::fs::read(&file).expect("there"), b"the last good one");
    assert_eq!(std::fs::read_dir(folder.path()).expect("readable").count(), 1, "nothing else is left");
    assert_eq!(fake.requests(), ["GET /v1/snapshot?stale"]);
}

#[test]
fn nothing_but_a_file_is_replaced() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let fake = Fake::start(|_| (200, String::new()));
    let error = save::save(&fake.client(), folder.path(), &Moved::default()).expect_err("a folder");
    assert!(matches!(error, VerbError::Output { .. }), "{error:?}");
    assert_eq!(fake.requests(), [""; 0]);
}

#[test]
fn what_is_no_snapshot_is_not_sent() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("backup.snap");
    std::fs::write(&file, "a letter").expect("written");
    let fake = Fake::start(|_| (200, String::new()));
    let error = restore::restore(&fake.client(), &file, &Moved::default()).expect_err("a letter");
    assert!(error.to_string().contains("not a snapshot"), "{error}");
    assert_eq!(fake.requests(), [""; 0]);
}
