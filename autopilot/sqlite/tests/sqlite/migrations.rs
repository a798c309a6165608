//! Migrations on one database.

use crate::support::{Replica, application, assert_error};

application!(
    Family,
    "CREATE TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT, name); INSERT INTO parent VALUES (1, 'now'), (2, 'now');
     CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1);
     CREATE VIRTUAL TABLE words USING fts5(body)",
    "CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT, day DEFAULT (date())); INSERT INTO new (id, name) SELECT * FROM parent;
     DROP TABLE parent; ALTER TABLE new RENAME TO parent; ALTER TABLE parent DROP COLUMN name;
     ALTER TABLE child ADD COLUMN n NOT NULL DEFAULT 1 CHECK (n > 0); ALTER TABLE child RENAME n TO m;
     ALTER TABLE words RENAME TO texts",
    "DELETE FROM child; CREATE UNIQUE INDEX names ON parent (name)",
    "DELETE FROM parent",
    "DELETE FROM child; ROLLBACK",
    "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)",
    "CREATE TABLE hidden (rowid, _rowid_, oid)",
    "CREATE INDEX days ON parent (date(name))",
    "ALTER TABLE parent ADD COLUMN day AS (date(name))",
    "UPDATE sqlite_sequence SET seq = 9223372036854775807",
    "CREATE TABLE t_content (a); CREATE VIRTUAL TABLE t USING fts5(a, content = t_content)",
    "CREATE TEMP TRIGGER t AFTER INSERT ON child BEGIN SELECT 1; END",
    "DROP TABLE _autopilot_checkpoint"
);

#[test]
fn rebuilding_a_table_deletes_no_children() {
    let replica = Replica::<Family>::new();
    replica.migrate(2).unwrap();
    replica.import(replica.export());
    assert_eq!(replica.read("SELECT m, day FROM child JOIN parent ON id = parent"), "1 2001-09-09");
    assert_eq!(replica.run("DELETE FROM parent; SELECT count(*) FROM child").unwrap(), "0");
}

#[test]
fn rejected_migration_changes_nothing() {
    let replica = Replica::<Family>::new();
    let before = replica.export();
    let reasons = [
        "migration 3: UNIQUE constraint failed: parent.name",
        "row 1 of child has no parent",
        "transaction control",
        "rtree",
        "hide rowid",
        "date() in an index",
        "date() in a generated column",
        "largest row id",
        "t_content is reserved",
        "temporary",
        "_autopilot_checkpoint",
    ];
    for (number, reason) in (3..).zip(reasons) {
        assert_error(replica.migrate(number), reason);
        assert_eq!(replica.export(), before);
    }
    assert_error(replica.run("INSERT INTO child VALUES (9)"), "FOREIGN KEY");
}

#[test]
fn random_values_in_a_table_are_rejected_from_revision_1() {
    application!(
        Joined,
        "CREATE TABLE five AS SELECT 1 a, 2 a, 3 a, 4 a, 5 a; CREATE TABLE slots (`a:4`, `a:5`, `12:30`)",
        "CREATE TABLE six AS SELECT 1 a, 2 a, 3 a, 4 a, 5 a, 6 a",
        "CREATE TABLE texts (body DEFAULT (fts5_locale('de', 'Wort')))",
        "CREATE TABLE stored AS SELECT fts5_locale('de', 'Wort')",
        "ALTER TABLE six RENAME TO earlier"
    );
    let mut replica = Replica::<Joined>::new();
    for (number, reason) in
        [(2, "six has too many columns named a;"), (3, "fts5_locale()"), (4, "fts5_locale()")]
    {
        replica.revision = 1;
        assert_error(replica.migrate(number), reason);
        replica.revision = 0;
        replica.migrate(number).unwrap();
    }
    // What an earlier release has stored remains usable.
    replica.revision = 1;
    replica.migrate(5).unwrap();
    replica.import(replica.export());
}
