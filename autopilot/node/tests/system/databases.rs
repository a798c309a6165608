//! What the node does for every `Durable` state, on a database whose failures the test controls.

use raft::internals::Repairs;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::Duration;

use autopilot_node::testing::TestCluster;
use autopilot_node::{Builder, Context, DatabaseResult, Durable, Node, OnDisk, backup};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    assert_error, counter, http, start, start_alone, start_with_elections, text, wait_for_note, wait_until,
    with_local_ports,
};

const FILE: &str = "list.db";
/// If this file exists, the commit of the second row deletes it, and adds its text as a row that no command wrote.
const STRAY_ROW: &str = "stray-row";

/// A list of JSON values, exported as `R`. Only `sync` writes its file. A method fails while the file `fail-METHOD`
/// exists, with that file's text.
struct List<R = Value>(Mutex<Contents>, PhantomData<fn() -> R>);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Contents {
    rows: Vec<Value>,
    checkpoint: BTreeMap<Vec<u8>, Vec<u8>>,
    #[serde(skip)]
    directory: PathBuf,
}

impl Contents {
    fn check(&self, method: &str) -> DatabaseResult<()> {
        std::fs::read_to_string(self.directory.join(format!("fail-{method}")))
            .map_or(Ok(()), |it| Err(it.into()))
    }
}

impl<R> List<R> {
    fn open(directory: &Path) -> DatabaseResult<Self> {
        let path = directory.join(FILE);
        if !path.exists() {
            std::fs::write(&path, rmp_serde::to_vec(&Contents::default())?)?;
        }
        let contents =
            Contents { directory: directory.to_owned(), ..rmp_serde::from_slice(&std::fs::read(path)?)? };
        Ok(Self(Mutex::new(contents), PhantomData))
    }
}

impl<R: Serialize + DeserializeOwned + 'static> Durable for List<R> {
    type Command = Value;
    type Response = usize;
    type Row = R;
    type Transaction = Contents;
    type View = Contents;

    fn begin(&self) -> DatabaseResult<Contents> {
        self.0.lock().check("begin")?;
        self.view()
    }

    fn apply(contents: &mut Contents, row: Value, _: &Context) -> DatabaseResult<usize> {
        contents.check("apply")?;
        contents.rows.push(row);
        Ok(contents.rows.len())
    }

    fn commit(&self, mut contents: Contents, records: &[(&[u8], Option<&[u8]>)]) -> DatabaseResult<()> {
        if contents.rows.contains(&json!("orphan")) {
            return Err("a deferred constraint failed".into());
        }
        if contents.rows.len() == 2
            && let Ok(row) = std::fs::read_to_string(contents.directory.join(STRAY_ROW))
        {
            std::fs::remove_file(contents.directory.join(STRAY_ROW))?;
            contents.rows.push(json!(row));
        }
        let records = if contents.rows.contains(&json!("no checkpoint")) { &[] } else { records };
        for (key, value) in records {
            contents.checkpoint.remove(*key);
            contents.checkpoint.extend(value.map(|value| (key.to_vec(), value.to_vec())));
        }
        *self.0.lock() = contents;
        Ok(())
    }

    fn sync(&self) -> DatabaseResult<()> {
        let contents = self.view()?;
        contents.check("sync")?;
        Ok(std::fs::write(contents.directory.join(FILE), rmp_serde::to_vec(&contents)?)?)
    }

    fn view(&self) -> DatabaseResult<Contents> {
        Ok(self.0.lock().clone())
    }

    fn checkpoint(view: &Contents) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>> {
        Ok(view.checkpoint.clone().into_iter().collect())
    }

    fn export(view: &Contents, mut emit: impl FnMut(R) -> DatabaseResult<()>) -> DatabaseResult<()> {
        view.check("export")?;
        if view.rows.contains(&json!("damaged page")) {
            return Err("database disk image is malformed".into());
        }
        view.rows.iter().try_for_each(|row| {
            if row == "slow" {
                std::thread::sleep(Duration::from_millis(500));
            }
            emit(R::deserialize(row)?)
        })
    }

    fn import(contents: &mut Contents, rows: impl Iterator<Item = R>) -> DatabaseResult<()> {
        contents.check("import")?;
        contents.rows = rows.map(|row| json!(row)).collect();
        if contents.rows.contains(&json!("huge")) {
            // A sparse file of 8 TiB.
            std::fs::File::create(contents.directory.join("padding"))?.set_len(1 << 43)?;
        }
        Ok(())
    }
}

type Cluster = TestCluster<OnDisk<List>>;

fn list<R: Serialize + DeserializeOwned + 'static>() -> Builder<OnDisk<List<R>>> {
    Node::durable_builder("list", List::open)
}

/// Returns a cluster with one row, its leader and a follower.
async fn three() -> (Cluster, usize, usize) {
    let cluster = start(3, list).await;
    cluster.node(0).propose(&json!("first")).await.unwrap();
    cluster.ready().await;
    let leader = cluster.leader().await;
    (cluster, leader, (leader + 1) % 3)
}

/// Returns one node with one row. It elects itself again after a restart.
async fn one() -> Cluster {
    let cluster = start_with_elections(1, list).await;
    cluster.node(0).propose(&json!("first")).await.unwrap();
    cluster
}

/// The method fails until the result is dropped.
fn fail(directory: &Path, method: &str, error: &str) -> impl Drop + use<> {
    struct Fault(PathBuf);
    impl Drop for Fault {
        fn drop(&mut self) {
            let _ = std::fs::remove_file(&self.0);
        }
    }
    let path = directory.join(format!("fail-{method}"));
    std::fs::write(directory.join("fault"), error).unwrap();
    std::fs::rename(directory.join("fault"), &path).unwrap();
    Fault(path)
}

async fn rows(node: &Node<OnDisk<List>>) -> Option<Value> {
    node.spawn_read(|view| json!(view.rows)).await.ok()
}

async fn restore<S>(node: &Node<S>, row: Value) -> (u16, String) {
    let directory = tempfile::tempdir().unwrap();
    let view = Contents { rows: vec![row], ..Contents::default() };
    let path = directory.path().join("backup");
    backup::write_database::<List>("list", 0, &view, &path).unwrap();
    assert_error(backup::write_database::<List>("list", 0, &view, &path), "exists");
    let (status, body) = http(node, "PUT /v1/snapshot", &std::fs::read(path).unwrap()).await;
    (status, text(&body))
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_is_tried_first_and_needs_only_a_quorum() {
    let (mut cluster, leader, follower) = three().await;
    let (status, error) = restore(cluster.node(follower), json!("orphan")).await;
    assert!(status == 400 && error.contains("deferred constraint"), "{status} {error}");
    assert_eq!(rows(cluster.node(follower)).await, Some(json!(["first"])));

    cluster.stop(follower).await;
    assert_eq!(restore(cluster.node(leader), json!(7)).await, (200, String::new()));
    for node in cluster.running() {
        assert_eq!(node.try_read_stale(|view| json!(view.rows)), Ok(json!([7])));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_is_refused_if_the_followers_lack_space() {
    let (cluster, leader, follower) = three().await;
    // If the reports are late, the leader refuses for its own lack of space.
    wait_until("a refusal that names the follower", async || {
        let (status, error) = restore(cluster.node(leader), json!("huge")).await;
        status == 507 && error.contains(&format!("n{follower} has"))
    })
    .await;
    for node in cluster.running() {
        wait_until("the old rows", async || rows(node).await == Some(json!(["first"]))).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn trial_leaves_a_database_at_a_fixed_path_alone() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    let builder = Node::durable_builder("list", move |_| List::<Value>::open(&path));
    let node = start_alone(builder, &directory.path().join("data")).await.unwrap();
    node.propose(&json!(1)).await.unwrap();
    // A trial would fail here, and change nothing. The real import waits instead.
    let fault = fail(directory.path(), "import", "No space left on device");
    let free_space = async {
        wait_until("the restore", async || node.raft().current_metrics().snapshot_index.0 > 0).await;
        drop(fault);
    };
    assert_eq!(tokio::join!(restore(&node, json!(7)), free_space).0, (200, String::new()));
    assert_eq!(rows(&node).await, Some(json!([7])));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_waits_for_space_and_for_a_lock() {
    let (cluster, leader, follower) = three().await;
    let fault = fail(&cluster.data_dir(follower), "import", "database or disk is full");
    assert_eq!(restore(cluster.node(leader), json!(7)).await, (200, String::new()));
    wait_for_note(cluster.node(leader), "application-stalled", "disk space").await;
    drop(fault);
    wait_until("the import", async || rows(cluster.node(follower)).await == Some(json!([7]))).await;

    let fault = fail(&cluster.data_dir(follower), "begin", "database is locked");
    cluster.node(leader).propose(&json!(8)).await.unwrap();
    wait_for_note(cluster.node(leader), "application-stalled", "locked").await;
    drop(fault);
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_lock_nor_a_failure_of_all_is_damage() {
    let (cluster, leader, follower) = three().await;
    for (servers, error) in [(vec![follower], "database is locked"), (vec![0, 1, 2], "no such table")] {
        let _faults: Vec<_> =
            servers.iter().map(|it| fail(&cluster.data_dir(*it), "export", error)).collect();
        assert_eq!(cluster.node(leader).verify().await.unwrap().result.code, "incomplete");
        wait_for_note(cluster.node(leader), "digest-fails", error).await;
        for node in cluster.running() {
            assert_eq!(rows(node).await, Some(json!(["first"])));
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_compacted_only_up_to_a_synced_commit() {
    let (mut cluster, leader, follower) = three().await;
    for expected in 2..6 {
        cluster.node(leader).propose(&json!(0)).await.unwrap();
        rows(cluster.node(follower)).await.unwrap();
        Repairs(cluster.node(follower).raft()).compact_to_checkpoint().await.unwrap();
        // As in a power cut, the stop writes nothing.
        let fault = fail(&cluster.data_dir(follower), "sync", "no power");
        cluster.crash(follower).await;
        drop(fault);
        cluster.restart(follower).await;
        // An entry of the cluster's own may follow the checkpoint.
        cluster.node(follower).raft().metrics().wait_for(|it| it.has_cluster_state).await.unwrap();
        assert_eq!(cluster.node(follower).try_read_stale(|view| view.rows.len()), Ok(expected));
        cluster.ready().await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_commit_gives_the_reason_of_the_database() {
    let cluster: Cluster = start(1, list).await;
    cluster.node(0).propose(&json!("orphan")).await.unwrap_err();
    assert_error(cluster.node(0).run_until(std::future::pending()).await, "deferred constraint");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_export_works_through_a_follower() {
    let (cluster, leader, follower) = three().await;
    for _ in 0..56 {
        cluster.node(leader).propose(&json!("slow")).await.unwrap();
    }
    let node = cluster.node(follower);
    let ((status, body), verification) = tokio::join!(http(node, "GET /v1/snapshot", b""), node.verify());
    assert_eq!(status, 200, "{}", text(&body));
    assert_eq!(verification.unwrap().result.code, "agree");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_is_refused_unless_the_new_field_is_known_to_be_unused() {
    #[derive(Serialize, Deserialize)]
    struct Old {
        id: u8,
    }
    #[derive(Serialize, Deserialize)]
    struct New {
        id: u8,
        phone: Option<u8>,
    }
    for (phone, is_scanned, is_refused) in
        [(None, true, false), (Some(5), true, true), (Some(5), false, true)]
    {
        let directory = tempfile::tempdir().unwrap();
        let node = start_alone(list::<New>(), directory.path()).await.unwrap();
        for phone in [None, phone] {
            node.propose(&json!({ "id": 1, "phone": phone })).await.unwrap();
        }
        let _fault = (!is_scanned).then(|| fail(directory.path(), "export", "no time"));
        node.stop().await;
        match start_alone(list::<Old>(), directory.path()).await {
            started if is_refused => assert_error(started, "no field `phone`"),
            started => started.unwrap().stop().await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_in_memory_is_converted_through_a_backup() {
    let (old, new): (_, Cluster) = tokio::join!(start(1, counter), start(1, list));
    old.node(0).propose(&crate::Command::Add).await.unwrap();
    let path = old.data_dir(0).join("backup");
    std::fs::write(&path, http(old.node(0), "GET /v1/snapshot", b"").await.1).unwrap();
    let state: crate::Counter = backup::read_state(&path).unwrap();
    assert_eq!(restore(new.node(0), json!(state.0)).await, (200, String::new()));
    new.node(0).propose(&json!(2)).await.unwrap();
    assert_eq!(rows(new.node(0)).await, Some(json!([1, 2])));
    tokio::join!(old.shutdown(), new.shutdown());
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_and_waits_see_committed_rows() {
    let (cluster, leader, follower) = three().await;
    for expected in 2..22 {
        let (_, index) = cluster.node(leader).propose_with_index(&json!(0)).await.unwrap();
        for node in cluster.running() {
            node.wait_for_index(index).await.unwrap();
            assert_eq!(node.try_read_stale(|view| view.rows.len()), Ok(expected));
        }
    }
    assert_eq!(restore(cluster.node(leader), json!(7)).await.0, 200);
    let waited = cluster.node(follower).wait_for(|view| view.rows.get(1).cloned());
    let row = json!(8);
    assert_eq!(tokio::join!(waited, cluster.node(leader).propose(&row)), (Ok(json!(8)), Ok(2)));
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

/// Proposes the second row, after which one database adds a stray one.
async fn add_stray_row(cluster: &Cluster, index: usize, row: &str) {
    std::fs::write(cluster.data_dir(index).join(STRAY_ROW), row).unwrap();
    cluster.node(index).propose(&json!(2)).await.unwrap();
}

/// Waits until a comparison finds that the node has diverged, and until it has these rows again.
async fn wait_for_rebuild(node: &Node<OnDisk<List>>, expected: Value) {
    let has_diverged = async || node.verify().await.is_ok_and(|it| it.result.code == "diverged");
    wait_until("the verdict", has_diverged).await;
    wait_until("the rebuild", async || rows(node).await.as_ref() == Some(&expected)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_row_is_found_and_rebuilt() {
    let (cluster, _, follower) = three().await;
    add_stray_row(&cluster, follower, "stray").await;
    wait_for_rebuild(cluster.node(follower), json!(["first", 2])).await;
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_damaged_page_is_rebuilt() {
    let (cluster, leader, _) = three().await;
    add_stray_row(&cluster, leader, "damaged page").await;
    wait_for_rebuild(cluster.node(leader), json!(["first", 2])).await;
    let mut files = std::fs::read_dir(cluster.data_dir(leader)).unwrap().map(|it| it.unwrap().path());
    assert!(files.any(|directory| directory.join(FILE).exists()), "the evidence is kept");
    assert_eq!(cluster.node(leader).propose(&json!(3)).await, Ok(3));
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[should_panic(expected = r#"a replay on n0 gives another state, in the row "stray""#)]
async fn test_cluster_names_a_row_that_no_command_wrote() {
    let cluster = one().await;
    add_stray_row(&cluster, 0, "stray").await;
    cluster.assert_replicas_agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn database_error_stops_the_server_and_loses_no_command() {
    let mut cluster = one().await;
    let fault = fail(&cluster.data_dir(0), "apply", "no space");
    let error = cluster.node(0).propose(&json!(2)).await.unwrap_err();
    assert_eq!(error.outcome(), autopilot_node::CommandOutcome::Unknown);
    assert_error(cluster.node(0).run_until(std::future::pending()).await, "no space");
    drop(fault);
    cluster.restart(0).await;
    assert_eq!(rows(cluster.node(0)).await, Some(json!(["first", 2])));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn view_of_another_entry_gives_no_snapshot() {
    let cluster = one().await;
    cluster.node(0).propose(&json!("no checkpoint")).await.unwrap();
    assert_error(cluster.node(0).raft().snapshot().await, "`commit` must store the checkpoint");
    cluster.shutdown().await;
}

/// Young clusters have the same terms and indexes, so the position of the database fits the log.
#[tokio::test(flavor = "multi_thread")]
async fn database_of_another_cluster_is_refused() {
    let (mut own, mut other) = tokio::join!(one(), one());
    for _ in 0..10 {
        own.node(0).propose(&json!(0)).await.unwrap();
    }
    tokio::join!(own.stop(0), other.stop(0));
    let database = other.data_dir(0);
    let builder = Node::durable_builder("list", move |_| List::<Value>::open(&database));
    let started = with_local_ports(builder, &own.data_dir(0)).repair_at_start(true).start().await;
    assert_error(started, "the database belongs to cluster");
    own.restart(0).await;
    assert_eq!(own.node(0).read(|view| view.rows.len()).await, Ok(11));
    own.shutdown().await;
}
