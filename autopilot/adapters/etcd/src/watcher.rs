//! Runs autopilot beside etcd: one run for each term, and for each time that this watcher holds the lock.

use std::sync::Arc;
use std::time::Duration;

use autopilot::{
    Action, Autopilot, ClusterError, Config, Event, Finding, Intervals, Plan, Proposal, Reason, State, Term,
};
use tokio::sync::mpsc;

use crate::advice;
use crate::application::Application;
use crate::cluster::EtcdCluster;
use crate::lock::{Holder, Lock};
use crate::policy::{Policy, is_called};
use crate::survey::Survey;
use crate::versions::Note;
use crate::wire::Number;

/// What a [`Watcher`] is to do. By default it only watches.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// With a name the watcher acts while it holds the lock, and other watchers show that name.
    pub act_as: Option<String>,
    /// Autopilot's tunables. The defaults, except that a member must be dead for five minutes.
    pub config: Config,
    /// How often it looks and acts.
    pub intervals: Intervals,
    /// Beyond so many voters a learner is a standby, until a voter has been dead for long enough.
    pub voters: Option<usize>,
    /// Names or ids of the members that should lead, if any.
    pub leaders: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        let mut config = Config::default();
        config.removal.voter_after = Some(Duration::from_secs(300));
        config.removal.nonvoter_after = config.removal.voter_after;
        Self { act_as: None, config, intervals: Intervals::default(), voters: None, leaders: Vec::new() }
    }
}

/// Whether a watcher changes anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    /// It was not asked to, and writes nothing to etcd.
    Watching,
    /// It holds the lock.
    Acting,
    /// It would, and cannot for this reason.
    Waiting(String),
}

/// What a look found.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// Whether this watcher changes anything.
    pub duty: Duty,
    /// The members and their health.
    pub state: Arc<State>,
    /// What the last round decided, and why not more.
    pub plan: Arc<Plan>,
    /// The steps to come; where there is `None`, a note says why.
    pub proposal: Option<Proposal>,
    /// What else there is to know.
    pub notes: Vec<Note>,
    /// [`Autopilot::findings`], without those that a note with the same code covers.
    pub findings: Vec<Finding>,
}

/// Autopilot beside an etcd cluster. Call [`Watcher::look`] in a loop, and [`Watcher::stop`] at the end.
#[derive(Debug)]
pub struct Watcher {
    cluster: Arc<EtcdCluster>,
    settings: Settings,
    /// With the lease under which it acts.
    run: Option<(Autopilot, Option<Number>)>,
    events: (mpsc::Sender<Event>, mpsc::Receiver<Event>),
}

impl Watcher {
    /// The longest pause between two looks with which the lock is safely kept.
    pub const PAUSE_MAX: Duration = Duration::from_secs(2);

    /// Nothing runs before the first look.
    #[must_use]
    pub fn new(mut cluster: EtcdCluster, settings: Settings) -> Self {
        cluster.lock = settings.act_as.clone().map(Lock::new);
        Self { cluster: Arc::new(cluster), settings, run: None, events: mpsc::channel(Autopilot::EVENTS_MAX) }
    }

    /// Follows the leader, keeps or takes the lock, and tells how things are. Not cancel safe.
    ///
    /// # Errors
    /// etcd does not show its members. A retry is safe.
    pub async fn look(&mut self) -> Result<Report, ClusterError> {
        let survey = self.cluster.survey().await?;
        let (duty, lease) = self.contend(&survey).await;
        let term = Term(survey.source.raft_term.0);
        let autopilot = match &self.run {
            // Without a leader, terms come and go.
            Some((run, held)) if *held == lease && (run.term() == term || survey.leader.is_err()) => {
                run.clone()
            }
            _ => self.restart(term, lease).await,
        };
        let proposal = if survey.leader.is_ok() { Some(autopilot.plan().await) } else { None };
        let state = autopilot.compute_state().await;
        let state = state.map_err(|error| ClusterError::Unavailable { reason: error.to_string() })?;
        let plan = autopilot.last_plan();
        let mut notes = [survey.notes(), self.notes(&state, &plan)].concat();
        let proposal = proposal.transpose().unwrap_or_else(|error| {
            notes.push(Note { code: "no-plan", text: format!("nothing is planned: {error}") });
            None
        });
        let mut findings: Vec<_> =
            autopilot.findings().iter().filter_map(|finding| advice::adapt(finding, &state)).collect();
        findings.retain(|finding| notes.iter().all(|note| note.code != finding.code));
        Ok(Report { duty, state, plan, proposal, notes, findings })
    }

    /// What happened since the last call, oldest first; at most [`Autopilot::EVENTS_MAX`] events.
    pub fn events(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.events.1.try_recv().ok()).collect()
    }

    /// Stops autopilot, and lets the next watcher take over at once.
    pub async fn stop(&mut self) {
        self.end_run().await;
        if let Some(lock) = &self.cluster.lock
            && let Ok(survey) = self.cluster.survey().await
            && let Ok(leader) = &survey.leader
        {
            lock.release(leader).await;
        }
    }

    /// While etcd does not say who holds the lock, the run goes on as it is: each change asks again.
    async fn contend(&self, survey: &Survey) -> (Duty, Option<Number>) {
        let Some(lock) = &self.cluster.lock else { return (Duty::Watching, None) };
        let before = self.run.as_ref().and_then(|(_, lease)| *lease);
        let Ok(leader) = &survey.leader else {
            return (Duty::Waiting("there is no leader".to_owned()), before);
        };
        match lock.contend(leader).await {
            Ok(Holder::This { lease }) => (Duty::Acting, Some(lease)),
            Ok(Holder::Other { name }) => (Duty::Waiting(format!("{name} holds the lock")), None),
            Err(error) => (Duty::Waiting(format!("the lock cannot be had: {error}")), before),
        }
    }

    async fn end_run(&mut self) {
        if let Some((run, _)) = self.run.take() {
            run.stop().await;
        }
    }

    /// A new run reads the ledger, so it knows what another watcher has used up of the limits.
    async fn restart(&mut self, term: Term, lease: Option<Number>) -> Autopilot {
        self.end_run().await;
        let Settings { config, intervals, voters, leaders, .. } = self.settings.clone();
        let (cluster, events, acts) = (Arc::clone(&self.cluster), self.events.0.clone(), lease.is_some());
        let application = Application { cluster, config, acts, events, stored: None.into() };
        let builder = Autopilot::builder(Arc::clone(&self.cluster), application).intervals(intervals);
        let run = builder.promoter(Policy { voters, leaders }).reconciliation(acts).start(term).await;
        self.run = Some((run.clone(), lease));
        run
    }

    fn notes(&self, state: &State, plan: &Plan) -> Vec<Note> {
        let servers = || state.servers.values();
        let strangers =
            self.settings.leaders.iter().filter(|name| !servers().any(|server| is_called(server, name)));
        let mut notes: Vec<Note> = strangers
            .map(|name| Note {
                code: "unknown-member",
                text: format!("{name} is preferred as the leader, and is no member"),
            })
            .collect();
        if let Some(voters) = self.settings.voters.filter(|voters| state.voters.len() >= *voters)
            && servers().any(|server| !server.is_voter())
        {
            let text =
                format!("{voters} voters are enough: a learner waits until one is dead for long enough");
            notes.push(Note { code: "standby", text });
        }
        let unreplaced =
            plan.decisions.iter().any(|decision| matches!(decision.reason, Reason::Floor { .. }));
        if unreplaced && servers().all(|server| server.is_voter()) {
            let text = "a dead voter stays until a learner replaces it; if etcd refuses to add one, \
                        run `etcdctl member remove` first";
            notes.push(Note { code: "no-standby", text: text.to_owned() });
        }
        let kept = plan.decisions.iter().filter(|decision| {
            decision.action == Action::Remove
                && matches!(decision.reason, Reason::Floor { .. } | Reason::MinQuorum { .. })
        });
        let advice = advice::shrink(state.voters.len(), state.healthy_voters_count(), kept.count());
        notes.extend(advice.map(|text| Note { code: advice::LOW_TOLERANCE, text }));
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
