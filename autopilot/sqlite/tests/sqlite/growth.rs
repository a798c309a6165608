//! The limit on the values of a command whose recursive query may extend them.

use autopilot_node::{Durable, Rejection};
use autopilot_sqlite::Sqlite;

use crate::support::{RUNS, Replica, application, assert_error, context};

application!(
    Paths,
    "CREATE TABLE log (what); CREATE TABLE start (at);
     CREATE TABLE withdrawals AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500) SELECT i FROM n;
     CREATE VIEW paths AS WITH up(path) AS (SELECT '' UNION ALL SELECT path || '/a' FROM up LIMIT 500) SELECT * FROM up;
     CREATE TRIGGER walk AFTER INSERT ON start BEGIN
         INSERT INTO log WITH up(path) AS (SELECT '' UNION ALL SELECT concat(path, 'a') FROM up LIMIT 500) SELECT 1 FROM up;
     END"
);

const NUMBERS: &str = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500)";
const LARGE_VALUE: &str = "SELECT length(hex(zeroblob(60000)))";

#[test]
fn values_are_limited_only_by_recursion_that_builds_text() {
    // Each is followed by whether values are limited in revision 0, as in release 0.1.4, and in revision 1.
    let cases = [
        ("SELECT json_array(i) FROM (SELECT i FROM withdrawals UNION ALL SELECT 1)", [true, false]),
        ("WITH w AS (SELECT i || '' FROM withdrawals UNION SELECT 1) SELECT * FROM w", [true, false]),
        (&format!("{NUMBERS} INSERT OR REPLACE INTO log SELECT i FROM n"), [true, false]),
        (&format!("{NUMBERS} SELECT json_extract('[1]', '$[0]'), '||' FROM n"), [true, false]),
        (&format!("{NUMBERS} SELECT i || '' FROM n"), [true, true]),
        (&format!("{NUMBERS} SELECT JSON_INSERT('[]', '$[#]', i) FROM n"), [true, true]),
        ("SELECT max(path) FROM paths", [false, true]),
        ("INSERT INTO start VALUES (1)", [false, true]),
    ];
    let mut replica = Replica::<Paths>::new();
    for (sql, are_limited) in cases {
        // The second run finds the statement in the cache.
        for revision in [1, 1, 0, 0, 1] {
            replica.revision = revision;
            let result = replica.run(&format!("{sql}; {LARGE_VALUE}"));
            assert_eq!(result.is_err(), are_limited[revision as usize], "revision {revision}: {sql}");
        }
    }
}

#[test]
fn rejection_names_the_limit_on_values() {
    let mut replica = Replica::<Paths>::new();
    let script = format!("{NUMBERS} SELECT i || '' FROM n; {LARGE_VALUE}");
    for (revision, reason) in [(0, "more work than its budget"), (1, "limited to 100000 bytes")] {
        replica.revision = revision;
        let response = replica.run(&script);
        assert_eq!(Sqlite::<Paths>::rejection(&response, &context(1)), Some(Rejection::Budget));
        assert_error(response, reason);
    }
}

#[test]
fn commands_that_reach_the_limit_do_not_repeat_their_batch() {
    let limited = format!("{NUMBERS} INSERT INTO log SELECT i || '' FROM n");
    for revision in [0, 1] {
        let mut replica = Replica::<Paths>::new();
        replica.revision = revision;
        RUNS.set(0);
        let responses = replica.batch(&[&*limited, "INSERT INTO log VALUES (0)", LARGE_VALUE].repeat(30));
        assert!(RUNS.get() <= 3 * responses.len(), "{} runs", RUNS.get());
        assert!(responses.iter().all(Result::is_ok));
        assert_eq!(replica.read("SELECT count(*) FROM log"), "15030");
    }
}
