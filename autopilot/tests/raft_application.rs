//! The ready-made application and its state machine through restarts, restores and changes of settings.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use autopilot::health::MemberReport;
use autopilot::ledger::{AuditEntry, LedgerStateMachine, ReplicatedLedger, SetTagsError};
use autopilot::{
    ApplicationIntegration, Autopilot, Cluster, Config, PromoterExt, RaftApplication, RequestError,
    StablePromoter, Supervisor, supervise,
};
use bytes::Bytes;
use parking_lot::Mutex;
use raft::core::Entry;
use raft::sessions::SessionStateMachine;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{
    Checkpoint, Configuration, Executor, InterceptStateMachine, Operation, Raft, SnapshotWriter, StateMachine,
};

use crate::support::fakes::{TERM, address, autopilot_for, fail_over, fakes, members};
use crate::support::promoters::take;
use crate::support::servers::Servers;
use crate::support::{finding_codes, id, poll, sleep_secs, wait_until};

const SECOND: Duration = Duration::from_secs(1);

/// The state is the last command. The state `broken` makes the next command panic.
#[derive(Clone, Default)]
struct Note(Arc<Mutex<Vec<u8>>>);

impl StateMachine for Note {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        assert_ne!(*self.0.lock(), b"broken");
        commands.iter().map(|it| std::mem::replace(&mut *self.0.lock(), it.data.to_vec()).into()).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let note = self.0.lock().clone();
        Box::new(move |out| note.chunks(3).try_for_each(|chunk| out.write_all(chunk)))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.0.lock().clear();
        state.read_to_end(&mut self.0.lock()).map(drop)
    }
}

/// Forwards `load_checkpoint`, but not `snapshot_header`.
struct Hiding(LedgerStateMachine<Note>);

impl StateMachine for Hiding {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.0.apply(commands)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.0.load_checkpoint()
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.0.snapshot()
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.0.restore(state)
    }
}

type Wrap = fn(LedgerStateMachine<Note>) -> Box<dyn StateMachine>;
const SESSIONS: Wrap = |it| Box::new(SessionStateMachine::new(it));
const INTERCEPT: Wrap = |it| Box::new(InterceptStateMachine::new(it, StateMachine::try_apply));

struct Member {
    raft: Raft,
    note: Note,
    ledger: ReplicatedLedger,
    supervisor: Supervisor,
}

/// Servers that keep their logs and snapshots across a restart.
#[derive(Default)]
struct Service {
    config: raft::Config,
    wrap: Option<Wrap>,
    /// The server that has no `LedgerStateMachine`.
    outdated: Option<&'static str>,
    network: MemoryNetwork,
    disks: BTreeMap<String, (MemoryLog, MemorySnapshots)>,
    running: BTreeMap<String, Member>,
}

impl Service {
    async fn with_voters(mut self, count: usize) -> Self {
        for server in members(count, 0) {
            self.start(server.id.as_str()).await;
        }
        self.running["n1"].raft.bootstrap(Configuration::new(members(count, 0))).await.unwrap();
        self
    }

    async fn start(&mut self, id: &str) {
        let note = Note::default();
        let (machine, ledger) = LedgerStateMachine::new(note.clone());
        let builder = match self.wrap {
            _ if self.outdated == Some(id) => Raft::builder(id, note.clone()),
            Some(wrap) => Raft::builder(id, wrap(machine)),
            None => Raft::builder(id, machine),
        };
        let (log, snapshots) = self.disks.entry(id.to_owned()).or_default().clone();
        let builder = builder.config(self.config.clone()).executor(Executor::tasks(|_| Duration::ZERO));
        let builder =
            builder.log_store(log).snapshots(snapshots).transport(self.network.transport(address(id)));
        let raft = builder.start().await.unwrap();
        let application = RaftApplication::new(&raft, 30 * SECOND).ledger(ledger.clone());
        let autopilot = autopilot_for(raft.clone(), application).update_interval(SECOND / 2);
        let supervisor = supervise(raft.leadership(), autopilot);
        self.running.insert(id.to_owned(), Member { raft, note, ledger, supervisor });
    }

    async fn restart(&mut self, ids: &[&str]) {
        for id in ids {
            self.running[*id].raft.shutdown().await;
        }
        for id in ids {
            self.start(id).await;
        }
    }

    /// Waits for a leader that has loaded the ledger and finds all servers healthy.
    async fn leader(&self) -> (&Member, Autopilot) {
        let found = poll(async || {
            let (member, autopilot) =
                self.running.values().find_map(|it| Some((it, it.supervisor.current()?)))?;
            (autopilot.overrides().await.is_ok() && autopilot.state().healthy).then_some((member, autopilot))
        });
        found.await.expect("a server should lead")
    }

    /// Adds n4, and keeps it from being promoted automatically.
    async fn add_standby(&mut self) -> Autopilot {
        self.start("n4").await;
        let (_, autopilot) = self.leader().await;
        autopilot.disable_reconciliation();
        autopilot.add_server("n4", address("n4")).await.unwrap();
        sleep_secs(3).await;
        autopilot
    }

    async fn approve_stop(&self, server: &str) {
        assert!(self.leader().await.1.safe_to_stop(server).await.unwrap().safe, "{server}");
    }

    /// Whether any hold remains after several rounds, long before it would expire.
    async fn keeps_a_hold(&self) -> bool {
        self.leader().await;
        sleep_secs(4).await;
        !self.leader().await.1.overrides().await.unwrap().leaving.is_empty()
    }
}

#[tokio::test(start_paused = true)]
async fn restart_before_the_approval_does_not_end_the_hold() {
    let mut ended = Vec::new();
    for (server, downtime) in [("n2", 0), ("n2", 3), ("n4", 0), ("n4", 3)] {
        let mut service = Service::default().with_voters(3).await;
        let autopilot = service.add_standby().await;
        service.running[server].raft.shutdown().await;
        sleep_secs(downtime).await;
        service.start(server).await;
        assert!(autopilot.safe_to_stop(server).await.unwrap().safe);
        if !service.keeps_a_hold().await {
            ended.push((server, downtime));
            continue;
        }
        service.running["n1"].raft.transfer_leadership(Some(id("n3"))).await.unwrap();
        assert!(service.keeps_a_hold().await, "{server} after {downtime} s, under the next leader");
    }
    assert_eq!(ended, []);
}

#[tokio::test(start_paused = true)]
async fn quick_restart_of_a_nonvoter_ends_its_hold() {
    let mut service = Service::default().with_voters(3).await;
    service.add_standby().await;
    service.approve_stop("n4").await;
    service.restart(&["n4"]).await;
    assert!(!service.keeps_a_hold().await);
}

#[tokio::test(start_paused = true)]
async fn urgent_stop_makes_room_beside_a_voter_that_has_just_died() {
    let mut service = Service::default().with_voters(3).await;
    let autopilot = service.add_standby().await;
    service.running["n2"].raft.shutdown().await;
    wait_until("n2 is suspect", async || {
        !autopilot.compute_state().await.unwrap().servers[&id("n2")].health.doubts.is_empty()
    })
    .await;
    let response = autopilot.prepare_stop("n3").await.unwrap();
    assert!(response.safe, "{response:?}");
    service.running["n3"].raft.shutdown().await;
    service.running["n1"].raft.propose("write").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn server_that_starts_after_its_removal_has_a_finding() {
    let mut service = Service::default().with_voters(3).await;
    let (_, autopilot) = service.leader().await;
    autopilot.admit("n4", address("n4"), None).await.unwrap();
    wait_until("n4 is removed", async || autopilot.server_health(&id("n4")).is_none()).await;
    sleep_secs(30).await;
    assert_eq!(finding_codes(&autopilot), [""; 0]);

    service.start("n4").await;
    sleep_secs(30).await;
    assert_eq!(finding_codes(&autopilot), ["not-readmitted"]);
    autopilot.admit("n4", address("n4"), None).await.unwrap();
    wait_until("n4 votes", async || autopilot.state().voters.contains(&id("n4"))).await;
    assert_eq!(finding_codes(&autopilot), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn failed_server_names_no_leader() {
    let service = Service::default().with_voters(5).await;
    service.leader().await;
    let mut results = Vec::new();
    for server in ["n5", "n1"] {
        let Member { raft, note, supervisor, .. } = &service.running[server];
        *note.0.lock() = b"broken".to_vec();
        let _ = service.running["n1"].raft.propose("write").await;
        wait_until("it fails", async || raft.current_metrics().storage_failed).await;
        let found = tokio::time::timeout(60 * SECOND, supervisor.leader(raft)).await;
        results.push((raft.current_metrics().leader.clone(), found.ok().map(|it| it.map(|it| it.id))));
    }
    assert_eq!(results, vec![(None, Some(Err(RequestError::NotRunning))); 2]);
}

#[tokio::test(start_paused = true)]
async fn hold_outlasts_a_network_fault_and_a_failover() {
    let mut service = Service::default().with_voters(3).await;
    service.leader().await.1.cordon("n9", "").await.unwrap();
    service.restart(&["n3"]).await;
    sleep_secs(1).await;
    service.approve_stop("n3").await;
    service.network.isolate(address("n3"));
    sleep_secs(3).await;
    service.network.heal();
    assert!(service.keeps_a_hold().await);

    service.running["n1"].raft.transfer_leadership(Some(id("n2"))).await.unwrap();
    assert!(service.keeps_a_hold().await);
    service.restart(&["n3"]).await;
    assert!(!service.keeps_a_hold().await);
}

#[tokio::test(start_paused = true)]
async fn server_removed_on_request_responds_but_stays_out() {
    let service = Service::default().with_voters(4).await;
    let (leader, autopilot) = service.leader().await;
    autopilot.remove_server("n4").await.unwrap();
    assert_eq!(leader.raft.downgrade().identify(id("n4"), address("n4").into()).await, Ok(true));
    autopilot.admit("n4", address("n4"), Some(1_800_000_000_000)).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn leader_takes_only_an_address_that_is_its_own() {
    let service = Service::default().with_voters(3).await;
    let (Member { raft, .. }, autopilot) = service.leader().await;
    let recorded = || raft.configuration().configuration.server(raft.id()).unwrap().address.clone();
    let refused = autopilot.add_server("n1", "mistyped:1").await.unwrap_err();
    assert_eq!((refused.code(), &recorded()), (Some("engine-refused"), raft.address()), "{refused}");

    // As after a restart at a new address.
    raft.add_voter(id("n1"), "old:1".into(), None).await.unwrap();
    autopilot.add_server("n1", raft.address().clone()).await.unwrap();
    assert_eq!(&recorded(), raft.address());
}

#[tokio::test(start_paused = true)]
async fn restore_keeps_overrides_and_tags_although_all_servers_restart() {
    for wrap in [None, Some(SESSIONS), Some(INTERCEPT)] {
        let mut service = Service { wrap, ..Service::default() }.with_voters(3).await;
        let (Member { raft, ledger, .. }, autopilot) = service.leader().await;
        raft.propose("old").await.unwrap();
        autopilot.pause(3600 * SECOND, "backup").await.unwrap();
        let (meta, backup) = raft.open_snapshot(raft.snapshot().await.unwrap().last).await.unwrap();
        raft.propose("new").await.unwrap();
        autopilot.resume().await.unwrap();
        autopilot.cordon("n9", "bad disk").await.unwrap();
        ledger.set_tags(raft, "n2", [("rack", "b")]).await.unwrap();

        raft.restore(meta, backup).await.unwrap();
        service.restart(&["n1", "n2", "n3"]).await;
        let (leader, autopilot) = service.leader().await;
        let overrides = autopilot.overrides().await.unwrap();
        assert!(overrides.paused.is_none() && overrides.cordoned.contains_key(&id("n9")), "{overrides:?}");
        assert_eq!(autopilot.state().servers[&id("n2")].meta["rack"], "b");
        assert_eq!(*leader.note.0.lock(), b"old");
    }
}

#[tokio::test(start_paused = true)]
async fn wrapper_that_hides_the_header_is_a_finding_but_keeps_its_ledger() {
    let hiding: Wrap = |it| Box::new(Hiding(it));
    for (wrap, expected) in [(hiding, &["ledger-wrapper"][..]), (INTERCEPT, &[])] {
        let mut service = Service { wrap: Some(wrap), ..Service::default() }.with_voters(3).await;
        service.leader().await.1.cordon("n9", "").await.unwrap();
        service.restart(&["n1", "n2", "n3"]).await;
        sleep_secs(15).await;
        let (_, autopilot) = service.leader().await;
        assert!(autopilot.overrides().await.unwrap().cordoned.contains_key(&id("n9")));
        assert_eq!(finding_codes(&autopilot), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn first_record_waits_until_every_member_has_the_ledger_state_machine() {
    let mut service = Service { outdated: Some("n3"), ..Service::default() }.with_voters(3).await;
    let Member { raft, ledger, .. } = &service.running["n1"];
    // The new leader has not heard from n3 yet.
    service.network.inject_faults(1, 50..=50, 0);
    raft.status_changes().wait_for(|it| it.role == raft::Role::Leader).await.unwrap();
    let refused = ledger.set_tags(raft, "n2", [("rack", "b")]).await;
    assert!(
        matches!(&refused, Err(SetTagsError::Unsupported { server }) if *server == id("n3")),
        "{refused:?}"
    );
    let (_, autopilot) = service.leader().await;
    autopilot.cordon("n9", "").await.unwrap();
    sleep_secs(15).await;
    assert_eq!(*service.running["n3"].note.0.lock(), b"", "it should get no record as a command");
    assert_eq!(finding_codes(&autopilot), ["ledger-wrapper"]);
    assert!(autopilot.findings()[0].text.starts_with("server n3 has no `LedgerStateMachine`; until"));

    service.outdated = None;
    service.restart(&["n3"]).await;
    sleep_secs(15).await;
    assert_eq!(finding_codes(&autopilot), [""; 0]);
    service.restart(&["n1", "n2", "n3"]).await;
    let (_, autopilot) = service.leader().await;
    assert!(autopilot.overrides().await.unwrap().cordoned.contains_key(&id("n9")));

    service.outdated = Some("n4");
    service.start("n4").await;
    autopilot.add_server("n4", address("n4")).await.unwrap();
    sleep_secs(15).await;
    assert!(autopilot.findings().iter().any(|it| it.text.contains("takes the ledger for commands")));
}

#[tokio::test(start_paused = true)]
async fn every_server_finds_the_leader_and_only_the_leader_gets_a_handle() {
    let service = Service::default().with_voters(3).await;
    let find = async |id: &str| service.running[id].supervisor.leader(&service.running[id].raft).await;
    let first = find("n1").await.unwrap();
    assert_eq!((first.id.as_str(), first.address.as_str()), ("n1", address("n1").as_str()));
    first.autopilot.unwrap().add_server("n4", address("n4")).await.unwrap();
    let seen = find("n2").await.unwrap();
    assert!(seen.id == first.id && seen.autopilot.is_none(), "{seen:?}");

    service.running["n1"].raft.transfer_leadership(Some(id("n2"))).await.unwrap();
    let (old, new) = (find("n1").await.unwrap(), find("n2").await.unwrap());
    assert!(old.id == id("n2") && old.autopilot.is_none(), "{old:?}");
    assert_eq!(new.autopilot.unwrap().term(), service.running["n2"].raft.current_metrics().term);

    service.running["n1"].supervisor.stop().await;
    service.running["n3"].raft.shutdown().await;
    for id in ["n1", "n3"] {
        assert_eq!(find(id).await.unwrap_err(), RequestError::NotRunning);
    }
    service.running["n1"].raft.shutdown().await;
    sleep_secs(5).await;
    tokio::time::timeout(60 * SECOND, find("n2")).await.expect_err("there is no quorum");
}

#[tokio::test(start_paused = true)]
async fn restore_waits_for_a_change_that_is_being_applied() {
    let servers = Servers::start(1, 0).await;
    let (raft, ledger) = (&servers["n1"].raft, &servers["n1"].ledger);
    raft.propose("ping").await.unwrap();
    let (meta, backup) = raft.open_snapshot(raft.snapshot().await.unwrap().last).await.unwrap();
    servers["n1"].delay(Operation::Apply, 2 * SECOND);
    let restore = async {
        sleep_secs(1).await;
        raft.restore(meta, backup).await.unwrap();
    };
    tokio::join!(ledger.set_tags(raft, "n1", [("rack", "a")]), restore).0.unwrap();
    raft.barrier().await.unwrap();
    let known = RaftApplication::new(raft, SECOND).ledger(ledger.clone()).known_servers().await.unwrap();
    assert_eq!(known[0].meta["rack"], "a");
}

#[tokio::test(start_paused = true)]
async fn only_the_ledger_is_loaded_without_restore_on_start() {
    let config = raft::Config { restore_on_start: false, ..raft::Config::default() };
    let mut service = Service { config, ..Service::default() }.with_voters(1).await;
    let (leader, autopilot) = service.leader().await;
    leader.raft.propose("in the snapshot").await.unwrap();
    autopilot.cordon("n9", "").await.unwrap();
    leader.supervisor.stop().await;
    leader.raft.snapshot().await.unwrap();

    service.restart(&["n1"]).await;
    let (leader, autopilot) = service.leader().await;
    assert!(autopilot.overrides().await.unwrap().cordoned.contains_key(&id("n9")));
    assert_eq!(*leader.note.0.lock(), b"");
}

#[test]
fn state_that_begins_like_a_header_is_restored() {
    let note = Note::default();
    let (mut machine, _) = LedgerStateMachine::new(note.clone());
    let header = machine.snapshot_header().unwrap();
    for text in ["APLEDGR", "APLEDGR1", "APLEDGR1 is the first word of this note, and not its last"] {
        // Written without the wrapper.
        machine.restore(&mut text.as_bytes()).unwrap();
        let mut state = text.as_bytes().to_vec();
        // The second state is the first snapshot, with its header.
        for _ in 0..2 {
            let mut snapshot = Vec::new();
            machine.snapshot()(&mut snapshot).unwrap();
            machine.restore(&mut snapshot.as_slice()).unwrap();
            assert_eq!(*note.0.lock(), state);

            let mut rest = snapshot.as_slice();
            let replaced = header.replace(&mut rest).unwrap();
            assert_eq!([&replaced, rest].concat(), snapshot);
            note.0.lock().clone_from(&snapshot);
            state = snapshot;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn settings_reports_and_tags_change_at_run_time() {
    let servers = Servers::start(3, 1).await;
    let (raft, ledger) = (&servers["n1"].raft, &servers["n1"].ledger);
    let (config, config_receiver) = tokio::sync::watch::channel(Config::default());
    let (reports, reports_receiver) = tokio::sync::watch::channel(BTreeMap::new());
    let application = RaftApplication::new(raft, SECOND)
        .config_from(move || config_receiver.borrow().clone())
        .reports_from(move || reports_receiver.borrow().clone())
        .promoter_from(|| Arc::new(StablePromoter.restrict("spot", |it| it.meta["class"] != "spot")))
        .tags(|_| [("class", "reserved")]);
    servers["n1"].supervise(application.ledger(ledger.clone()));
    let autopilot = servers.wait_for("the cluster is healthy", |state| state.healthy).await;

    config.send_modify(|config| config.server_stabilization_time = SECOND);
    servers.wait_for("the setting applies", |state| state.server_stabilization_time == SECOND).await;

    let refused = ledger.set_tags(raft, "n4", [("class", "x".repeat(5000))]).await;
    assert!(matches!(refused, Err(SetTagsError::TooLarge { bytes: 5007 })), "{refused:?}");
    ledger.set_tags(raft, "n4", [("class", "spot")]).await.unwrap();
    autopilot.add_server("n4", address("n4")).await.unwrap();
    sleep_secs(5).await;
    assert_eq!(autopilot.state().voters.len(), 3);
    ledger.set_tags(raft, "n4", BTreeMap::<String, String>::new()).await.unwrap();
    wait_until("n4 votes", async || autopilot.state().voters.len() == 4).await;

    reports.send_replace([(id("n3"), MemberReport::not_ready("hung"))].into());
    servers.wait_for("n3 is unhealthy", |state| !state.servers[&id("n3")].health.healthy).await;
}

#[tokio::test(start_paused = true)]
async fn rolling_restarts_leave_actions_in_the_audit_log() {
    let (cluster, _, builder) = fakes(3, 2);
    let mut autopilot = builder.start(TERM).await;
    autopilot.cordon("n5", "").await.unwrap();
    autopilot.drain("n5", "").await.unwrap();
    for _ in 0..AuditEntry::KEPT_MAX / 2 {
        autopilot.drain("n4", "").await.unwrap();
        assert!(autopilot.safe_to_stop("n4").await.unwrap().safe);
        autopilot.undrain("n4").await.unwrap();
        autopilot = fail_over(&cluster, &builder, &autopilot).await;
    }
    let audit = autopilot.inherited_audit();
    let entries: Vec<_> = audit.iter().map(|it| (it.kind.as_str(), it.server.as_str())).collect();
    assert_eq!(entries.len(), AuditEntry::KEPT_MAX);
    assert_eq!(entries[..2], [("cordoned", "n5"), ("draining", "n5")]);
    assert_eq!(entries.last(), Some(&("undrained", "n4")));
}

#[tokio::test(start_paused = true)]
async fn records_in_the_log_can_be_told_from_commands() {
    let service = Service::default().with_voters(1).await;
    let (Member { raft, .. }, autopilot) = service.leader().await;
    autopilot.cordon("n9", "").await.unwrap();
    let last = raft.propose("note").await.unwrap().id.index;
    let [record, command] =
        [raft.entry(raft::LogIndex(last.0 - 1)).await.unwrap(), raft.entry(last).await.unwrap()];
    assert_eq!([&record, &command].map(ReplicatedLedger::is_record), [true, false], "{record:?}");
}

/// The guarantee covers round trips of up to 300 ms and syncs of up to 1.5 s.
#[tokio::test(start_paused = true)]
async fn standby_stays_stable_through_a_slow_election() {
    for (one_way, sync) in [(100, 1), (150, 1), (0, 500), (0, 1_500), (150, 700), (150, 1_500)] {
        let servers = Servers::start(3, 1).await;
        servers["n1"].raft.add_nonvoter(id("n4"), address("n4").into(), None).await.unwrap();
        servers.network.inject_faults(1, one_way..=one_way, 0);
        let mut supervisors = Vec::new();
        for server in servers.by_id.values() {
            server.delay(Operation::Write, Duration::from_millis(sync));
            let application = RaftApplication::new(&server.raft, 5 * SECOND).ledger(server.ledger.clone());
            let builder = autopilot_for(server.raft.clone(), application).promoter(take(3));
            supervisors.push(supervise(server.raft.leadership(), builder));
        }
        sleep_secs(30).await;
        assert!(supervisors[0].current().is_some(), "n1 leads");
        servers["n1"].shutdown().await;
        let mut has_served_probation = true;
        wait_until("n4 votes", async || {
            let Some(autopilot) = supervisors[1..].iter().find_map(Supervisor::current) else { return false };
            let state = autopilot.state();
            let Some(standby) = state.server(&id("n4")) else { return false };
            if !standby.is_voter() {
                has_served_probation =
                    standby.stable_at >= state.first_state_at + state.server_stabilization_time;
            }
            standby.is_voter()
        })
        .await;
        assert!(!has_served_probation, "{one_way} ms each way, syncs of {sync} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_that_are_too_rare_for_the_health_check_are_a_finding() {
    let servers = Servers::start(1, 0).await;
    servers.supervise(|server| RaftApplication::new(&server.raft, 5 * SECOND).ledger(server.ledger.clone()));
    let autopilot = servers.wait_for("it is healthy", |state| state.healthy).await;
    for (millis, expected) in [(200, vec![]), (300, vec!["conflicting-settings"]), (50, vec![])] {
        let mut config = servers["n1"].raft.reloadable_config();
        (config.heartbeat_interval, config.election_timeout) = (Duration::from_millis(millis), SECOND);
        servers["n1"].raft.reload_config(config).await.unwrap();
        sleep_secs(2).await;
        assert_eq!(finding_codes(&autopilot), expected, "{millis} ms");
    }
}
