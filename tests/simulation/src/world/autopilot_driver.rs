//! Runs autopilot on the leader, as one task per term. For each update, the `autopilot` library decides a sequence of
//! operations, and this module carries them out as events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use autopilot::core::Mode;
use autopilot::core::{Inputs, Round};
use autopilot::health::ServerStats;
use autopilot::internals::requests::Change;
use autopilot::internals::{
    Conditions, Gathered, Operation, Published, Purpose, Run, Sequence, Trigger, expected,
};
use autopilot::overrides::Actor;
use autopilot::plan::{Plan, PlannedStep, Verdict};
use autopilot::{Capabilities, ClusterError, Overrides, Reason, ServerId, State, Step};
use raft::core::{Outcome, RaftCore, Refusal, RequestId, Role};
use raft::{ConfigurationChange, LogIndex, Time};

use super::cluster_view::cluster_error;
use super::{Event, World};
use crate::check::autopilot::accepted::RaftState;
use crate::check::autopilot::policies::PolicyView;
use crate::check::autopilot::{TaskChecks, decision, limits};
use crate::control_plane::{AutopilotTask, ControlEvent, QueryResults, Stage};
use crate::mutant::Mutant;
use crate::random::{between, chance_per_mille, hash_number};
use crate::workload::ClientRequest;

/// How long an update is postponed while a request is being handled.
const BUSY_RETRY: Duration = Duration::from_millis(20);
/// The simulated Raft implementation supports every operation.
pub(super) const CAPABILITIES: Capabilities =
    Capabilities { nonvoters: true, demotion: true, transfer: true, compare_and_set: true, atomic: true };
/// The maximum delay before a server starts or stops its autopilot task after a leadership change.
const TASK_SWITCH_DELAY: Duration = Duration::from_millis(3);

impl World {
    pub(super) fn handle_control_event(&mut self, event: ControlEvent) {
        match event {
            ControlEvent::LeadershipChanged { node, generation } => self.start_or_stop_task(node, generation),
            ControlEvent::FirstRound { node, task_id } => self.gather(node, task_id, Mode::Watch),
            ControlEvent::Update { node, task_id, timer, trigger } => {
                self.begin_update(node, task_id, timer, trigger);
            }
            ControlEvent::Decide { node, task_id, results } => self.decide(node, task_id, *results),
            ControlEvent::Continue { node, task_id, outcome } => {
                self.continue_update(node, task_id, &outcome);
            }
            ControlEvent::ContinueRequest { node, task_id, outcome } => {
                self.continue_request(node, task_id, *outcome);
            }
            ControlEvent::ChangeTimeout { node, task_id, request } => {
                self.on_change_timeout(node, task_id, request);
            }
            ControlEvent::PollProbe { node, task_id, began } => self.poll_probe(node, task_id, began),
            ControlEvent::Gossip { node, generation } => self.exchange_gossip(node, generation),
            ControlEvent::FleetFault => self.inject_fleet_fault(),
            ControlEvent::Crash { node, duration } => self.crash_temporarily(node, duration),
            ControlEvent::Depart { node, deadline } => self.poll_departure(node, deadline),
            ControlEvent::StoreLedger { node, task_id } => {
                if self.has_task(node, task_id) {
                    self.store_ledger(node);
                }
            }
            ControlEvent::OperatorRequest => self.random_operator_request(),
            ControlEvent::SubmitOverrides => self.submit_queued_overrides(),
            ControlEvent::PollUpgrade => self.poll_upgrade(),
            ControlEvent::Spawn => {
                if self.faults_enabled {
                    self.spawn_server();
                }
            }
        }
    }

    pub(super) fn schedule_control(&mut self, after: Duration, event: ControlEvent) {
        self.schedule(after, Event::Control(Box::new(event)));
    }

    /// The autopilot task on this server, if it is the leader and has one.
    #[must_use]
    pub fn autopilot_task(&self, node: usize) -> Option<&AutopilotTask> {
        let current = |task: &&AutopilotTask| {
            task.generation == self.servers[node].generation && self.servers[node].is_up() && self.leads(node)
        };
        self.fleet.tasks.get(&node).filter(current)
    }

    pub(super) fn has_task(&self, node: usize, task_id: u64) -> bool {
        let server = &self.servers[node];
        let same = |task: &AutopilotTask| task.id == task_id && task.generation == server.generation;
        server.is_up() && self.fleet.tasks.get(&node).is_some_and(same)
    }

    /// Schedules the start or stop of the autopilot task if the server has gained or lost leadership.
    pub(super) fn follow_leadership(&mut self, node: usize) {
        if self.options.autopilot.is_none() {
            return;
        }
        let server = &self.servers[node];
        let leader_term = server.core.as_ref().filter(|core| core.role() == Role::Leader).map(RaftCore::term);
        let generation = server.generation;
        let task_term = self
            .fleet
            .tasks
            .get(&node)
            .filter(|task| task.generation == generation)
            .map(|task| task.loop_state.term());
        if leader_term != task_term {
            let lag = between(&mut self.fleet.random, Duration::ZERO, TASK_SWITCH_DELAY);
            self.schedule_control(lag, ControlEvent::LeadershipChanged { node, generation });
        }
    }

    fn start_or_stop_task(&mut self, node: usize, generation: u64) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        let server = &self.servers[node];
        if !server.is_up() || server.generation != generation {
            return;
        }
        let leader_term = server.core.as_ref().filter(|core| core.role() == Role::Leader).map(RaftCore::term);
        let current = self.fleet.tasks.get(&node).filter(|task| task.generation == generation);
        if current.map(|task| task.loop_state.term()) == leader_term {
            return;
        }
        self.fleet.tasks.remove(&node);
        let Some(term) = leader_term else { return };
        // If the leader has not caught up yet, the next input to its Raft core repeats this check.
        if settings.stores_ledgers && !self.has_caught_up(node) {
            return;
        }
        self.record_coverage("autopilot: tasks started");
        let local = self.servers[node].clock.local(self.now);
        self.fleet.last_task_id += 1;
        let task_id = self.fleet.last_task_id;
        let loop_state = Run::new(term, local, settings.update_interval, settings.reconcile_interval)
            .with_fast_repair(true);
        let task = AutopilotTask {
            id: task_id,
            generation,
            first_round_deadline: local + loop_state.first_round_wait(),
            loop_state,
            state: State::default(),
            plan: Plan::default(),
            stage: Stage::Idle,
            probing: None,
            inputs: None,
            request: None,
            permit: None,
            operations: None,
            storage_alarms: Conditions::default(),
            rounds: 0,
            next_tick: self.now + settings.update_interval,
            timer: 0,
            refusals: BTreeSet::new(),
            joins: Vec::new(),
            overrides: Overrides::default(),
            ledger_loaded: false,
            ledger_due: false,
            ledger_stored_at: Time::ZERO,
            checks: TaskChecks::default(),
        };
        self.fleet.tasks.insert(node, task);
        self.schedule_control(Duration::ZERO, ControlEvent::FirstRound { node, task_id });
    }

    /// Whether this leader has applied everything that earlier leaders stored. A real server waits for that with a
    /// barrier.
    fn has_caught_up(&self, node: usize) -> bool {
        let server = &self.servers[node];
        server
            .core
            .as_ref()
            .is_some_and(|c| c.is_ready() && server.state_machine.last_applied.term == c.term())
    }

    fn begin_update(&mut self, node: usize, task_id: u64, timer: u64, trigger: Trigger) {
        let (Some(settings), true) = (self.options.autopilot.clone(), self.has_task(node, task_id)) else {
            return;
        };
        let local = self.servers[node].clock.local(self.now);
        let Some(task) = self.fleet.tasks.get_mut(&node).filter(|task| task.timer == timer) else {
            return;
        };
        if task.stage != Stage::Idle {
            return self.schedule_control(BUSY_RETRY, ControlEvent::Update { node, task_id, timer, trigger });
        }
        if trigger == Trigger::Interval {
            task.next_tick = self.now + settings.update_interval;
        }
        let latest = Published::new(local, &task.state, &task.plan, &task.overrides, &task.storage_alarms);
        task.operations = Some(Mutant::with_enabled(self.options.mutant, || {
            Sequence::update(&mut task.loop_state, trigger, latest)
        }));
        self.continue_update(node, task_id, &autopilot::internals::Outcome::Done);
    }

    /// Carries out the next operation of the update in progress.
    pub(super) fn continue_update(
        &mut self,
        node: usize,
        task_id: u64,
        outcome: &autopilot::internals::Outcome,
    ) {
        let local = self.servers[node].clock.local(self.now);
        let exists = self.has_task(node, task_id);
        let Some(task) = self.fleet.tasks.get_mut(&node).filter(|_| exists) else { return };
        task.stage = Stage::Updating;
        let latest = Published::new(local, &task.state, &task.plan, &task.overrides, &task.storage_alarms);
        // The gate lets only a user's own driver omit the probes, and that passes no round.
        let inputs = task.inputs.as_ref().filter(|_| self.options.autopilot.iter().all(|it| it.probes));
        let latest = latest.with_round(inputs);
        let next = |sequence: &mut Sequence| sequence.next(&mut task.loop_state, latest, outcome);
        let Some(operation) =
            Mutant::with_enabled(self.options.mutant, || task.operations.as_mut().and_then(next))
        else {
            task.operations = None;
            let joins = self.joins(node).unwrap_or_default();
            self.fleet.tasks.entry(node).and_modify(|task| task.joins = joins);
            return self.try_next_join(node, task_id);
        };
        match operation {
            Operation::Round(mode) => return self.gather(node, task_id, mode),
            Operation::Perform(planned) => {
                task.permit = task.operations.as_mut().map(Sequence::take_permit);
                return self.perform_step(node, task_id, &planned);
            }
            Operation::Probe(purpose) => {
                if self.begin_probe(node, purpose) {
                    return;
                }
            }
            Operation::Defer { refused: true, .. } => {
                self.record_coverage("autopilot: steps that a probe did not confirm");
            }
            Operation::Defer { .. } => self.record_coverage("autopilot: stale decisions"),
            Operation::StoreLedger => {
                task.loop_state.stored(local);
                // The simulated application skips some ledgers, but never the one before a leadership transfer.
                match task.plan.step.as_ref().map(|planned| &planned.step) {
                    Some(Step::Transfer { .. }) => self.store_ledger(node),
                    _ => task.ledger_due = true,
                }
            }
            Operation::BeginPeriodicProbe => self.begin_periodic_probe(node),
            // Raft finishes a joint change by itself.
            Operation::Notify | Operation::FinishJointChange => {}
            other => panic!("the simulator does not support {other:?}"),
        }
        self.continue_update(node, task_id, &autopilot::internals::Outcome::Done);
    }

    /// Continues the update in a later event, because the Raft core may be handling an input right now.
    fn continue_after(
        &mut self,
        after: Duration,
        node: usize,
        task_id: u64,
        outcome: autopilot::internals::Outcome,
    ) {
        self.schedule_control(after, ControlEvent::Continue { node, task_id, outcome: Box::new(outcome) });
    }

    /// Queries Raft and the application for a round.
    fn gather(&mut self, node: usize, task_id: u64, mode: Mode) {
        let (Some(settings), true) = (self.options.autopilot.clone(), self.has_task(node, task_id)) else {
            return;
        };
        let at = self.servers[node].clock.local(self.now);
        let Some(view) = self.view(node) else {
            return self.continue_update(
                node,
                task_id,
                &autopilot::internals::Outcome::Failed(Reason::NoState),
            );
        };
        let (config, known) = (self.application_config(node), self.known_servers(node));
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        task.stage = Stage::Querying;
        let latency = between(&mut self.fleet.random, Duration::ZERO, settings.query_time);
        let results = Box::new(QueryResults { at, mode, view, config, known });
        self.schedule_control(latency, ControlEvent::Decide { node, task_id, results });
    }

    /// Runs one round on the query results. Returns `None` if the first round has to wait for more responses, there is
    /// no task, or a checker fails.
    fn run_round(&mut self, node: usize, results: QueryResults) -> Option<Round> {
        let settings = self.options.autopilot.clone()?;
        let mutant = self.options.mutant;
        let fetched = self.application_stats(node);
        let enabled = self.fleet.reconciliation_disabled_until <= self.now;
        let local = self.servers[node].clock.local(self.now);
        let promoter = settings.policy.promoter();
        let QueryResults { at, mode, view, config, known } = results;
        let witnesses =
            config.clone().map(|config| self.collect_witnesses(node, &config)).unwrap_or_default();
        let (latencies, reports) = (self.latencies(node), self.member_reports(node));
        let task = self.fleet.tasks.get_mut(&node)?;
        task.checks.application_responded = known.is_ok();
        task.overrides.expire(at);
        task.storage_alarms.observe(at, &view, Vec::new());
        let overrides = task.overrides.clone();
        let loads_ledger = !task.ledger_loaded;
        let mut inputs = Mutant::with_enabled(mutant, || {
            task.loop_state.record_responses(at, Some(config), known);
            task.loop_state.reported(latencies, reports);
            let capabilities = CAPABILITIES;
            let gathered = Gathered {
                view,
                capabilities,
                fetched,
                witnesses,
                overrides,
                reconciliation_enabled: enabled,
            };
            task.loop_state.observe(at, mode, gathered)
        });
        if loads_ledger {
            self.import_ledger(node, &mut inputs);
        }
        let round = Mutant::with_enabled(mutant, || Round::decide(&inputs, &*promoter));
        let task = self.fleet.tasks.get_mut(&node)?;
        task.checks.observations.evidence.clone_from(&inputs.evidence);
        let task_id = task.id;
        if task.rounds == 0
            && local < task.first_round_deadline
            && !task.loop_state.is_first_round_complete(&inputs.view, &round.state, true)
        {
            // Keep the health history for the next attempt.
            task.loop_state.history = inputs.history;
            self.schedule_control(Run::FIRST_ROUND_PAUSE, ControlEvent::FirstRound { node, task_id });
            return None;
        }
        task.rounds += 1;
        let given = &inputs;
        let (_, returned) = Mutant::with_enabled(mutant, || {
            task.loop_state.conclude(given, &mut round.clone(), &promoter.requirements(), &mut task.overrides)
        });
        task.state = round.state.clone();
        task.plan = round.plan.clone();
        self.update_replicated_ledgers();
        self.check_round(node, &inputs, &round);
        self.end_stop_approvals(node, returned);
        self.fleet.tasks.get_mut(&node)?.inputs = Some(inputs);
        self.failure.is_none().then_some(round)
    }

    /// Runs an on-demand round for a request, outside the regular schedule.
    pub(super) fn on_demand_round(&mut self, node: usize, mode: Mode) -> Option<()> {
        let at = self.servers[node].clock.local(self.now);
        let view = self.view(node)?;
        let (config, known) = (self.application_config(node), self.known_servers(node));
        self.run_round(node, QueryResults { at, mode, view, config, known }).map(drop)
    }

    fn decide(&mut self, node: usize, task_id: u64, results: QueryResults) {
        if !self.has_task(node, task_id) {
            return;
        }
        let Some(round) = self.run_round(node, results) else { return };
        self.hash = hash_number(self.hash, round.state.failure_tolerance as u64);
        let Some(planned) = round.plan.step else {
            return self.continue_update(node, task_id, &autopilot::internals::Outcome::Done);
        };
        self.trace(|| format!("{} decides: {}: {}", self.servers[node].id(), planned.step, planned.reason));
        let is_probed = Purpose::Step(planned.step.clone()).needs_probe(&round.state);
        self.continue_before_step(
            node,
            task_id,
            (!is_probed).then_some(&planned.step),
            autopilot::internals::Outcome::Done,
        );
    }

    /// Continues the update after a delay, in which faults may strike. `step` is set if no probe would notice them.
    pub(super) fn continue_before_step(
        &mut self,
        node: usize,
        task_id: u64,
        step: Option<&Step>,
        outcome: autopilot::internals::Outcome,
    ) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        task.stage = Stage::Updating;
        let latency = between(&mut self.fleet.random, Duration::ZERO, settings.query_time);
        // As a fault, an operator may change the membership between the decision and its step.
        if let Some(step) = step
            && std::mem::take(&mut self.fleet.race_with_next_step)
        {
            self.race_with_step(node, step);
        }
        if let Some(duration) = self.fleet.pause_before_next_step.take() {
            self.record_coverage("autopilot: leaders paused between decision and step");
            self.servers[node].paused_until = self.now + duration;
        }
        self.continue_after(latency, node, task_id, outcome);
    }

    fn check_round(&mut self, node: usize, inputs: &Inputs, round: &Round) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        let mutant = self.options.mutant;
        let promoter = settings.policy.promoter();
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        let checks = &mut task.checks;
        let previous_round_at = checks.observations.last_round_at;
        checks.observations.record(inputs);
        limits::update_suspension(checks, inputs, previous_round_at);
        limits::record_state(checks, inputs, &round.state, promoter.requirements().voters);
        let mut verdict = decision::check_round(checks, inputs, round);
        verdict = verdict.and_then(|()| limits::check_round(checks, inputs, round));
        if task.rounds.is_multiple_of(4) || round.plan.step.is_some() {
            verdict = verdict.and_then(|()| {
                Mutant::with_enabled(mutant, || decision::check_determinism(inputs, round, &*promoter))
            });
        }
        if task.rounds % 16 == 5 {
            // In an upgrade, half of the servers are promoted, and the other half are demoted and then removed.
            let steps_per_server = if settings.policy.builtin().is_some() { 2 } else { 1 };
            verdict = verdict.and_then(|()| {
                Mutant::with_enabled(mutant, || {
                    decision::check_convergence(inputs, &*promoter, steps_per_server)
                })
            });
        }
        // The policy checker assumes that the highest version is the target, which is not true in a rollback.
        let builtin = settings.policy.builtin();
        let builtin = builtin
            .filter(|builtin| builtin.upgrades().is_none_or(|upgrade| upgrade.target_version.is_none()));
        if let (Some(planned), Some(builtin)) = (&round.plan.step, builtin) {
            let state = &round.state;
            let overrides = &inputs.overrides;
            let min_quorum = settings.config.min_quorum;
            let view = PolicyView { policies: &builtin.policies, state, overrides, min_quorum };
            verdict =
                verdict.and_then(|()| view.check_step(planned).map_err(|message| ("policies", message)));
        }
        let mut new_refusals = Vec::new();
        let refused = round.plan.decisions.iter().filter(|d| d.verdict == Verdict::Refused);
        let refused = refused.map(|d| (d.server.clone(), d.action, d.reason.code()));
        let refused: BTreeSet<_> = refused.collect();
        new_refusals.extend(refused.difference(&task.refusals).map(|(_, _, code)| *code));
        task.refusals = refused;
        self.record_coverage("autopilot: rounds");
        for code in new_refusals {
            self.record_coverage(refusal_counter(code));
        }
        if let Err((checker, message)) = verdict {
            self.check(checker, Err(format!("{}: {message}", self.servers[node].id())));
        }
        if let Some(planned) = &round.plan.step {
            self.check_guarantees(node, inputs, &planned.step);
        }
    }

    fn perform_step(&mut self, node: usize, task_id: u64, planned: &PlannedStep) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        let local = self.servers[node].clock.local(self.now);
        let mutant = self.options.mutant;
        let Some(plan) = self.fleet.tasks.get(&node).map(|task| task.plan.clone()) else { return };
        let decided_on = plan.configuration_index;
        let expected = Mutant::with_enabled(mutant, || expected(decided_on, CAPABILITIES));
        let step = planned.step.clone();
        if self.raft_rejects_changes_for(step.id()) {
            let refused = Outcome::Refused(Refusal::StorageFailed);
            return self.finish_change(node, Some(&step), &refused);
        }
        let before =
            self.servers[node].core.as_ref().map(|core| (RaftState::of(core), core.configuration().clone()));
        let Some((raft_state, configuration)) = before else { return };
        let transferring = self.checks.transfers.is_transferring(node);
        let request = self.submit_change(node, &Change::Step(step.clone()), expected);
        let accepted =
            self.servers[node].core.as_ref().is_some_and(|core| raft_state.has_accepted_change(core));
        if accepted {
            self.check(
                "accepted",
                raft_state.check_accepted(&plan, local, settings.update_interval, transferring),
            );
            self.count_stale_steps(node, &step);
            if let Some(task) = self.fleet.tasks.get_mut(&node) {
                decision::record_change(&mut task.checks, &step, &configuration);
            }
        }
        self.await_change(node, task_id, request, Some(step));
    }

    pub(super) fn await_change(&mut self, node: usize, task_id: u64, request: RequestId, step: Option<Step>) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        let resolved = self.workload.outcome(request).cloned();
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        if let Some(outcome) = resolved {
            return self.finish_change(node, step.as_ref(), &outcome);
        }
        task.stage = Stage::Changing { request, step };
        self.schedule_control(
            settings.change_timeout,
            ControlEvent::ChangeTimeout { node, task_id, request },
        );
    }

    /// Passes a request's outcome to the autopilot task, if it is waiting for that request.
    pub(crate) fn notify_autopilot(&mut self, node: usize, request: RequestId, outcome: &Outcome) {
        let awaited_step = |task: &AutopilotTask| match &task.stage {
            Stage::Changing { request: awaited, step } if *awaited == request => Some(step.clone()),
            _ => None,
        };
        let Some(step) = self.fleet.tasks.get(&node).and_then(awaited_step) else { return };
        self.finish_change(node, step.as_ref(), outcome);
    }

    fn on_change_timeout(&mut self, node: usize, task_id: u64, request: RequestId) {
        if self.has_task(node, task_id) && self.workload.outcome(request).is_none() {
            self.record_coverage("autopilot: changes of unknown outcome");
            self.notify_autopilot(node, request, &Outcome::Refused(Refusal::LeadershipLost));
        }
    }

    /// Records the outcome of a change, and continues the update. Without a `step`, the change was requested.
    fn finish_change(&mut self, node: usize, step: Option<&Step>, outcome: &Outcome) {
        let local = self.servers[node].clock.local(self.now);
        let mutant = self.options.mutant;
        let cool_down = self
            .options
            .autopilot
            .as_ref()
            .map_or(Duration::ZERO, |settings| settings.reconcile_interval * 2);
        let failure = cluster_error(outcome);
        self.trace(|| format!("{}: {step:?} finished: {outcome:?}", self.servers[node].id()));
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        let task_id = task.id;
        task.stage = Stage::Updating;
        let known =
            step.and_then(Step::demoted_or_removed).and_then(|id| task.loop_state.known().servers.get(id));
        let incarnation = known.and_then(|server| server.incarnation);
        let Some(step) = step else { return self.finish_requested_change(node, failure) };
        let permit = task.permit.take().expect("each change has a permit");
        let result = failure.clone().map_or(Ok(Some(permit.index())), Err);
        Mutant::with_enabled(mutant, || {
            task.loop_state.record_outcome(&permit, &Actor::AUTOPILOT, &result, &mut task.overrides, local)
        });
        let backs_off = !matches!(
            failure,
            Some(
                ClusterError::NotLeader { .. }
                    | ClusterError::NotReady
                    | ClusterError::ChangeInProgress { .. }
                    | ClusterError::ConfigurationMoved { .. }
            )
        );
        match failure {
            None => task.checks.last_failure = None,
            Some(_) if backs_off => task.checks.last_failure = Some((step.clone(), local + cool_down)),
            Some(_) => {}
        }
        self.count_step(failure.as_ref(), step);
        if failure.is_none() {
            self.record_step(node, step, incarnation);
        }
        if failure.is_none()
            && let Step::Remove { id, class } | Step::Swap { out: id, class: Some(class), .. } = step
            && class.is_failed()
        {
            self.forget_in_gossip(node, id);
        }
        self.continue_after(Duration::ZERO, node, task_id, result.into());
    }

    fn count_step(&mut self, failure: Option<&ClusterError>, step: &Step) {
        self.record_coverage(match (failure, step) {
            (None, Step::Promote { .. }) => "autopilot: promotions",
            (None, Step::Demote { .. }) => "autopilot: demotions",
            (None, Step::Remove { class, .. }) if class.is_failed() => {
                "autopilot: removals of failed servers"
            }
            (None, Step::Remove { .. }) => "autopilot: removals of stale servers",
            (None, Step::Swap { class: Some(_), .. }) => "autopilot: swaps for dead voters",
            (None, Step::Swap { .. }) => "autopilot: swaps for live voters",
            (None, Step::Transfer { .. }) => "autopilot: transfers",
            (Some(ClusterError::OutcomeUnknown { .. }), _) => "autopilot: steps of unknown outcome",
            (Some(ClusterError::ConfigurationMoved { .. }), _) => {
                "autopilot: steps decided on another configuration"
            }
            (Some(_), _) => "autopilot: steps refused by Raft",
        });
    }

    pub(super) fn schedule_update(&mut self, node: usize, task_id: u64) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        let (now, local) = (self.now, self.servers[node].clock.local(self.now));
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        task.stage = Stage::Idle;
        let store = task.ledger_due && now.since(task.ledger_stored_at) >= settings.ledger_interval;
        task.ledger_due &= !store;
        let tick = (task.next_tick.since(now).max(Duration::from_millis(1)), Trigger::Interval);
        let early = task.loop_state.early_update(&task.state, &task.plan, &task.overrides, local);
        let (after, trigger) = early.filter(|(pause, _)| *pause < tick.0).unwrap_or(tick);
        task.timer += 1;
        let update = ControlEvent::Update { node, task_id, timer: task.timer, trigger };
        self.schedule_control(after, update);
        if store {
            // Use a separate event, because the Raft core may be handling an input right now.
            self.schedule_control(Duration::ZERO, ControlEvent::StoreLedger { node, task_id });
        }
    }

    pub(super) fn submit_change(
        &mut self,
        node: usize,
        change: &Change,
        expected: Option<LogIndex>,
    ) -> RequestId {
        let changes = change.changes();
        match &changes[..] {
            [] => {
                let to = self.servers.iter().position(|server| server.id() == change.server());
                self.transfer_leadership(node, to)
            }
            [change] => self.change_expecting(node, change.clone(), expected),
            _ => {
                let input = |request| raft::core::Input::ChangeMembership { request, changes, expected };
                self.submit(node, ClientRequest::Change, input)
            }
        }
    }

    /// Requests a membership change that is conditional on the `expected` configuration index, if given.
    pub(crate) fn change_expecting(
        &mut self,
        node: usize,
        change: ConfigurationChange,
        expected: Option<LogIndex>,
    ) -> RequestId {
        let input = |request| raft::core::Input::Change { request, change, expected };
        self.submit(node, ClientRequest::Change, input)
    }

    /// Whether an injected fault makes Raft reject all changes for this server.
    fn raft_rejects_changes_for(&self, id: &ServerId) -> bool {
        self.fleet.rejected_server.as_ref().is_some_and(|(refused, until)| refused == id && *until > self.now)
    }

    /// The server stats that the application supplies, if any: those of Raft, minus some during a stats fault.
    fn application_stats(&mut self, node: usize) -> Option<BTreeMap<ServerId, ServerStats>> {
        let settings = self.options.autopilot.as_ref()?;
        if !settings.supplies_stats {
            return None;
        }
        let mut stats = self.view(node).map(|view| view.stats).unwrap_or_default();
        let faults = self.fleet.application_faults.get(&node).copied().unwrap_or_default();
        if faults.partial_stats_until > self.now {
            stats.retain(|_, _| chance_per_mille(&mut self.fleet.random, 300));
        }
        Some(stats)
    }

    /// Counts steps that were based on wrong liveness information. These are unavoidable, because observations are
    /// always somewhat stale.
    fn count_stale_steps(&mut self, node: usize, step: &Step) {
        let up = |id: &ServerId| {
            self.servers.iter().position(|server| server.id() == id).is_some_and(|at| {
                let server = &self.servers[at];
                let cut = |from, to| self.network.cuts.contains(&(from, to));
                let reachable = at == node || (!cut(at, node) && !cut(node, at));
                server.is_up() && reachable && server.paused_until <= self.now
            })
        };
        let Some(core) = &self.servers[node].core else { return };
        let configuration = core.configuration();
        let alive = configuration.voters().filter(|voter| up(&voter.id)).count();
        let quorum = alive >= configuration.quorum();
        let removed_alive = step.demoted_or_removed().is_some_and(up);
        if !quorum {
            self.record_coverage("autopilot: changes without a live quorum");
        }
        if removed_alive {
            self.record_coverage("autopilot: running servers demoted or removed");
        }
    }
}

/// The name of the coverage counter for a refusal code. Leaks one string per distinct code.
fn refusal_counter(code: &'static str) -> &'static str {
    static NAMES: Mutex<BTreeMap<&'static str, &'static str>> = Mutex::new(BTreeMap::new());
    let mut names = NAMES.lock().expect("the lock is not poisoned");
    names.entry(code).or_insert_with(|| Box::leak(format!("autopilot refuses: {code}").into_boxed_str()))
}
