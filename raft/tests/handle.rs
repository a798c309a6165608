//! What the handle promises: observers, figures, tunables, recovery, and that every call ends.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Entry, EntryKind, ExpectedPeer, HardState, Peer, Request, Sequence, Write};
use raft::storage::{
    DataDirectory, LogOptions, LogStore, MemoryLog, MemorySnapshots, Recovered, StorageError,
};
use raft::transport::{Inbox, MemoryNetwork, MemoryTransport, SnapshotState, Transport};
use raft::{
    Applied, ChangeError, Config, Configuration, EntryId, Executor, LogIndex, Observation, Observer,
    ProposeError, Raft, ReadError, ReloadError, Role, Server, ServerAddress, ServerId, Suffrage, Term,
    compat, recovery,
};
use tokio::task::JoinSet;

use crate::cluster_support::{Cluster, Gate, GatedMachine, Journal, Node, address, lines};

/// Ends a test that hangs; nothing is expected to take that long.
const PATIENCE: Duration = Duration::from_secs(60);

async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("{what} never ended"))
}

#[tokio::test]
async fn observers_receive_only_matching_observations() {
    let config = Config { trailing_logs: 0, ..Config::default() };
    let mut cluster = Cluster::new(&["a", "b", "c"], config).await;
    let mut everything = cluster.nodes[0].raft.observe(|_| true);
    let mut roles = cluster.nodes[0].raft.observe(|seen| matches!(seen, Observation::Role { .. }));
    let one = Configuration::new(vec![Server::voter("a", address("a"))]);
    cluster.nodes[0].raft.bootstrap(one.clone()).await.unwrap();
    let a = cluster.leader().await.raft.clone();
    let mut saw = Vec::new();
    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    a.snapshot().await.unwrap();
    // A new server needs the snapshot.
    a.add_nonvoter("c".into(), address("c").into(), None).await.unwrap();
    cluster.wait_for("catching up", |node| node.raft.metrics().borrow().commit_index >= LogIndex(4)).await;
    a.remove_server("c".into(), None).await.unwrap();
    cluster.network.isolate(address("b"));
    while !saw.iter().any(|o| matches!(o, Observation::ContactFailed { .. })) {
        saw.push(in_time("the observation", everything.next()).await.unwrap());
    }

    let has = |what: &str, wanted: &dyn Fn(&Observation) -> bool| {
        assert!(saw.iter().any(wanted), "{what} is missing: {saw:#?}");
    };
    has("the leader role", &|o| matches!(o, Observation::Role { role: Role::Leader, .. }));
    has("the leader", &|o| matches!(o, Observation::Leader { leader: Some(peer) } if peer.id == "a".into()));
    has("readiness", &|o| matches!(o, Observation::Ready { .. }));
    let first = Observation::Configuration { index: LogIndex(1), configuration: one };
    has("the first configuration", &|o| *o == first);
    let b = Observation::PeerAdded { server: Server::nonvoter("b", address("b")) };
    has("the second server", &|o| *o == b);
    let voter = |server: &Server| {
        server.id == "b".into() && server.suffrage == Suffrage::Voter && server.incarnation.0 > 0
    };
    has("the promotion", &|o| matches!(o, Observation::PeerChanged { server } if voter(server)));
    let c = Observation::PeerRemoved { server: Server::nonvoter("c", address("c")) };
    has("the removal", &|o| *o == c);
    has("the snapshot", &|o| matches!(o, Observation::SnapshotTaken { .. }));
    has("the snapshot transfer", &|o| matches!(o, Observation::SnapshotSent { to } if *to == "c".into()));
    has("the contact failure", &|o| *o == Observation::ContactFailed { id: "b".into() });
    let times = saw.iter().filter(|o| matches!(o, Observation::ContactFailed { .. })).count();
    assert_eq!(times, 1, "a contact failure should be reported once");
    assert_eq!(everything.dropped(), 0);

    cluster.network.heal();
    cluster.nodes.truncate(2);
    cluster.leader().await;
    a.shutdown().await;
    let mut count = 0;
    while let Some(seen) = in_time("the stream", roles.next()).await {
        assert!(matches!(seen, Observation::Role { .. }), "{seen:?}");
        count += 1;
    }
    assert!(count >= 2, "expected candidate, then leader");
    assert!(a.observe(|_| true).next().await.is_none(), "a stopped server should emit no observations");
}

async fn sees(observer: &mut Observer, what: &str, wanted: impl Fn(&Observation) -> bool) {
    in_time(what, async { while !wanted(&observer.next().await.unwrap()) {} }).await;
}

#[tokio::test]
async fn observers_see_contact_changes_and_vote_requests() {
    let mut cluster = Cluster::bootstrapped(&["a"], Config::default()).await;
    let node = cluster.start("b", MemoryLog::new(), MemorySnapshots::default()).await;
    cluster.nodes.push(node);
    let [a, b] = [0, 1].map(|position| cluster.nodes[position].raft.clone());
    a.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    let mut seen = a.observe(|_| true);
    cluster.network.isolate(address("b"));
    let id = ServerId::from("b");
    sees(&mut seen, "silence", |o| *o == Observation::ContactFailed { id: id.clone() }).await;
    cluster.network.heal();
    sees(&mut seen, "the end of it", |o| *o == Observation::ContactResumed { id: id.clone() }).await;

    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    let term = Term(a.stats().term.0 + 1);
    in_time("the transfer", a.transfer_leadership(Some("b".into()))).await.unwrap();
    let from = Peer::new("b", address("b"));
    let vote = Observation::VoteRequested { from, term, pre_vote: false };
    sees(&mut seen, "the vote", |o| *o == vote).await;
    // The transfer returns after the vote, possibly before b knows that it won.
    in_time("leading", b.metrics().wait_for(|m| m.role == Role::Leader)).await.unwrap();
    cluster.network.isolate(address("b"));
    in_time("stepping down", b.metrics().wait_for(|m| m.role != Role::Leader)).await.unwrap();
    let pre_vote = |o: &Observation| matches!(o, Observation::VoteRequested { pre_vote: true, .. });
    let (mut seen, mut seen_by_b) = (a.observe(pre_vote), b.observe(pre_vote));
    cluster.network.heal();
    in_time("a pre-vote request", async {
        tokio::select! { _ = seen.next() => {} _ = seen_by_b.next() => {} }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn observers_are_warned_before_terms_run_out() {
    for (before, alarmed) in [((1 << 62) - 3, false), ((1 << 62) - 1, true), ((1 << 63) - 10, true)] {
        let one = Configuration::new(vec![Server::voter("a", address("a"))]);
        let first = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(one), Bytes::new());
        let hard_state = Some(HardState { term: Term(before), ..HardState::default() });
        let mut log = MemoryLog::new();
        log.write(&[Write { hard_state, entries: vec![first], ..Write::default() }]).unwrap();
        let builder =
            Raft::builder("a", Journal::default()).log_store(log).snapshots(MemorySnapshots::default());
        let transport = MemoryNetwork::new().transport(address("a"));
        let raft = builder.transport(transport).start().await.unwrap();
        let mut alarms = raft.observe(|seen| matches!(seen, Observation::TermsRunOut { .. }));
        raft.metrics().wait_for(|metrics| metrics.ready).await.unwrap();
        raft.propose("still possible").await.unwrap();
        raft.shutdown().await;
        assert_eq!(alarms.next().await.is_some(), alarmed, "after term {before}");
    }
}

#[tokio::test]
async fn slow_observer_drops_oldest_and_counts_them() {
    let cluster = Cluster::bootstrapped(&["a"], Config { trailing_logs: 0, ..Config::default() }).await;
    let raft = &cluster.nodes[0].raft;
    let mut slow = raft.observe(|_| true);
    for _ in 0..300 {
        raft.propose("x").await.unwrap();
        raft.snapshot().await.unwrap();
    }
    assert!(slow.next().await.is_some());
    assert!(slow.dropped() >= 300 - 256, "{}", slow.dropped());
}

#[tokio::test]
async fn stats_match_hashicorp_raft_format() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    leader.raft.propose("x").await.unwrap();
    cluster.wait_for("replication", |node| lines(node) == ["x"]).await;
    let follower = cluster.nodes.iter().find(|node| node.id != leader.id).unwrap();
    cluster.wait_for("metrics", |node| node.raft.stats().applied_index >= LogIndex(3)).await;

    let stats = leader.raft.stats();
    assert_eq!((stats.role, stats.num_peers, stats.last_contact), (Role::Leader, 2, Some(Duration::ZERO)));
    let map = stats.to_map();
    let keys: Vec<&str> = map.keys().copied().collect();
    assert_eq!(
        keys,
        [
            "applied_index",
            "commit_index",
            "fsm_pending",
            "last_contact",
            "last_log_index",
            "last_log_term",
            "last_snapshot_index",
            "last_snapshot_term",
            "latest_configuration",
            "latest_configuration_index",
            "num_peers",
            "protocol_version",
            "protocol_version_max",
            "protocol_version_min",
            "snapshot_version_max",
            "snapshot_version_min",
            "state",
            "term",
        ]
    );
    assert_eq!((map["state"].as_str(), map["last_contact"].as_str()), ("Leader", "0"));
    assert_eq!((map["num_peers"].as_str(), map["protocol_version"].as_str()), ("2", "3"));
    assert_eq!(
        map["latest_configuration"],
        "[{Suffrage:Voter ID:a Address:a:1} {Suffrage:Voter ID:b Address:b:1} {Suffrage:Voter ID:c Address:c:1}]"
    );
    let map = follower.raft.stats().to_map();
    assert_eq!(map["state"], "Follower");
    assert!(map["last_contact"].ends_with('s') && map["last_contact"] != "0", "{}", map["last_contact"]);
    follower.raft.shutdown().await;
    assert_eq!(follower.raft.stats().to_map()["state"], "Shutdown");
}

#[tokio::test]
async fn verify_leader_requires_leader_with_quorum() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    leader.raft.verify_leader().await.unwrap();
    let follower = cluster.nodes.iter().find(|node| node.id != leader.id).unwrap();
    assert!(matches!(follower.raft.verify_leader().await, Err(ReadError::NotLeader { .. })));
    cluster.network.isolate(address(leader.id));
    let refused = in_time("the verification", leader.raft.verify_leader()).await;
    assert!(matches!(refused, Err(ReadError::NotLeader { .. })), "{refused:?}");
}

#[tokio::test]
async fn config_reloads_at_runtime() {
    let cluster = Cluster::bootstrapped(&["a"], Config::default()).await;
    let raft = &cluster.nodes[0].raft;
    for n in 0..20 {
        raft.propose(format!("{n}")).await.unwrap();
    }
    assert_eq!(raft.stats().last_snapshot.index, LogIndex::ZERO);
    let before = raft.reloadable_config();
    let invalid = raft::ReloadableConfig { election_timeout: before.heartbeat_interval, ..before.clone() };
    let refused = raft.reload_config(invalid).await;
    assert!(
        matches!(&refused, Err(ReloadError::Config(error)) if error.name == "election_timeout"),
        "{refused:?}"
    );
    let endless = raft::ReloadableConfig { heartbeat_interval: Duration::MAX, ..before.clone() };
    let refused = raft.reload_config(endless).await;
    assert!(matches!(&refused, Err(ReloadError::Config(error)) if error.name == "heartbeat_interval"));
    assert_eq!(raft.reloadable_config(), before, "a rejected reload changed the config");

    let wanted = raft::ReloadableConfig { snapshot_threshold: 10, trailing_logs: 3, ..before };
    raft.reload_config(wanted.clone()).await.unwrap();
    assert_eq!(raft.reloadable_config(), wanted);
    raft.propose("one more").await.unwrap();
    cluster.wait_for("a snapshot", |node| node.raft.stats().last_snapshot.index > LogIndex(10)).await;
    // Of about twenty entries, three are kept before the snapshot.
    let entries = |node: &Node| node.log.clone().recover().unwrap().entries.len();
    cluster.wait_for("a shorter log", |node| entries(node) <= 3 + 1).await;
    raft.shutdown().await;
    assert_eq!(raft.reload_config(wanted).await, Err(ReloadError::Stopped));
}

/// Counts the heartbeats that are sent.
struct Counting(MemoryTransport, Arc<AtomicU64>);

impl Transport for Counting {
    fn start(&self, local: Peer, inbox: Inbox) {
        self.0.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.0.local_address()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, regard: ExpectedPeer) {
        self.1.fetch_add(u64::from(matches!(request, Request::Heartbeat { .. })), Ordering::Relaxed);
        self.0.send(to, sequence, request, regard);
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        regard: ExpectedPeer,
        state: SnapshotState,
        checksum: Option<u64>,
    ) {
        self.0.send_snapshot(to, sequence, request, regard, state, checksum);
    }

    fn retain(&self, members: &[ServerId]) {
        self.0.retain(members);
    }

    fn shutdown(&self) {
        self.0.shutdown();
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_and_elections_use_reloaded_timeouts() {
    let network = MemoryNetwork::new();
    let sent = Arc::<AtomicU64>::default();
    let mut servers = Vec::new();
    for (seed, id) in [(1, "a"), (2, "b"), (3, "c")] {
        let raft = Raft::builder(id, Journal::default())
            .log_store(MemoryLog::new())
            .snapshots(MemorySnapshots::default())
            .transport(Counting(network.transport(address(id)), Arc::clone(&sent)))
            .executor(Executor::tasks(|_| Duration::ZERO))
            .seed(seed)
            .start()
            .await
            .unwrap();
        servers.push(raft);
    }
    let members = ["a", "b", "c"].map(|id| Server::voter(id, address(id)));
    servers[0].bootstrap(Configuration::new(members.to_vec())).await.unwrap();
    in_time("the election", servers[0].metrics().wait_for(|m| m.leader.is_some())).await.unwrap();
    let heartbeats = async || {
        let before = sent.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(30)).await;
        sent.load(Ordering::Relaxed) - before
    };
    // One heartbeat to each of two followers: every 50 ms at first, every second after the reload.
    let often = heartbeats().await;
    assert!((1_000..=1_400).contains(&often), "{often}");
    for raft in &servers {
        let (heartbeat_interval, election_timeout) = (Duration::from_secs(1), Duration::from_secs(4));
        let wanted =
            raft::ReloadableConfig { heartbeat_interval, election_timeout, ..raft.reloadable_config() };
        raft.reload_config(wanted).await.unwrap();
    }
    let rarely = heartbeats().await;
    assert!((30..=75).contains(&rarely), "{rarely}");
    // No follower campaigns within four seconds of its last contact with the leader.
    let leader = servers.iter().position(|raft| raft.stats().role == Role::Leader).unwrap();
    let gone = servers.remove(leader);
    let term = gone.stats().term;
    gone.shutdown().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(servers.iter().all(|raft| raft.stats().term == term), "an election started too early");
    in_time("the election", servers[0].metrics().wait_for(|m| m.term > term && m.leader.is_some()))
        .await
        .unwrap();
}

/// The entry count is checked between one and two intervals after the last snapshot, at a different time on each server.
#[tokio::test(start_paused = true)]
async fn snapshot_interval_is_jittered() {
    let interval = Duration::from_secs(10);
    let mut delays = Vec::new();
    for seed in 0..5 {
        let raft = Raft::builder("a", Journal::default())
            .config(Config { snapshot_threshold: 1, snapshot_interval: interval, ..Config::default() })
            .log_store(MemoryLog::new())
            .snapshots(MemorySnapshots::default())
            .transport(MemoryNetwork::new().transport(address("a")))
            .executor(Executor::tasks(|_| Duration::ZERO))
            .seed(seed)
            .start()
            .await
            .unwrap();
        let began = tokio::time::Instant::now();
        let one = Configuration::new(vec![Server::voter("a", address("a"))]);
        raft.bootstrap(one).await.unwrap();
        in_time("the election", raft.metrics().wait_for(|m| m.ready)).await.unwrap();
        let mut last = began;
        for _ in 0..3 {
            let before = raft.stats().last_snapshot.index;
            raft.propose("x").await.unwrap();
            in_time("the snapshot", raft.metrics().wait_for(|m| m.snapshot_index > before)).await.unwrap();
            delays.push(last.elapsed());
            last = tokio::time::Instant::now();
        }
        raft.shutdown().await;
    }
    let slack = Duration::from_millis(200);
    assert!(
        delays.iter().all(|delay| (interval - slack..=2 * interval + slack).contains(delay)),
        "{delays:?}"
    );
    assert!(delays.iter().any(|delay| *delay < interval * 3 / 2), "{delays:?}");
    assert!(delays.iter().any(|delay| *delay > interval * 3 / 2), "{delays:?}");
}

#[tokio::test]
async fn election_timeout_cannot_be_reloaded_with_lease_reads() {
    let cluster = Cluster::bootstrapped(&["a"], Config { lease_reads: true, ..Config::default() }).await;
    let raft = &cluster.nodes[0].raft;
    let before = raft.reloadable_config();
    let longer = raft::ReloadableConfig { election_timeout: 2 * before.election_timeout, ..before.clone() };
    let refused = raft.reload_config(longer).await;
    assert!(
        matches!(&refused, Err(ReloadError::Config(error)) if error.name == "election_timeout"),
        "{refused:?}"
    );
    raft.reload_config(raft::ReloadableConfig { trailing_logs: 1, ..before })
        .await
        .expect("other fields should still reload");
}

struct GatedLog(MemoryLog, Gate);

impl LogStore for GatedLog {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.0.recover()
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        self.1.pass();
        self.0.write(writes)
    }
}

/// A transport that, once it hangs, never carries anything nor says so.
struct Hanging(MemoryTransport, Arc<AtomicBool>);

impl Transport for Hanging {
    fn start(&self, local: Peer, inbox: Inbox) {
        self.0.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.0.local_address()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, regard: ExpectedPeer) {
        if !self.1.load(Ordering::Relaxed) {
            self.0.send(to, sequence, request, regard);
        }
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        regard: ExpectedPeer,
        state: SnapshotState,
        checksum: Option<u64>,
    ) {
        if !self.1.load(Ordering::Relaxed) {
            self.0.send_snapshot(to, sequence, request, regard, state, checksum);
        }
    }

    fn retain(&self, members: &[ServerId]) {
        self.0.retain(members);
    }

    fn shutdown(&self) {}
}

/// A leader whose disk, state machine and transport can be made to hang.
struct Fragile {
    raft: Raft,
    disk: Gate,
    machine: Gate,
    hanging: Arc<AtomicBool>,
    _others: Vec<Raft>,
}

async fn fragile(others: &[&str]) -> Fragile {
    let network = MemoryNetwork::new();
    let (disk, machine, hanging) = (Gate::default(), Gate::default(), Arc::<AtomicBool>::default());
    let raft = Raft::builder("a", GatedMachine(Journal::default(), machine.clone()))
        .log_store(GatedLog(MemoryLog::new(), disk.clone()))
        .snapshots(MemorySnapshots::default())
        .transport(Hanging(network.transport(address("a")), Arc::clone(&hanging)))
        .start()
        .await
        .unwrap();
    let mut running = Vec::new();
    let mut members = vec![Server::voter("a", address("a"))];
    for id in others {
        members.push(Server::voter(*id, address(id)));
        let other = Raft::builder(*id, Journal::default())
            // The others vote, but never campaign during a test.
            .config(Config {
                election_timeout: Duration::from_secs(60),
                disk_stall_limit: Duration::from_secs(60),
                ..Config::default()
            })
            .log_store(MemoryLog::new())
            .snapshots(MemorySnapshots::default())
            .transport(network.transport(address(id)))
            .start()
            .await
            .unwrap();
        running.push(other);
    }
    raft.bootstrap(Configuration::new(members)).await.unwrap();
    in_time("the election", raft.metrics().wait_for(|metrics| metrics.ready)).await.unwrap();
    raft.propose("before").await.unwrap();
    Fragile { raft, disk, machine, hanging, _others: running }
}

/// The number of calls that [`spawn_every_call`] makes.
const KINDS: usize = 14;

/// Spawns one call of every kind. Each task returns the call's name and ignores its result.
fn every_call(calls: &mut JoinSet<&'static str>, raft: &Raft) {
    macro_rules! call {
        ($name:literal, $raft:ident => $call:expr) => {{
            let $raft = raft.clone();
            calls.spawn(async move {
                let _ = $call.await;
                $name
            });
        }};
    }
    call!("propose", r => r.propose("x"));
    call!("submit", r => r.submit("x"));
    call!("barrier", r => r.barrier());
    call!("linearizable_read", r => r.linearizable_read());
    call!("verify_leader", r => r.verify_leader());
    call!("add_nonvoter", r => r.add_nonvoter("z".into(), "z:1".into(), None));
    call!("add_voter", r => r.add_voter("y".into(), "y:1".into(), None));
    call!("remove_server", r => r.remove_server("z".into(), None));
    call!("snapshot", r => r.snapshot());
    call!("transfer_leadership", r => r.transfer_leadership(None));
    call!("bootstrap", r => r.bootstrap(Configuration::new(vec![Server::voter("a", "a:1")])));
    call!("lease_read", r => r.lease_read());
    call!("change_membership", r => r.change_membership(Vec::new(), None));
    call!("reload_config", r => r.reload_config(r.reloadable_config()));
}

async fn all_end(mut calls: JoinSet<&'static str>) {
    let mut ended = Vec::new();
    in_time("a call", async {
        while let Some(call) = calls.join_next().await {
            ended.push(call.unwrap());
        }
    })
    .await;
    assert!(ended.len() >= KINDS && ended.len().is_multiple_of(KINDS), "{ended:?}");
}

#[tokio::test]
async fn shutdown_completes_with_hung_disk() {
    let fragile = fragile(&[]).await;
    fragile.disk.set(true);
    let mut calls = JoinSet::new();
    every_call(&mut calls, &fragile.raft);
    every_call(&mut calls, &fragile.raft);
    tokio::task::yield_now().await;
    in_time("stopping", fragile.raft.shutdown()).await;
    all_end(calls).await;
    fragile.disk.set(false);
}

#[tokio::test]
async fn shutdown_completes_with_hung_state_machine() {
    let fragile = fragile(&[]).await;
    fragile.machine.set(true);
    let stuck = tokio::spawn({
        let raft = fragile.raft.clone();
        async move { raft.propose("stuck").await }
    });
    let committed = fragile.raft.metrics().borrow().commit_index;
    let mut metrics = fragile.raft.metrics();
    in_time("the commit", metrics.wait_for(|m| m.commit_index > committed)).await.unwrap();
    let mut calls = JoinSet::new();
    every_call(&mut calls, &fragile.raft);
    tokio::task::yield_now().await;
    in_time("stopping", fragile.raft.shutdown()).await;
    all_end(calls).await;
    let stuck =
        in_time("the stuck proposal", stuck).await.unwrap().expect_err("the command should not be applied");
    assert!(stuck.may_be_applied(), "the command was committed, but the error is: {stuck}");
    fragile.machine.set(false);
}

#[tokio::test]
async fn calls_and_shutdown_complete_with_hung_transport() {
    let fragile = fragile(&["b", "c"]).await;
    fragile.hanging.store(true, Ordering::Relaxed);
    let mut calls = JoinSet::new();
    every_call(&mut calls, &fragile.raft);
    let refused = in_time("the proposal", fragile.raft.propose("x")).await;
    assert!(refused.is_err(), "committed without a quorum: {refused:?}");
    in_time("stopping", fragile.raft.shutdown()).await;
    all_end(calls).await;
}

#[tokio::test]
async fn state_machine_panic_is_reported_and_fails_calls() {
    let fragile = fragile(&[]).await;
    let mut observer = fragile.raft.observe(|seen| matches!(seen, Observation::StorageFailed { .. }));
    let lost = in_time("the proposal", fragile.raft.propose("panic"))
        .await
        .expect_err("the command should not be applied");
    assert!(lost.may_be_applied(), "{lost}");
    let told = in_time("the observation", observer.next()).await;
    assert!(
        matches!(&told, Some(Observation::StorageFailed { reason }) if reason.contains("panicked")),
        "{told:?}"
    );
    in_time("the metrics", fragile.raft.metrics().wait_for(|m| m.storage_failed)).await.unwrap();
    let mut calls = JoinSet::new();
    every_call(&mut calls, &fragile.raft);
    all_end(calls).await;
    in_time("stopping", fragile.raft.shutdown()).await;
}

/// Proposes to isolated leaders until one returns `OutcomeUnknown`.
async fn until_unknown(cluster: &Cluster) -> Vec<(String, Result<Applied, ProposeError>)> {
    let mut outcomes = Vec::new();
    loop {
        let leader = cluster.leader().await;
        cluster.network.isolate(address(leader.id));
        let data = format!("cut off {}", outcomes.len());
        let proposal = tokio::spawn({
            let (raft, data) = (leader.raft.clone(), data.clone());
            async move { raft.propose(data).await }
        });
        let others = cluster.nodes.iter().filter(|node| node.id != leader.id);
        while !others.clone().any(|node| node.raft.metrics().borrow().ready) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        cluster.network.heal();
        let outcome = proposal.await.unwrap();
        let unknown = outcome == Err(ProposeError::OutcomeUnknown);
        outcomes.push((data, outcome));
        if unknown {
            return outcomes;
        }
    }
}

/// Catalogue R19: leaders are isolated and a server stops while hundreds of calls are pending.
#[tokio::test]
async fn every_call_completes_once_with_accurate_outcome() {
    let config = Config { snapshot_threshold: 40, trailing_logs: 5, ..Config::default() };
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], config).await;
    let mut proposals = JoinSet::new();
    let mut calls = JoinSet::new();
    let mut number = 0;
    let mut fire = |cluster: &Cluster| {
        for _ in 0..20 {
            for node in &cluster.nodes {
                let (raft, data) = (node.raft.clone(), format!("proposal {number}"));
                number += 1;
                proposals.spawn(async move { (data.clone(), raft.propose(data).await) });
            }
        }
        for node in &cluster.nodes {
            every_call(&mut calls, &node.raft);
        }
    };
    let mut first = None;
    for round in 0..4 {
        let leader = cluster.leader().await;
        first.get_or_insert(leader.id);
        fire(&cluster);
        tokio::time::sleep(Duration::from_millis(20 * round)).await;
        cluster.network.isolate(address(leader.id));
        fire(&cluster);
        tokio::time::sleep(Duration::from_millis(600)).await;
        cluster.network.heal();
    }
    let cut_off = in_time("an unknown outcome", until_unknown(&cluster)).await;
    let stopped = cluster.leader().await;
    fire(&cluster);
    stopped.raft.shutdown().await;
    fire(&cluster);
    all_end(calls).await;

    let mut outcomes = Vec::new();
    in_time("a proposal", async {
        while let Some(outcome) = proposals.join_next().await {
            outcomes.push(outcome.unwrap());
        }
    })
    .await;
    assert_eq!(outcomes.len(), number);
    outcomes.extend(cut_off);
    let stopped = stopped.id;
    let mut cluster = cluster;
    cluster.nodes.retain(|node| node.id != stopped);
    let raft = cluster.leader().await.raft.clone();
    raft.propose("the end").await.expect("two of three should be a quorum");
    cluster.wait_for("the end", |node| lines(node).iter().any(|line| line == "the end")).await;
    let applied = lines(&cluster.nodes[0]);
    let (mut done, mut refused, mut unknown) = (0, 0, 0);
    for (data, outcome) in outcomes {
        let times = applied.iter().filter(|line| **line == data).count();
        match outcome {
            Ok(_) => {
                assert_eq!(times, 1, "{data} was acknowledged");
                done += 1;
            }
            Err(error) if !error.may_be_applied() => {
                assert_eq!(times, 0, "{data} was applied despite: {error}");
                refused += 1;
            }
            Err(error) => {
                assert!(times <= 1, "{data} was applied {times} times after: {error}");
                assert_eq!(error, ProposeError::OutcomeUnknown);
                unknown += 1;
            }
        }
    }
    assert!(done > 0 && refused > 0 && unknown > 0, "{done} done, {refused} refused, {unknown} unknown");
}

#[tokio::test]
async fn single_server_recovers_from_peers_file() {
    let dir = tempfile::tempdir().unwrap();
    let network = MemoryNetwork::new();
    let start = |id: &'static str, network: MemoryNetwork| {
        let mut data = DataDirectory::open(dir.path().join(id)).unwrap();
        let recovered = recovery::recover_from_file(
            &mut data,
            &id.into(),
            LogOptions::default(),
            2,
            &mut Journal::default(),
        )
        .unwrap();
        async move {
            let journal = Journal::default();
            let commands = Arc::clone(&journal.0);
            let raft = Raft::builder(id, journal)
                .log_store(data.log(LogOptions::default()).unwrap())
                .snapshots(data.snapshots(2).unwrap())
                .transport(network.transport(address(id)))
                .start()
                .await
                .unwrap();
            (raft, commands, recovered)
        }
    };
    let mut servers = Vec::new();
    for id in ["a", "b", "c"] {
        servers.push(start(id, network.clone()).await.0);
    }
    let three = ["a", "b", "c"].map(|id| Server::voter(id, address(id)));
    servers[0].bootstrap(Configuration::new(three.to_vec())).await.unwrap();
    let mut leader = 0;
    for n in 0..30 {
        if n == 29 {
            // With only two servers left, the last command must reach the disk of the one that is recovered.
            servers[2].shutdown().await;
        }
        loop {
            match servers[leader].propose(format!("{n}")).await {
                Ok(_) => break,
                // The command may be applied twice; the comparison below removes duplicates.
                Err(_) => leader = (leader + 1) % 3,
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    for server in servers {
        server.shutdown().await;
    }

    let file = dir.path().join("a").join(recovery::PEERS_FILE);
    std::fs::write(&file, r#"[{"id": "a", "address": "a:1"}]"#).unwrap();
    let network = MemoryNetwork::new();
    let (a, commands, recovered) = start("a", network.clone()).await;
    assert!(recovered.is_some() && !file.exists());
    in_time("the election", a.metrics().wait_for(|metrics| metrics.ready)).await.unwrap();
    let expected: Vec<String> = (0..30).map(|n| n.to_string()).collect();
    let content = |commands: &Mutex<Vec<Bytes>>| -> Vec<String> {
        let mut all = commands.lock().unwrap().clone();
        all.dedup();
        all.iter().map(|line| String::from_utf8_lossy(line).into_owned()).collect()
    };
    assert_eq!(content(&commands), expected);
    assert_eq!(a.configuration().configuration.servers().len(), 1);

    // A wiped server joins and catches up.
    std::fs::remove_dir_all(dir.path().join("b")).unwrap();
    let (b, commands, _) = start("b", network).await;
    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    let end = a.propose("after").await.unwrap().id.index;
    in_time("catching up", b.metrics().wait_for(|m| m.applied_index >= end)).await.unwrap();
    assert_eq!(content(&commands), [expected, vec!["after".to_owned()]].concat());
    for server in [a, b] {
        server.shutdown().await;
    }
}

#[tokio::test]
async fn compat_changes_membership_by_address() {
    let cluster = Cluster::new(&["a:1", "b:1", "c:1"], Config::default()).await;
    let one = Configuration::new(vec![Server::voter("a:1", address("a:1"))]);
    cluster.nodes[0].raft.bootstrap(one).await.unwrap();
    let raft = cluster.leader().await.raft.clone();
    let at = |id: &str| ServerAddress::from(address(id));
    let voters = || -> Vec<ServerAddress> {
        raft.configuration().configuration.voters().map(|server| server.address.clone()).collect()
    };
    let added = compat::add_peer(&raft, at("b")).await.unwrap();
    assert_eq!(compat::add_peer(&raft, at("b")).await, Ok(added), "adding a peer again should be a no-op");
    assert_eq!(voters(), [at("a"), at("b")]);
    assert!(raft.configuration().configuration.is_voter(&"b:1".into()), "the id should equal the address");
    compat::set_peers(&raft, &[at("a"), at("c")]).await.unwrap();
    assert_eq!(voters(), [at("a"), at("c")]);
    compat::remove_peer(&raft, &at("c")).await.unwrap();
    let behind = &cluster.nodes[1].raft;
    assert!(matches!(compat::remove_peer(behind, &at("x")).await, Err(ChangeError::NotLeader { .. })));
    assert!(matches!(compat::add_peer(behind, at("a")).await, Err(ChangeError::NotLeader { .. })));
    let same = compat::remove_peer(&raft, &at("x")).await.expect("a no-op should succeed");
    assert_eq!(same, raft.configuration().index);
    assert_eq!(voters(), [at("a")]);
}
