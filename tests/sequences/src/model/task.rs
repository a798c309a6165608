//! Carries out the operations of the core's sequences on the model.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot::capacity::Capacity;
use autopilot::config::VoterFloor;
use autopilot::core::{Inputs, Mode, Round};
use autopilot::internals::requests::{self, Caller, Leader, Permit, Request, RequestSequence, Response};
use autopilot::internals::{
    Conditions, Gathered, Operation, Outcome, Probe, Probing, Published, Purpose, Run, Sequence, Trigger,
};
use autopilot::ledger::Ledger;
use autopilot::overrides::Actor;
use autopilot::plan::{Decision, DryRunPlan, Plan};
use autopilot::{
    Capabilities, ClusterError, Config, LogIndex, NodeStatus, Overrides, Promoter, RequestError, ServerId,
    ServerState, State, Time,
};

use super::engine::Engine;
use crate::cluster::{Report, Statements};
use crate::promoter::TestPromoter;

const UPDATE: Duration = Duration::from_secs(2);
const RECONCILE: Duration = Duration::from_secs(10);
/// A safety net for a timer that no round announces.
const REST_MAX: Duration = Duration::from_secs(50);

/// What outlasts a leader.
#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) engine: Engine,
    pub(super) config: Config,
    pub(super) statements: Option<Statements>,
    pub(super) promoter: Arc<TestPromoter>,
    pub(super) ledger: Option<(Arc<Ledger>, Time)>,
    pub(super) ledger_readable_at: Time,
}

/// One leader's autopilot.
#[derive(Clone, Debug)]
pub(super) struct Task {
    id: ServerId,
    run: Run,
    overrides: Overrides,
    has_read_ledger: bool,
    next_tick: Time,
    /// Until when a reconciliation would repeat the last one, unless something happens.
    rests_until: Time,
    /// The same for an update that only watches.
    watches_until: Time,
    /// When a skipped reconciliation would last have stored the ledger.
    skipped_store_at: Option<Time>,
    observed: Option<Arc<Inputs>>,
    state: Arc<State>,
    plan: Plan,
    capacity: Option<Arc<Capacity>>,
}

impl Task {
    pub(super) fn start(id: ServerId, world: &mut World) -> Self {
        let Engine { now, last, .. } = world.engine;
        let mut task = Self {
            id,
            run: Run::new(last.term, now, UPDATE, RECONCILE)
                .with_fast_repair(true)
                .with_fallback_voter_floor(VoterFloor::Three),
            overrides: Overrides::default(),
            has_read_ledger: false,
            next_tick: now + UPDATE,
            rests_until: now,
            watches_until: now,
            skipped_store_at: None,
            observed: None,
            state: Arc::default(),
            plan: Plan::default(),
            capacity: None,
        };
        let wait = world.engine.caught_up_at().since(now).min(task.run.first_round_wait());
        world.engine.advance(wait);
        task.next_tick = task.next_tick + wait;
        task.round(world, Mode::Watch, |_| ());
        task
    }

    pub(super) fn leads(&self, world: &World) -> bool {
        world.engine.leader.is_some() && world.engine.last.term == self.run.term()
    }

    /// Makes sure that the next update is not skipped.
    pub(super) fn wake(&mut self) {
        (self.rests_until, self.watches_until) = (Time::ZERO, Time::ZERO);
    }

    pub(super) fn next_update(&self, now: Time) -> (Time, Trigger) {
        let early = self.run.early_update(&self.state, &self.plan, &self.overrides, now);
        let early = early.map(|(delay, trigger)| (now + delay, trigger));
        early.filter(|(at, _)| *at < self.next_tick).unwrap_or((self.next_tick, Trigger::Interval))
    }

    /// Whether the next update could neither see nor decide anything new. Most cannot, so the model skips them.
    fn is_idle(&self, World { engine, statements, .. }: &World) -> bool {
        let is_known = |it: &ServerState| match engine.responds(&it.id, &it.address) {
            // A round does not announce when a voter's stabilization time ends, which may raise the floor.
            true => {
                let is_settled = it.health.is_stable(self.state.server_stabilization_time, self.state.at);
                it.health.healthy && it.health.doubts.is_empty() && (is_settled || !it.is_voter())
            }
            // A round does not announce the end of a held voter's grace period.
            false => {
                it.node_status == NodeStatus::Failed
                    && !(it.is_voter() && self.overrides.leaving.contains_key(&it.id))
            }
        };
        let mut unexpired = self.overrides.clone();
        unexpired.expire(engine.now);
        // A round does not announce when a server becomes missing.
        let rests = statements.is_none() && engine.now < self.rests_until;
        let watches = self.run.mode(engine.now) == Mode::Watch && engine.now < self.watches_until;
        self.has_read_ledger
            && (rests || watches)
            && unexpired == self.overrides
            && self.state.servers.values().all(is_known)
    }

    pub(super) fn update(&mut self, world: &mut World, trigger: Trigger) {
        if trigger == Trigger::Interval && self.is_idle(world) {
            // Otherwise the gap would look like a pause of the process.
            self.run.history.last_state_at = Some(world.engine.now);
            if self.run.mode(world.engine.now) == Mode::Reconcile {
                self.run.reconciled(world.engine.now);
                self.skipped_store_at = world.engine.commits().then_some(world.engine.now);
            }
        } else {
            self.make_up_for_skipped_store(world);
            self.run_loops(world, trigger);
        }
        if trigger == Trigger::Interval && self.leads(world) {
            self.next_tick = world.engine.now + UPDATE;
            for server in self.run.next_calls(&world.engine.configuration, &self.overrides, world.engine.now)
            {
                if world.engine.responds(&server.id, &server.address) {
                    let _ = self.request(world, Request::Readmit(server), Caller::new(Actor::AUTOPILOT));
                }
            }
        }
    }

    /// Must precede any change of this task, and its end.
    pub(super) fn make_up_for_skipped_store(&mut self, world: &mut World) {
        if let Some(at) = self.skipped_store_at.take() {
            world.ledger =
                Some((Arc::new(self.run.export(&self.state, &self.overrides, &world.config, at)), at));
        }
    }

    fn run_loops(&mut self, world: &mut World, trigger: Trigger) {
        let mut sequence = self.with_latest(world, |run, latest| Sequence::update(run, trigger, latest));
        let mut outcome = Outcome::Done;
        while self.leads(world)
            && let Some(operation) =
                self.with_latest(world, |run, latest| sequence.next(run, latest, &outcome))
        {
            outcome = Outcome::Done;
            match operation {
                Operation::Round(mode) => self.round(world, mode, |_| ()),
                Operation::Probe(purpose) => outcome = Outcome::Probed(self.probe(world, purpose)),
                Operation::Perform(_) => {
                    outcome = self.perform(world, &sequence.take_permit(), &Actor::AUTOPILOT).into();
                }
                Operation::StoreLedger => drop(self.store(world)),
                // No disk hangs here, and nobody listens.
                _ => {}
            }
        }
    }

    fn with_latest<T>(&mut self, world: &World, decide: impl FnOnce(&mut Run, Published<'_>) -> T) -> T {
        let conditions = Conditions::default();
        let latest = Published::new(world.engine.now, &self.state, &self.plan, &self.overrides, &conditions);
        decide(&mut self.run, latest.with_round(self.observed.as_deref()))
    }

    pub(super) fn request(
        &mut self,
        world: &mut World,
        request: Request,
        caller: Caller,
    ) -> Result<Response, RequestError> {
        use requests::{Operation, Outcome};
        self.make_up_for_skipped_store(world);
        self.overrides.expire(world.engine.now);
        let mut sequence = RequestSequence::new(request, caller, world.engine.view(&self.id));
        let mut outcome = Outcome::Done;
        loop {
            let Self { run, overrides, observed, state, plan, .. } = self;
            let inputs = &*observed.clone().expect("a task starts with a round");
            let (now, conditions) = (world.engine.now, &Conditions::default());
            let operation =
                sequence.next(&mut Leader { now, run, overrides, conditions, inputs, state, plan }, outcome);
            outcome = match operation.filter(|_| self.leads(world)) {
                None => {
                    self.wake();
                    return sequence.response();
                }
                Some(Operation::Round(mode)) => {
                    self.round(world, mode, RequestSequence::prepare);
                    Outcome::Done
                }
                Some(Operation::Ask(question)) => {
                    Outcome::Advised(question.ask(inputs, &self.state, Some(&*world.promoter)))
                }
                Some(Operation::Probe(purpose)) => Outcome::Probed(self.probe(world, purpose)),
                Some(Operation::Perform(permit)) => self
                    .perform(world, &permit, &sequence.caller().by)
                    .map_or_else(Outcome::Failed, Outcome::Performed),
                Some(Operation::StoreLedger { .. }) => {
                    self.store(world).err().map_or(Outcome::Done, Outcome::NotStored)
                }
                Some(Operation::Report { .. } | Operation::AuditTransfer(..) | Operation::Defer(_)) => {
                    Outcome::Done
                }
            };
        }
    }

    pub(super) fn dry_run(mut self, world: &World) -> Option<DryRunPlan> {
        let inputs = self.gather(world, Mode::Reconcile);
        self.has_read_ledger.then(|| DryRunPlan::compute(&inputs, &*world.promoter))
    }

    pub(super) fn capacity(&self) -> Option<(Arc<Capacity>, Arc<State>)> {
        Some((self.capacity.clone()?, Arc::clone(&self.state)))
    }

    pub(super) fn decisions(&self) -> Vec<Decision> {
        self.plan.decisions.clone()
    }

    pub(super) fn tolerance(&self) -> usize {
        self.state.failure_tolerance
    }

    pub(super) fn report(&self) -> Report {
        let kept_out = self.run.history.tombstones.values().filter(|it| !it.is_reversible());
        Report {
            findings: self.run.findings().to_vec(),
            ledger: self
                .has_read_ledger
                .then(|| (self.overrides.clone(), kept_out.map(|it| it.id.clone()).collect())),
        }
    }

    fn gather(&mut self, world: &World, mode: Mode) -> Inputs {
        let now = world.engine.now;
        self.overrides.expire(now);
        self.run.record_responses(now, Some(Some(world.config.clone())), Ok(world.engine.known_servers()));
        if let Some(Statements { capacity, reports }) = world.statements.clone() {
            self.run.record_capacity_config(Some(capacity));
            self.run.reported(BTreeMap::new(), reports);
        }
        let gathered = Gathered {
            view: world.engine.view(&self.id),
            capabilities: Capabilities { atomic: true, ..Capabilities::default() },
            fetched: None,
            witnesses: BTreeMap::new(),
            overrides: self.overrides.clone(),
            reconciliation_enabled: true,
        };
        let mut inputs = self.run.observe(now, mode, gathered);
        if !self.has_read_ledger && now >= world.ledger_readable_at.max(world.engine.caught_up_at()) {
            self.has_read_ledger = true;
            if let Some((ledger, at)) = &world.ledger
                && self.run.import(ledger, now.since(*at)..=now.since(*at), &mut inputs).is_ok()
            {
                self.overrides.clone_from(&inputs.overrides);
            }
        }
        inputs.overrides_load_error = (!self.has_read_ledger).then(|| "it is slow".to_owned());
        inputs
    }

    fn round(&mut self, world: &World, mode: Mode, prepare: fn(&mut Inputs)) {
        let mut inputs = self.gather(world, mode);
        prepare(&mut inputs);
        let mut round = Round::decide(&inputs, &*world.promoter);
        let required = world.promoter.requirements();
        let (capacity, returned) = self.run.conclude(&inputs, &mut round, &required, &mut self.overrides);
        self.capacity = capacity.map(Arc::new);
        self.watches_until = round.next_wake.unwrap_or(Time::NEVER);
        self.rests_until = match (mode, &round.plan.step) {
            (Mode::Reconcile, None) => self.watches_until.min(inputs.now + REST_MAX),
            _ => Time::ZERO,
        };
        if !returned.is_empty() {
            self.wake();
        }
        (self.state, self.plan) = (Arc::new(round.state), round.plan);
        self.observed = Some(Arc::new(inputs));
    }

    fn probe(&mut self, World { engine, .. }: &mut World, purpose: Purpose) -> Probe {
        let mut probing = Probing::begin(engine.now, &engine.view(&self.id), &Config::default(), purpose)
            .expect("it is not periodic");
        engine.append();
        engine.advance(engine.round_trip);
        loop {
            engine.advance(probing.next_pause());
            probing.probe.observe(engine.now, &engine.view(&self.id));
            if probing.is_over(&self.state, &self.overrides, engine.now) {
                self.run.was_busy(engine.now.since(probing.probe.began()));
                return probing.probe;
            }
        }
    }

    fn perform(
        &mut self,
        World { engine, .. }: &mut World,
        permit: &Permit,
        by: &Actor,
    ) -> Result<Option<LogIndex>, ClusterError> {
        let result = engine.perform(permit.change());
        self.run.record_outcome(permit, by, &result, &mut self.overrides, engine.now);
        result
    }

    fn store(&mut self, world: &mut World) -> Result<(), String> {
        if !self.has_read_ledger || !world.engine.commits() {
            return Err("no ledger or no quorum".to_owned());
        }
        let now = world.engine.now;
        world.ledger =
            Some((Arc::new(self.run.export(&self.state, &self.overrides, &world.config, now)), now));
        world.engine.append();
        self.run.stored(now);
        Ok(())
    }
}
