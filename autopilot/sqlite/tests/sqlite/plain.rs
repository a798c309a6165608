//! Compares commands and migrations with plain SQLite.

use autopilot_sqlite::rusqlite::Connection;
use autopilot_sqlite::{Command, RejectedKind};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use crate::support::{Replica, application, run_script};

application!(
    Tables,
    "CREATE TABLE counted (k INTEGER PRIMARY KEY AUTOINCREMENT, v UNIQUE);
     CREATE TABLE child (k REFERENCES counted ON DELETE CASCADE ON UPDATE SET NULL, v CHECK (v <> 3));
     CREATE TABLE late (k REFERENCES counted DEFERRABLE INITIALLY DEFERRED, v);
     CREATE TABLE keyed (k TEXT COLLATE NOCASE PRIMARY KEY, v) WITHOUT ROWID;
     CREATE INDEX by_day ON keyed (date(v));
     CREATE TABLE typed (k INT, v ANY, month TEXT AS (strftime('%m', v))) STRICT;
     CREATE TABLE bare (k, v);
     CREATE VIRTUAL TABLE words USING fts5(k, v);
     CREATE TRIGGER copy AFTER UPDATE ON bare BEGIN INSERT OR IGNORE INTO keyed VALUES (new.k, new.v); END"
);

const TABLES: &[&str] = &["counted", "child", "late", "keyed", "typed", "bare", "words"];
const DUMP: &str = "SELECT * FROM counted; SELECT rowid, * FROM child; SELECT rowid, * FROM late; SELECT * FROM keyed;
    SELECT rowid, * FROM typed; SELECT rowid, * FROM bare; SELECT rowid, * FROM words; SELECT * FROM sqlite_sequence";
const VALUES: &[&str] = &[
    "1",
    "2",
    "3",
    "4",
    "NULL",
    "-1",
    "0.5",
    "'a'",
    "'A'",
    "x'00ff'",
    "'2020-02-29'",
    "'[1]'",
    "9223372036854775807",
    "-9223372036854775808",
    "(date('now') > '2000')",
    "(strftime('%Y') > '2000')",
];
/// In these and the statements, `#` stands for an expression, `@` for a table, and `~` for a conflict clause.
const OPERATIONS: &[&str] = &[
    "(# + #)",
    "(# * #)",
    "(# || #)",
    "abs(#)",
    "coalesce(#, #)",
    "json(#)",
    "CAST(# AS INTEGER)",
    "(# LIKE #)",
    "date('2020-01-31', # || ' months')",
    "iif(#, zeroblob(2e9), #)",
    "iif(#, #, typeof(random()))",
    "(SELECT sum(k) FROM @)",
];
const STATEMENTS: &[&str] = &[
    "INSERT ~ INTO @ (k, v) VALUES (#, #)",
    "INSERT ~ INTO @ (k, v) VALUES (#, #), (#, #) RETURNING v",
    "INSERT ~ INTO counted VALUES (#, 1), (NULL, #)",
    "INSERT INTO @ (k, v) VALUES (#, #) ON CONFLICT DO UPDATE SET v = #",
    "INSERT ~ INTO @ (k, v) SELECT k, # FROM @ LIMIT 3",
    "INSERT INTO bare SELECT * FROM late",
    "UPDATE ~ @ SET v = # WHERE k <> #",
    "UPDATE ~ @ SET k = # WHERE v = #",
    "DELETE FROM @ WHERE k = # RETURNING v",
    "SELECT a.k, count(*) OVER (ORDER BY b.v) FROM @ a LEFT JOIN @ b USING (k) WHERE a.v IS NOT #",
    "SELECT rowid FROM words(#)",
    "WITH RECURSIVE up(n) AS (SELECT # UNION ALL SELECT v FROM @, up WHERE k = n) SELECT count(*) FROM up",
];

fn fill(
    templates: &'static [&str],
    expression: impl Strategy<Value = String>,
) -> impl Strategy<Value = String> {
    let clause = select(&["", "", "OR IGNORE", "OR REPLACE", "OR FAIL", "OR ROLLBACK"][..]);
    (select(templates), vec(expression, 4), vec(select(TABLES), 2), clause).prop_map(
        |(sql, values, tables, clause)| {
            let sql = tables.iter().fold(sql.replace('~', clause), |sql, table| sql.replacen('@', table, 1));
            values.iter().fold(sql, |sql, value| sql.replacen('#', value, 1))
        },
    )
}

fn command() -> impl Strategy<Value = String> {
    let value = || select(VALUES).prop_map(str::to_owned);
    let expression =
        prop_oneof![5 => value(), 1 => value().prop_recursive(2, 8, 2, |inner| fill(OPERATIONS, inner))];
    let statement = (select(&["", "", "try "][..]), fill(STATEMENTS, expression));
    vec(statement.prop_map(|(prefix, sql)| prefix.to_owned() + &sql), 1..3).prop_map(|all| all.join(";"))
}

fn compare_commands(batches: &[Vec<String>]) {
    const OWN_RULES: [&str; 5] =
        ["cannot be replicated", "budget", "use up a sequence", "ROLLBACK clause", "did not return"];
    let (mut replica, plain) = (Replica::<Tables>::new(), Connection::open_in_memory().unwrap());
    replica.budget = Some(50_000);
    plain.execute_batch(Tables::MIGRATIONS[0]).unwrap();
    for batch in batches {
        for (script, result) in batch.iter().zip(replica.batch(batch)) {
            if result.as_ref().is_err_and(|it| OWN_RULES.iter().any(|rule| it.message.contains(rule))) {
                continue;
            }
            let transaction = plain.unchecked_transaction().unwrap();
            let expected =
                run_script(&plain, script).and_then(|rows| Ok(transaction.commit().map(|()| rows)?));
            assert_eq!(result.as_ref().ok(), expected.as_ref().ok(), "{script}: {result:?}, {expected:?}");
        }
        assert_eq!(replica.read(DUMP), run_script(&plain, DUMP).unwrap());
    }
    assert_eq!(replica.read("PRAGMA integrity_check"), "ok");
}

/// `PROPTEST_RNG_SEED` and `PROPTEST_CASES` choose another search.
fn config() -> ProptestConfig {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if config.rng_seed == RngSeed::Random {
        ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(1), ..config }
    } else {
        config
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn generated_command_has_the_same_result_or_is_rejected(batches in vec(vec(command(), 1..20), 1..10)) {
        compare_commands(&batches);
    }
}

application!(
    Generated,
    "\u{feff}CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, name);
     CREATE TABLE posts (id INTEGER PRIMARY KEY, author REFERENCES users ON DELETE CASCADE);
     INSERT INTO users (name) VALUES ('; COMMIT;'), ('; CREATE TABLE sqlite_sequence(name,seq);');
     INSERT INTO posts (author) VALUES (1), (2)",
    // As Prisma and Drizzle rebuild a table.
    "PRAGMA defer_foreign_keys=ON; PRAGMA foreign_keys=OFF;--> statement-breakpoint
     CREATE TABLE `next` (id INTEGER PRIMARY KEY AUTOINCREMENT, name NOT NULL); INSERT INTO next SELECT * FROM users;
     DROP TABLE users; ALTER TABLE next RENAME TO users;
     PRAGMA foreign_key_check(\"users\"); PRAGMA foreign_keys=ON; PRAGMA defer_foreign_keys=OFF;",
    // Django.
    "BEGIN;\n--\n-- Add the user's role\n--\nALTER TABLE users ADD role;\nCOMMIT;",
    // Rails moves the rows through a temporary table.
    "PRAGMA foreign_keys; PRAGMA foreign_keys = OFF; BEGIN immediate TRANSACTION; SAVEPOINT one;
     CREATE TEMPORARY TABLE ausers (id integer PRIMARY KEY AUTOINCREMENT, name UNIQUE); CREATE INDEX tnames ON ausers (name);
     INSERT INTO ausers SELECT id, name FROM users; DROP TABLE users;
     CREATE TABLE users (id integer PRIMARY KEY AUTOINCREMENT, name); INSERT INTO users SELECT * FROM ausers; DROP TABLE ausers;
     RELEASE SAVEPOINT one; COMMIT TRANSACTION; PRAGMA foreign_keys = 1;"
);

#[test]
fn scripts_of_generators_have_the_same_result() {
    let (replica, plain) =
        (Replica::<Generated>::open(tempfile::tempdir().unwrap()), Connection::open_in_memory().unwrap());
    let dump = "SELECT sql FROM sqlite_schema WHERE name IN ('users', 'posts'); SELECT * FROM users, posts, main.sqlite_sequence";
    for (number, script) in (1..).zip(Generated::MIGRATIONS) {
        plain.execute_batch(script).unwrap();
        replica.migrate(number).unwrap();
        assert_eq!(replica.read(dump), run_script(&plain, dump).unwrap());
    }
    assert_eq!(
        replica.run("INSERT INTO posts (author) VALUES (9)").unwrap_err().kind,
        RejectedKind::Constraint
    );
}

#[test]
fn printed_schema_and_line_endings_give_the_same_database() {
    application!(
        Written,
        "CREATE TABLE t (\nid INTEGER PRIMARY KEY AUTOINCREMENT); CREATE VIRTUAL TABLE f USING fts5(a)"
    );
    // After a `VACUUM`, the shadow tables come first.
    application!(
        Printed,
        "CREATE TABLE t (\r\nid INTEGER PRIMARY KEY AUTOINCREMENT);
         CREATE TABLE sqlite_sequence(name,seq);
         CREATE TABLE IF NOT EXISTS 'f_data'(id INTEGER PRIMARY KEY, block BLOB);
         CREATE TABLE IF NOT EXISTS 'f_idx'(segid, term, pgno, PRIMARY KEY(segid, term)) WITHOUT ROWID;
         CREATE TABLE IF NOT EXISTS 'f_content'(id INTEGER PRIMARY KEY, c0);
         CREATE TABLE IF NOT EXISTS 'f_docsize'(id INTEGER PRIMARY KEY, sz BLOB);
         CREATE TABLE IF NOT EXISTS 'f_config'(k PRIMARY KEY, v) WITHOUT ROWID;
         CREATE TABLE sqlite_stat1(tbl,idx,stat);
         CREATE VIRTUAL TABLE f USING fts5(a)
         /* f(a) */;"
    );
    assert_eq!(Replica::<Printed>::new().export(), Replica::<Written>::new().export());
}
