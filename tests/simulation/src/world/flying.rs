//! Runs autopilot on the leader. The library orders the operations, and this module carries them out as events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use autopilot::core::{
    self as library, AddPlan, Conditions, Gathered, Mode, Operation, Published, Run, Sequence, Trigger,
    expected, plan_add,
};
use autopilot::core::{Inputs, Performed, Round};
use autopilot::health::ServerStats;
use autopilot::overrides::Actor;
use autopilot::plan::{Plan, PlannedStep, Verdict as Decided};
use autopilot::{Capabilities, ClusterError, Overrides, Reason, ServerId, State, Step};
use raft::core::{Outcome, RaftCore, Refusal, RequestId, Role};
use raft::{ConfigurationChange, LogIndex, Time};

use super::engine::failure;
use super::{Event, World};
use crate::check::autopilot::accepted::Engine;
use crate::check::autopilot::policies::Seen;
use crate::check::autopilot::{Watch, decision, limits};
use crate::mutant::Mutant;
use crate::pilot::{Flying, Pilot, Questions, Stage};
use crate::random::{between, chance, fold_number};
use crate::workload::Asked;

/// How long an update is postponed while a request is being handled.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// The simulated engine supports every operation.
const CAPABILITIES: Capabilities =
    Capabilities { nonvoters: true, demotion: true, transfer: true, compare_and_set: true, atomic: true };
/// The maximum delay before a supervisor notices a leadership change.
const SUPERVISOR_LAG: Duration = Duration::from_millis(3);

impl World {
    pub(super) fn fly(&mut self, flying: Flying) {
        match flying {
            Flying::Supervise { node, epoch } => self.supervise(node, epoch),
            Flying::FirstRound { node, pilot } => self.gather(node, pilot, Mode::Watch),
            Flying::Update { node, pilot, timer, trigger } => self.begin_update(node, pilot, timer, trigger),
            Flying::Decide { node, pilot, asked } => self.decide(node, pilot, *asked),
            Flying::Continue { node, pilot, outcome } => self.continue_update(node, pilot, &outcome),
            Flying::Deadline { node, pilot, request } => self.change_takes_too_long(node, pilot, request),
            Flying::Poll { node, pilot, began } => self.poll_probe(node, pilot, began),
            Flying::Gossip { node, epoch } => self.exchange_gossip(node, epoch),
            Flying::Fleet => self.disturb_fleet(),
            Flying::Down { node, lasts } => self.go_down(node, lasts),
            Flying::Depart { node, patience } => self.depart(node, patience),
            Flying::Keep { node, pilot } => {
                if self.has_pilot(node, pilot) {
                    self.keep_ledger(node);
                }
            }
            Flying::People => self.be_people(),
            Flying::Orders => self.give_orders(),
            Flying::Upgrade => self.go_on_with_upgrade(),
            Flying::Spawn => {
                if self.faults {
                    self.spawn();
                }
            }
        }
    }

    pub(super) fn fly_after(&mut self, after: Duration, flying: Flying) {
        self.schedule(after, Event::Flying(Box::new(flying)));
    }

    /// The autopilot task on this server, if it is the leader and has one.
    #[must_use]
    pub fn pilot(&self, node: usize) -> Option<&Pilot> {
        let current = |pilot: &&Pilot| {
            pilot.epoch == self.servers[node].epoch && self.servers[node].is_up() && self.leads(node)
        };
        self.fleet.pilots.get(&node).filter(current)
    }

    pub(super) fn has_pilot(&self, node: usize, number: u64) -> bool {
        let server = &self.servers[node];
        let same = |pilot: &Pilot| pilot.number == number && pilot.epoch == server.epoch;
        server.is_up() && self.fleet.pilots.get(&node).is_some_and(same)
    }

    /// Notifies the supervisor if the last step gained or lost leadership.
    pub(super) fn follow_leadership(&mut self, node: usize) {
        if self.options.autopilot.is_none() {
            return;
        }
        let server = &self.servers[node];
        let leads = server.core.as_ref().filter(|core| core.role() == Role::Leader).map(RaftCore::term);
        let epoch = server.epoch;
        let flies = self.fleet.pilots.get(&node).filter(|pilot| pilot.epoch == epoch).map(|p| p.run.term());
        if leads != flies {
            let lag = between(&mut self.fleet.random, Duration::ZERO, SUPERVISOR_LAG);
            self.fly_after(lag, Flying::Supervise { node, epoch });
        }
    }

    fn supervise(&mut self, node: usize, epoch: u64) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        let server = &self.servers[node];
        if !server.is_up() || server.epoch != epoch {
            return;
        }
        let leads = server.core.as_ref().filter(|core| core.role() == Role::Leader).map(RaftCore::term);
        let current = self.fleet.pilots.get(&node).filter(|pilot| pilot.epoch == epoch);
        if current.map(|pilot| pilot.run.term()) == leads {
            return;
        }
        self.fleet.pilots.remove(&node);
        let Some(term) = leads else { return };
        // Every later step of the core triggers this check again.
        if flight.ledgers && !self.has_caught_up(node) {
            return;
        }
        self.cover("autopilot: tasks started");
        let local = self.servers[node].clock.local(self.now);
        self.fleet.next_pilot += 1;
        let number = self.fleet.next_pilot;
        let run = Run::new(term, local, flight.update, flight.reconcile).with_fast_repair(true);
        let pilot = Pilot {
            number,
            epoch,
            first_deadline: local + run.first_round_wait(),
            run,
            state: State::default(),
            plan: Plan::default(),
            stage: Stage::Idle,
            probing: None,
            request: None,
            sequence: None,
            conditions: Conditions::default(),
            looks: 0,
            next_tick: self.now + flight.update,
            timer: 0,
            refused: BTreeSet::new(),
            admitting: None,
            hand: Overrides::default(),
            took_over: false,
            keep_due: false,
            kept_at: Time::ZERO,
            watch: Watch::default(),
        };
        self.fleet.pilots.insert(node, pilot);
        self.fly_after(Duration::ZERO, Flying::FirstRound { node, pilot: number });
    }

    /// Whether this leader has applied everything that earlier leaders stored. The agent waits for that with a barrier.
    fn has_caught_up(&self, node: usize) -> bool {
        let server = &self.servers[node];
        server.core.as_ref().is_some_and(|c| c.is_ready() && server.machine.last.term == c.term())
    }

    fn begin_update(&mut self, node: usize, number: u64, timer: u64, trigger: Trigger) {
        let (Some(flight), true) = (self.options.autopilot.clone(), self.has_pilot(node, number)) else {
            return;
        };
        let local = self.servers[node].clock.local(self.now);
        let Some(pilot) = self.fleet.pilots.get_mut(&node).filter(|pilot| pilot.timer == timer) else {
            return;
        };
        if pilot.stage != Stage::Idle {
            return self.fly_after(BUSY_PAUSE, Flying::Update { node, pilot: number, timer, trigger });
        }
        if trigger == Trigger::Interval {
            pilot.next_tick = self.now + flight.update;
        }
        let latest = Published::new(local, &pilot.state, &pilot.plan, &pilot.hand, &pilot.conditions);
        pilot.sequence =
            Some(Mutant::within(self.options.mutant, || Sequence::update(&mut pilot.run, trigger, latest)));
        self.continue_update(node, number, &library::Outcome::Done);
    }

    /// Carries out the next operation of the update in progress.
    pub(super) fn continue_update(&mut self, node: usize, number: u64, outcome: &library::Outcome) {
        let (local, exists) = (self.servers[node].clock.local(self.now), self.has_pilot(node, number));
        let Some(pilot) = self.fleet.pilots.get_mut(&node).filter(|_| exists) else { return };
        pilot.stage = Stage::Updating;
        let latest = Published::new(local, &pilot.state, &pilot.plan, &pilot.hand, &pilot.conditions);
        let next = |sequence: &mut Sequence| sequence.next(&mut pilot.run, latest, outcome);
        let Some(operation) = Mutant::within(self.options.mutant, || pilot.sequence.as_mut().and_then(next))
        else {
            pilot.sequence = None;
            return self.admit(node, number);
        };
        match operation {
            Operation::Round(mode) => return self.gather(node, number, mode),
            Operation::Perform(planned) => return self.perform_step(node, number, &planned),
            Operation::Probe(purpose) => {
                if self.begin_probe(node, purpose) {
                    return;
                }
            }
            Operation::Defer { refused: true, .. } => {
                self.cover("autopilot: steps that a probe did not confirm");
            }
            Operation::Defer { .. } => self.cover("autopilot: stale decisions"),
            Operation::StoreLedger => {
                pilot.run.stored(local);
                // This application skips some ledgers, but never the one before a transfer.
                match pilot.plan.step.as_ref().map(|planned| &planned.step) {
                    Some(Step::Transfer { .. }) => self.keep_ledger(node),
                    _ => pilot.keep_due = true,
                }
            }
            Operation::BeginPeriodicProbe => self.begin_periodic_probe(node),
            // The engine finishes a joint change by itself.
            Operation::Notify | Operation::FinishJointChange => {}
            other => panic!("the simulator does not support {other:?}"),
        }
        self.continue_update(node, number, &library::Outcome::Done);
    }

    /// Continues the update in a later event, because a step of the core may be in progress.
    fn continue_after(&mut self, after: Duration, node: usize, number: u64, outcome: library::Outcome) {
        self.fly_after(after, Flying::Continue { node, pilot: number, outcome: Box::new(outcome) });
    }

    /// Queries the engine and the application for a round.
    fn gather(&mut self, node: usize, number: u64, mode: Mode) {
        let (Some(flight), true) = (self.options.autopilot.clone(), self.has_pilot(node, number)) else {
            return;
        };
        let at = self.servers[node].clock.local(self.now);
        let Some(view) = self.view(node) else {
            return self.continue_update(node, number, &library::Outcome::Failed(Reason::NoState));
        };
        let (config, known) = (self.given_config(node), self.known_servers(node));
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        pilot.stage = Stage::Asking;
        let takes = between(&mut self.fleet.random, Duration::ZERO, flight.query);
        let asked = Box::new(Questions { at, mode, view, config, known });
        self.fly_after(takes, Flying::Decide { node, pilot: number, asked });
    }

    /// Runs one round on the query results. Returns `None` if the first round has to wait for more responses, there is
    /// no task, or a checker fails.
    fn round(&mut self, node: usize, asked: Questions) -> Option<(Inputs, Round)> {
        let flight = self.options.autopilot.clone()?;
        let mutant = self.options.mutant;
        let fetched = self.measure(node);
        let enabled = self.fleet.switched_off_until <= self.now;
        let local = self.servers[node].clock.local(self.now);
        let promoter = flight.policy.promoter();
        let Questions { at, mode, view, config, known } = asked;
        let witnesses = config.clone().map(|config| self.hear_witnesses(node, &config)).unwrap_or_default();
        let (latencies, links) = (self.latencies(node), self.links(node));
        let pilot = self.fleet.pilots.get_mut(&node)?;
        pilot.watch.answered = known.is_ok();
        pilot.hand.expire(at);
        pilot.conditions.observe(at, &view, Vec::new());
        let (hand, takes_over) = (pilot.hand.clone(), !pilot.took_over);
        let mut inputs = Mutant::within(mutant, || {
            pilot.run.record_responses(at, Some(config), known);
            pilot.run.measured(latencies, links);
            let capabilities = CAPABILITIES;
            let gathered =
                Gathered { view, capabilities, fetched, witnesses, hand, reconciliation_enabled: enabled };
            pilot.run.inputs(at, mode, gathered)
        });
        if takes_over {
            self.take_over(node, &mut inputs);
        }
        let round = Mutant::within(mutant, || Round::run(&inputs, &*promoter));
        let pilot = self.fleet.pilots.get_mut(&node)?;
        let number = pilot.number;
        if pilot.looks == 0
            && local < pilot.first_deadline
            && !pilot.run.is_first_round_complete(&inputs.view, &round.state, true)
        {
            pilot.run.memory = inputs.memory;
            self.fly_after(Run::FIRST_ROUND_PAUSE, Flying::FirstRound { node, pilot: number });
            return None;
        }
        pilot.looks += 1;
        pilot.run.memory = round.memory.clone();
        (pilot.state, pilot.plan) = (round.state.clone(), round.plan.clone());
        self.settle_ledgers();
        self.judge_round(node, &inputs, &round);
        self.end_holds(node);
        self.failure.is_none().then_some((inputs, round))
    }

    /// Runs an on-demand round for a request, outside the regular schedule.
    pub(super) fn glance(&mut self, node: usize) -> Option<(Inputs, Round)> {
        let at = self.servers[node].clock.local(self.now);
        let view = self.view(node)?;
        let (config, known) = (self.given_config(node), self.known_servers(node));
        self.round(node, Questions { at, mode: Mode::Watch, view, config, known })
    }

    fn decide(&mut self, node: usize, number: u64, asked: Questions) {
        if !self.has_pilot(node, number) {
            return;
        }
        let Some(flight) = self.options.autopilot.clone() else { return };
        let Some((_, round)) = self.round(node, asked) else { return };
        self.hash = fold_number(self.hash, round.state.failure_tolerance as u64);
        let Some(planned) = round.plan.step else {
            return self.continue_update(node, number, &library::Outcome::Done);
        };
        self.trace(|| format!("{} decides: {}: {}", self.servers[node].id(), planned.step, planned.reason));
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        pilot.stage = Stage::Updating;
        let takes = between(&mut self.fleet.random, Duration::ZERO, flight.query);
        if std::mem::take(&mut self.fleet.rival_next) {
            self.overtake_by_hand(node, &planned.step);
        }
        if let Some(lasts) = self.fleet.freeze_next.take() {
            self.cover("autopilot: leaders paused between decision and step");
            self.servers[node].paused_until = self.now + lasts;
        }
        self.continue_after(takes, node, number, library::Outcome::Done);
    }

    fn judge_round(&mut self, node: usize, inputs: &Inputs, round: &Round) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        let mutant = self.options.mutant;
        let promoter = flight.policy.promoter();
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        let watch = &mut pilot.watch;
        let before = watch.observed.looked_at;
        watch.observed.look(inputs);
        limits::suspend(watch, inputs, before);
        limits::take_in(watch, inputs, &round.state);
        let mut found = decision::decided(watch, inputs, round);
        found = found.and_then(|()| limits::decided(watch, inputs, round));
        if pilot.looks.is_multiple_of(4) || round.plan.step.is_some() {
            found =
                found.and_then(|()| Mutant::within(mutant, || decision::repeats(inputs, round, &*promoter)));
        }
        if pilot.looks % 16 == 5 {
            // In an upgrade, half of the servers are promoted, and the other half are demoted and then removed.
            let each = if flight.policy.ready_made().is_some() { 2 } else { 1 };
            found = found
                .and_then(|()| Mutant::within(mutant, || decision::comes_to_rest(inputs, &*promoter, each)));
        }
        // The policy checker assumes that the highest version is the target, which is not true in a rollback.
        let chosen = flight.policy.ready_made();
        let chosen = chosen.filter(|it| it.upgrades().is_none_or(|upgrade| upgrade.target_version.is_none()));
        if let (Some(planned), Some(chosen)) = (&round.plan.step, chosen) {
            let (state, hand, min_quorum) = (&round.state, &inputs.hand, flight.config.min_quorum);
            let seen = Seen { policies: &chosen.policies, state, hand, min_quorum };
            found = found.and_then(|()| seen.judge(planned).map_err(|sentence| ("policies", sentence)));
        }
        let mut news = Vec::new();
        let refused = round.plan.decisions.iter().filter(|d| d.verdict == Decided::Refused);
        let refused = refused.map(|d| (d.server.clone(), d.action, d.reason.code()));
        let refused: BTreeSet<_> = refused.collect();
        news.extend(refused.difference(&pilot.refused).map(|(_, _, code)| *code));
        pilot.refused = refused;
        self.cover("autopilot: rounds");
        for code in news {
            self.cover(refusal(code));
        }
        if let Err((check, sentence)) = found {
            self.judge(check, Err(format!("{}: {sentence}", self.servers[node].id())));
        }
        if let Some(planned) = &round.plan.step {
            self.judge_promises(node, inputs, &planned.step);
        }
    }

    fn perform_step(&mut self, node: usize, number: u64, planned: &PlannedStep) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        let (local, mutant) = (self.servers[node].clock.local(self.now), self.options.mutant);
        let Some(plan) = self.fleet.pilots.get(&node).map(|pilot| pilot.plan.clone()) else { return };
        let decided_on = plan.configuration_index;
        let expected = Mutant::within(mutant, || expected(decided_on, CAPABILITIES));
        let step = planned.step.clone();
        if self.engine_refuses(step.id()) {
            let refused = Outcome::Refused(Refusal::StorageFailed);
            return self.finish(node, Some(&step), &refused);
        }
        let mut changes = step.changes();
        let before =
            self.servers[node].core.as_ref().map(|core| (Engine::of(core), core.configuration().clone()));
        let Some((engine, configuration)) = before else { return };
        let handing_over = self.checks.transfers.hands_over(node);
        let request = match (changes.len(), changes.pop()) {
            (1, Some(change)) => self.change_expecting(node, change, expected),
            (_, Some(last)) => {
                changes.push(last);
                let input = |request| raft::core::Input::ChangeMembership { request, changes, expected };
                self.ask(node, Asked::Change, input)
            }
            (_, None) => {
                let to = self.servers.iter().position(|server| server.peer.id == *step.id());
                self.transfer(node, to)
            }
        };
        let taken = self.servers[node].core.as_ref().is_some_and(|core| engine.moved(core));
        if taken {
            self.judge("accepted", engine.takes(&plan, local, flight.update, handing_over));
            self.count_truth(node, &step);
            if let Some(pilot) = self.fleet.pilots.get_mut(&node) {
                decision::changed(&mut pilot.watch, &step, &configuration);
            }
        }
        self.await_change(node, number, request, Some(step));
    }

    fn await_change(&mut self, node: usize, number: u64, request: RequestId, step: Option<Step>) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        let done = self.workload.outcome(request).cloned();
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        if let Some(outcome) = done {
            return self.finish(node, step.as_ref(), &outcome);
        }
        pilot.stage = Stage::Changing { request, step };
        self.fly_after(flight.change, Flying::Deadline { node, pilot: number, request });
    }

    /// Passes a request's outcome to the autopilot task, if it is waiting for that request.
    pub(crate) fn hear_outcome(&mut self, node: usize, request: RequestId, outcome: &Outcome) {
        let waits = |pilot: &Pilot| match &pilot.stage {
            Stage::Changing { request: waiting, step } if *waiting == request => Some(step.clone()),
            _ => None,
        };
        let Some(step) = self.fleet.pilots.get(&node).and_then(waits) else { return };
        self.finish(node, step.as_ref(), outcome);
    }

    fn change_takes_too_long(&mut self, node: usize, number: u64, request: RequestId) {
        if self.has_pilot(node, number) && self.workload.outcome(request).is_none() {
            self.cover("autopilot: changes of unknown outcome");
            self.hear_outcome(node, request, &Outcome::Refused(Refusal::LeadershipLost));
        }
    }

    /// Records the outcome of a change, and continues the update.
    fn finish(&mut self, node: usize, step: Option<&Step>, outcome: &Outcome) {
        let local = self.servers[node].clock.local(self.now);
        let mutant = self.options.mutant;
        let cool_down = self.options.autopilot.as_ref().map_or(Duration::ZERO, |flight| flight.reconcile * 2);
        let failure = failure(outcome);
        self.trace(|| format!("{}: {step:?} finished: {outcome:?}", self.servers[node].id()));
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        let number = pilot.number;
        pilot.stage = Stage::Updating;
        let life = step.and_then(Step::demoted_or_removed).and_then(|id| pilot.run.known().servers.get(id));
        let incarnation = life.and_then(|server| server.incarnation);
        let Some(step) = step else {
            if let (None, Some(id)) = (&failure, pilot.admitting.take()) {
                pilot.run.reconcile_soon(local);
                self.welcome(node, &id);
            }
            self.cover(if failure.is_none() {
                "autopilot: servers added"
            } else {
                "autopilot: additions that failed"
            });
            return match failure {
                None => self.gather(node, number, Mode::Watch),
                Some(_) => self.idle(node, number),
            };
        };
        match (&failure, pilot.plan.step.as_ref().map(|planned| &planned.reason)) {
            (Some(error), _) => Mutant::within(mutant, || pilot.run.failed(local, step, error)),
            (None, Some(why)) => {
                let (term, by) = (pilot.run.term(), &Actor::AUTOPILOT);
                let how = Performed { at: local, term, by, why, index: None, incarnation };
                pilot.run.performed(step, &how);
            }
            (None, None) => {}
        }
        let waits = !matches!(
            failure,
            Some(
                ClusterError::NotLeader { .. }
                    | ClusterError::NotReady
                    | ClusterError::ChangeInProgress { .. }
                    | ClusterError::ConfigurationMoved { .. }
            )
        );
        match failure {
            None => pilot.watch.failed = None,
            Some(_) if waits => pilot.watch.failed = Some((step.clone(), local + cool_down)),
            Some(_) => {}
        }
        self.count_step(failure.as_ref(), step);
        if failure.is_none() {
            self.note_step(node, step, incarnation);
        }
        if failure.is_none()
            && let Step::Remove { id, class } | Step::Swap { out: id, class: Some(class), .. } = step
            && class.is_failed()
        {
            self.forget_in_gossip(node, id);
        }
        let failed = |error: ClusterError| {
            library::Outcome::Failed(Reason::EngineRefused { error: error.to_string() })
        };
        self.continue_after(Duration::ZERO, node, number, failure.map_or(library::Outcome::Done, failed));
    }

    fn count_step(&mut self, failure: Option<&ClusterError>, step: &Step) {
        self.cover(match (failure, step) {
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
            (Some(_), _) => "autopilot: steps refused by the engine",
        });
    }

    /// Schedules the next update.
    pub(super) fn idle(&mut self, node: usize, number: u64) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        let (now, local) = (self.now, self.servers[node].clock.local(self.now));
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        pilot.stage = Stage::Idle;
        let keep = pilot.keep_due && now.since(pilot.kept_at) >= flight.ledger_every;
        pilot.keep_due &= !keep;
        let tick = (pilot.next_tick.since(now).max(Duration::from_millis(1)), Trigger::Interval);
        let early = pilot.run.early_update(&pilot.state, &pilot.plan, &pilot.hand, local);
        let (after, trigger) = early.filter(|(pause, _)| *pause < tick.0).unwrap_or(tick);
        pilot.timer += 1;
        let update = Flying::Update { node, pilot: number, timer: pilot.timer, trigger };
        self.fly_after(after, update);
        if keep {
            // Use a separate event, because this may be running inside a step of the core.
            self.fly_after(Duration::ZERO, Flying::Keep { node, pilot: number });
        }
    }

    /// Adds a server that the leader's application reports as alive and that is not a member, if there is one.
    fn admit(&mut self, node: usize, number: u64) {
        let joiner = self.joiner(node);
        let core = self.servers[node].core.as_ref().filter(|core| core.is_ready());
        let (Some(joiner), Some(core)) = (joiner, core) else { return self.idle(node, number) };
        let peer = self.servers[joiner].peer.clone();
        let leader = core.leader().map(|leader| leader.id.clone());
        let plan = plan_add(core.configuration(), leader.as_ref(), &peer.id, &peer.address);
        let index = core.configuration_index();
        let Ok(AddPlan::Change { .. }) = plan else { return self.idle(node, number) };
        self.judge_admission(node, joiner);
        if let Some(pilot) = self.fleet.pilots.get_mut(&node) {
            pilot.admitting = Some(peer.id.clone());
        }
        let change = ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address };
        let request = self.change_expecting(node, change, Some(index));
        self.await_change(node, number, request, None);
    }

    /// Requests a membership change that is conditional on the `expected` configuration index, if given.
    pub(crate) fn change_expecting(
        &mut self,
        node: usize,
        change: ConfigurationChange,
        expected: Option<LogIndex>,
    ) -> RequestId {
        let input = |request| raft::core::Input::Change { request, change, expected };
        self.ask(node, Asked::Change, input)
    }

    fn engine_refuses(&self, id: &ServerId) -> bool {
        self.fleet.refused.as_ref().is_some_and(|(refused, until)| refused == id && *until > self.now)
    }

    /// The server stats that the application supplies, if any: those of the engine, minus some during a stats fault.
    fn measure(&mut self, node: usize) -> Option<BTreeMap<ServerId, ServerStats>> {
        let flight = self.options.autopilot.as_ref()?;
        if !flight.measures {
            return None;
        }
        let mut stats = self.view(node).map(|view| view.stats).unwrap_or_default();
        let ills = self.fleet.ills.get(&node).copied().unwrap_or_default();
        if ills.blind_until > self.now {
            let (random, measured) = (&mut self.fleet.random, self.fleet.measured_by_chance);
            stats.retain(|_, _| chance(random, measured));
        }
        Some(stats)
    }

    /// Counts steps that were based on wrong liveness information. These are unavoidable, because observations are
    /// always somewhat stale.
    fn count_truth(&mut self, node: usize, step: &Step) {
        let up = |id: &ServerId| {
            self.servers.iter().position(|server| server.id() == id).is_some_and(|at| {
                let server = &self.servers[at];
                let cut = |from, to| self.network.cuts.contains(&(from, to));
                let reached = at == node || (!cut(at, node) && !cut(node, at));
                server.is_up() && reached && server.paused_until <= self.now
            })
        };
        let Some(core) = &self.servers[node].core else { return };
        let configuration = core.configuration();
        let alive = configuration.voters().filter(|voter| up(&voter.id)).count();
        let quorum = alive >= configuration.quorum();
        let removed_alive = step.demoted_or_removed().is_some_and(up);
        if !quorum {
            self.cover("autopilot: changes without a live quorum");
        }
        if removed_alive {
            self.cover("autopilot: running servers demoted or removed");
        }
    }
}

/// The name of the coverage counter for a refusal code. Leaks one string per distinct code.
fn refusal(code: &'static str) -> &'static str {
    static NAMES: Mutex<BTreeMap<&'static str, &'static str>> = Mutex::new(BTreeMap::new());
    let mut names = NAMES.lock().expect("the lock is not poisoned");
    names.entry(code).or_insert_with(|| Box::leak(format!("autopilot refuses: {code}").into_boxed_str()))
}
