//! The state of one autopilot run, from its start in a term until it stops. It reads no clock and does no I/O: the
//! caller (the tokio driver or a simulator) gathers inputs, performs steps and supplies the time.

mod changes;
mod ledger;
mod roster;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Term, Time};

use super::measurements::Measurements;
use super::roster::unique_writes::recovered_as;
use super::round::Round;
use super::stop_holds::StopHolds;
use super::wake::{Latest, Wake};
use crate::core::input::contact::may_be_running;
use crate::core::input::evidence::{Evidence, witnesses};
use crate::core::input::inputs::{CoolDown, Inputs, KnownServers, Mode};
use crate::core::input::settings::Settings;
use crate::core::reconcile::faulty_leader;
use crate::core::safety::probe::Probe;
use crate::core::safety::{limits, voter_count};
use crate::core::update::{progress, returning};
use crate::model::{
    Action, Capabilities, CapacityConfig, ChosenModes, ClusterError, ClusterView, Config, Finding,
    HealthReason, History, KnownServer, Latency, Listings, MemberReport, MemoryEntries, Modes, NodeStatus,
    Overrides, Performed, Plan, PlannedStep, Reason, Roster, ServerState, ServerStats, State, Step,
    Tombstone, VoterFloor, Witnesses,
};

/// The maximum age of a measurement or an application response, in update intervals.
const AGE_MAX_INTERVALS: u32 = 3;
/// The minimum number of reconcile intervals before a failed step is retried (its cool-down), so that other steps get a
/// turn.
const COOL_DOWN_INTERVALS: u32 = 2;
/// The maximum number of steps in cool-down, far more than can fail within one cool-down period. Beyond it the oldest
/// is dropped.
const COOL_DOWNS_MAX: usize = 64;
/// The bounds of the time between two periodic probes, which otherwise is the reconcile interval.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(5);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// How long a new leader waits for the first responses from the other servers.
const FIRST_CONTACT_WAIT: Duration = Duration::from_millis(400);
/// The poll interval while a server that rejoined after its removal is awaiting promotion.
const REJOIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest pause before an extra update.
const EXTRA_UPDATE_DELAY_MIN: Duration = Duration::from_millis(5);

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
    pub memory: History,
    term: Term,
    update_interval: Duration,
    reconcile_interval: Duration,
    config: Option<Config>,
    pub(crate) chosen_modes: ChosenModes,
    /// The application's latest list of servers.
    known: KnownServers,
    known_at: Time,
    cool_downs: Vec<CoolDown>,
    next_reconcile: Time,
    last_probe: Time,
    stop_holds: StopHolds,
    /// `None` if the mode `fast_repair` is off.
    wake: Option<Wake>,
    /// Whether the engine and the configuration of the last round let a failed voter's vote move before its removal.
    moves_votes: bool,
    /// See [`Evidence::settled_voters`].
    settled_voters: Option<usize>,
    /// Whether the last round allows this run to write to the log without a request.
    may_write: bool,
    ledger_stored_at: Time,
    /// Whether an override, a hold or a requested removal has changed since then.
    pub(crate) has_unstored_promise: bool,
    /// The tombstone of a removal that is about to be submitted.
    pub(crate) next_tombstone: Option<Tombstone>,
    measurements: Measurements,
    /// When leadership last moved away from a healthy leader, oldest first.
    transfers: Vec<Time>,
    /// Whether the last of those is this leader's own attempt.
    is_transferring: bool,
    pub(crate) promoter_memory: MemoryEntries,
    pub(crate) roster: Roster,
    listings: Listings,
    /// The servers that are not listed yet, because the next leader would not know of it.
    unstored_listings: Vec<ServerId>,
    /// Whether the ledger was stored since the last of those was added.
    are_listings_stored: bool,
    /// Whether the roster's [marks](Roster::marks) have changed since the ledger was stored.
    pub(super) has_unstored_mark: bool,
    recovered_as: Option<u64>,
    /// The application's last valid one, and whether that was its latest response.
    pub(crate) capacity_config: CapacityConfig,
    is_capacity_configured: bool,
    roster_findings: Vec<Finding>,
    /// The position in the rotation of calls to removed servers.
    calls: usize,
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
    pub hand: Overrides,
    /// Whether autopilot may change members on its own.
    pub reconciliation_enabled: bool,
}
impl Gathered {
    /// Returns the operator overrides.
    #[must_use]
    pub const fn overrides(&self) -> &Overrides {
        &self.hand
    }
}

impl Run {
    /// The pause before the first round is repeated.
    pub const FIRST_ROUND_PAUSE: Duration = Duration::from_millis(20);

    /// Starts a run in `term` that polls every `update` and reconciles every `reconcile`.
    #[must_use]
    pub fn new(term: Term, now: Time, update: Duration, reconcile: Duration) -> Self {
        Self {
            memory: History::default(),
            term,
            update_interval: update,
            reconcile_interval: reconcile,
            config: None,
            chosen_modes: ChosenModes::default(),
            known: KnownServers::default(),
            known_at: now,
            cool_downs: Vec::new(),
            next_reconcile: now + reconcile,
            last_probe: now,
            stop_holds: StopHolds::default(),
            wake: None,
            moves_votes: false,
            settled_voters: None,
            may_write: false,
            ledger_stored_at: Time::ZERO,
            has_unstored_promise: false,
            next_tombstone: None,
            measurements: Measurements::default(),
            transfers: Vec::new(),
            is_transferring: false,
            promoter_memory: MemoryEntries::default(),
            roster: Roster::default(),
            listings: Listings::default(),
            unstored_listings: Vec::new(),
            are_listings_stored: false,
            has_unstored_mark: false,
            recovered_as: None,
            capacity_config: CapacityConfig::default(),
            is_capacity_configured: true,
            roster_findings: Vec::new(),
            calls: 0,
        }
    }

    /// Enables or disables fast repair (see [`Builder::fast_repair`](crate::Builder::fast_repair)), before the
    /// first round. The caller must use [`Run::extra_update`] and [`Run::check_repair`].
    #[must_use]
    pub fn with_fast_repair(mut self, enabled: bool) -> Self {
        self.wake = enabled.then(|| Wake::new(self.known_at, self.update_interval, self.reconcile_interval));
        self
    }

    /// See [`Builder::fallback_voter_floor`](crate::Builder::fallback_voter_floor).
    #[must_use]
    pub const fn with_fallback_voter_floor(mut self, mode: VoterFloor) -> Self {
        self.chosen_modes.fallback_voter_floor = Some(mode);
        self
    }

    /// The term in which it was started.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }

    /// Returns the maximum age of a measurement or an application response: three update intervals.
    #[must_use]
    pub const fn age_max(&self) -> Duration {
        self.update_interval.saturating_mul(AGE_MAX_INTERVALS)
    }

    pub(crate) const fn history(&self) -> &History {
        &self.memory
    }

    pub(crate) const fn history_mut(&mut self) -> &mut History {
        &mut self.memory
    }

    pub(crate) const fn update_interval(&self) -> Duration {
        self.update_interval
    }

    pub(crate) const fn may_write(&self) -> bool {
        self.may_write
    }

    /// Returns how long to keep repeating the first round while [`Run::is_first_round_complete`] is false.
    #[must_use]
    pub fn first_round_wait(&self) -> Duration {
        FIRST_CONTACT_WAIT.min(self.update_interval / 2)
    }

    /// Returns whether a first round can be published. A newly elected leader has had no responses yet, so it waits
    /// for the other servers before it reports them as unhealthy, and for its own state machine to catch up.
    #[must_use]
    pub fn is_first_round_complete(&self, view: &ClusterView, state: &State, caught_up: bool) -> bool {
        // The engine may report the election before its view shows the result.
        let outdated = view.term < self.term || (view.term == self.term && view.leader.is_none());
        !outdated && (caught_up || !view.leads_in(self.term)) && all_responded(state)
    }

    /// If an update is needed before the update interval has passed, returns the delay until then and the cause.
    #[must_use]
    pub fn early_update(
        &self,
        state: &State,
        plan: &Plan,
        overrides: &Overrides,
        now: Time,
    ) -> Option<(Duration, Trigger)> {
        let mut decisions = plan.decisions.iter();
        let must_transfer = faulty_leader::cause(state).is_some()
            && decisions.any(|it| it.action == Action::Transfer && it.reason == Reason::NextRound);
        let urgent = (must_transfer.then_some(now))
            .or_else(|| self.extra_update(state, plan, overrides))
            .map(|at| (at.since(now).max(EXTRA_UPDATE_DELAY_MIN), Trigger::Repair));
        let returned = self.awaits_vote(state, now).then_some((REJOIN_POLL_INTERVAL, Trigger::Return));
        urgent.into_iter().chain(returned).min_by_key(|(pause, _)| *pause)
    }

    /// Returns the mode of the next round.
    #[must_use]
    pub fn mode(&self, now: Time) -> Mode {
        if now >= self.next_reconcile { Mode::Reconcile } else { Mode::Watch }
    }

    /// Records a reconciliation and schedules the next one an interval later.
    pub fn reconciled(&mut self, now: Time) {
        self.next_reconcile = now + self.reconcile_interval;
        self.record_deferral(None);
    }

    pub(super) fn record_deferral(&mut self, step: Option<&Step>) {
        if let Some(wake) = &mut self.wake {
            wake.record_deferral(step);
        }
    }

    /// Makes the next update a reconcile, because the members or the overrides have changed. With fast repair, that
    /// update also runs early.
    pub fn reconcile_soon(&mut self, now: Time) {
        self.reconcile_at_next_update(now);
        if let Some(wake) = &mut self.wake {
            wake.record_change(now);
        }
    }

    pub(super) const fn reconcile_at_next_update(&mut self, now: Time) {
        self.next_reconcile = now;
    }

    /// Returns whether a removed server whose vote is needed has just rejoined, so that the next reconciliation should
    /// run early.
    #[must_use]
    pub fn awaits_vote(&self, state: &State, now: Time) -> bool {
        self.config
            .as_ref()
            .is_some_and(|config| returning::needs_early_reconcile(self.history(), config, state, now))
    }

    /// Makes the next update a reconcile if the leader should transfer leadership because it is unhealthy.
    pub fn check_leader(&mut self, state: &State) {
        if faulty_leader::cause(state).is_some() {
            self.reconcile_at_next_update(state.at);
        }
    }

    /// Returns when to run an update ahead of schedule, because a step may then be possible. `state` and `plan` are those
    /// of the latest round. The time may have passed.
    #[must_use]
    pub fn extra_update(&self, state: &State, plan: &Plan, overrides: &Overrides) -> Option<Time> {
        let wake = self.wake.as_ref().filter(|_| self.may_wake())?;
        wake.next_update(Latest { state, plan, overrides, history: &self.memory })
    }

    /// Call this at the start of each update, before [`Run::check_leader`]. It makes the update a reconcile if a step
    /// waits for nothing else. It postpones a reconcile while a voter that was approved to stop restarts, until that voter
    /// has been unhealthy for one and a half reconcile intervals.
    pub fn check_repair(&mut self, state: &State, plan: &Plan, overrides: &Overrides, now: Time) {
        let may_wake = self.may_wake();
        let Some(wake) = &mut self.wake else { return };
        let latest = Latest { state, plan, overrides, history: &self.memory };
        if wake.begin_update(latest, now) && may_wake {
            self.next_reconcile = now;
        } else if self.moves_votes && wake.awaits_restart(latest) {
            self.next_reconcile = self.next_reconcile.max(now + self.update_interval / 2);
        }
    }

    /// Without `removal.swap`, autopilot keeps the pace of hashicorp/raft-autopilot.
    fn may_wake(&self) -> bool {
        self.may_write && self.config().is_some_and(|config| config.removal.swap)
    }

    /// Returns whether the periodic probe is due, and if so schedules the next one.
    pub fn probe_due(&mut self, now: Time) -> bool {
        let interval = self.reconcile_interval.clamp(PROBE_INTERVAL_MIN, PROBE_INTERVAL_MAX);
        // Updates are not exactly periodic, and missing one would add a whole update interval.
        let due = now.since(self.last_probe) + self.update_interval / 2 >= interval;
        if due {
            self.last_probe = now;
        }
        due
    }

    /// Records a finished probe. The time for which it waited for a server counts towards that server's stall timeout.
    pub fn probed(&mut self, probe: &Probe) {
        self.measurements.probed(probe);
        for (id, history) in self.history_mut().servers.iter_mut().filter(|(_, history)| history.healthy) {
            history.progress_at = history.progress_at.or(probe.lacking_since(id));
        }
    }

    /// Ends the stop holds of servers that have restarted and are healthy, and returns those servers. Call it after
    /// each round and after placing a hold.
    pub fn end_holds(&mut self, overrides: &mut Overrides, state: &State) -> Vec<ServerId> {
        let ended = self.stop_holds.end(overrides, state, &self.known);
        // The next leader would not know of the restart.
        self.has_unstored_promise |= !ended.is_empty();
        ended
    }

    /// Records the application's responses. `config` is `None` if the call failed or the result was invalid; the
    /// previous configuration then stays. If `known` is an error, the previous server list is kept for a few
    /// rounds, together with the error.
    pub fn record_responses(
        &mut self,
        now: Time,
        config: Option<Option<Config>>,
        known: Result<Vec<KnownServer>, String>,
    ) {
        if let Some(config) = config {
            self.config = config;
        }
        match known {
            Ok(servers) => {
                self.known = KnownServers::from_iter(servers);
                self.known_at = now;
            }
            Err(error) => {
                if now.since(self.known_at) > self.age_max() {
                    self.known = KnownServers::default();
                }
                self.known.error = Some(error);
            }
        }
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

    /// Counts a step that is about to be taken towards the limit on transfers, if it is an optional one.
    pub(crate) fn count_optional_transfer(&mut self, PlannedStep { step, reason }: &PlannedStep, now: Time) {
        if !matches!((step, reason), (Step::Transfer { .. }, Reason::Outlier { .. } | Reason::Policy { .. }))
        {
            return;
        }
        self.transfers.retain(|at| now.since(*at) < limits::TRANSFERS_WINDOW);
        self.transfers.drain(..self.transfers.len().saturating_sub(limits::TRANSFERS_MAX));
        self.transfers.push(now);
        self.is_transferring = true;
    }

    /// Keeps the round's history and the promoter's memory for the next round. It moves the history out of `round`.
    pub fn decided(&mut self, round: &mut Round) {
        self.memory = round.take_history();
        self.promoter_memory = round.state.promoter_memory().entries;
        if round.state.configuration_committed {
            self.settled_voters = Some(voter_count::settled(&round.state, self.settled_voters));
        }
    }

    /// Records that the step would have removed a server that still replicates, so that rounds choose other steps.
    pub(crate) fn record_found_alive(&mut self, step: &Step) {
        if self.cool_downs.len() >= COOL_DOWNS_MAX {
            self.cool_downs.remove(0);
        }
        self.cool_downs.push(CoolDown::found_alive(step.clone()));
    }

    /// Forgets which servers were found alive, so that each is checked again.
    pub fn recheck_dead_servers(&mut self) {
        self.cool_downs.retain(|cool_down| cool_down.server_found_alive().is_none());
    }

    /// Returns the latest configuration from the application, if any.
    #[must_use]
    pub const fn config(&self) -> Option<&Config> {
        self.config.as_ref()
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings::new(self.config(), self.chosen_modes)
    }

    /// Returns the modes in effect.
    #[must_use]
    pub fn modes(&self) -> Modes {
        let Settings { health_rules, voter_floor, transfer_limit, .. } = self.settings();
        Modes { health_rules, voter_floor, transfer_limit, fast_repair: self.wake.is_some() }
    }

    /// Returns the latest server list from the application.
    #[must_use]
    pub const fn known(&self) -> &KnownServers {
        &self.known
    }

    /// Builds the inputs and the evidence of a round. This moves [`Run::memory`] into the inputs; the caller must store
    /// the round's history back.
    ///
    /// `requested_at` is when the round's first request was sent, not when the last response arrived, so that timers
    /// never count unobserved time.
    pub fn observe(&mut self, requested_at: Time, mode: Mode, gathered: Gathered) -> (Inputs, Evidence) {
        self.reset_timers_after_gap(requested_at);
        let Gathered {
            view,
            capabilities,
            fetched,
            witnesses: mut testimony,
            hand: overrides,
            reconciliation_enabled,
        } = gathered;
        self.moves_votes =
            capabilities.demotion && self.config.as_ref().is_some_and(|config| config.removal.swap);
        self.may_write = view.leads_in(self.term) && reconciliation_enabled && self.config.is_some();
        let known = self.known.clone();
        let config = self.settings();
        let evidence = self.measurements.evidence(requested_at, &config, &view, &known);
        let mut evidence = Evidence {
            modes: self.chosen_modes,
            transfers: self.transfers.clone(),
            promoter_memory: self.promoter_memory.clone(),
            settled_voters: self.settled_voters,
            ..evidence
        };
        self.roster.inform(&view.configuration, &mut evidence);
        self.inform_of_listings(&view.configuration, requested_at, &mut evidence);
        self.recovered_as = recovered_as(&view.configuration);
        let members =
            view.configuration.servers().iter().map(|it| &it.id).filter(|_| config.health.witnesses > 0);
        for id in members.filter(|id| !known.is_alive(id) && **id != view.id) {
            // The leader is no witness of its own observation.
            let others =
                evidence.reports.iter().filter(|(from, _)| **from != view.id).map(|(_, report)| report);
            testimony.entry(id.clone()).or_insert_with(|| witnesses(others, id));
        }
        let responds = |id: &ServerId| view.stats.get(id).is_some_and(may_be_running);
        self.cool_downs.retain(|cool_down| cool_down.server_found_alive().is_none_or(responds));
        let inputs = Inputs {
            now: requested_at,
            term: self.term,
            config: self.config.clone(),
            capabilities,
            view,
            known,
            fetched,
            stats_age_max: self.age_max(),
            mode,
            next_reconcile: Some(self.next_reconcile.max(requested_at)),
            reconciliation_enabled,
            cool_downs: self.cool_downs.clone(),
            hand: overrides,
            // The driver sets these two if the overrides are not loaded or the promoter does not respond.
            orders_unread: None,
            silent_promoter: None,
            witnesses: testimony,
            memory: std::mem::take(self.history_mut()),
        };
        (inputs, evidence)
    }

    /// Records time spent on a change or on storing the ledger, so that it is not mistaken for a process pause. The
    /// caller reports at most the timeout of that work; any excess counts as a pause.
    pub fn was_busy(&mut self, busy: Duration) {
        let history = self.history_mut();
        history.last_state_at = history.last_state_at.map(|at| at + busy);
    }

    /// Restarts all health timers after a pause (a suspended machine or stopped process) longer than the maximum
    /// measurement age, because no server is then known to have been continuously healthy or dead.
    fn reset_timers_after_gap(&mut self, now: Time) {
        if self.history().last_state_at.is_some_and(|at| now.since(at) > self.age_max()) {
            self.history_mut().first_state_at = None;
            // This also drops the healthy time credited from an earlier leader.
            self.history_mut().servers.values_mut().for_each(|s| {
                s.since = now;
                s.credit = Duration::ZERO;
            });
            self.history_mut()
                .servers
                .values_mut()
                .filter(|history| history.healthy)
                .for_each(progress::reset);
        }
    }

    /// Returns whether the plan is too old to apply: its inputs are more than an update interval old.
    #[must_use]
    pub fn is_outdated(&self, plan: &Plan, now: Time) -> bool {
        now.since(plan.at) > self.update_interval
    }

    /// Records an applied step.
    pub fn performed(&mut self, step: &Step, details: &Performed<'_>) {
        self.is_transferring = false;
        // The reason for a swap is about the incoming server, and the tombstone about the outgoing one.
        let cause = match step {
            Step::Swap { out, .. } => &self
                .known
                .servers
                .get(out)
                .map_or(Reason::Stale, |it| Reason::Failed { status: it.node_status }),
            _ => details.why,
        };
        self.memory.performed(step, &Performed { why: cause, ..*details });
        if let Step::Remove { id, .. } = step {
            self.give_up_vote_of(id);
        }
    }

    /// Records a requested removal, and whether the server was a voter.
    pub fn removed(&mut self, id: &ServerId, was_voter: bool, details: &Performed<'_>) {
        self.history_mut().removed(id, was_voter, details);
        self.give_up_vote_of(id);
    }

    /// A voter's demotion for silence leaves the stable size, because it may return. Its removal on request lowers it.
    fn give_up_vote_of(&mut self, id: &ServerId) {
        if self.roster.0.get(id).is_some_and(|it| it.is_demoted) && !self.history().was_unresponsive(id) {
            self.history_mut().lower_stable_size(1);
        }
    }

    /// Records a failed step and starts its cool-down, unless the error only reports a leadership or configuration
    /// state that the next round will see.
    ///
    /// The cool-down is two intervals, plus one for each other step in cool-down. However many steps keep failing,
    /// there is then a round in which all of them wait and another step gets its turn.
    pub fn failed(&mut self, now: Time, step: &Step, error: &ClusterError) {
        if std::mem::take(&mut self.is_transferring) {
            self.transfers.pop();
        }
        if matches!((step, error), (Step::Swap { .. }, ClusterError::Unsupported { .. })) {
            // The same replacement is made in two steps instead.
            self.reconcile_soon(now);
        }
        if starts_cool_down(error) {
            self.cool_downs.retain(|cool_down| cool_down.until > now && cool_down.step != *step);
            if self.cool_downs.len() >= COOL_DOWNS_MAX {
                self.cool_downs.remove(0);
            }
            let others = u32::try_from(self.cool_downs.len()).unwrap_or(u32::MAX);
            let until = now + self.reconcile_interval.saturating_mul(COOL_DOWN_INTERVALS + others);
            self.cool_downs.push(CoolDown { step: step.clone(), until, error: error.to_string() });
        }
    }
}

/// Returns the expected configuration index for a change, if the engine supports compare-and-set.
#[must_use]
pub fn expected(base_index: LogIndex, capabilities: Capabilities) -> Option<LogIndex> {
    capabilities.compare_and_set.then_some(base_index)
}

const fn starts_cool_down(error: &ClusterError) -> bool {
    !matches!(
        error,
        ClusterError::NotLeader { .. }
            | ClusterError::NotReady
            | ClusterError::ChangeInProgress { .. }
            | ClusterError::ConfigurationMoved { .. }
    )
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
