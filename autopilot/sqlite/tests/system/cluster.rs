//! The example, upgrades and restores, on clusters in one process.

#[path = "../../examples/shop.rs"]
#[allow(dead_code, reason = "the example's `main` is unused here")]
mod shop;

use std::{fs, io};

use autopilot_node::internals::support::{bootstrap, keep_leader, tolerate_load, wait_until};
use autopilot_node::raft::{Configuration, Server};
use autopilot_node::testing::TestCluster;
use autopilot_sqlite::rusqlite::Connection;
use autopilot_sqlite::{Command, Node, builder, read, write_backup};

use crate::support::{application, assert_error, query};
use crate::{start, wait_for_migration, wait_for_note};

const USERS: &str = "CREATE TABLE users (name)";
application!(V1, USERS);
application!(
    V2,
    USERS,
    "CREATE UNIQUE INDEX names ON users (name);
     CREATE TABLE migrated AS SELECT count(*) AS users, datetime('subsec') AS time FROM users"
);

async fn http<C: Command>(node: &Node<C>, request: &str, body: &[u8]) -> String {
    let (status, body) = crate::http(node.addresses().http, request, body).await;
    format!("{status} {}", String::from_utf8_lossy(&body))
}

/// Converts a plain SQLite file that has had the first migration.
fn backup_of(script: &str) -> io::Result<Vec<u8>> {
    let dir = tempfile::tempdir()?;
    let (from, to) = (dir.path().join("old.db"), dir.path().join("old.snap"));
    Connection::open(&from).unwrap().execute_batch(script).unwrap();
    let (before, written) = (fs::read(&from)?, write_backup::<V2>("users", 1, &from, &to));
    assert_eq!(fs::read(&from)?, before);
    assert_eq!(dir.path().read_dir()?.count(), 1 + usize::from(written.is_ok()));
    written.and_then(|()| fs::read(to))
}

#[tokio::test(flavor = "multi_thread")]
async fn shop_serves_and_rejects() {
    let cluster = TestCluster::start_with(1, || builder("shop").routes(shop::routes), tolerate_load).await;
    for (request, body, expected) in [
        ("POST /shop", r#"{"AddCustomer":{"email":"a"}}"#, "200 1"),
        ("POST /shop", r#"{"AddCustomer":{"email":"a"}}"#, "409 UNIQUE"),
        ("POST /shop", r#"{"AddProduct":{"name":"tea","stock":5}}"#, "200 1"),
        ("POST /shop", r#"{"Order":{"customer":2,"product":1,"count":1}}"#, "409 FOREIGN KEY"),
        ("POST /shop", r#"{"Order":{"customer":1,"product":1,"count":3}}"#, "200 1"),
        ("POST /shop", r#"{"Order":{"customer":1,"product":1,"count":3}}"#, "409 CHECK"),
        ("POST /shop", r#"{"Ship":{"order":1}}"#, "200 1"),
        ("POST /shop", r#"{"Ship":{"order":2}}"#, "404"),
        ("GET /stock/1", "", "200 2"),
        ("GET /stock/2", "", "404"),
    ] {
        let response = http(cluster.node(0), request, body.as_bytes()).await;
        assert!(response.starts_with(expected), "{request} {body}: {response}");
    }
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_migration_runs_at_one_index_once_the_data_is_fixed() {
    let mut cluster = start(3, || builder::<V1>("users")).await;
    cluster.node(0).propose(&V1("INSERT INTO users VALUES ('a'), ('a')".into())).await.unwrap().unwrap();
    for index in 0..3 {
        cluster.upgrade(index, || builder::<V2>("users")).await;
        cluster.ready().await;
    }
    let nodes: [&Node<V2>; 3] = [0, 1, 2].map(|index| cluster.node_as(index));
    wait_until("the finding", async || {
        nodes[0].health().await.is_ok_and(|health| {
            health
                .notes
                .iter()
                .any(|note| note.code == "migration-rejected" && note.text.contains("users.name"))
        })
    })
    .await;
    assert_eq!(nodes[0].format(), 1);
    nodes[0].propose(&V2("DELETE FROM users WHERE rowid = 2".into())).await.unwrap().unwrap();
    wait_for_migration(nodes[0], async || {
        let insert = nodes[0].propose(&V2("INSERT INTO users VALUES (NULL)".into())).await;
        insert.is_ok() && nodes[0].format() == 2
    })
    .await;
    let migrated = async |node| read(node, |db| query(db, "SELECT * FROM migrated")).await.unwrap();
    for node in &nodes[1..] {
        assert_eq!(migrated(*node).await, migrated(nodes[0]).await);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrected_migration_waits_until_all_servers_have_it() {
    application!(Corrected, USERS, "CREATE INDEX names ON users (name)");
    let mut cluster = start(2, || builder::<V1>("users")).await;
    cluster.upgrade(0, || builder::<Corrected>("users")).await;
    cluster.ready().await;
    cluster.upgrade(1, || builder::<V2>("users")).await;
    let node: Node<Corrected> = cluster.node_as(0).clone();
    wait_for_note(&node, "another migration").await;
    assert_eq!(node.format(), 1);
    cluster.upgrade(1, || builder::<Corrected>("users")).await;
    wait_until("the migration", async || node.format() == 2).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_waits_for_disk_space() {
    let mut cluster = start(1, || builder::<V1>("users")).await;
    // The duplicate holds the migration back until the new process has measured its disk.
    cluster.node(0).propose(&V1("INSERT INTO users VALUES ('a'), ('a')".into())).await.unwrap().unwrap();
    // A sparse file of 8 TiB, which counts as part of the database.
    let padding = cluster.data_dir(0).join("padding");
    fs::File::create(&padding).unwrap().set_len(1 << 43).unwrap();
    cluster.upgrade(0, || builder::<V2>("users")).await;
    let node: &Node<V2> = cluster.node_as(0);
    wait_for_note(node, "MiB of disk space, and needs").await;
    node.propose(&V2("DELETE FROM users WHERE rowid = 2".into())).await.unwrap().unwrap();
    assert_eq!(node.format(), 1);
    fs::remove_file(padding).unwrap();
    wait_for_migration(node, async || node.format() == 2).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_backup_is_migrated_or_changes_nothing() {
    let cluster = TestCluster::start_with(
        2,
        || builder::<V2>("users"),
        |config| {
            tolerate_load(config);
            keep_leader(config);
        },
    )
    .await;
    for (rows, expected) in [("('a'), ('b')", "200 "), ("('c'), ('c')", "UNIQUE")] {
        let backup = backup_of(&format!("{USERS}; INSERT INTO users VALUES {rows}; ANALYZE")).unwrap();
        let response = http(cluster.node(0), "PUT /v1/snapshot", &backup).await;
        assert!(response.contains(expected), "{response}");
        for node in cluster.running() {
            let rows = read(node, |db| query(db, "SELECT name, users FROM users, migrated")).await;
            assert_eq!(rows.unwrap(), "a 2 b 2");
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_is_ready_only_once_it_has_tables() {
    application!(Mistyped, "CREATE TABEL users (name)");
    let dir = tempfile::tempdir().unwrap();
    let node =
        builder::<Mistyped>("users").data_dir(dir.path()).configure(tolerate_load).start().await.unwrap();
    node.raft()
        .bootstrap(Configuration::new(vec![Server::voter(node.id().clone(), node.raft().address().clone())]))
        .await
        .unwrap();
    wait_for_note(&node, "TABEL").await;
    let status = http(&node, "GET /readyz", b"").await;
    assert_eq!(status, "503 not ready: its cluster has not run its first migration\n");
    assert_error(read(&node, |db| query(db, "SELECT * FROM users")).await, "TABEL");
    node.stop().await;

    let node = builder::<V1>("users").data_dir(dir.path()).configure(tolerate_load).start().await.unwrap();
    node.ready().await.unwrap();
    assert_eq!(node.format(), 1);
    node.propose(&V1("INSERT INTO users VALUES ('a')".into())).await.unwrap().unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_build_refuses_newer_data() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder::<V2>("users").data_dir(dir.path()).configure(tolerate_load).start().await.unwrap();
    bootstrap(&[&node]).await;
    node.propose(&V2("SELECT * FROM migrated".into())).await.unwrap().unwrap();
    node.stop().await;
    let older = builder::<V1>("users").data_dir(dir.path()).configure(tolerate_load).start().await;
    assert_error(older.map(drop), "format 2");
}

#[test]
fn unfit_file_gives_no_backup() {
    for (script, reason) in [
        ("ALTER TABLE users RENAME name TO other", "column users.name"),
        ("CREATE VIRTUAL TABLE t USING fts4(a)", "fts4"),
        (
            "PRAGMA foreign_keys = OFF; CREATE TABLE t (a PRIMARY KEY, b REFERENCES t); INSERT INTO t VALUES (1, 2)",
            "FOREIGN KEY",
        ),
        ("INSERT INTO users (rowid) VALUES (9223372036854775807)", "largest row id"),
    ] {
        assert_error(backup_of(&format!("{USERS}; {script}")), reason);
    }
}
