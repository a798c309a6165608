//! Export and import.

use autopilot_node::Durable;
use autopilot_sqlite::rusqlite::Connection;
use autopilot_sqlite::{Command, Rows, Sqlite};

use crate::support::{Everything, Replica, application, assert_error};

application!(Small, "CREATE TABLE t (a); INSERT INTO t VALUES (NULL), (-1), (0.5), ('a'), (x'ff')");

#[test]
fn import_replaces_everything_but_the_checkpoint() {
    let (original, copy) = (Replica::<Everything>::new(), Replica::<Small>::new());
    let fill = "INSERT INTO parent (name) VALUES ('a'), ('b'), ('c'); INSERT INTO child VALUES (1, 1), (2, 4);
        DELETE FROM parent WHERE id <> 2; INSERT INTO pairs VALUES ('a', 1), ('B', 2);
        INSERT INTO [odd `name] (oid, rowid, token) VALUES (7, 'x', 0);
        INSERT INTO log VALUES (zeroblob(20000)), (-0.0), (9e999), (CAST(x'ff0061' AS TEXT)), (x''), (''), (1 << 63);
        INSERT INTO own (rowid, body) VALUES (5, 'a b'); INSERT INTO bare (rowid, body) VALUES (6, 'b')";
    original.run(fill).unwrap();
    copy.run("SELECT 1").unwrap();
    copy.import(original.export());
    assert_eq!(copy.export(), original.export());
    let dump = "SELECT type, name, sql FROM sqlite_schema; INSERT INTO parent DEFAULT VALUES; SELECT * FROM parent;
        SELECT rowid, * FROM child; SELECT * FROM pairs; SELECT oid, * FROM [odd `name]; SELECT rowid, * FROM log;
        SELECT rowid, body FROM own('b'); SELECT rowid FROM bare('b'); SELECT rowid FROM external('a OR b')";
    assert_eq!(copy.run(dump).unwrap(), original.run(dump).unwrap());
    assert_eq!(
        Sqlite::<Small>::checkpoint(&copy.db.view().unwrap()).unwrap(),
        [(b"key".to_vec(), b"value".to_vec())]
    );
}

#[test]
fn stored_form_is_stable() {
    let stored = b"\x93\x92\xadsqlite_schema\xc4\x13\xb2CREATE TABLE t (a)\
        \x92\xa1t\xc4\x15\x01\xc0\x02\xff\x03\xcb\x3f\xe0\0\0\0\0\0\0\x04\xa1a\x05\xc4\x01\xff\
        \x92\xafsqlite_sequence\xc4\0";
    assert_eq!(Replica::<Small>::new().export(), rmp_serde::from_slice::<Vec<Rows>>(stored).unwrap());
}

#[test]
fn failed_import_changes_nothing_and_frees_the_wal() {
    let replica = Replica::<Small>::new();
    let before = replica.export();
    for (order, reason) in [(&[1][..], "schema"), (&[0, 1, 1], "UNIQUE"), (&[0, 0], "stray")] {
        let rows = order.iter().map(|index: &usize| before[*index].clone());
        assert_error(Sqlite::<Small>::import(&mut replica.db.begin().unwrap(), rows), reason);
        assert_eq!(replica.export(), before);
        assert_eq!(replica.dir.path().join("sqlite.db-wal").metadata().unwrap().len(), 0);
    }
}

#[test]
fn vacuumed_file_is_as_good_as_any() {
    fn check<C: Command<Response = String> + From<String>>() {
        let [original, vacuumed] = [(); 2].map(|()| Replica::<C>::new());
        let dir = vacuumed.close();
        Connection::open(dir.path().join("sqlite.db")).unwrap().execute_batch("ANALYZE; VACUUM").unwrap();
        let vacuumed = Replica::<C>::open(dir);
        assert_eq!(vacuumed.read("SELECT name FROM sqlite_schema WHERE name GLOB 'sqlite_stat*'"), "");
        assert_eq!([original.migrate(2), vacuumed.migrate(2)], [Ok(()), Ok(())]);
        assert_eq!(vacuumed.export(), original.export());
        vacuumed.import(original.export());
    }
    application!(
        WithoutSequence,
        "CREATE VIEW one AS SELECT 1; CREATE TABLE a (x); CREATE INDEX by_x ON a (x);
         CREATE TABLE b (x, y); INSERT INTO b (rowid) VALUES (5)",
        "ALTER TABLE b RENAME TO c; ALTER TABLE c DROP y; CREATE TABLE b (z)"
    );
    application!(
        WithDroppedSequence,
        "CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO a VALUES (1);
         CREATE TABLE b (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO b VALUES (1); DROP TABLE a",
        "ALTER TABLE b ADD x"
    );
    check::<WithoutSequence>();
    check::<WithDroppedSequence>();
}
