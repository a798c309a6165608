//! Drives the repair core: feeds it what this server observes, and performs its effects.

use std::sync::Arc;
use std::time::Duration;

use autopilot::Supervisor;
use autopilot::overrides::Actor;
use autopilot_operator::internals::unix_ms;
use futures_util::FutureExt;
use raft::internals::Repairs;
use raft::internals::repair::{Change, Effect, Failure, MemberCondition, Record, Repair, Verdict, View};
use raft::{EntryId, Role, ServerId};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::events::{self, Events};
use super::handle::{Inbox, Repairer, Request};
use super::verify::Verifier;
use super::{rebuild, record};
use crate::cluster::client::ClusterClient;
use crate::cluster::replica::Replica;
use crate::system::files;
use crate::system::ticks;

const TICK: Duration = Duration::from_millis(250);

/// The result of work that runs beside the task.
enum Done {
    Verified(bool),
    /// On success, the description for the audit log.
    Rebuilt(Result<String, Failure>),
}

struct Task {
    replica: Arc<Replica>,
    verifier: Arc<Verifier>,
    events: Events,
    supervisor: Arc<Supervisor>,
    work: JoinSet<Option<Done>>,
    /// Says where the diverged state is kept. It is saved once per quarantine.
    evidence: Arc<OnceCell<String>>,
}

/// Runs until the server stops.
pub(crate) async fn run(
    replica: Arc<Replica>,
    verifier: Arc<Verifier>,
    events: Events,
    supervisor: Arc<Supervisor>,
    mut inbox: Inbox,
) {
    let mut task =
        Task { replica, verifier, events, supervisor, work: JoinSet::new(), evidence: Arc::default() };
    let mut repair = inbox.published.borrow().clone();
    loop {
        let (request, done) = tokio::select! {
            () = ticks::next(TICK) => (None, None),
            Some(request) = inbox.requests.recv() => (Some(request), None),
            Some(done) = task.work.join_next() => (None, done.ok().flatten()),
        };
        let mut effects = observe(&task.replica, &mut repair);
        match done {
            Some(Done::Verified(succeeded)) => repair.verified(succeeded),
            Some(Done::Rebuilt(result)) => repair
                .rebuilt(result.map(|text| task.events.report(events::Repair::Rebuilt, &text)), &mut effects),
            None => {}
        }
        let response =
            request.map(|(request, reply)| (task.accept(request, &mut repair, &mut effects), reply));
        effects.extend(observe(&task.replica, &mut repair));
        inbox.published.send_replace(repair.clone());
        for effect in effects {
            task.perform(effect).await;
        }
        if let Some((accepted, reply)) = response {
            let _ = reply.send(accepted);
        }
    }
}

/// Records the snapshot that a stopping server has taken, so that the next start does not take it for a copy.
pub(crate) async fn store_final_record(replica: &Replica, repairer: &Repairer) {
    let mut repair = repairer.state.borrow().clone();
    if let Some(Effect::Store(record)) = observe(replica, &mut repair).into_iter().next() {
        store(replica, record).await;
    }
}

fn observe(replica: &Replica, repair: &mut Repair) -> Vec<Effect> {
    let raft = &replica.raft;
    let ClusterClient { members, reports, .. } = &*replica.cluster;
    let is_blocked = replica.progress.blocked.lock().is_some();
    let condition = |id: &ServerId| {
        let process = members.member(id.as_str()).map_or(0, |member| member.generation());
        let mut condition = MemberCondition { process, ..MemberCondition::default() };
        if let Some(report) = reports.get(id) {
            condition.is_quarantined = report.is_quarantined;
            condition.is_copy = !report.is_independent;
            condition.is_unreadable = report.is_unreadable;
        }
        (id.clone(), condition)
    };
    let metrics = raft.current_metrics();
    let mut effects = Vec::new();
    let conditions = metrics.configuration.all_servers().map(|server| condition(&server.id));
    let others = metrics.configuration.all_servers().map(|it| it.id.clone()).filter(|id| id != raft.id());
    let view = View {
        now: raft.now(),
        unix_ms: unix_ms(),
        snapshot: EntryId { term: metrics.snapshot_term, index: metrics.snapshot_index },
        restored: metrics.restored_index,
        superseded: metrics
            .configuration
            .cluster()
            .zip(metrics.superseded_by)
            .filter(|(own, other)| other.generations_after(*own) >= Some(0)),
        digest_pause: replica.progress.pauses.digest.get(),
        digest_scan: replica.progress.pauses.digest_scan.get(),
        blocked: is_blocked.then(|| others.collect()),
        members: (metrics.role == Role::Leader).then(|| conditions.collect()),
    };
    repair.observe(view, &mut effects);
    effects
}

async fn store(replica: &Replica, record: Record) {
    let data_dir = replica.config.data_dir.clone();
    if let Err(error) = files::unblock(move || record::store(&data_dir, &record)).await {
        tracing::warn!(%error, "cannot store the repair state; after a restart, the next verification decides");
    }
}

impl Task {
    fn accept(&self, request: Request, repair: &mut Repair, effects: &mut Vec<Effect>) -> bool {
        let Request::Verdict(verdict) = request else {
            repair.recovered(effects);
            return true;
        };
        let digest = self.replica.raft.digest(verdict.index).now_or_never().and_then(Result::ok);
        let unreadable = self.replica.progress.unreadable.lock().as_ref().map(|_| Verdict::UNREADABLE);
        repair.judged(verdict, digest.or(unreadable), effects)
    }

    async fn perform(&mut self, effect: Effect) {
        let (replica, supervisor) = (Arc::clone(&self.replica), Arc::clone(&self.supervisor));
        match effect {
            Effect::Quarantine(quarantined) => {
                self.evidence = Arc::default();
                Repairs(&replica.raft).set_quarantined(quarantined).await;
                replica.progress.changed.notify_waiters();
            }
            Effect::Store(record) => store(&replica, record).await,
            Effect::Verify => {
                let verifier = Arc::clone(&self.verifier);
                self.work.spawn(async move { verifier.run_scheduled().await.map(Done::Verified) }.boxed());
            }
            // Autopilot would do this within two rounds, but until then no request is served.
            Effect::TransferLeadership => {
                self.work.spawn(
                    async move {
                        let autopilot = supervisor.current()?.acting_as(Actor::named("verification"));
                        let _ = autopilot.transfer_leadership(None).await;
                        None
                    }
                    .boxed(),
                );
            }
            Effect::Rebuild { source, patience } => {
                let evidence = Arc::clone(&self.evidence);
                self.work.spawn(async move {
                    Some(Done::Rebuilt(rebuild::run(&replica, &source, patience, &evidence).await))
                }.boxed());
            }
            Effect::Report(Change::Quarantined(verdict)) => {
                let names: Vec<String> = verdict.sources.iter().map(|id| replica.cluster.name(id)).collect();
                let problem = match &*replica.progress.unreadable.lock() {
                    Some(error) => format!("cannot be read ({error}), unlike"),
                    None => "differs from".to_owned(),
                };
                let text =
                    format!("its state at index {} {problem} that of {}", verdict.index, names.join(", "));
                self.events.report(events::Repair::Quarantined, &text);
            }
            Effect::Report(Change::Released(index)) => {
                let text = match replica.raft.current_metrics().restored_index == index {
                    true => format!("a restore has replaced its state at index {index}"),
                    false => format!("its state agrees with the majority at index {index}"),
                };
                self.events.report(events::Repair::Released, &text);
            }
            Effect::Report(Change::Stalled(obstacle)) => {
                tracing::error!("this server is quarantined: {obstacle}");
            }
        }
    }
}
