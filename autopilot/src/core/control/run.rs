//! The state of one autopilot run, from its start in a term until it stops. It reads no clock and does no I/O: the
//! caller (the tokio driver or a simulator) gathers inputs, performs steps and supplies the time.
//!
//! Each file of this module has the methods for one subject.

mod changes;
mod ledger;
mod parts;
mod responses;
mod roster;
mod schedule;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{Configuration, LogIndex, ServerId, Term, Time};

use self::parts::{Carried, Members, Responses, Schedule, Storage};
use super::cool_downs::CoolDowns;
use super::measurements::Measurements;
use super::round::Round;
use super::stop_holds::StopHolds;
use super::transfers::Transfers;
use crate::core::autoscaling::state::Autoscaling;
use crate::core::input::evidence::{Evidence, witnesses};
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::safety::probe::Probe;
use crate::core::safety::voter_count;
use crate::core::update::progress;
use crate::model::{
    Capabilities, ClusterView, HealthReason, History, Latency, MemberReport, NodeStatus, Overrides,
    ServerState, ServerStats, State, Witnesses,
};

/// The maximum age of a measurement or an application response, in update intervals.
const AGE_MAX_INTERVALS: u32 = 3;
/// How long a new leader waits for the first responses from the other servers.
const FIRST_CONTACT_WAIT: Duration = Duration::from_millis(400);

/// Why an update runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trigger {
    /// The update interval has passed.
    Interval,
    /// A step may have become possible, or the leader is faulty.
    Repair,
    /// A server that rejoined after its removal is awaiting promotion.
    Return,
}

/// The state that one autopilot run carries between rounds.
///
/// For each round, get the mode from [`Run::mode`], pass the application's responses to [`Run::record_responses`], and
/// call [`Round::decide`] with [`Run::observe`]. Pass the round to [`Run::track`] and [`Run::decided`]. After a
/// reconciliation, call [`Run::reconciled`], and report the outcome of its step with [`Run::performed`] or
/// [`Run::failed`].
#[derive(Clone, Debug)]
pub struct Run {
    /// The history from the last round. Empty while a round is in progress.
    pub history: History,
    term: Term,
    /// Whether the engine and the configuration of the last round let a failed voter's vote move before its removal.
    moves_votes: bool,
    /// Whether the last round allows this run to write to the log without a request.
    may_write: bool,
    carried: Carried,
    responses: Responses,
    measurements: Measurements,
    schedule: Schedule,
    cool_downs: CoolDowns,
    transfers: Transfers,
    stop_holds: StopHolds,
    storage: Storage,
    members: Members,
    autoscaling: Autoscaling,
}

/// The inputs gathered for one round, other than those passed to [`Run::record_responses`].
#[derive(Clone, Debug)]
pub struct Gathered {
    /// The engine's view of the cluster.
    pub view: ClusterView,
    /// The engine's capabilities.
    pub capabilities: Capabilities,
    /// The application's measurements, if any.
    pub fetched: Option<BTreeMap<ServerId, ServerStats>>,
    /// What other servers report about unreachable ones, if requested.
    pub witnesses: BTreeMap<ServerId, Witnesses>,
    /// The operator overrides.
    pub overrides: Overrides,
    /// Whether autopilot may change members on its own.
    pub reconciliation_enabled: bool,
}

impl Run {
    /// The pause before the first round is repeated.
    pub const FIRST_ROUND_PAUSE: Duration = Duration::from_millis(20);

    /// Starts a run in `term` that polls every `update` and reconciles every `reconcile`.
    #[must_use]
    pub fn new(term: Term, now: Time, update: Duration, reconcile: Duration) -> Self {
        Self {
            history: History::default(),
            term,
            moves_votes: false,
            may_write: false,
            carried: Carried::default(),
            responses: Responses::default(),
            measurements: Measurements::default(),
            schedule: Schedule::new(now, update, reconcile),
            cool_downs: CoolDowns::default(),
            transfers: Transfers::default(),
            stop_holds: StopHolds::default(),
            storage: Storage::default(),
            members: Members::default(),
            autoscaling: Autoscaling::default(),
        }
    }

    /// The term in which it was started.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }

    /// Returns the maximum age of a measurement or an application response: three update intervals.
    #[must_use]
    pub const fn age_max(&self) -> Duration {
        self.update_interval().saturating_mul(AGE_MAX_INTERVALS)
    }

    pub(crate) const fn may_write(&self) -> bool {
        self.may_write
    }

    /// Returns how long to keep repeating the first round while [`Run::is_first_round_complete`] is false.
    #[must_use]
    pub fn first_round_wait(&self) -> Duration {
        FIRST_CONTACT_WAIT.min(self.update_interval() / 2)
    }

    /// Returns whether a first round can be published. A newly elected leader has had no responses yet, so it waits
    /// for the other servers before it reports them as unhealthy, and for its own state machine to catch up.
    #[must_use]
    pub fn is_first_round_complete(&self, view: &ClusterView, state: &State, caught_up: bool) -> bool {
        // The engine may report the election before its view shows the result.
        let outdated = view.term < self.term || (view.term == self.term && view.leader.is_none());
        !outdated && (caught_up || !view.leads_in(self.term)) && all_responded(state)
    }

    /// Records a finished probe. The time for which it waited for a server counts towards that server's stall timeout.
    pub fn probed(&mut self, probe: &Probe) {
        self.measurements.probed(probe);
        for (id, history) in self.history.servers.iter_mut().filter(|(_, history)| history.healthy) {
            history.progress_at = history.progress_at.or(probe.lacking_since(id));
        }
    }

    /// Ends the stop holds of servers that have restarted and are healthy, and returns those servers. Call it after
    /// each round and after placing a hold.
    pub fn end_holds(&mut self, overrides: &mut Overrides, state: &State) -> Vec<ServerId> {
        let ended = self.stop_holds.end(overrides, state, &self.responses.known);
        // The next leader would not know of the restart.
        self.note_promise(!ended.is_empty());
        ended
    }

    /// Records the engine's latencies and the members' reports for the next round.
    pub fn reported(
        &mut self,
        latencies: BTreeMap<ServerId, Latency>,
        reports: BTreeMap<ServerId, MemberReport>,
    ) {
        self.measurements.engine = latencies;
        self.measurements.reports = reports;
    }

    /// Returns the members' latest reports.
    #[must_use]
    pub const fn reports(&self) -> &BTreeMap<ServerId, MemberReport> {
        &self.measurements.reports
    }

    /// Keeps the round's history and the promoter's memory for the next round. It moves the history out of `round`.
    pub fn decided(&mut self, round: &mut Round) {
        self.history = round.take_history();
        self.carried.promoter_memory = round.state.promoter_memory.clone();
        if round.state.configuration_committed {
            self.carried.settled_voters =
                Some(voter_count::settled(&round.state, self.carried.settled_voters));
        }
    }

    /// Builds the inputs of a round. This moves [`Run::history`] into the inputs; the caller must store
    /// the round's history back.
    ///
    /// `requested_at` is when the round's first request was sent, not when the last response arrived, so that timers
    /// never count unobserved time.
    pub fn observe(&mut self, requested_at: Time, mode: Mode, gathered: Gathered) -> Inputs {
        self.reset_timers_after_gap(requested_at);
        let Gathered {
            view,
            capabilities,
            fetched,
            witnesses: mut testimony,
            overrides,
            reconciliation_enabled,
        } = gathered;
        self.moves_votes = capabilities.demotion && self.config().is_some_and(|config| config.removal.swap);
        self.may_write = view.leads_in(self.term) && reconciliation_enabled && self.config().is_some();
        let known = self.known().clone();
        let config = self.settings();
        let mut evidence = self.measurements.evidence(requested_at, &config, &view, &known);
        evidence.modes = self.responses.chosen_modes;
        self.inform(&view.configuration, requested_at, &mut evidence);
        self.note_recovery(&view.configuration);
        let members =
            view.configuration.servers().iter().map(|it| &it.id).filter(|_| config.health.witnesses > 0);
        for id in members.filter(|id| !known.is_alive(id) && **id != view.id) {
            // The leader is no witness of its own observation.
            let others =
                evidence.reports.iter().filter(|(from, _)| **from != view.id).map(|(_, report)| report);
            testimony.entry(id.clone()).or_insert_with(|| witnesses(others, id));
        }
        self.cool_downs.observe(&view);
        Inputs {
            now: requested_at,
            term: self.term,
            config: self.config().cloned(),
            capabilities,
            view,
            known,
            fetched,
            stats_age_max: self.age_max(),
            mode,
            next_reconcile: Some(self.schedule.next_reconcile.max(requested_at)),
            reconciliation_enabled,
            cool_downs: self.cool_downs.all().to_vec(),
            overrides,
            // The driver sets these two if the overrides are not loaded or the promoter does not respond.
            overrides_load_error: None,
            unresponsive_promoter: None,
            witnesses: testimony,
            history: std::mem::take(&mut self.history),
            evidence,
        }
    }

    fn carry(&mut self, carried: Carried) {
        self.carried = carried;
    }

    /// Adds what earlier rounds have found, also those of the previous leader.
    fn inform(&self, configuration: &Configuration, now: Time, evidence: &mut Evidence) {
        evidence.transfers = self.transfers.times().to_vec();
        evidence.promoter_memory.clone_from(&self.carried.promoter_memory);
        evidence.settled_voters = self.carried.settled_voters;
        self.roster().inform(configuration, evidence);
        self.autoscaling.inform(configuration, self.roster(), now, evidence);
    }

    /// Records time spent on a change or on storing the ledger, so that it is not mistaken for a process pause. The
    /// caller reports at most the timeout of that work; any excess counts as a pause.
    pub fn was_busy(&mut self, busy: Duration) {
        let history = &mut self.history;
        history.last_state_at = history.last_state_at.map(|at| at + busy);
    }

    /// Restarts all health timers after a pause (a suspended machine or stopped process) longer than the maximum
    /// measurement age, because no server is then known to have been continuously healthy or dead.
    fn reset_timers_after_gap(&mut self, now: Time) {
        if self.history.last_state_at.is_some_and(|at| now.since(at) > self.age_max()) {
            self.history.first_state_at = None;
            // This also drops the healthy time credited from an earlier leader.
            self.history.servers.values_mut().for_each(|s| {
                s.since = now;
                s.credit = Duration::ZERO;
            });
            self.history.servers.values_mut().filter(|history| history.healthy).for_each(progress::reset);
        }
    }
}

/// Returns the expected configuration index for a change, if the engine supports compare-and-set.
#[must_use]
pub fn expected(base_index: LogIndex, capabilities: Capabilities) -> Option<LogIndex> {
    capabilities.compare_and_set.then_some(base_index)
}

/// Returns whether every member that the application reports as alive has responded to this leader. Until then, a
/// server's last contact and a voter's log position are unknown, which says nothing about its health. The first
/// round of a run waits briefly for this. Healthy servers are checked too, because with imported history one missing
/// response does not make a server unhealthy.
#[must_use]
pub fn all_responded(state: &State) -> bool {
    let has_responded = |server: &ServerState| {
        let mut missing = server.health.failed_checks();
        !missing.any(|reason| match reason {
            HealthReason::NoContact | HealthReason::NoStats { age: None, .. } => true,
            HealthReason::LastTerm { .. } => server.is_voter(),
            _ => false,
        })
    };
    let mut alive = state.servers.values().filter(|server| server.node_status == NodeStatus::Alive);
    state.leader.is_none() || alive.all(has_responded)
}

#[cfg(test)]
mod tests;
