//! A durable state in SQLite that implements only the required methods. Applications use `autopilot-sqlite` instead.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use autopilot_node::testing::TestCluster;
use autopilot_node::{Context, DatabaseResult, Durable, Node, OnDisk};
use parking_lot::Mutex;
use rusqlite::Connection;

use crate::{assert_error, http, start_with_elections, wait_until, with_local_ports};

struct Accounts {
    path: PathBuf,
    /// Absent during a transaction.
    writer: Mutex<Option<Connection>>,
}

impl Accounts {
    fn open(data_dir: &Path) -> DatabaseResult<Self> {
        let path = data_dir.join("accounts.db");
        let writer = Connection::open(&path)?;
        writer.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
             CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, balance INTEGER);
             CREATE TABLE IF NOT EXISTS checkpoint (key BLOB PRIMARY KEY, value BLOB);",
        )?;
        Ok(Self { path, writer: Mutex::new(Some(writer)) })
    }
}

impl Durable for Accounts {
    /// Adds to the balance of an account.
    type Command = (String, i32);
    type Response = i64;
    type Row = (String, i64);
    type Transaction = Connection;
    type View = Connection;

    fn begin(&self) -> DatabaseResult<Connection> {
        let writer = self.writer.lock().take().ok_or("an earlier transaction failed")?;
        writer.execute_batch("BEGIN IMMEDIATE")?;
        Ok(writer)
    }

    fn apply(writer: &mut Connection, deposit: (String, i32), _: &Context) -> DatabaseResult<i64> {
        let sql = "INSERT INTO accounts VALUES (?1, ?2) ON CONFLICT DO UPDATE SET balance = balance + ?2 RETURNING balance";
        Ok(writer.query_row(sql, deposit, |row| row.get(0))?)
    }

    fn commit(&self, writer: Connection, checkpoint: &[(&[u8], Option<&[u8]>)]) -> DatabaseResult<()> {
        for (key, value) in checkpoint {
            match value {
                Some(value) => writer.execute("REPLACE INTO checkpoint VALUES (?, ?)", [key, value])?,
                None => writer.execute("DELETE FROM checkpoint WHERE key = ?", [key])?,
            };
        }
        writer.execute_batch("COMMIT")?;
        *self.writer.lock() = Some(writer);
        Ok(())
    }

    fn view(&self) -> DatabaseResult<Connection> {
        let reader = Connection::open(&self.path)?;
        reader.execute_batch("PRAGMA query_only = ON; BEGIN")?;
        // SQLite fixes what a transaction sees at its first read.
        reader.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
        Ok(reader)
    }

    fn checkpoint(view: &Connection) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>> {
        Ok(view
            .prepare("SELECT * FROM checkpoint")?
            .query_map([], |row| row.try_into())?
            .collect::<Result<_, _>>()?)
    }

    fn export(
        view: &Connection,
        mut emit: impl FnMut(Self::Row) -> DatabaseResult<()>,
    ) -> DatabaseResult<()> {
        view.prepare("SELECT * FROM accounts")?
            .query_map([], |row| row.try_into())?
            .try_for_each(|row| emit(row?))
    }

    fn import(writer: &mut Connection, mut rows: impl Iterator<Item = Self::Row>) -> DatabaseResult<()> {
        writer.execute("DELETE FROM accounts", [])?;
        let mut insert = writer.prepare("INSERT INTO accounts VALUES (?, ?)")?;
        Ok(rows.try_for_each(|row| insert.execute(row).map(drop))?)
    }
}

type Cluster = TestCluster<OnDisk<Accounts>>;

async fn start(nodes: u32) -> Cluster {
    let builder = || Node::durable_builder("accounts", Accounts::open);
    // A single node must elect itself again after a restart.
    let cluster =
        if nodes == 1 { start_with_elections(1, builder).await } else { crate::start(nodes, builder).await };
    assert_eq!(deposit(&cluster, "a", 5).await, Ok(5));
    cluster.ready().await;
    cluster
}

async fn deposit(cluster: &Cluster, name: &str, amount: i32) -> Result<i64, autopilot_node::Error> {
    cluster.node(0).propose(&(name.to_owned(), amount)).await
}

fn total(view: &Connection) -> i64 {
    view.query_row("SELECT sum(balance) FROM accounts", [], |row| row.get(0)).unwrap()
}

/// Changes a database behind the node's back.
fn tamper(cluster: &Cluster, index: usize, sql: &str) {
    Connection::open(cluster.data_dir(index).join("accounts.db")).unwrap().execute_batch(sql).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_restores_and_restarts() {
    let mut cluster = start(3).await;
    let (_, archive) = http(cluster.node(0), "GET /v1/snapshot", b"").await;
    for expected in 6..26 {
        let (_, index) = cluster.node(0).propose_with_index(&("b".to_owned(), 1)).await.unwrap();
        for node in cluster.running() {
            node.wait_for_index(index).await.unwrap();
            assert_eq!(node.try_read_stale(total), Ok(expected));
        }
    }
    assert_eq!(http(cluster.node(0), "PUT /v1/snapshot", &archive).await.0, 200);
    let waited = cluster.node(1).wait_for(|view| Some(total(view)).filter(|total| *total != 5));
    assert_eq!(tokio::join!(waited, deposit(&cluster, "b", 2)), (Ok(7), Ok(2)));
    cluster.crash(1).await;
    cluster.restart(1).await;
    assert_eq!(cluster.node(1).read(total).await, Ok(7));
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_row_is_found_and_rebuilt() {
    let cluster = start(3).await;
    let damaged = (cluster.leader().await + 1) % 3;
    tamper(&cluster, damaged, "UPDATE accounts SET balance = 6");
    wait_until("the verdict", async || {
        cluster.node(0).verify().await.is_ok_and(|it| it.result.code == "diverged")
    })
    .await;
    wait_until("the rebuild", async || cluster.node(damaged).read(total).await == Ok(5)).await;
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_damaged_page_is_rebuilt() {
    let cluster = start(3).await;
    let damaged = cluster.leader().await;
    let path = cluster.data_dir(damaged).join("accounts.db");
    // Afterwards the page is no longer read from the WAL.
    let is_busy =
        || Connection::open(&path)?.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |it| it.get(0));
    wait_until("an empty WAL", async || is_busy() == Ok(false)).await;
    // The second page is the root of the first table.
    std::fs::File::options().write(true).open(&path).unwrap().write_all_at(&[0; 4096], 4096).unwrap();
    wait_until("the verdict", async || {
        cluster.node(damaged).verify().await.is_ok_and(|it| it.result.code == "diverged")
    })
    .await;
    wait_until("the rebuild", async || cluster.node(damaged).read(total).await == Ok(5)).await;
    let mut files = std::fs::read_dir(cluster.data_dir(damaged)).unwrap().map(|it| it.unwrap().path());
    assert!(files.any(|directory| directory.join("accounts.db").exists()), "the evidence is kept");
    assert_eq!(deposit(&cluster, "a", 1).await, Ok(6));
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[should_panic(expected = r#"a replay on n0 gives another state, in the row ["b",1]"#)]
async fn test_cluster_names_a_row_that_no_command_wrote() {
    let cluster = start(1).await;
    tamper(&cluster, 0, "INSERT INTO accounts VALUES ('b', 1)");
    cluster.assert_replicas_agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn database_error_stops_the_server_and_loses_no_command() {
    let mut cluster = start(1).await;
    tamper(
        &cluster,
        0,
        "CREATE TRIGGER fail AFTER UPDATE ON accounts BEGIN SELECT raise(FAIL, 'no space'); END",
    );
    let error = deposit(&cluster, "a", 1).await.unwrap_err();
    assert_eq!(error.outcome(), autopilot_node::CommandOutcome::Unknown);
    assert_error(cluster.node(0).run_until(std::future::pending()).await, "no space");
    tamper(&cluster, 0, "DROP TRIGGER fail");
    cluster.restart(0).await;
    assert_eq!(cluster.node(0).read(total).await, Ok(6));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn view_of_another_entry_gives_no_snapshot() {
    let cluster = start(1).await;
    tamper(&cluster, 0, "CREATE TRIGGER skip BEFORE INSERT ON checkpoint BEGIN SELECT raise(IGNORE); END");
    assert_eq!(deposit(&cluster, "a", 1).await, Ok(6));
    assert_error(cluster.node(0).raft().snapshot().await, "`commit` must store the checkpoint");
    cluster.shutdown().await;
}

/// Young clusters have the same terms and indexes, so the position of the database fits the log.
#[tokio::test(flavor = "multi_thread")]
async fn database_of_another_cluster_is_refused() {
    let (mut own, mut other) = tokio::join!(start(1), start(1));
    for _ in 0..10 {
        deposit(&own, "b", 1).await.unwrap();
    }
    tokio::join!(own.stop(0), other.stop(0));
    let database = other.data_dir(0);
    let builder = Node::durable_builder("accounts", move |_| Accounts::open(&database));
    let started = with_local_ports(builder, &own.data_dir(0)).repair_at_start(true).start().await;
    assert_error(started, "the database belongs to cluster");
    own.restart(0).await;
    assert_eq!(own.node(0).read(total).await, Ok(15));
    own.shutdown().await;
}
