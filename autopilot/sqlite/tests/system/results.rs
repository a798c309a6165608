//! One server's result does not pass as the cluster's.

use std::time::{Duration, SystemTime};

use autopilot_node::internals::support::{TIMEOUT, bootstrap, tolerate_load, wait_until};
use autopilot_sqlite::rusqlite::Connection;
use autopilot_sqlite::{Command, Context, Node, builder, read};

use crate::support::{application, assert_error, query};
use crate::{http, save_backup, start, wait_for_migration, wait_for_note};

const PRICES: &str = "CREATE TABLE prices (price); INSERT INTO prices VALUES (5)";
const TO_CENTS: &str = "UPDATE prices SET price = price * 100";
const ENDLESS: &str = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";
application!(First, PRICES);

async fn wait_for_rows<C: Command>(node: &Node<C>, sql: &'static str, expected: &str) {
    let has_rows =
        async || read(node, move |db| query(db, sql)).await.inspect(|it| assert_eq!(it, expected)).is_ok();
    wait_until("a read", has_rows).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_script_is_refused_at_a_start_a_join_and_a_restore() {
    application!(Deployed, PRICES, TO_CENTS);
    application!(Merged, PRICES, "CREATE TABLE reviews (text)", TO_CENTS);
    let mut cluster = start(1, || builder::<Deployed>("shop")).await;
    let backup = save_backup(cluster.node(0).addresses().http).await;
    let joining = cluster.add_with(|| builder::<Merged>("shop")).await;
    wait_until("the refusal", async || {
        let health = cluster.node(0).health().await;
        health.is_ok_and(|health| health.locked_out.iter().any(|it| it.reason.contains("migration 2")))
    })
    .await;
    cluster.stop(joining).await;
    cluster.stop(0).await;
    let merged = || builder::<Merged>("shop").configure(tolerate_load);
    assert_error(merged().data_dir(cluster.data_dir(0)).start().await.map(drop), "migration 2");

    let other = merged().data_dir(cluster.data_dir(2)).start().await.unwrap();
    bootstrap(&[&other]).await;
    other.ready().await.unwrap();
    let (status, refusal) = http(other.addresses().http, "PUT /v1/snapshot", &backup).await;
    assert!(status == 409 && String::from_utf8_lossy(&refusal).contains("migration 2"));
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_edit_of_a_script_is_refused_also_with_the_line_of_release_0_1_4() {
    application!(Original, "CREATE TABLE t (a)");
    application!(Edited, "-- autopilot: replaces 8a9465ae\nCREATE TABLE t(a)");
    application!(Again, "-- autopilot: replaces 8a9465ae\nCREATE TABLE t(a, b)");
    application!(Confirmed, "-- autopilot: replaces 8a9465ae with 86e30ea8\nCREATE TABLE t(a, b)");
    let mut cluster = start(1, || builder::<Original>("shop")).await;
    cluster.upgrade(0, || builder::<Edited>("shop")).await;
    cluster.ready().await;
    cluster.stop(0).await;
    let again = builder::<Again>("shop").configure(tolerate_load).data_dir(cluster.data_dir(0));
    assert_error(again.start().await.map(drop), "`-- autopilot: replaces 8a9465ae with 86e30ea8`");
    cluster.upgrade(0, || builder::<Confirmed>("shop")).await;
    cluster.upgrade(0, || builder::<Edited>("shop")).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_whose_files_reject_a_migration_copy_the_one_that_ran_it() {
    application!(Second, PRICES, "CREATE TABLE migrated AS SELECT unixepoch('subsec') AS time");
    let mut cluster = start(3, || builder::<First>("shop")).await;
    let mut upgraded = SystemTime::now();
    for index in 0..3 {
        cluster.stop(index).await;
        if index > 0 {
            let file = Connection::open(cluster.data_dir(index).join("sqlite.db")).unwrap();
            file.execute_batch("CREATE TABLE migrated (time)").unwrap();
        }
        upgraded = SystemTime::now();
        cluster.upgrade(index, || builder::<Second>("shop")).await;
        cluster.ready().await;
    }
    let nodes: [&Node<Second>; 3] = [0, 1, 2].map(|index| cluster.node_as(index));
    wait_for_migration(nodes[0], async || {
        for node in &nodes[1..] {
            let _ = node.raft().transfer_leadership(Some(nodes[0].id().clone())).await;
        }
        nodes[0].format() == 2
    })
    .await;
    for node in nodes {
        wait_for_rows(node, "SELECT count(*) FROM migrated", "1").await;
    }
    let time = read(nodes[0], |db| db.query_one("SELECT time FROM migrated", [], |row| row.get(0))).await;
    assert!(SystemTime::UNIX_EPOCH + Duration::from_secs_f64(time.unwrap()) >= upgraded);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_every_server_rejects_blocks_none() {
    application!(Broken, "CREATE TABLE");
    application!(Second, PRICES, TO_CENTS);
    let mut cluster = start(3, || builder::<Broken>("shop")).await;
    wait_for_note(cluster.node(0), "was rejected").await;
    for index in 0..3 {
        cluster.upgrade(index, || builder::<First>("shop")).await;
        cluster.ready().await;
    }
    let node: &Node<First> = cluster.node_as(0);
    wait_until("the migration", async || node.format() == 1).await;
    cluster.upgrade(0, || builder::<Second>("shop")).await;
    cluster.ready().await;
    let node: &Node<Second> = cluster.node_as(0);
    let restored = node.raft().current_metrics().restored_index;
    assert_error(node.propose(&Second("DELETE FROM missing".into())).await.unwrap(), "no such table");
    wait_for_rows(node, "SELECT * FROM prices", "5").await;
    assert_eq!(node.raft().current_metrics().restored_index, restored);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn builds_agree_near_the_budget() {
    let mut cluster = start(2, || builder::<First>("shop").command_budget(100_000)).await;
    cluster.add_with(|| builder::<First>("shop").version("other").command_budget(130_000)).await;
    cluster.ready().await;
    let mut accepted = 0;
    for rows in [8000, 4000, 2500, 100] {
        let sql = format!("{ENDLESS} INSERT INTO prices SELECT count(*) FROM (SELECT i FROM n LIMIT {rows})");
        accepted += u32::from(cluster.node(0).propose(&First(sql)).await.unwrap().is_ok());
    }
    assert!((2..4).contains(&accepted), "{accepted}");
    for node in cluster.running() {
        wait_for_rows(node, "SELECT count(*) - 1 FROM prices", &accepted.to_string()).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_from_a_snapshot_keeps_the_math_functions_while_a_member_is_down() {
    let floor = || First("INSERT INTO prices VALUES (floor(7.5))".into());
    let mut cluster = start(3, || builder::<First>("shop")).await;
    wait_until("the functions", async || matches!(cluster.node(0).propose(&floor()).await, Ok(Ok(_)))).await;
    let new = cluster.add_with(|| builder::<First>("shop").version("other")).await;
    cluster.ready().await;
    let node = cluster.node(new).clone();
    assert_ne!(node.raft().current_metrics().restored_index.0, 0);
    wait_until("its vote", async || {
        let leader = cluster.node(cluster.leader().await).raft();
        leader.add_voter(node.id().clone(), node.raft().address().clone(), None).await.is_ok()
    })
    .await;
    cluster.stop(0).await;
    let transfer = format!("POST /v1/operator/raft/transfer-leader?id={}", node.id());
    wait_until("the transfer", async || {
        http(node.addresses().http, &transfer, b"").await;
        node.is_leader()
    })
    .await;
    node.propose(&floor()).await.unwrap().unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_ends_when_its_caller_has_gone() {
    let cluster = start(1, || builder::<First>("shop")).await;
    let (events, mut seen) = tokio::sync::mpsc::channel(2);
    let endless = read(cluster.node(0), move |db| {
        let mut statement = db.prepare(&format!("{ENDLESS} SELECT count(*) FROM n"))?;
        events.blocking_send("began").unwrap();
        statement.exists([]).inspect_err(|_| events.blocking_send("ended").unwrap())
    });
    tokio::select! {
        result = endless => panic!("{result:?}"),
        _ = seen.recv() => {}
    }
    assert_eq!(tokio::time::timeout(TIMEOUT, seen.recv()).await, Ok(Some("ended")));
    wait_for_rows(cluster.node(0), "SELECT * FROM prices", "5").await;
    cluster.shutdown().await;
}

/// The new build knows only the new schema, and SQLite misses no table or column in its statements.
#[derive(serde::Serialize, serde::Deserialize)]
struct Subtle<const IS_NEW: bool>(usize);

impl<const IS_NEW: bool> Command for Subtle<IS_NEW> {
    type Response = ();
    const MIGRATIONS: &[&str] = [
        "CREATE TABLE t (n, code, legacy NOT NULL); INSERT INTO t VALUES (0, 1, 0)",
        "ALTER TABLE t RENAME code TO sku; ALTER TABLE t DROP legacy",
    ]
    .split_at(1 + IS_NEW as usize)
    .0;

    fn apply(self, db: &Connection, _: &Context) -> autopilot_sqlite::Result<()> {
        let statements = [
            ["UPDATE t SET n = 1 WHERE code = 1", r#"UPDATE t SET n = 1 WHERE "sku" = 1"#],
            ["INSERT INTO t (n, legacy) VALUES (1, 0)", "INSERT INTO t (n) VALUES (1)"],
            ["INSERT INTO t (n, legacy) VALUES (1, 0)", "INSERT OR IGNORE INTO t (n) VALUES (1)"],
        ];
        Ok(db.execute_batch(statements[self.0][usize::from(IS_NEW)])?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quoted_column_or_constraint_loses_no_write() {
    for command in 0..2 {
        let mut cluster = start(1, || builder::<Subtle<false>>("shop")).await;
        cluster.add_with(|| builder::<Subtle<true>>("shop")).await;
        cluster.ready().await;
        cluster.node(0).propose(&Subtle(command)).await.unwrap().unwrap();
        wait_for_rows::<Subtle<true>>(cluster.node_as(1), "SELECT sum(n) FROM t", "1").await;
        wait_for_note(cluster.node(0), "cannot serve the format in force").await;
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_builds_do_not_outvote_the_server_that_has_a_write() {
    let mut cluster = start(3, || builder::<Subtle<false>>("shop")).await;
    for index in 0..3 {
        if index == 2 {
            cluster.node(2).propose(&Subtle(2)).await.unwrap().unwrap();
            cluster.ready().await;
        }
        cluster.upgrade(index, || builder::<Subtle<true>>("shop")).await;
        cluster.ready().await;
    }
    let last: &Node<Subtle<true>> = cluster.node_as(2);
    wait_until("the migration", async || last.format() == 2).await;
    wait_until("the report", async || last.verify().await.is_ok_and(|it| it.result.code == "no-majority"))
        .await;
    wait_for_rows(last, "SELECT sum(n) FROM t", "1").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn careful_build_replays_ordinary_rejections_alone() {
    const NAMES: &str = "CREATE TABLE users (name NOT NULL)";
    application!(Old, NAMES);
    application!(Careful, NAMES, "CREATE INDEX names ON users (name)");
    let mut cluster = start(1, || builder::<Old>("shop")).await;
    let [database, runs] = ["sqlite.db", "applied-by"].map(|name| cluster.data_dir(0).join(name));
    cluster.stop(0).await;
    let synced = std::fs::read(&database).unwrap();
    cluster.restart(0).await;
    cluster.ready().await;
    for sql in ["INSERT INTO users VALUES (NULL)", "SELECT * FROM missing"] {
        cluster.node(0).propose(&Old(sql.into())).await.unwrap().unwrap_err();
    }
    // A power cut leaves these two files as they were.
    let running = std::fs::read(&runs).unwrap();
    cluster.crash(0).await;
    std::fs::write(database, synced).unwrap();
    std::fs::write(runs, running).unwrap();
    cluster.upgrade(0, || builder::<Careful>("shop")).await;
    wait_for_rows::<Careful>(cluster.node_as(0), "SELECT count(*) FROM users", "0").await;
    cluster.shutdown().await;
}
