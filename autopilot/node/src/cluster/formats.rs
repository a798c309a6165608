//! Negotiates the format that the cluster uses.
//! A server stops at a command that it cannot decode. So an application uses a new format only once every member
//! supports it, and from then on no server without that support can join. For a typed state machine, the leader puts
//! the format into force with a log entry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use autopilot::health::MemberReport;
use autopilot_operator::internals::unix_ms;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::internals::Repairs;
use raft::{LogIndex, ProposeError, Raft, ServerId};
use tokio::time::Instant;

use crate::cluster::client::ClusterClient;
use crate::cluster::replica::Replica;
use crate::cluster::reports::builds;
use crate::cluster::reports::fetch::{fetch, fetch_all};
use crate::cluster::reports::outdated::{OUTDATED, is_outdated};
use crate::cluster::reports::report::Report;
use crate::machine::control::{ControlCommand, notes};
use crate::machine::entries::INITIAL_STATE;
use crate::machine::format_change::FormatChange;
use crate::machine::migration::{Attempt, Stage};
use crate::system::tasks::spawn_blocking;

/// How long the first commands of a cluster wait for an initial voter that does not respond.
const INITIAL_VOTERS_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The pauses between attempts at a snapshot that fails double, within these limits.
const COMPACTION_PAUSE_MIN: Duration = Duration::from_secs(5);
const COMPACTION_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The other members by name, each with its report if it responds.
type Reports = Vec<(String, Option<MemberReport>)>;

/// Returns the name and id of every other member.
fn others(cluster: &ClusterClient) -> Vec<(String, ServerId)> {
    let configuration = cluster.raft.configuration().configuration;
    let ids = configuration.all_servers().map(|server| server.id.clone()).filter(|id| *id != cluster.id);
    ids.map(|id| (cluster.name(&id), id)).collect()
}

async fn fetch_reports(cluster: &ClusterClient, members: Vec<(String, ServerId)>) -> Reports {
    join_all(members.into_iter().map(async |(name, id)| (name, fetch_report(cluster, &id).await))).await
}

async fn fetch_report(cluster: &ClusterClient, id: &ServerId) -> Option<MemberReport> {
    fetch(cluster, id).await.map(|report| report.member)
}

async fn fetch_all_reports(cluster: &ClusterClient) -> Reports {
    fetch_reports(cluster, others(cluster)).await
}

fn last_reports(cluster: &ClusterClient) -> Reports {
    let report = |id| cluster.reports.get(&id).map(|report| report.member.clone());
    others(cluster).into_iter().map(|(name, id)| (name, report(id))).collect()
}

/// Tells the operator what to do about each member whose report is missing or does not satisfy `suffices`.
fn upgrade_hint(reports: &Reports, suffices: impl Fn(&MemberReport) -> bool) -> Option<String> {
    let hints = reports.iter().filter_map(|(name, status)| match status {
        Some(status) if suffices(status) => None,
        Some(_) => Some(format!("upgrade {name}")),
        None => Some(format!("start or remove {name}, whose version is unknown")),
    });
    Some(hints.collect::<Vec<_>>().join("; ")).filter(|hints| !hints.is_empty())
}

/// Returns why this format cannot be used yet, as a hint for the operator;
/// `None` if every other member supports it.
pub(crate) async fn incompatibility(replica: &Replica, format: u32) -> Option<String> {
    if format == 0 {
        return None;
    }
    let unconfirmed =
        others(&replica.cluster).into_iter().filter(|(_, id)| advertised(&replica.cluster, id) < format);
    upgrade_hint(&fetch_reports(&replica.cluster, unconfirmed.collect()).await, |status| {
        status.format >= format
    })
}

/// The format that a member advertised when gossip last saw it, even in an earlier run of this server; 0 if unknown.
fn advertised(cluster: &ClusterClient, id: &ServerId) -> u32 {
    cluster.members.known_peer(id.as_str()).and_then(|peer| peer.format).unwrap_or(0)
}

/// The highest format that every member is known to support, without asking any.
pub(crate) fn highest_advertised(replica: &Replica) -> u32 {
    others(&replica.cluster)
        .iter()
        .map(|(_, id)| advertised(&replica.cluster, id))
        .fold(replica.application.format, u32::min)
}

/// Like [`incompatibility`], for a snapshot of a typed state that holds this format.
pub(crate) async fn restore_incompatibility(replica: &Replica, format: u32) -> Option<String> {
    if format > replica.application.format {
        return Some(format!("upgrade every server to a version with format {format}"));
    }
    if replica.control.state().format >= Some(format) {
        return None;
    }
    // A member that does not respond counts with the format that it last advertised.
    let cluster = &replica.cluster;
    let members = others(&replica.cluster);
    let reports = fetch_reports(cluster, members.clone()).await.into_iter().zip(members);
    let reports =
        reports.filter(|((_, report), (_, id))| report.is_some() || advertised(cluster, id) < format.max(1));
    upgrade_hint(&reports.map(|(report, _)| report).collect(), |status| status.format >= format)
}

/// Returns why a server cannot join, if it is not known to read this cluster's data.
pub(crate) async fn refusal(replica: &Replica, id: &ServerId) -> Option<String> {
    if is_outdated(&replica.cluster, id).await == Some(true) {
        return Some(format!("it {OUTDATED}"));
    }
    let format = replica.control.store.format_in_use();
    if format == 0 && replica.control.state().format.is_none() {
        return None;
    }
    match fetch(&replica.cluster, id).await {
        Some(Report { member, scripts, .. }) if member.format >= format => {
            scripts?.check(&replica.control.state().scripts).err()
        }
        Some(_) => Some("its version cannot read this cluster's data; upgrade it".to_owned()),
        None => Some("its version is unknown, because its HTTP port does not respond".to_owned()),
    }
}

/// Returns why a member's build would refuse data on which these scripts ran.
pub(crate) async fn script_mismatch(
    Replica { application, cluster, .. }: &Replica,
    ran: &[u32],
) -> Option<String> {
    if ran.is_empty() {
        return None;
    }
    let mismatch =
        |it: Report| Some(format!("on {}, {}", cluster.name(&it.id), it.scripts?.check(ran).err()?));
    application.scripts.check(ran).err().or(fetch_all(cluster).await.into_iter().flatten().find_map(mismatch))
}

/// Compacts the log past each change of format, and a database's past each change of build, so that no server applies the
/// earlier commands again. Runs until the server stops.
pub(crate) async fn compact_old_entries(replica: Arc<Replica>) {
    let Replica { application, raft, progress, .. } = &*replica;
    let is_due = || {
        let metrics = raft.current_metrics();
        let replayed = metrics.snapshot_index.max(metrics.checkpoint_index).0 + 1..=metrics.applied_index.0;
        replayed.contains(&progress.format_index.load(Ordering::Acquire))
            || (application.is_durable && replayed.contains(&progress.runs.last_foreign().0))
    };
    let mut pause = COMPACTION_PAUSE_MIN;
    while application.is_typed() {
        if is_due() {
            if Repairs(raft).compact_to_checkpoint().await.is_err() {
                snapshot_and_compact(raft).await;
            }
            tokio::time::sleep(pause).await;
            pause = COMPACTION_PAUSE_MAX.min(pause * 2);
        } else {
            pause = COMPACTION_PAUSE_MIN;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Proposes the entry that puts a format in force, in a form that all members can read.
async fn raise(
    Replica { application, cluster, control, progress, .. }: &Replica,
    format: u32,
) -> Result<(), String> {
    let mut entry = ControlCommand::RaiseFormat(format).encode();
    if format > 0 && (application.is_durable || progress.is_initialized.load(Ordering::Acquire)) {
        let reports = join_all(others(cluster).iter().map(|(_, id)| fetch(cluster, id))).await;
        let reports = reports.into_iter().map(|report| report.filter(|it| it.member.format >= format));
        let reports: Vec<_> =
            reports.collect::<Option<_>>().ok_or("a member has stopped, or was rolled back")?;
        if reports.iter().all(|report| report.scripts.is_some()) {
            let builds =
                reports.iter().filter_map(|it| it.member.build).chain([application.build_id]).collect();
            let scripts = application.scripts.record(format);
            let revision = reports.iter().map(|it| it.revision).fold(application.revision, u32::min);
            entry = FormatChange { format, unix_ms: Some(unix_ms()), builds, scripts, revision }.encode();
        }
    }
    control.propose_encoded(entry).await.map(drop).map_err(|error| error.to_string())
}

/// Stores the revision that all members support. The next round repeats a failure.
async fn record_revision(replica: &Replica) {
    if let Err(error) = notes::store_revision(&replica.control, builds::leader_meta(replica).revision).await {
        tracing::debug!(%error, "the revision is not stored yet");
    }
}

async fn snapshot_and_compact(raft: &Raft) {
    // A failed snapshot is reported elsewhere, and must not prevent a replacement from joining.
    let _ = raft.snapshot().await;
    raft.compact_log().await;
}

/// The highest format that all members are known to support.
fn common_format(replica: &Replica, reports: &Reports) -> u32 {
    let formats = reports.iter().map(|(_, report)| report.as_ref().map_or(0, |it| it.format));
    formats.fold(replica.application.format, u32::min)
}

/// Says which servers lack the highest format that any member supports. The leader may be one of them.
fn pending_warning(
    Replica { application, config, progress, .. }: &Replica,
    others: &Reports,
) -> Option<String> {
    let formats = others.iter().filter_map(|(_, report)| Some(report.as_ref()?.format));
    let (highest, in_force) = (formats.fold(application.format, u32::max), progress.format());
    if highest <= in_force {
        return None;
    }
    let own = (application.format < highest).then(|| format!("upgrade {}", config.node_name));
    let others = upgrade_hint(others, |status| status.format >= highest);
    let hint = own.into_iter().chain(others).reduce(|own, others| format!("{own}; {others}"))?;
    Some(format!("format {in_force} stays in force until every server supports format {highest}: {hint}"))
}

/// Returns why a migration could fail on some member, or have another result there.
async fn migration_obstacle(Replica { application, budget, cluster, .. }: &Replica) -> Option<String> {
    let budget = Arc::clone(budget);
    // It may write every table again, first to a journal.
    let needed = 2 * spawn_blocking(move || budget.database_bytes()).await.unwrap_or(0);
    let own = application.migrations_id.unwrap_or(application.build_id);
    fetch_all(cluster).await.into_iter().find_map(|report| {
        let Some(report) = report else { return Some("a member does not respond".to_owned()) };
        let name = cluster.name(&report.id);
        if report.migrations_id.or(report.member.build) != Some(own) {
            return Some(format!(
                "{name} may have another migration than the leader; run one build on all servers"
            ));
        }
        report.shortage(&name, needed)
    })
}

/// The leader's work for a typed state: it stores the initial state, and puts new formats in force.
pub(crate) struct Formats {
    replica: Arc<Replica>,
    /// The first log entry of a typed state.
    initial_state: Option<Bytes>,
    /// Whether this leader has tried to replicate the initial state.
    pub(crate) initial_state_proposed: AtomicBool,
    /// The generation of each new server for which this leader has compacted its log.
    compacted_for: Mutex<BTreeMap<ServerId, u64>>,
    /// Which members do not support the newest format.
    pending_warning: Mutex<Option<String>>,
    /// A format that all support, and what its migration waits for.
    migration_obstacle: Mutex<Option<(u32, String)>>,
}

impl Formats {
    pub(crate) fn new(replica: Arc<Replica>, initial_state: Option<Bytes>) -> Self {
        Self {
            replica,
            initial_state,
            initial_state_proposed: AtomicBool::new(false),
            compacted_for: Mutex::default(),
            pending_warning: Mutex::default(),
            migration_obstacle: Mutex::default(),
        }
    }

    /// Call this when leadership changes.
    pub(crate) fn reset(&self) {
        self.replica.cluster.reports.all_same_build.store(false, Ordering::Release);
        self.initial_state_proposed.store(false, Ordering::Release);
        self.compacted_for.lock().clear();
        *self.pending_warning.lock() = None;
        *self.migration_obstacle.lock() = None;
    }

    /// Snapshots and compacts the log before a server joins, unless its build wrote all of it. That server then starts from the
    /// snapshot, and does not replay old commands with its own, possibly different, code.
    pub(crate) async fn compact_log_for(&self, id: &ServerId) {
        let replica = &*self.replica;
        let application = &replica.application;
        let members = &replica.cluster.members;
        let Some(member) = members.member(id.as_str()).filter(|_| application.is_typed()) else { return };
        // Try once per generation: a server that cannot be added must not cause a snapshot at each attempt.
        let is_first_attempt = {
            let mut compacted_for = self.compacted_for.lock();
            compacted_for.retain(|id, _| members.member(id.as_str()).is_some());
            compacted_for.insert(id.clone(), member.generation()) != Some(member.generation())
        };
        // The entries from before this server's start may be of any build.
        let is_own_log = replica.raft.current_metrics().start_index == LogIndex::ZERO
            && !replica.progress.has_other_build.load(Ordering::Acquire);
        if is_first_attempt
            && (!is_own_log
                || fetch_report(&replica.cluster, id).await.and_then(|it| it.build)
                    != Some(application.build_id))
        {
            snapshot_and_compact(&replica.raft).await;
        }
    }

    /// Stores the initial state of a new cluster, and raises the format as far as all members support it.
    pub(crate) async fn advance(&self) {
        let replica = &*self.replica;
        let Replica { application, progress, .. } = replica;
        if !application.is_typed() {
            return;
        }
        if !self.initial_state_proposed.load(Ordering::Acquire) {
            match self.initialize().await {
                Ok(is_done) => self.initial_state_proposed.store(is_done, Ordering::Release),
                Err(error) => return tracing::debug!(%error, "the initial state is not stored yet"),
            }
        }
        let is_higher = |format: &u32| *format > progress.format();
        let known = last_reports(&replica.cluster);
        if application.is_durable {
            record_revision(replica).await;
        }
        *self.pending_warning.lock() = pending_warning(replica, &known);
        // A member may have been rolled back since its last report.
        if is_higher(&common_format(replica, &known))
            && let format = common_format(replica, &fetch_all_reports(&replica.cluster).await)
            && is_higher(&format)
            && self.may_migrate(format).await
            && raise(replica, format).await.is_ok()
            && !is_higher(&format)
        {
            tracing::info!("format {format} is in force");
        }
    }

    /// The members' latest attempts at migrations that are still due.
    fn attempts(&self) -> impl Iterator<Item = Attempt> {
        let Replica { cluster, progress, .. } = &*self.replica;
        let others = cluster.reports.select(|it| it.migration.clone().filter(|_| it.id != cluster.id));
        others.into_iter().chain(progress.migrations.latest()).filter(|it| it.format > progress.format())
    }

    /// Whether a trial of the migration to this format has passed, and all members can follow. Runs a trial here, unless
    /// a member has a recent result.
    async fn may_migrate(&self, format: u32) -> bool {
        let Replica { application, progress, control, .. } = &*self.replica;
        if !application.is_durable {
            return true;
        }
        let attempts: Vec<_> = self.attempts().filter(|it| it.format == format).collect();
        let obstacle = match attempts.iter().any(|it| it.changes_data) {
            true => migration_obstacle(&self.replica).await,
            false => None,
        };
        *self.migration_obstacle.lock() = obstacle.clone().map(|text| (format, text));
        let stage = attempts.iter().map(|it| it.stage).max();
        if obstacle.is_none() && stage <= Some(Stage::Expired) {
            *progress.migrations.requested_trial.lock() = Some(format);
            // The next round finds the result, or tries again.
            let _ = control.propose(&ControlCommand::RaiseFormat(progress.format())).await;
        }
        obstacle.is_none() && stage == Some(Stage::Passed)
    }

    /// Why the cluster has not switched to the newest format yet.
    pub(crate) fn pending(&self) -> Option<String> {
        let obstacle =
            self.migration_obstacle.lock().clone().filter(|it| it.0 > self.replica.progress.format());
        let obstacle =
            obstacle.map(|(format, text)| format!("the migration to format {format} waits: {text}"));
        self.pending_warning.lock().clone().or(obstacle)
    }

    /// Why the data keeps a new format from coming into force.
    pub(crate) fn rejection(&self) -> Option<String> {
        let Attempt { format, rejection, .. } = self.attempts().max_by_key(|attempt| attempt.stage)?;
        Some(format!(
            "format {} stays in force, because the migration to format {format} was rejected: {}; nothing was changed, \
             and it is tried again",
            self.replica.progress.format(),
            rejection?
        ))
    }

    /// Whether this is a new cluster whose database has not had its first migration, and so has no tables.
    pub(crate) fn awaits_first_migration(&self) -> bool {
        let Replica { application, progress, control, .. } = &*self.replica;
        application.is_durable
            && application.format > 0
            && progress.format() == 0
            && !progress.is_initialized.load(Ordering::Acquire)
            // A leader with a byte-level state machine stores the configuration, but never a format.
            && (progress.has_format_entry.load(Ordering::Acquire) || control.state().autopilot.is_none())
    }

    /// Replicates the first format and the application's initial state, unless the cluster already has a state. Returns
    /// false while the initial state waits for the first migration: its absence tells every server that there are no tables.
    async fn initialize(&self) -> Result<bool, String> {
        let replica = &*self.replica;
        let is_initialized = || replica.progress.is_initialized.load(Ordering::Acquire);
        if !is_initialized() {
            // An earlier leader's entries may not be applied yet.
            replica.raft.barrier().await.map_err(|error| error.to_string())?;
        }
        let Some(initial) = self.initial_state.clone().filter(|_| !is_initialized()) else { return Ok(true) };
        // Further attempts at the first migration begin with a trial, like those at any other.
        let was_tried =
            replica.application.is_durable && replica.progress.has_format_entry.load(Ordering::Acquire);
        let deadline = Instant::now() + INITIAL_VOTERS_TIMEOUT;
        let mut reports = fetch_all_reports(&replica.cluster).await;
        while !was_tried && reports.iter().any(|(_, status)| status.is_none()) && Instant::now() < deadline {
            tokio::time::sleep(RETRY_INTERVAL).await;
            reports = fetch_all_reports(&replica.cluster).await;
        }
        let format = common_format(replica, &reports);
        if !was_tried {
            raise(replica, format).await?;
        }
        // A member may need format 0. One that does not respond is waited for only if the tables come from scripts.
        let has_scripts = !replica.application.scripts.record(1).is_empty();
        let expects_migration =
            reports.iter().all(|(_, it)| it.as_ref().map_or(has_scripts, |it| it.format > 0));
        if expects_migration && self.awaits_first_migration() {
            return Ok(false);
        }
        match replica.raft.propose_with(initial, Bytes::from_static(INITIAL_STATE)).await {
            Ok(_) => {}
            Err(ProposeError::TooLarge { .. }) => snapshot_and_compact(&replica.raft).await,
            Err(error) => return Err(error.to_string()),
        }
        Ok(true)
    }
}
