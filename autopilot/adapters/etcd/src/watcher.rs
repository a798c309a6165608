//! Follows etcd's leader and lock. It starts a new run of autopilot for each term, and whenever it acquires or loses
//! the lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot::config::Intervals;
use autopilot::plan::{Action, DryRunPlan, Plan};
use autopilot::{Autopilot, ClusterError, Config, Event, Finding, Reason, State, Term};
use tokio::sync::{mpsc, watch};

use crate::advice;
use crate::application::{Application, LEDGER_KEY};
use crate::cluster::{EtcdCluster, ZONE};
use crate::lock::{Holder, Lock};
use crate::member_metrics::Database;
use crate::notes;
use crate::policy::{Policy, has_name_or_id};
use crate::status::ClusterStatus;
use crate::versions::Note;
use crate::wire::Number;

/// The settings of a [`Watcher`]. By default it only monitors.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// If set, the watcher makes changes while it holds the lock. Other watchers show this name as the holder.
    pub act_as: Option<String>,
    /// The autopilot configuration. The defaults apply, except that a member is removed only after it has been
    /// dead for five minutes.
    pub config: Config,
    /// Autopilot's intervals and timeouts.
    pub intervals: Intervals,
    /// The target number of voters. Further learners stay standbys until a voter has been dead for long enough.
    pub voters: Option<usize>,
    /// How many members there should be, including learners. Without it, a removed member is missing until another has
    /// joined, even if the cluster was meant to shrink.
    pub wanted_servers: Option<usize>,
    /// Names or ids of the preferred leaders, if any.
    pub leaders: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        let mut config = Config::default();
        config.removal.voter_after = Some(Duration::from_secs(300));
        config.removal.nonvoter_after = config.removal.voter_after;
        Self {
            act_as: None,
            config,
            intervals: Intervals::default(),
            voters: None,
            wanted_servers: None,
            leaders: Vec::new(),
        }
    }
}

/// The mode of a watcher: read-only, active, or waiting for the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatcherMode {
    /// Read-only: the watcher writes nothing to etcd.
    Watching,
    /// The watcher holds the lock and makes changes.
    Acting,
    /// The watcher is configured to make changes, but cannot for this reason.
    Waiting(String),
}

/// The result of one poll.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// Whether this watcher is making changes.
    pub duty: WatcherMode,
    /// The members and their health.
    pub state: Arc<State>,
    /// The decisions of the last round, with their reasons.
    pub plan: Arc<Plan>,
    /// The steps that autopilot would take. If `None`, a note says why.
    pub proposal: Option<DryRunPlan>,
    /// Warnings and advice for the operator.
    pub notes: Vec<Note>,
    /// The [`Autopilot::findings`], except those that have a note with their code.
    pub findings: Vec<Finding>,
    /// The databases of the members that respond.
    pub databases: Vec<Database>,
}

/// A watcher runs autopilot beside an etcd cluster, and is unrelated to etcd's watch API. Of several watchers, only the
/// holder of a lock in etcd makes changes.
///
/// Call [`Watcher::poll`] in a loop, and [`Watcher::stop`] at the end.
#[derive(Debug)]
pub struct Watcher {
    cluster: Arc<EtcdCluster>,
    settings: Settings,
    /// The current autopilot instance, and the etcd lease of the lock if it makes changes.
    run: Option<(Autopilot, Option<Number>)>,
    events: (mpsc::Sender<Event>, mpsc::Receiver<Event>),
    /// Publishes the current instance.
    runs: watch::Sender<Option<Autopilot>>,
    /// The stored ledger at the last poll without the lock.
    ledger: Option<Vec<u8>>,
}

impl Watcher {
    /// The longest interval between two calls of [`Watcher::poll`] that safely keeps the lock.
    pub const PAUSE_MAX: Duration = Duration::from_secs(2);

    /// Creates a watcher. Nothing runs until the first [`Watcher::poll`].
    #[must_use]
    pub fn new(mut cluster: EtcdCluster, settings: Settings) -> Self {
        cluster.lock = settings.act_as.clone().map(Lock::new);
        cluster.read_only = cluster.lock.is_none();
        Self {
            cluster: Arc::new(cluster),
            settings,
            run: None,
            events: mpsc::channel(Autopilot::EVENTS_MAX),
            runs: watch::Sender::new(None),
            ledger: None,
        }
    }

    /// Follows the running autopilot, which is replaced in each term and when the lock holder changes. It stores
    /// overrides only while its reconciliation is enabled.
    #[must_use]
    pub fn runs(&self) -> watch::Receiver<Option<Autopilot>> {
        self.runs.subscribe()
    }

    /// Sets the zones of the members, by name or id. They determine the zone tolerance and the choice of a standby.
    pub fn set_zones(&self, zones: BTreeMap<String, String>) {
        *self.cluster.zones.lock() = zones;
    }

    /// Polls the cluster: follows the leader, renews or acquires the lock, and returns a report. Not cancel safe.
    ///
    /// # Errors
    /// If etcd's members cannot be listed. A retry is safe.
    pub async fn poll(&mut self) -> Result<Report, ClusterError> {
        let cluster_status = self.cluster.status().await?;
        let (mode, lease) = self.try_acquire_lock(&cluster_status).await;
        let databases = self.cluster.scrape(&cluster_status).await;
        if lease.is_none() && self.ledger_has_changed(&cluster_status).await {
            // Only a new run reads the overrides that the active watcher has stored.
            self.end_run().await;
        }
        let term = Term(cluster_status.source.raft_term.0);
        let autopilot = match &self.run {
            // Without a leader the term keeps changing, so do not restart for it.
            Some((run, run_lease))
                if *run_lease == lease && (run.term() == term || cluster_status.leader.is_err()) =>
            {
                run.clone()
            }
            _ => self.restart(term, lease).await,
        };
        let proposal = if cluster_status.leader.is_ok() { Some(autopilot.plan().await) } else { None };
        let state = autopilot.compute_state().await;
        let state = state.map_err(|error| ClusterError::Unavailable { reason: error.to_string() })?;
        let plan = autopilot.last_plan();
        let mut notes = [cluster_status.notes(), self.notes(&state, &plan)].concat();
        notes.extend(
            databases.iter().filter_map(|database| database.note(&state.server(&database.member)?.name)),
        );
        let proposal = proposal.transpose().unwrap_or_else(|error| {
            notes.push(Note { code: notes::NO_PLAN, text: format!("no plan is available: {error}") });
            None
        });
        let mut findings: Vec<_> =
            autopilot.findings().iter().filter_map(|finding| advice::adapt(finding, &state)).collect();
        findings.retain(|finding| notes.iter().all(|note| note.code != finding.code));
        Ok(Report { duty: mode, state, plan, proposal, notes, findings, databases })
    }

    /// Returns the events since the last call, oldest first: at most [`Autopilot::EVENTS_MAX`].
    pub fn events(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.events.1.try_recv().ok()).collect()
    }

    /// Stops autopilot and releases the lock, so that another watcher can take over immediately.
    pub async fn stop(&mut self) {
        self.end_run().await;
        if let Some(lock) = &self.cluster.lock
            && let Ok(cluster_status) = self.cluster.status().await
            && let Ok(leader) = &cluster_status.leader
        {
            lock.release(leader).await;
        }
    }

    /// While the lock holder is unknown, the current run continues. Each change checks the lock again.
    async fn try_acquire_lock(&self, cluster_status: &ClusterStatus) -> (WatcherMode, Option<Number>) {
        let Some(lock) = &self.cluster.lock else { return (WatcherMode::Watching, None) };
        let previous_lease = self.run.as_ref().and_then(|(_, lease)| *lease);
        let Ok(leader) = &cluster_status.leader else {
            return (WatcherMode::Waiting("there is no leader".to_owned()), previous_lease);
        };
        match lock.try_acquire(leader).await {
            Ok(Holder::Local { lease }) => (WatcherMode::Acting, Some(lease)),
            Ok(Holder::Other { name }) => (WatcherMode::Waiting(format!("{name} holds the lock")), None),
            Err(error) => {
                (WatcherMode::Waiting(format!("failed to acquire the lock: {error}")), previous_lease)
            }
        }
    }

    async fn ledger_has_changed(&mut self, cluster_status: &ClusterStatus) -> bool {
        let Ok(leader) = &cluster_status.leader else { return false };
        let Ok(stored) = leader.get(LEDGER_KEY).await else { return false };
        let stored = stored.map(|stored| stored.value());
        std::mem::replace(&mut self.ledger, stored) != self.ledger
    }

    async fn end_run(&mut self) {
        if let Some((run, _)) = self.run.take() {
            run.stop().await;
        }
    }

    /// A new run loads the ledger, so changes made by another watcher count toward the rate limits.
    async fn restart(&mut self, term: Term, lease: Option<Number>) -> Autopilot {
        self.end_run().await;
        let Settings { config, intervals, voters, wanted_servers, leaders, .. } = self.settings.clone();
        let cluster = Arc::clone(&self.cluster);
        let events = self.events.0.clone();
        let is_active = lease.is_some();
        let application = Application {
            cluster,
            config,
            wanted_servers,
            is_active,
            events,
            stored: None.into(),
            awaits_learner: false.into(),
        };
        let builder =
            Autopilot::builder(Arc::clone(&self.cluster), application).intervals(intervals).telemetry(false);
        let run = builder.promoter(Policy { voters, leaders }).reconciliation(is_active).start(term).await;
        self.run = Some((run.clone(), lease));
        self.runs.send_replace(Some(run.clone()));
        run
    }

    fn notes(&self, state: &State, plan: &Plan) -> Vec<Note> {
        let servers = || state.servers.values();
        let unknown_leaders =
            self.settings.leaders.iter().filter(|name| !servers().any(|server| has_name_or_id(server, name)));
        let mut notes: Vec<Note> = unknown_leaders
            .map(|name| Note {
                code: notes::UNKNOWN_MEMBER,
                text: format!("{name} is a preferred leader but not a member"),
            })
            .collect();
        if !self.cluster.zones.lock().is_empty() {
            let without_zone =
                servers().filter(|server| !server.name.is_empty() && !server.meta.contains_key(ZONE));
            notes.extend(
                without_zone.map(|server| Note {
                    code: notes::NO_ZONE,
                    text: format!("{} has no zone", server.name),
                }),
            );
        }
        if let Some(voters) = self.settings.voters.filter(|voters| state.voters.len() >= *voters)
            && servers().any(|server| !server.is_voter())
        {
            let text = format!(
                "{voters} voters are enough: learners stand by until a voter has been dead long enough"
            );
            notes.push(Note { code: notes::STANDBY, text });
        }
        let unreplaced =
            plan.decisions.iter().any(|decision| matches!(decision.reason, Reason::Floor { .. }));
        if unreplaced && servers().all(|server| server.is_voter()) {
            let text = "a dead voter stays until a learner replaces it; if etcd refuses to add one, \
                        run `etcdctl member remove` first";
            notes.push(Note { code: notes::NO_STANDBY, text: text.to_owned() });
        }
        let blocked_removals = plan.decisions.iter().filter(|decision| {
            decision.action == Action::Remove
                && matches!(decision.reason, Reason::Floor { .. } | Reason::MinQuorum { .. })
        });
        let advice =
            advice::shrink(state.voters.len(), state.healthy_voters_count(), blocked_removals.count());
        notes.extend(advice.map(|text| Note { code: notes::LOW_TOLERANCE, text }));
        notes
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        if let (Some((run, _)), Ok(runtime)) = (self.run.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { run.stop().await });
        }
    }
}
