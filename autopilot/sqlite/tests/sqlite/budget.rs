//! No command stops or hangs a server.

use autopilot_node::Durable;
use autopilot_sqlite::Sqlite;

use crate::support::{Everything, Replica, application, assert_error};

application!(
    Users,
    "CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, name UNIQUE); CREATE TABLE log (what)"
);

const ENDLESS: &str = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";
const LARGEST_ID: &str = "INSERT INTO users VALUES (9223372036854775807, 'a') ON CONFLICT DO NOTHING";

#[test]
fn what_would_stop_every_server_rejects_only_its_command() {
    let replica = Replica::<Users>::new();
    replica.run("INSERT INTO users VALUES (1, 'a')").unwrap();
    let use_up = "INSERT OR IGNORE INTO users VALUES (9223372036854775807, 'a'), (NULL, 'b')";
    for (sql, reason) in [
        (&*format!("{ENDLESS} SELECT count(*) FROM n"), "budget"),
        (&format!("try {ENDLESS} SELECT count(*) FROM n"), "budget"),
        (&format!("try {ENDLESS} INSERT INTO log SELECT i FROM n; SELECT 1"), "budget"),
        (
            "WITH up(path) AS (SELECT '' UNION SELECT path || format('/%200s', 'a') FROM up) SELECT max(path) FROM up",
            "limited to 100000 bytes",
        ),
        ("loop", "budget"),
        (LARGEST_ID, "use up a sequence"),
        (use_up, "largest row id"),
        (&format!("{LARGEST_ID}; try INSERT INTO users (name) VALUES ('b')"), "did not return"),
        ("try INSERT INTO log VALUES (zeroblob(2e9))", "did not return"),
    ] {
        let failing = format!("INSERT INTO log VALUES (2); {sql}");
        let mut results =
            replica.batch(&["INSERT INTO log VALUES (1)", &failing, "INSERT INTO log VALUES (3)"]);
        assert_error(results.remove(1), reason);
        assert_eq!(replica.run("DELETE FROM log RETURNING what").unwrap(), "1 3", "{sql}");
    }
    assert_eq!(replica.run("INSERT INTO users (name) VALUES ('b') RETURNING id").unwrap(), "2");
}

#[test]
fn limit_is_the_same_step_whatever_the_caches_and_the_layout_of_an_index() {
    let mut warm = Replica::<Everything>::new();
    warm.batch(&(0..60).map(|it| format!("INSERT INTO own VALUES ('all w{it}')")).collect::<Vec<_>>());
    let mut rebuilt = Replica::<Everything>::new();
    let script = format!(
        "{ENDLESS} SELECT count(*) FROM (SELECT i FROM n LIMIT 300), own('w' || i); SELECT rowid FROM own('all');
         INSERT INTO parent (name) VALUES ('a'), ('b'); INSERT INTO child VALUES (1, 1); DELETE FROM parent; reject"
    );
    let is_over = |replica: &mut Replica<_>, budget| {
        replica.budget = Some(budget);
        replica.run(&script).unwrap_err().message != "no"
    };
    let budgets: Vec<u32> = (1..100_000).collect();
    let needed = budgets[budgets.partition_point(|budget| is_over(&mut warm, *budget))];
    for budget in [needed - 1, needed] {
        rebuilt.import(warm.export());
        for _ in 0..3 {
            assert_eq!([is_over(&mut rebuilt, budget), is_over(&mut warm, budget)], [budget < needed; 2]);
        }
    }
}

#[test]
fn entries_of_release_0_1_3_keep_their_results() {
    let mut replica = Replica::<Everything>::new();
    replica.budget = None;
    assert_error(replica.run("SELECT julianday('now')"), "uses julianday()");
    replica.run("INSERT INTO parent (name) VALUES ('a')").unwrap();
    replica.run(&LARGEST_ID.replace("users", "parent (id, name)")).unwrap();
    assert_error(replica.run("INSERT INTO parent DEFAULT VALUES"), "largest row id");
    replica.budget = Some(1000);
    replica.run("INSERT INTO log VALUES (julianday('now'))").unwrap();
}

#[test]
fn applications_share_the_revision_and_the_meter() {
    assert_eq!(Sqlite::<Users>::revision(), 2);
    assert_eq!(Sqlite::<Users>::meter().unwrap(), Sqlite::<Everything>::meter().unwrap());
}
