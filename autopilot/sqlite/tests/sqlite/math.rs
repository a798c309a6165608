//! The math functions, which the bundled SQLite lacks.

use autopilot_node::Durable;
use autopilot_sqlite::Sqlite;

use crate::support::{Everything, Replica, application, assert_error, context};

application!(
    Shapes,
    "CREATE TABLE log (what); CREATE VIEW logarithms AS SELECT log2(what) FROM log",
    "CREATE TABLE squares (area CHECK (floor(area) > 0), side AS (sqrt(area)) STORED, day);
     CREATE INDEX by_size ON squares (ceil(area), date(day)); INSERT INTO squares (area) VALUES (2.25)",
    "ALTER TABLE log ADD COLUMN whole AS (trunc(what))",
    "CREATE INDEX by_logarithm ON log (ln(what))",
    "ALTER TABLE log ADD COLUMN logarithm AS (ln(what))"
);

#[test]
fn exact_functions_work_in_reads_and_commands() {
    let replica = Replica::<Shapes>::new();
    for (sql, expected) in [
        ("floor(-1.5), ceil(1.2), CEILING(-1.2), trunc(-1.7)", "Real(-2.0) Real(2.0) Real(-1.0) Real(-1.0)"),
        ("floor(9223372036854775807), ceil(' 7 '), floor('2.5e0')", "9223372036854775807 7 Real(2.0)"),
        ("floor(NULL), floor('1x'), floor('inf'), floor(''), floor(x'31')", "Null Null Null Null Null"),
        ("sqrt(2), sqrt('9'), sqrt(-1)", "Real(1.4142135623730951) Real(3.0) Null"),
        ("mod(7.5, 2), mod(-7, 2), mod(1, 0), mod(1, NULL)", "Real(1.5) Real(-1.0) Null Null"),
        ("degrees(pi()), radians(180)", "Real(180.0) Real(3.141592653589793)"),
        ("pow(10, 2), power(-2.0, 3), pow(0, 0), pow(NULL, 0.5)", "Real(100.0) Real(-8.0) Real(1.0) Null"),
    ] {
        assert_eq!(replica.read(&format!("SELECT {sql}")), expected);
        assert_eq!(replica.run(&format!("SELECT {sql}")).unwrap(), expected);
    }
}

#[test]
fn functions_that_depend_on_the_platform_work_only_in_reads() {
    let replica = Replica::<Shapes>::new();
    for (call, expected) in [
        ("exp(1)", "2.718"),
        ("ln(10)", "2.303"),
        ("log(1000)", "3.000"),
        ("log10(100)", "2.000"),
        ("log2(8)", "3.000"),
        ("log(2, 32)", "5.000"),
        ("pow(2, 0.5)", "1.414"),
        ("power(2, -1)", "0.500"),
        ("sin(1)", "0.841"),
        ("cos(1)", "0.540"),
        ("tan(1)", "1.557"),
        ("asin(1)", "1.571"),
        ("acos(0.5)", "1.047"),
        ("atan(1)", "0.785"),
        ("atan2(1, 2)", "0.464"),
        ("sinh(1)", "1.175"),
        ("cosh(1)", "1.543"),
        ("tanh(1)", "0.762"),
        ("asinh(1)", "0.881"),
        ("acosh(2)", "1.317"),
        ("atanh(0.5)", "0.549"),
    ] {
        assert_eq!(replica.read(&format!("SELECT format('%.3f', {call})")), expected, "{call}");
        let (name, _) = call.split_once('(').unwrap();
        assert_error(replica.run(&format!("try SELECT {call}")), &format!("{name}(), whose result depends"));
    }
    assert_eq!(replica.read("SELECT ln(0), log(1, 2), log(0, 2), log(2, 0), acos(2)"), ["Null"; 5].join(" "));
    replica.run("INSERT INTO log VALUES (8)").unwrap();
    assert_eq!(replica.read("SELECT * FROM logarithms"), "Real(3.0)");
    assert_error(replica.migrate(4), "non-deterministic");
    assert_error(replica.migrate(5), "non-deterministic");
}

#[test]
fn schema_can_use_exact_functions() {
    let mut replica = Replica::<Shapes>::new();
    // The import follows a command that had no math functions.
    let mut other = Replica::<Shapes>::new();
    other.revision = 0;
    other.run("SELECT 1").unwrap();

    replica.migrate(2).unwrap();
    replica.migrate(3).unwrap();
    replica = Replica::open(replica.close());
    let insert = "WITH n(i) AS (SELECT 4 UNION SELECT floor(i) FROM n)
                  INSERT INTO squares (area, day) SELECT i, date('now') FROM n";
    replica.run(insert).unwrap();
    other.import(replica.export());
    assert_eq!(other.read("SELECT side FROM squares; PRAGMA integrity_check"), "Real(1.5) Real(2.0)ok");
}

#[test]
fn revision_0_has_no_math_functions() {
    let mut replica = Replica::<Shapes>::new();
    for _ in 0..2 {
        replica.revision = 1;
        replica.run("SELECT floor(what) FROM log; SELECT ln(what) FROM log").unwrap();
        replica.revision = 0;
        for name in ["floor", "ln"] {
            let sql = format!("SELECT {name}(what) FROM log");
            assert_eq!(replica.run(&sql).unwrap_err().message, format!("no such function: {name}"));
            assert_eq!(replica.run(&format!("try {sql}")).unwrap(), "ignored");
        }
    }
    assert_error(replica.migrate(2), "no such function");
    assert_error(replica.migrate(3), "no such function: trunc");
    assert_eq!(replica.read("SELECT floor(1)"), "1");
}

#[test]
fn revision_can_change_within_a_transaction() {
    let replica = Replica::<Everything>::new();
    let script =
        "INSERT INTO own VALUES ('all'); SELECT rank FROM own('all'); try INSERT INTO log VALUES (floor(1))";
    // The last one ends the transaction, so that the others are applied again.
    let rollback = "INSERT OR ROLLBACK INTO child VALUES (NULL, 3)";
    let mut transaction = replica.db.begin().unwrap();
    for (revision, sql) in [(0, script), (1, script), (0, script), (1, script), (0, rollback)] {
        let mut context = context(1);
        context.revision = revision;
        let response = Sqlite::apply(&mut transaction, Everything(sql.to_owned()), &context).unwrap();
        assert_eq!(response.is_ok(), sql == script);
    }
    replica.db.commit(transaction, &[]).unwrap();
    assert_eq!(replica.read("SELECT count(*), (SELECT count(*) FROM log) FROM own"), "4 2");
}
