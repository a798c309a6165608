//! Tests of file handling on errors. The end-to-end tests cover valid snapshots from real servers.

use std::time::Duration;

use super::super::fake_server::FakeServer;
use super::super::outcome::CommandError;
use super::{restore, save};
use crate::cli::progress::Progress;

#[test]
fn failed_save_keeps_the_previous_backup() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("backup.snap");
    std::fs::write(&file, "the last good one").expect("write succeeds");
    let fake = FakeServer::start(|_| (200, "invalid snapshot data".into()));
    let error = save::save(&fake.client().stale(true), &file, Duration::MAX).expect_err("invalid snapshot");
    assert!(matches!(error, CommandError::Snapshot { .. }), "{error:?}");
    assert_eq!(std::fs::read(&file).expect("read the previous backup"), b"the last good one");
    assert_eq!(std::fs::read_dir(dir.path()).expect("readable").count(), 1, "the temporary file is removed");
    assert_eq!(fake.requests(), ["GET /v1/snapshot?stale"]);
}

#[test]
fn save_replaces_only_regular_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let fake = FakeServer::start(|_| (200, String::new()));
    let error = save::save(&fake.client(), dir.path(), Duration::MAX).expect_err("target is a directory");
    assert!(matches!(error, CommandError::Output { .. }), "{error:?}");
    assert_eq!(fake.requests(), [""; 0]);
}

#[test]
fn restore_does_not_upload_invalid_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("backup.snap");
    std::fs::write(&file, "garbage").expect("write succeeds");
    let fake = FakeServer::start(|_| (200, String::new()));
    let error =
        restore::restore_file(&fake.client(), &file, &Progress::default()).expect_err("invalid snapshot");
    assert!(error.to_string().contains("not a snapshot"), "{error}");
    assert_eq!(fake.requests(), [""; 0]);
}
