//! What a command may do, and what its errors undo.

use autopilot_sqlite::RejectedKind::{Application, Constraint, Invalid};

use crate::support::{Everything, Replica, application, assert_error};

#[test]
fn error_undoes_only_its_command() {
    let replica = Replica::<Everything>::new();
    replica.run("INSERT INTO pairs VALUES (1, 1); INSERT INTO child VALUES (NULL, 1)").unwrap();
    for (sql, kind, reason) in [
        ("reject", Application, "no"),
        ("SELECT * FROM missing", Invalid, "no such table"),
        ("INSERT INTO log VALUES (zeroblob(2e9))", Invalid, "too big"),
        ("INSERT INTO child VALUES (9, 1)", Constraint, "FOREIGN KEY"),
        ("INSERT INTO late VALUES (9)", Constraint, "FOREIGN KEY"),
        ("INSERT OR ROLLBACK INTO child VALUES (NULL, 3)", Constraint, "CHECK"),
        ("INSERT INTO pairs VALUES (2, 1)", Constraint, "pairs.b"),
        ("UPDATE child SET n = 2", Constraint, "vetoed"),
        ("try UPDATE child SET n = 2; try INSERT INTO log VALUES (4)", Constraint, "ROLLBACK"),
        ("INSERT INTO external (external, rowid, name) VALUES ('delete', 1, 'x')", Invalid, ""),
    ] {
        let failing = format!("INSERT INTO log VALUES (2); {sql}");
        let rejected = replica
            .batch(&["INSERT INTO log VALUES (1)", &failing, "INSERT INTO log VALUES (3)"])
            .remove(1)
            .expect_err(sql);
        assert!(rejected.kind == kind && rejected.message.contains(reason), "{sql}: {rejected:?}");
        assert_eq!(replica.run("DELETE FROM log RETURNING what").unwrap(), "1 3", "{sql}");
    }
}

#[test]
fn deferred_key_is_checked_at_the_end_of_its_command() {
    let replica = Replica::<Everything>::new();
    replica.batch(&[
        "INSERT INTO late VALUES (1)",
        "INSERT INTO parent (id) VALUES (1)",
        "INSERT INTO late VALUES (2); INSERT INTO parent (id) VALUES (2)",
    ]);
    assert_eq!(replica.read("SELECT * FROM late"), "2");
}

#[test]
fn counters_begin_at_zero() {
    let responses =
        Replica::<Everything>::new().batch(&["INSERT INTO own VALUES (1), (2); counters", "counters"]);
    assert_eq!(responses, [Ok("2 2".to_owned()), Ok("0 0".to_owned())]);
}

#[test]
fn what_cannot_be_replicated_is_refused_by_name_even_if_the_error_is_ignored() {
    let replica = Replica::<Everything>::new();
    for (sql, name) in [
        ("PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys"),
        ("SELECT * FROM pragma_page_count", "PRAGMA page_count"),
        ("ATTACH ':memory:' AS other", "ATTACH"),
        ("CREATE TEMP TABLE t (a)", "temporary"),
        ("CREATE TABLE temp.t (a)", "temporary"),
        ("CREATE TABLE t (a)", "outside a migration"),
        ("COMMIT", "transaction control"),
        ("RELEASE command", "transaction control"),
        ("ANALYZE", "ANALYZE"),
        ("SELECT count(*) FROM DBSTAT", "access to"),
        ("SELECT rootpage FROM sqlite_schema", "rootpage"),
        ("SELECT count(*) FROM _autopilot_checkpoint", "_autopilot_checkpoint"),
        ("DELETE FROM _autopilot_checkpoint", "_autopilot_checkpoint"),
        ("UPDATE sqlite_sequence SET seq = 1", "sqlite_sequence"),
        ("INSERT INTO parent (id) VALUES (9223372036854775807), (NULL)", "row id"),
        ("INSERT INTO [odd `name] DEFAULT VALUES", "random()"),
        ("SELECT randomblob(4)", "randomblob()"),
        ("SELECT total_changes()", "total_changes()"),
        ("SELECT sqlite_version()", "sqlite_version()"),
        ("SELECT date(0, 'LocalTime')", "time zone"),
        ("INSERT INTO days VALUES ('now')", "julianday()"),
    ] {
        assert_error(replica.run(sql), name);
        assert_error(replica.run(&format!("try {sql}")), name);
    }
    assert_error(replica.run("VACUUM"), "VACUUM");
    assert_error(replica.run("DELETE FROM own_data"), "may not be modified");
}

#[test]
fn time_is_that_of_the_command() {
    let replica = Replica::<Everything>::new();
    for (sql, expected) in [
        ("INSERT INTO parent DEFAULT VALUES RETURNING at", "2001-09-09 01:46:40"),
        ("SELECT CURRENT_DATE, CURRENT_TIME", "2001-09-09 01:46:40"),
        ("SELECT unixepoch(), strftime('%f'), time('subsec')", "1000000000 40.123 01:46:40.123"),
        ("SELECT date('NOW', '+1 day'), date(x'6e6f7700ff')", "2001-09-10 2001-09-09"),
        ("SELECT timediff('2001-09-10', 'now')", "+0000-00-00 22:13:19.877"),
        ("SELECT julianday(CURRENT_DATE), date('nonsense'), strftime()", "Real(2452161.5) Null Null"),
    ] {
        assert_eq!(replica.run(sql).unwrap(), expected);
    }
}

#[test]
fn index_on_a_date_forbids_the_time_only_in_that_index() {
    application!(
        Dates,
        "CREATE TABLE users (created DEFAULT (date('now'))); CREATE INDEX by_creation ON users (date(created));
         CREATE TABLE days (day PRIMARY KEY) WITHOUT ROWID; CREATE INDEX by_day ON days (date(day));
         CREATE TABLE log (what); CREATE TRIGGER copy AFTER INSERT ON log BEGIN INSERT INTO days VALUES (new.what); END"
    );
    let replica = Replica::<Dates>::new();
    assert_eq!(replica.run("INSERT INTO users DEFAULT VALUES RETURNING created").unwrap(), "2001-09-09");
    replica.run("INSERT INTO log VALUES (date())").unwrap();
    assert_error(replica.run("UPDATE users SET created = 'NOW'"), "in an index");
    assert_error(replica.run("INSERT INTO log VALUES ('now')"), "in an index");
}

#[test]
fn functions_with_a_value_of_the_process_are_refused_from_revision_1() {
    let mut replica = Replica::<Everything>::new();
    // The statements of revision 0 stay in the cache.
    for revision in [0, 1, 0] {
        replica.revision = revision;
        for function in ["fts3_tokenizer('simple')", "FTS5_LOCALE('de', 'Wort')"] {
            let result = replica.run(&format!("try INSERT INTO log VALUES ({function})"));
            match revision {
                0 => assert_eq!(result.unwrap(), ""),
                _ => assert_error(result, "() cannot be replicated"),
            }
        }
    }
}

#[test]
fn full_text_scores_are_refused_from_revision_2() {
    application!(
        Search,
        "CREATE VIRTUAL TABLE Words USING fts5(body); INSERT INTO words VALUES ('tea'); CREATE TABLE log (rank);
         CREATE VIEW best AS SELECT rank AS score FROM words('tea')"
    );
    let mut replica = Replica::<Search>::new();
    // The statements of revision 1 stay in the cache.
    for revision in [1, 2, 1] {
        replica.revision = revision;
        for query in [
            "BM25(words) FROM words('tea')",
            "RANK FROM words('tea')",
            "rowid FROM words('tea') ORDER BY rank",
            "score FROM best",
        ] {
            let result = replica.run(&format!("try INSERT INTO log SELECT {query}"));
            match revision {
                1 => assert_eq!(result.unwrap(), ""),
                _ => assert_error(result, "a full-text score"),
            }
        }
        let allowed = "UPDATE log SET rank = rank + 1; UPDATE words SET body = 'tea'; INSERT INTO words (words, rank) VALUES ('automerge', 8);
                       SELECT highlight(words, 0, '[', ']') FROM words('tea')";
        assert_eq!(replica.run(allowed).unwrap(), "[tea]");
        assert_eq!(replica.read("SELECT count(*) FROM best WHERE score < 0"), "1");
    }
}

#[test]
fn full_text_table_can_have_locales() {
    application!(
        Localized,
        "CREATE VIRTUAL TABLE words USING fts5(body, locale = 1); INSERT INTO words VALUES (fts5_locale('de', 'Wort'))"
    );
    let replica = Replica::<Localized>::new();
    replica.run("INSERT INTO words VALUES (fts5_locale('fr', 'mot'))").unwrap();
    assert_eq!(replica.read("SELECT fts5_get_locale(words, 0) FROM words('Wort OR mot')"), "de fr");
}
