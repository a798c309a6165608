//! One sync of the database fails while the WAL is copied into it, and the pages never reach the disk.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs, thread};

use autopilot_node::internals::support::wait_until;
use autopilot_node::{Durable, FailureKind};
use autopilot_sqlite::Sqlite;
use autopilot_sqlite::rusqlite::Connection;

use crate::support::{Replica, application, assert_error, context, query};

application!(Blobs, "CREATE TABLE blobs (value)");

/// Names the data directory for the process that runs under `strace`.
const DIRECTORY: &str = "FAILING_DIRECTORY";
/// If set, that process exits without closing the database.
const CRASH: &str = "CRASH";

async fn write_until_the_sync_fails(directory: &Path, has_view: bool) {
    let db = Sqlite::<Blobs>::open(directory).unwrap();
    // Copying begins after the second write. A view limits it to the first, and SQLite then leaves the sync to us.
    let write = || {
        let mut transaction = db.begin().unwrap();
        let command = Blobs("INSERT INTO blobs VALUES (zeroblob(10e6))".into());
        Sqlite::apply(&mut transaction, command, &context(1)).unwrap().unwrap();
        db.commit(transaction, &[]).unwrap();
    };
    write();
    let _view = has_view.then(|| db.view().unwrap());
    write();
    wait_until("the database fails", async || db.view().is_err()).await;
    assert_error(db.sync(), "cannot copy the WAL");
    assert_eq!(Sqlite::<Blobs>::failure_kind(&*db.begin().unwrap_err()), FailureKind::Other);
    if env::var_os(CRASH).is_some() {
        std::process::exit(0);
    }
}

async fn check(call: &str, has_view: bool) {
    if let Some(directory) = env::var_os(DIRECTORY) {
        return write_until_the_sync_fails(directory.as_ref(), has_view).await;
    }
    for (has_other_reader, crashes) in [(false, false), (true, false), (true, true)] {
        let directory = Replica::<Blobs>::new().close();
        let [path, synced] = ["sqlite.db", "synced"].map(|name| directory.path().join(name));
        fs::copy(&path, &synced).unwrap();
        let other_reader = has_other_reader.then(|| Connection::open(&path).unwrap());
        other_reader.iter().for_each(|db| assert_eq!(query(db, "SELECT count(*) FROM blobs").unwrap(), "0"));

        let mut strace = Command::new("strace");
        // Without the filter, the process stops at every system call, which takes minutes on a busy machine.
        strace.args(["-f", "--seccomp-bpf"]);
        strace.args([&format!("--trace={call}"), &format!("--inject={call}:error=EIO:when=1"), "-P"]);
        strace.arg(&path).arg(env::current_exe().unwrap());
        strace.args([thread::current().name().unwrap(), "--exact", "--ignored", "--nocapture"]);
        strace.envs(crashes.then_some((CRASH, "1")));
        assert!(strace.env(DIRECTORY, directory.path()).stdout(Stdio::null()).status().unwrap().success());

        // In this process, closing the file would release the reader's locks.
        assert!(Command::new("cp").args([&synced, &path]).status().unwrap().success());
        let replica = Replica::<Blobs>::open(directory);
        assert_eq!(replica.read("SELECT count(*) FROM blobs WHERE value = zeroblob(10e6)"), "2");
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn failed_sync_of_a_partial_copy_loses_no_commit() {
    check("fdatasync", true).await;
}

#[tokio::test]
#[ignore = "needs strace"]
async fn failed_sync_of_a_complete_copy_loses_no_commit() {
    check("fsync", false).await;
}
