//! No result depends on batching, restarts or rebuilds, which differ between servers.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use crate::support::{Everything, Replica};

/// `#` stands for a small number.
const STATEMENTS: &[&str] = &[
    "INSERT INTO parent (name) VALUES ('w#') RETURNING *",
    "INSERT INTO parent (id) VALUES (#)",
    "INSERT OR ROLLBACK INTO parent (name) VALUES ('w#')",
    "DELETE FROM parent WHERE id = #",
    "INSERT INTO child SELECT id, # FROM parent",
    "INSERT OR FAIL INTO child VALUES (NULL, 1), (NULL, #)",
    "UPDATE child SET n = # WHERE rowid = #",
    "SELECT n FROM child WHERE parent = #",
    "INSERT INTO late VALUES (#)",
    "DELETE FROM late WHERE parent = #",
    "INSERT INTO pairs VALUES (last_insert_rowid(), #)",
    "INSERT INTO log VALUES (changes()), (datetime('now'))",
    "DELETE FROM log WHERE rowid % 4 = #",
    "INSERT INTO own VALUES ('w# all')",
    "DELETE FROM own WHERE rowid = #",
    "SELECT rowid, rank FROM own('all OR w#')",
    "REPLACE INTO bare (rowid, body) VALUES (#, 'w# all')",
    "INSERT INTO bare (rowid, body) SELECT rowid + 10, what FROM log LIMIT #",
    "DELETE FROM bare WHERE rowid = #",
    "SELECT rowid, rank FROM bare('all')",
    "INSERT INTO external (external, rowid, name) VALUES ('delete', #, 'w#')",
    "SELECT rowid, name FROM external('w#')",
    "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT #00) INSERT INTO days SELECT i || '' FROM n WHERE i = #",
    "INSERT INTO log SELECT length(hex(zeroblob(#0000 * 2)))",
    "counters",
    "reject",
];

fn command() -> impl Strategy<Value = String> {
    let statement = (select(&["", "", "try "][..]), select(STATEMENTS), 1..5_u8)
        .prop_map(|(prefix, sql, number)| prefix.to_owned() + &sql.replace('#', &number.to_string()));
    vec(statement, 1..4).prop_map(|statements| statements.join(";"))
}

#[derive(Clone, Copy, Debug)]
enum Then {
    Continue,
    Restart,
    Rebuild,
}

fn check(batches: &[(Vec<String>, Then)]) {
    let (single, mut batched) = (Replica::<Everything>::new(), Replica::<Everything>::new());
    for (batch, then) in batches {
        assert_eq!(batched.batch(batch), batch.iter().map(|script| single.run(script)).collect::<Vec<_>>());
        match then {
            Then::Continue => {}
            Then::Restart => batched = Replica::open(batched.close()),
            Then::Rebuild => batched.import(batched.export()),
        }
    }
    for (batched, single) in batched.export().into_iter().zip(single.export()) {
        assert_eq!(batched, single);
    }
    assert_eq!(batched.read("PRAGMA foreign_key_check"), "");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn replicas_agree(
        batches in vec((vec(command(), 1..25), select(&[Then::Continue, Then::Restart, Then::Rebuild][..])), 1..6)
    ) {
        check(&batches);
    }
}
