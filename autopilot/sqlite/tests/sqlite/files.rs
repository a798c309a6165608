//! Transactions, locks, damage and the WAL.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;

use autopilot_node::internals::support::wait_until;
use autopilot_node::{DatabaseResult, Durable, FailureKind};
use autopilot_sqlite::Sqlite;
use autopilot_sqlite::rusqlite::Connection;

use crate::support::{Everything, Replica, application, assert_error, context, query};

application!(
    Indexed,
    "CREATE TABLE t (a, b); CREATE INDEX whole ON t (a); CREATE INDEX somewhere ON t (b) WHERE b > 0;
     INSERT INTO t VALUES (1, 1)"
);

type Db = Sqlite<Indexed>;

fn kind<T>(result: DatabaseResult<T>) -> Option<FailureKind> {
    result.err().map(|error| Db::failure_kind(&*error))
}

fn damage(replica: &Replica<Indexed>, name: &str) {
    let page: u64 =
        replica.read(&format!("SELECT rootpage FROM sqlite_schema WHERE name = '{name}'")).parse().unwrap();
    let mut file = File::options().write(true).open(replica.dir.path().join("sqlite.db")).unwrap();
    file.seek(SeekFrom::Start((page - 1) * 4096)).unwrap();
    file.write_all(&[0xff; 4096]).unwrap();
}

#[test]
fn files_are_private() {
    let replica = Replica::<Everything>::new();
    for name in ["sqlite.db", "sqlite.db-wal", "sqlite.db-shm"] {
        assert_eq!(fs::metadata(replica.dir.path().join(name)).unwrap().mode() & 0o077, 0, "{name}");
    }
}

#[test]
fn only_a_commit_changes_later_views() {
    let replica = Replica::<Everything>::new();
    let (view, mut dropped) = (replica.db.view().unwrap(), replica.db.begin().unwrap());
    Sqlite::apply(&mut dropped, Everything("INSERT INTO log VALUES (1)".into()), &context(1))
        .unwrap()
        .unwrap();
    drop(dropped);
    replica.run("INSERT INTO log VALUES (2)").unwrap();
    assert_eq!(query(&view, "SELECT * FROM log").unwrap(), "");
    assert_eq!(replica.read("SELECT * FROM log"), "2");
    assert_error(query(&view, "DELETE FROM log"), "readonly");
}

#[test]
fn every_sync_writes_to_the_wal() {
    let replica = Replica::<Everything>::new();
    let size = || replica.dir.path().join("sqlite.db-wal").metadata().unwrap().len();
    for _ in 0..2 {
        let before = size();
        replica.db.sync().unwrap();
        assert!(size() > before);
    }
}

#[test]
fn export_finds_damage_behind_the_cache() {
    for name in ["t", "whole", "somewhere"] {
        let replica = Replica::<Indexed>::open(Replica::<Indexed>::new().close());
        replica.export();
        damage(&replica, name);
        assert_eq!(
            kind(Db::export(&replica.db.view().unwrap(), |_| Ok(()))),
            Some(FailureKind::Damaged),
            "{name}"
        );
    }
}

#[test]
fn export_finds_a_flipped_bit_in_an_index() {
    application!(Names, "CREATE TABLE t (name UNIQUE); INSERT INTO t VALUES ('needle')");
    let dir = Replica::<Names>::new().close();
    let path = dir.path().join("sqlite.db");
    let mut bytes = fs::read(&path).unwrap();
    let in_index = bytes.windows(6).rposition(|it| it == b"needle").unwrap();
    bytes[in_index] ^= 1;
    fs::write(path, bytes).unwrap();
    let replica = Replica::<Names>::open(dir);
    assert_eq!(kind(Db::export(&replica.db.view().unwrap(), |_| Ok(()))), Some(FailureKind::Damaged));
}

#[test]
fn changed_record_of_the_checkpoint_is_damage() {
    let replica = Replica::<Indexed>::new();
    replica.db.commit(replica.db.begin().unwrap(), &[(b"key", Some(b"value"))]).unwrap();
    let other = Connection::open(replica.dir.path().join("sqlite.db")).unwrap();
    other.execute_batch("UPDATE _autopilot_checkpoint SET value = zeroblob(5)").unwrap();
    assert_eq!(kind(Db::checkpoint(&replica.db.view().unwrap())), Some(FailureKind::Damaged));
}

#[test]
fn damage_is_never_a_result() {
    let replica = Replica::<Indexed>::open(Replica::<Indexed>::new().close());
    damage(&replica, "t");
    for script in ["SELECT * FROM t", "try SELECT * FROM t", "try SELECT * FROM t; reject"] {
        let mut transaction = replica.db.begin().unwrap();
        let applied = Db::apply(&mut transaction, Indexed(script.into()), &context(1));
        assert_eq!(kind(applied), Some(FailureKind::Damaged), "{script}");
    }
}

#[test]
fn lock_fails_the_begin_as_busy() {
    let replica = Replica::<Indexed>::new();
    let other = Connection::open(replica.dir.path().join("sqlite.db")).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert_eq!(kind(replica.db.begin()), Some(FailureKind::Busy));
    drop(other);
    replica.run("DELETE FROM t").unwrap();
}

#[test]
fn writes_do_not_reach_a_hard_linked_copy() {
    const NAMES: [&str; 3] = ["sqlite.db", "sqlite.db-wal", "sqlite.db-shm"];
    let running = Replica::<Indexed>::new();
    let [crashed, linked] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for name in NAMES {
        fs::copy(running.dir.path().join(name), crashed.path().join(name)).unwrap();
        fs::hard_link(crashed.path().join(name), linked.path().join(name)).unwrap();
    }
    let contents = || NAMES.map(|name| fs::read(crashed.path().join(name)).unwrap());
    let before = contents();
    let replica = Replica::<Indexed>::open(linked);
    replica.run("INSERT INTO t VALUES (2, 2)").unwrap();
    assert_eq!(replica.read("SELECT a FROM t"), "1 2");
    drop(replica);
    assert!(contents() == before);
}

#[test]
fn other_files_are_not_opened() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sqlite.db");
    Connection::open(&path).unwrap().execute_batch("CREATE TABLE t (a)").unwrap();
    assert_error(Db::open(dir.path()).map(drop), "write_backup");
    fs::write(&path, [7; 4096]).unwrap();
    assert_eq!(kind(Db::open(dir.path())), Some(FailureKind::Damaged));
}

#[tokio::test]
async fn wal_is_reused_although_a_transaction_is_always_open() {
    let replica = Replica::<Everything>::new();
    let header = || {
        let mut header = [0; 32];
        File::open(replica.dir.path().join("sqlite.db-wal")).unwrap().read_exact(&mut header).unwrap();
        header
    };
    replica.run("INSERT INTO log VALUES (zeroblob(20e6))").unwrap();
    let (first, mut open, mut count) = (header(), replica.db.begin().ok(), 0_u32);
    wait_until("the WAL begins again", async || {
        count += 1;
        replica.db.commit(open.take().unwrap(), &[(b"key", Some(&count.to_le_bytes()))]).unwrap();
        open = replica.db.begin().ok();
        header() != first
    })
    .await;
}
