//! Calls the `Raft` and `Autopilot` handles as released programs do, to pin the argument and result types. This code is
//! only compiled, and must keep the released names.
#![allow(dead_code, reason = "only compiled, never run")]

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use autopilot::core::{Record, ReplayedRound};
use autopilot::ledger::Ledger;
use autopilot::membership::{AddServerOutcome, Tombstone};
use autopilot::overrides::Actor;
use autopilot::plan::{ApplyReport, Explanation, Plan};
use autopilot::{
    Autopilot, Event, Hand, Instruction, Proposal, PruneReport, ServerHealth, State, Status, StopAnswer,
};
use bytes::Bytes;
use promoter_plugins::ReadReplicas;
use raft::core::{Peer, Role, SnapshotMeta};
use raft::recovery::{Recovery, read_peers_json, recover_cluster, recover_from_file};
use raft::sessions::{Session, SessionResponse, SessionStateMachine};
use raft::storage::{DataDirectory, FileLog, FileSnapshots, LogOptions};
use raft::transport::{SnapshotState, TcpOptions, TcpTransport};
use raft::{
    Applied, Clock, Configuration, ConfigurationChange, ConfigurationState, EntryId, Executor, Incarnation,
    Leadership, LeaseRead, LogIndex, Metrics, Observation, Proposed, Raft, ReloadableConfig, Server,
    ServerAddress, ServerId, StateMachine, Stats, Term, Time, compat,
};

type TestResult = Result<(), Box<dyn Error + Send + Sync>>;

async fn build_server(path: &Path, mut machine: impl StateMachine + Clone) -> TestResult {
    let mut directory: DataDirectory = DataDirectory::open(path)?;
    let id: Option<ServerId> = directory.server_id();
    let id = id.unwrap_or_else(|| "n1".into());
    directory.bind_id(&id)?;
    let mut options = LogOptions::default();
    options.segment_bytes = 1 << 20;
    let _: Option<Recovery> = recover_from_file(&mut directory, &id, options, 2, &mut machine)?;
    let mut log: FileLog = directory.log(options)?;
    let snapshots: FileSnapshots = directory.snapshots(2)?;
    let members: Configuration = read_peers_json(path.join("peers.json"))?;
    let _: Recovery = recover_cluster(&mut log, &snapshots, &mut machine, &members)?;
    let transport: TcpTransport = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await?;
    let executor = Executor::threads().with_clock(Clock::system());
    let builder = Raft::builder(id, SessionStateMachine::new(machine)).log_store(log).snapshots(snapshots);
    let _: Raft = builder.transport(transport).executor(executor).seed(1).start().await?;
    Ok(())
}

async fn write_and_read(raft: &Raft) -> TestResult {
    let Applied { id, response }: Applied = raft.propose("command").await?;
    let _: (EntryId, Bytes) = (id, response);
    let _: Applied = raft.propose_with(vec![1], Bytes::from_static(b"extension")).await?;
    let proposed: Proposed = raft.submit(Bytes::new()).await?;
    let _: (EntryId, Applied) = (proposed.id, proposed.applied().await?);
    let _: EntryId = raft.barrier().await?;
    let _: LogIndex = raft.linearizable_read().await?;
    let read: LeaseRead = raft.lease_read().await?;
    let _: (LogIndex, bool, bool) = (read.index, read.is_valid(), read.is_by_lease());
    raft.verify_leader().await?;
    let mut session: Session = Session::open(raft).await?;
    let _: SessionResponse = session.request("command").send(raft).await?;
    let meta: SnapshotMeta = raft.snapshot().await?;
    let (meta, state): (SnapshotMeta, SnapshotState) = raft.open_snapshot(meta.last).await?;
    let _: EntryId = raft.restore(meta, state).await?;
    Ok(())
}

async fn change_members(raft: &Raft, id: ServerId, address: ServerAddress) -> TestResult {
    let voters = vec![Server::voter(id.clone(), address.clone()), Server::nonvoter("n2", "127.0.0.1:2")];
    raft.bootstrap(Configuration::new(voters)).await?;
    let ConfigurationState { configuration, index, committed: _ } = raft.configuration();
    let mut latest: LogIndex = raft.add_voter(id.clone(), address.clone(), Some(index)).await?;
    latest = latest.max(raft.add_voter_unchecked(id.clone(), address.clone(), None).await?);
    latest = latest.max(raft.add_nonvoter(id.clone(), address.clone(), None).await?);
    latest = latest.max(raft.demote_voter(id.clone(), None).await?);
    latest = latest.max(raft.remove_server(id.clone(), None).await?);
    let changes = vec![ConfigurationChange::RemoveServer { id: id.clone() }];
    latest = latest.max(raft.change_membership(changes.clone(), None).await?);
    latest = latest.max(raft.change_membership_unchecked(changes.clone(), None).await?);
    let _: LogIndex = latest.max(compat::add_peer(raft, address.clone()).await?);
    let _: LogIndex = compat::remove_peer(raft, &address).await?;
    let _: LogIndex = compat::set_peers(raft, &[address]).await?;
    raft.transfer_leadership(Some(id.clone())).await?;

    configuration.validate()?;
    let next: Configuration = configuration.apply_all(&changes)?.apply(&changes[0])?;
    let _: (usize, usize, bool, bool) =
        (next.quorum(), next.voters_count(), next.is_voter(&id), next.is_joint());
    let _: (&[Server], &[Server], u64) = (next.servers(), next.outgoing(), next.epoch());
    let joint = Configuration::joint(next.servers().to_vec(), next.outgoing().to_vec()).in_epoch(1);
    let _: (Configuration, Configuration) = (joint.settled(), joint.as_founders());
    let first_incarnation: Option<Incarnation> = joint.server(&id).map(|server| server.incarnation);
    assert!(first_incarnation.is_none_or(|incarnation| incarnation.is_founder()));
    Ok(())
}

async fn observe(raft: &Raft) -> TestResult {
    let _: (&ServerId, &ServerAddress, bool) = (raft.id(), raft.address(), raft.has_state());
    let metrics: Arc<Metrics> = raft.metrics().borrow_and_update().clone();
    let _: (Role, Term, &Option<Peer>, bool) = (metrics.role, metrics.term, &metrics.leader, metrics.ready);
    let since_contact: Option<Duration> = metrics.last_leader_contact.map(|at: Time| raft.now().since(at));
    let stats: Stats = raft.stats();
    let _: (BTreeMap<&'static str, String>, Option<Duration>) = (stats.to_map(), since_contact);
    let _: Option<Leadership> = raft.leadership().next().await;
    let mut observer = raft.observe(|observation| matches!(observation, Observation::Leader { .. }));
    let _: (Option<Observation>, u64) = (observer.next().await, observer.dropped());
    raft.reload_config(ReloadableConfig { trailing_logs: 1, ..raft.reloadable_config() }).await?;
    raft.shutdown().await;
    Ok(())
}

async fn operate(handle: &Autopilot) -> TestResult {
    let state: Arc<State> = handle.state();
    let (_, _): (Arc<Plan>, Arc<Hand>) = (handle.last_plan(), handle.hand());
    let _: (Status, Term, Time, bool) =
        (handle.status(), handle.term(), handle.now(), handle.is_reconciliation_enabled());
    let _: (Option<ServerHealth>, Option<Explanation>) =
        (handle.server_health(&"n1".into()), handle.explain(&"n1".into()));
    handle.disable_reconciliation();
    handle.enable_reconciliation();
    let _: Event = handle.events().recv().await?;
    let _: AddServerOutcome = handle.add_server("n4", "127.0.0.1:4").await?;
    let _: LogIndex = handle.remove_server("n4").await?;
    let _: ServerId = handle.transfer_leadership(None).await?;
    let _: PruneReport = handle.remove_dead_servers().await?;
    let _: (Arc<State>, usize) = (handle.compute_state().await?, handle.voters_count().await?);
    let proposal: Proposal = handle.plan().await?;
    let _: ApplyReport = handle.apply(proposal).await?;
    let records: Vec<Arc<Record>> = handle.records().await?;
    let _: Vec<ReplayedRound> = autopilot::core::replay(records, Clone::clone, &ReadReplicas::default());
    let (_, _): (Vec<Arc<Event>>, Vec<Tombstone>) = (handle.audit().await?, handle.tombstones().await?);
    let _: Ledger = Ledger::decode(&handle.ledger().await?.encode())?;

    let handle = handle.acting_as(Actor::named("the operator"));
    handle.cordon("n1", "why").await?;
    handle.uncordon("n1").await?;
    handle.drain("n1", "why").await?;
    handle.undrain("n1").await?;
    handle.pause(Duration::from_secs(1), "why").await?;
    handle.resume().await?;
    let _: Arc<Hand> = handle.order(Instruction::Unschedule { server: None }).await?;
    let _: StopAnswer = handle.safe_to_stop(state.voters[0].clone()).await?;
    handle.stop().await;
    Ok(())
}
