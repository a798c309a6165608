//! Enumerates rolling upgrades under writes: each event at each stage, for each kind of state and of new build.
//!
//! Every server that answers a read must have every acknowledged write. By default the tests run a few cases, which
//! together cover every event. `UPGRADES=all` runs all cases, and `UPGRADES=N,M` those with these numbers.

mod builds;
mod deploys;
mod results;

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use autopilot_node::internals::support::{tolerate_load, wait_until};
use autopilot_node::testing::TestCluster;
use autopilot_node::{Node, OnDisk};
use autopilot_sqlite::Sqlite;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use self::builds::{
    Build, CAREFUL, CORRECTED, File, INVALID, Insert, LARGE, Memory, NEW_ONLY, OLD, RARE, UNDECLARED,
};
use crate::support::assert_error;
use crate::{http, save_backup, start};

/// How long a client waits for a server that need not respond.
const PATIENCE: Duration = Duration::from_secs(2);
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// How many servers are upgraded, and to which one the event happens. After the third, the new format is in force.
const STAGES: [(usize, usize); 5] = [(1, 0), (1, 2), (2, 1), (2, 2), (3, 0)];
const EVENTS: [Event; 6] =
    [Event::Join, Event::Crash, Event::LoseState, Event::Lag, Event::RollBack, Event::Restore];
/// A build that changes only `apply` is deployed while no client writes, and so gets none of these.
const COMMANDS: [Event; 3] = [Event::Send(INVALID), Event::Send(RARE), Event::StopAllWithQueue];

#[derive(Clone, Copy, Debug)]
enum Event {
    Join,
    Crash,
    LoseState,
    Lag,
    RollBack,
    Restore,
    Send(u32),
    /// All servers stop while large commands wait, and start with the new build.
    StopAllWithQueue,
}

/// A node of any build.
trait Server: Send + Sync {
    fn write(&self, number: u32) -> BoxFuture<'_, bool>;
    fn numbers(&self) -> BoxFuture<'_, Option<Vec<u32>>>;
    fn http(&self) -> SocketAddr;
    fn format_in_force(&self) -> u32;
}

impl<B: Build> Server for Node<B> {
    fn write(&self, number: u32) -> BoxFuture<'_, bool> {
        async move { matches!(timeout(PATIENCE, self.propose(&number.into())).await, Ok(Ok(Ok(())))) }.boxed()
    }

    fn numbers(&self) -> BoxFuture<'_, Option<Vec<u32>>> {
        async { timeout(PATIENCE, self.read(B::numbers)).await.ok()?.ok() }.boxed()
    }

    fn http(&self) -> SocketAddr {
        self.addresses().http
    }

    fn format_in_force(&self) -> u32 {
        self.format()
    }
}

#[derive(Default)]
struct Clients {
    servers: Mutex<BTreeMap<usize, Arc<dyn Server>>>,
    acknowledged: Mutex<Vec<u32>>,
    /// Each write holds it, so a restore can tell which ones it may undo.
    writing: tokio::sync::RwLock<()>,
    have_ended: AtomicBool,
}

impl Clients {
    fn servers(&self) -> Vec<Arc<dyn Server>> {
        self.servers.lock().values().cloned().collect()
    }

    /// Writes through each server in turn, for ever.
    async fn write(self: Arc<Self>) {
        let mut writes = tokio::task::JoinSet::new();
        for number in 0..u32::MAX {
            writes.spawn(Arc::clone(&self).send(number as usize, number));
            sleep(WRITE_INTERVAL).await;
        }
    }

    async fn send(self: Arc<Self>, through: usize, number: u32) {
        let servers = self.servers();
        if let Ok(_writing) = self.writing.try_read()
            && servers[through % servers.len()].write(number).await
        {
            self.acknowledged.lock().push(number);
        }
    }

    async fn wait_for_write(&self) {
        if self.have_ended.load(Ordering::Relaxed) {
            return;
        }
        let before = self.acknowledged.lock().len();
        wait_until("a write", async || self.acknowledged.lock().len() > before).await;
    }

    /// Returns the numbers of each server, if all of them serve.
    async fn check(&self) -> Option<Vec<Vec<u32>>> {
        let (acknowledged, servers) = (self.acknowledged.lock().clone(), self.servers());
        let lists = join_all(servers.iter().map(|server| server.numbers())).await;
        for (index, list) in
            lists.iter().enumerate().filter_map(|(index, list)| Some((index, list.as_ref()?)))
        {
            let lost: Vec<_> = acknowledged.iter().filter(|number| !list.contains(number)).collect();
            assert!(lost.is_empty(), "n{index} serves without {lost:?}");
        }
        lists.into_iter().collect()
    }

    async fn wait_for_agreement(&self) {
        let agree = async || self.check().await.is_some_and(|lists| lists.iter().all(|it| *it == lists[0]));
        wait_until("the replicas agree", agree).await;
    }

    /// Checks the servers for a while. An operator who is not `patient` goes on although one of them does not serve.
    async fn watch(&self, patient: bool) {
        if patient {
            wait_until("all servers serve", async || self.check().await.is_some()).await;
            self.wait_for_write().await;
        } else {
            self.check().await;
            sleep(PATIENCE).await;
        }
        self.check().await;
    }
}

struct Upgrade<Old, New> {
    cluster: TestCluster<Old>,
    clients: Arc<Clients>,
    build: u8,
    /// Whether the new build can apply every command of the old one.
    is_careful: bool,
    /// From before the upgrade, with the writes that it must have.
    backup: (Vec<u8>, Vec<u32>),
    new: PhantomData<New>,
}

impl<Old: Build, New: Build> Upgrade<Old, New> {
    async fn launch<B: Build>(&mut self, index: usize) {
        let builder = || B::builder().repair_at_start(true);
        if index == self.clients.servers().len() {
            self.cluster.add_with(builder).await;
        } else {
            self.cluster.upgrade(index, builder).await;
        }
        self.clients.servers.lock().insert(index, Arc::new(self.cluster.node_as::<B>(index).clone()));
    }

    async fn deploy(&mut self, index: usize, is_new: bool) {
        if is_new {
            self.launch::<New>(index).await;
        } else {
            self.launch::<Old>(index).await;
        }
        self.clients.watch(self.is_careful).await;
    }

    async fn play(&mut self, event: Event, (upgraded, index): (usize, usize)) {
        let is_new = index < upgraded;
        match event {
            Event::Join => {
                self.deploy(3, is_new).await;
                if !is_new {
                    self.deploy(3, true).await;
                }
                return;
            }
            Event::Lag => {
                self.cluster.partition(&[index]);
                self.clients.watch(false).await;
                return self.cluster.heal();
            }
            Event::Restore => {
                let _paused = self.clients.writing.write().await;
                self.clients.acknowledged.lock().clone_from(&self.backup.1);
                let address = self.clients.servers()[index].http();
                let restore = async || http(address, "PUT /v1/snapshot", &self.backup.0).await.0 == 200;
                return wait_until("the restore", restore).await;
            }
            Event::Send(number) => return Arc::clone(&self.clients).send(index, number).await,
            Event::StopAllWithQueue => {
                for number in LARGE..LARGE + 4 {
                    tokio::spawn(Arc::clone(&self.clients).send(index, number));
                    sleep(WRITE_INTERVAL).await;
                }
                for server in [index, index + 1, index + 2] {
                    self.cluster.stop(server % 3).await;
                }
                for server in 0..3 {
                    self.launch::<New>(server).await;
                }
                return self.clients.watch(true).await;
            }
            Event::Crash => self.cluster.crash(index).await,
            Event::LoseState => {
                self.cluster.stop(index).await;
                let directory = self.cluster.data_dir(index);
                if ["sqlite.db", "list.db"]
                    .iter()
                    .all(|file| std::fs::remove_file(directory.join(file)).is_err())
                {
                    std::fs::remove_dir_all(directory.join("snapshots")).unwrap();
                }
            }
            Event::RollBack if upgraded == 3 && self.build != CORRECTED => {
                self.cluster.stop(index).await;
                let old = Old::builder().data_dir(self.cluster.data_dir(index)).configure(tolerate_load);
                assert_error(old.start().await.map(drop), "format 2");
            }
            Event::RollBack if is_new => self.deploy(index, false).await,
            // The whole upgrade is taken back, and begins again.
            Event::RollBack => {
                for step in 0..2 * upgraded {
                    self.deploy(step % upgraded, step >= upgraded).await;
                }
                return;
            }
        }
        self.deploy(index, is_new).await;
    }

    /// No event loses the only server that knows a result, so the old build is not needed again.
    async fn wait_for_format(&self) {
        let has_format = |it: &Arc<dyn Server>| it.format_in_force() == builds::format(self.build);
        wait_until("the new format", async || self.clients.servers().iter().all(has_format)).await;
        self.clients.watch(true).await;
    }

    async fn run(build: u8, event: Event, stage: (usize, usize)) {
        let (cluster, clients) = (start(3, Old::builder).await, Arc::new(Clients::default()));
        clients
            .servers
            .lock()
            .extend((0..3).map(|index| (index, Arc::new(cluster.node(index).clone()) as _)));
        let mut writer = tokio::task::JoinSet::new();
        writer.spawn(Arc::clone(&clients).write());
        clients.wait_for_write().await;
        let mut backup = (Vec::new(), clients.acknowledged.lock().clone());
        // A backup takes a snapshot, which would spare the other events their replay.
        if matches!(event, Event::Restore) {
            backup.0 = save_backup(cluster.node(0).addresses().http).await;
        }
        if build == CORRECTED {
            writer.shutdown().await;
            clients.have_ended.store(true, Ordering::Relaxed);
            clients.wait_for_agreement().await;
        }
        let is_careful = build == CAREFUL || build == CORRECTED;
        let mut this = Self { cluster, clients, build, is_careful, backup, new: PhantomData };
        for upgraded in 1..=3 {
            this.deploy(upgraded - 1, true).await;
            if upgraded == 3 {
                this.wait_for_format().await;
            }
            if upgraded == stage.0 {
                this.play(event, stage).await;
                this.clients.watch(is_careful || upgraded == 3).await;
            }
        }
        writer.shutdown().await;
        wait_until("a last write", async || this.clients.servers()[0].write(0).await).await;
        this.clients.wait_for_agreement().await;
        for server in this.clients.servers() {
            wait_until("readiness", async || http(server.http(), "GET /readyz", b"").await.0 == 200).await;
        }
        this.cluster.shutdown().await;
    }
}

/// Each case has its own runtime, so that a failed one leaves no server behind.
fn run_cases<Old: Build, New: Build>(build: u8, by_default: &str) {
    let chosen = std::env::var("UPGRADES").unwrap_or_else(|_| by_default.to_owned());
    let is_chosen = |number: usize| chosen.split(',').any(|it| it == "all" || it == number.to_string());
    let events = EVENTS.into_iter().chain(COMMANDS.into_iter().filter(|_| build != CORRECTED));
    let cases = events.flat_map(|event| STAGES.map(|stage| (event, stage))).enumerate();
    let cases: Vec<_> = cases.filter(|(number, _)| is_chosen(*number)).collect();
    assert!(!cases.is_empty(), "there is no such case");
    let fails = |(number, (event, stage)): &(usize, (Event, (usize, usize)))| {
        println!("case {number}: {event:?} {stage:?}");
        let run = Upgrade::<Old, New>::run;
        std::panic::catch_unwind(|| {
            tokio::runtime::Runtime::new().unwrap().block_on(run(build, *event, *stage));
        })
        .is_err()
    };
    let failed: Vec<_> = cases.into_iter().filter(fails).collect();
    assert!(failed.is_empty(), "{failed:?}");
}

type InFile<const BUILD: u8> = OnDisk<File<BUILD>>;
type InSqlite<const BUILD: u8> = OnDisk<Sqlite<Insert<BUILD>>>;

#[test]
fn replicated_state_with_careful_build() {
    run_cases::<Memory<OLD>, Memory<CAREFUL>>(CAREFUL, "17,38");
}

#[test]
fn replicated_state_with_new_only_build() {
    run_cases::<Memory<OLD>, Memory<NEW_ONLY>>(NEW_ONLY, "7");
}

#[test]
fn durable_state_with_careful_build() {
    run_cases::<InFile<OLD>, InFile<CAREFUL>>(CAREFUL, "27");
}

#[test]
fn durable_state_with_new_only_build() {
    run_cases::<InFile<OLD>, InFile<NEW_ONLY>>(NEW_ONLY, "20");
}

#[test]
fn sqlite_state_with_careful_build() {
    run_cases::<InSqlite<OLD>, InSqlite<CAREFUL>>(CAREFUL, "29,33");
}

#[test]
fn sqlite_state_with_new_only_build() {
    run_cases::<InSqlite<OLD>, InSqlite<NEW_ONLY>>(NEW_ONLY, "14,40");
}

#[test]
fn sqlite_state_with_undeclared_build() {
    run_cases::<InSqlite<OLD>, InSqlite<UNDECLARED>>(UNDECLARED, "4");
}

#[test]
fn durable_state_with_corrected_build() {
    run_cases::<InFile<OLD>, InFile<CORRECTED>>(CORRECTED, "10");
}

#[test]
fn sqlite_state_with_corrected_build() {
    run_cases::<InSqlite<OLD>, InSqlite<CORRECTED>>(CORRECTED, "14");
}

/// Waits until `/readyz` has this status, and asserts that the manual gives the advice which the test then follows.
async fn wait_for_status<S>(node: &Node<S>, status: &str, advice: &str) {
    let expected = (503, format!("not ready: {status}\n").into_bytes());
    wait_until(status, async || http(node.addresses().http, "GET /readyz", b"").await == expected).await;
    let mut rows = include_str!("../../../../../docs/operations/cluster-down.md").lines();
    assert!(
        rows.any(|row| row.contains(&format!("`{status}`")) && row.contains(advice)),
        "{status}: {advice}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_that_is_blocked_by_its_build_serves_again_after_a_rollback() {
    let mut cluster = start(3, Memory::<OLD>::builder).await;
    let index = (cluster.leader().await + 1) % 3;
    cluster.upgrade(index, Memory::<NEW_ONLY>::builder).await;
    wait_until("a write", async || cluster.node((index + 1) % 3).write(1).await).await;
    let status = "its build cannot apply the commands of the format in force";
    wait_for_status(cluster.node_as::<Memory<NEW_ONLY>>(index), status, "roll it back").await;
    cluster.upgrade(index, Memory::<OLD>::builder).await;
    wait_until("a read", async || cluster.node(index).numbers().await.is_some_and(|it| it.contains(&1)))
        .await;
    cluster.shutdown().await;
}
