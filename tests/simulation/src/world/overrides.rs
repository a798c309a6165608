//! Simulates operator overrides and queries whether a server is safe to stop, and checks that autopilot honours them.
//! The simulator records each promise that autopilot makes as a `Guarantee`, which binds the leader until it expires or
//! is lifted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::core::Inputs;
use autopilot::health::Witnesses;
use autopilot::internals::requests::Request;
use autopilot::overrides::OverrideRequest;
use autopilot::{Config, NodeStatus, Overrides, ServerId, Step};
use raft::Time;
use rand::RngExt;

use super::World;
use crate::check::autopilot::{decision, guarantees};
use crate::check::liveness;
use crate::control_plane::operators::{
    Guarantee, GuaranteeKind, SKEW, StoredLedger, WitnessLie, WitnessReport,
};
use crate::control_plane::{ControlEvent, Stage};
use crate::mutant::Mutant;
use crate::random::{between, chance_per_mille};

/// How long an operator waits before retrying when the leader is busy or missing.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for a ledger to commit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of queued overrides.
const QUEUED_MAX: usize = 8;

impl World {
    /// Performs a random operator action, and schedules the next.
    pub(super) fn random_operator_request(&mut self) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        if !self.is_injecting_faults() || settings.operator_interval.is_zero() {
            return;
        }
        let random = &mut self.fleet.operators.random;
        let next = settings.operator_interval.mul_f64(random.random_range(0.2..2.0));
        let ms = Duration::from_millis;
        let node = random.random_range(0..self.servers.len());
        let server = self.servers[node].id().clone();
        let duration = between(random, ms(200), ms(4000));
        let starts_in = between(random, ms(0), ms(800));
        let cluster_wide = chance_per_mille(random, 300);
        let subject = (!cluster_wide).then(|| server.clone());
        let why = "operator".to_owned();
        let roll = random.random_range(0..100);
        self.schedule_control(next, ControlEvent::OperatorRequest);
        match roll {
            0..=17 => self.submit_override(OverrideRequest::Cordon { server, why }),
            18..=29 => self.submit_override(OverrideRequest::Uncordon { server }),
            30..=45 if self.can_drain_voter() => self.submit_override(OverrideRequest::Drain { server, why }),
            30..=45 => {}
            46..=57 => self.submit_override(OverrideRequest::Undrain { server }),
            58..=64 => self.submit_override(OverrideRequest::Pause { lasts: duration, why }),
            65..=67 => self.submit_override(OverrideRequest::Resume),
            68..=73 => self.submit_override(OverrideRequest::Schedule {
                server: subject,
                starts_in,
                lasts: duration,
                why,
            }),
            74..=75 => self.submit_override(OverrideRequest::Unschedule { server: subject }),
            76..=89 => {
                self.request(Request::SafeToStop, node);
            }
            93..=94 if self.can_terminate(node) && !self.leads(node) => {
                self.request_removal(node);
            }
            90..=94 => {
                self.fleet.operators.to_readmit.insert(node);
            }
            _ => self.make_witness_lie(node, duration * 2),
        }
    }

    /// Whether the cluster can spare a voter. It cannot while a terminated server is still a voter.
    fn can_drain_voter(&self) -> bool {
        self.fleet.terminated.iter().all(|node| !self.is_voter_id(self.servers[*node].id()))
    }

    /// Makes a witness give the same report about every server for `duration`.
    fn make_witness_lie(&mut self, node: usize, duration: Duration) {
        let dead = chance_per_mille(&mut self.fleet.operators.random, 700);
        self.fleet.lying_witnesses.insert(node, WitnessLie { until: self.now + duration, dead });
        self.record_coverage("witnesses: lies");
    }

    /// Queues an override, which is submitted as soon as a leader is idle.
    pub fn submit_override(&mut self, request: OverrideRequest) {
        if self.fleet.operators.queued_overrides.len() < QUEUED_MAX {
            self.fleet.operators.queued_overrides.push(request);
            self.submit_queued_overrides();
        }
    }

    /// Lifts about half of the active cordons and drains after fault injection ends. With the built-in policies it
    /// lifts all of them, because the final placement of the voters is checked.
    pub(super) fn lift_some_overrides(&mut self) {
        let active = self.fleet.operators.guarantees.iter().filter(|guarantee| !guarantee.lifted);
        let lifts = active.filter_map(|guarantee| match guarantee.kind.clone() {
            GuaranteeKind::Cordoned(server) => Some(OverrideRequest::Uncordon { server }),
            GuaranteeKind::Drained(server) => Some(OverrideRequest::Undrain { server }),
            _ => None,
        });
        let lifts: Vec<OverrideRequest> = lifts.collect();
        let lift_all =
            self.options.autopilot.as_ref().is_some_and(|settings| settings.policy.builtin().is_some());
        for lift in lifts {
            if chance_per_mille(&mut self.fleet.operators.random, 500) || lift_all {
                self.fleet.operators.queued_overrides.push(lift);
            }
        }
        self.submit_queued_overrides();
    }

    /// The leader, if its autopilot task is idle and can accept a request.
    pub(super) fn idle_leader(&self) -> Option<usize> {
        let leader = liveness::established_leader(&self.servers)?;
        let task = self.autopilot_task(leader).filter(|task| task.stage == Stage::Idle && task.rounds > 0)?;
        let is_idle = self.servers[leader].paused_until <= self.now && task.ledger_loaded;
        is_idle.then_some(leader)
    }

    pub(super) fn submit_queued_overrides(&mut self) {
        if self.fleet.operators.queued_overrides.is_empty() {
            return;
        }
        let Some(leader) = self.idle_leader() else {
            return self.schedule_control(RETRY_INTERVAL, ControlEvent::SubmitOverrides);
        };
        let request = self.fleet.operators.queued_overrides.remove(0);
        self.begin_request(leader, Request::ApplyOverride(request));
        if !self.fleet.operators.queued_overrides.is_empty() {
            self.schedule_control(RETRY_INTERVAL, ControlEvent::SubmitOverrides);
        }
    }

    /// Records the guarantee of an override that has taken effect.
    pub(super) fn record_override(&mut self, node: usize, request: OverrideRequest) {
        self.trace(|| format!("{} applies override {request:?}", self.servers[node].id()));
        self.record_coverage(match request {
            OverrideRequest::Cordon { .. } => "operators: cordons",
            OverrideRequest::Uncordon { .. } => "operators: cordons lifted",
            OverrideRequest::Drain { .. } => "operators: drains",
            OverrideRequest::Undrain { .. } => "operators: drains lifted",
            OverrideRequest::Pause { .. } => "operators: pauses",
            OverrideRequest::Resume => "operators: pauses ended",
            OverrideRequest::Schedule { .. } => "operators: maintenance windows",
            _ => "operators: maintenance windows cancelled",
        });
        let forever = (Duration::ZERO, Duration::MAX);
        match request {
            OverrideRequest::Cordon { server, .. } => {
                self.record_guarantee(node, GuaranteeKind::Cordoned(server), forever);
            }
            OverrideRequest::Drain { server, .. } => {
                self.record_guarantee(node, GuaranteeKind::Drained(server), forever);
            }
            OverrideRequest::Pause { lasts: duration, .. } => {
                self.fleet.operators.lift(|kind| *kind == GuaranteeKind::Paused);
                self.record_guarantee(node, GuaranteeKind::Paused, (Duration::ZERO, duration));
            }
            OverrideRequest::Schedule { server, starts_in, lasts: duration, .. } => {
                self.record_guarantee(
                    node,
                    GuaranteeKind::Maintenance(server),
                    (starts_in, starts_in + duration),
                );
            }
            OverrideRequest::Uncordon { server } => {
                let lifted = [GuaranteeKind::Cordoned(server.clone()), GuaranteeKind::StopApproved(server)];
                self.fleet.operators.lift(|kind| lifted.contains(kind));
            }
            OverrideRequest::Undrain { server } => {
                let lifted = [GuaranteeKind::Drained(server.clone()), GuaranteeKind::StopApproved(server)];
                self.fleet.operators.lift(|kind| lifted.contains(kind));
            }
            OverrideRequest::Resume => self.fleet.operators.lift(|kind| *kind == GuaranteeKind::Paused),
            OverrideRequest::Unschedule { server } => {
                self.fleet.operators.lift(|kind| *kind == GuaranteeKind::Maintenance(server.clone()));
            }
            _ => {}
        }
    }

    /// Records a guarantee given by this server's task. `validity` is its start and end, relative to now.
    pub(super) fn record_guarantee(
        &mut self,
        node: usize,
        kind: GuaranteeKind,
        validity: (Duration, Duration),
    ) {
        let local = self.servers[node].clock.local(self.now);
        let clock_jumps = self.counter(CLOCK_JUMPS);
        let Some(task) = self.fleet.tasks.get(&node) else { return };
        let task_id = task.id;
        let term = task.loop_state.term();
        let given_at = (self.now, local);
        let guarantee = Guarantee {
            kind,
            task_id,
            term,
            given_at,
            validity,
            clock_jumps,
            replicated: false,
            lifted: false,
        };
        self.fleet.operators.guarantees.push(guarantee);
    }

    /// The guarantees that bind this server's task at the given local time.
    pub(super) fn binding_guarantees(&self, node: usize, local: Time) -> Vec<Guarantee> {
        let Some(task) = self.fleet.tasks.get(&node) else { return Vec::new() };
        let task_id = task.id;
        let term = task.loop_state.term();
        let clock_jumps = self.counter(CLOCK_JUMPS);
        let binds = |guarantee: &&Guarantee| guarantee.binds(task_id, term, (self.now, local), clock_jumps);
        self.fleet.operators.guarantees.iter().filter(binds).cloned().collect()
    }

    /// Marks a ledger as replicated once the Raft command that carries it has been acknowledged.
    pub(super) fn update_replicated_ledgers(&mut self) {
        let is_acknowledged = |value: &&u64| self.checks.clients.is_acknowledged(**value);
        let committed: Vec<u64> =
            self.fleet.operators.uncommitted_ledgers.iter().filter(is_acknowledged).copied().collect();
        committed.into_iter().for_each(|value| self.fleet.operators.mark_replicated(value));
        // Stop tracking commands that are too old to still be acknowledged.
        let operators = &mut self.fleet.operators;
        let recent = |value: &u64| {
            operators.ledgers.get(value).is_some_and(|stored| self.now.since(stored.at) < RESPONSE_TIMEOUT)
        };
        operators.uncommitted_ledgers.retain(recent);
    }

    /// Exports the leader's ledger and proposes it.
    pub(super) fn store_ledger(&mut self, node: usize) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        let mutant = self.options.mutant;
        let local = self.servers[node].clock.local(self.now);
        let Some(task) = self.fleet.tasks.get(&node) else { return };
        if !settings.stores_ledgers || !task.ledger_loaded || task.state.is_empty() {
            return;
        }
        let config = task.loop_state.config().cloned().unwrap_or_default();
        let stored = StoredLedger {
            ledger: Arc::new(Mutant::with_enabled(mutant, || {
                task.loop_state.export(&task.state, &task.overrides, &config, local)
            })),
            at: self.now,
            task_id: task.id,
            term: task.loop_state.term(),
            configuration: task.state.configuration_index,
            guarantees: self.fleet.operators.guarantees.len(),
            healthy_for: task.checks.healthy_for(local),
            stable_size: task.checks.stable_size,
            voter_count: task.checks.voter_count,
        };
        self.record_coverage("ledgers: stored");
        if let Some(task) = self.fleet.tasks.get_mut(&node) {
            task.ledger_stored_at = self.now;
        }
        let value = self.propose(node);
        self.fleet.operators.ledgers.insert(value, stored);
        self.fleet.operators.uncommitted_ledgers.insert(value);
    }

    /// The latest ledger in this server's state machine, with the age that its application reports.
    pub(super) fn stored_ledger(&mut self, node: usize) -> Option<(StoredLedger, Duration)> {
        let ledgers = &self.fleet.operators.ledgers;
        let values = self.servers[node].state_machine.values.iter().rev();
        let stored = values.filter_map(|value| ledgers.get(value)).next()?.clone();
        let age = self.now.since(stored.at) + between(&mut self.fleet.operators.random, Duration::ZERO, SKEW);
        Some((stored, age))
    }

    /// Imports the previous leader's ledger into a new task and the inputs of its first round.
    pub(super) fn import_ledger(&mut self, node: usize, inputs: &mut Inputs) {
        let mutant = self.options.mutant;
        let stores_ledgers = self.options.autopilot.as_ref().is_some_and(|settings| settings.stores_ledgers);
        let ledger = if stores_ledgers { self.stored_ledger(node) } else { None };
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        task.ledger_loaded = true;
        let Some((stored, age)) = ledger else { return };
        let can_trust_history = guarantees::can_trust_history(&stored, inputs, age);
        let import = || task.loop_state.import(&stored.ledger, age..=age, inputs);
        let counter = match Mutant::with_enabled(mutant, import) {
            Ok(refused) => {
                task.overrides = inputs.overrides.clone();
                refused.map_or("ledgers: imported", |_| "ledgers: imported without history")
            }
            Err(_) => "ledgers: refused",
        };
        task.checks.inherit(&stored, can_trust_history, inputs.now);
        if !can_trust_history {
            self.fleet.operators.lift(|kind| {
                matches!(
                    kind,
                    GuaranteeKind::RemovalBudgetUsed
                        | GuaranteeKind::RemovalCoolDown
                        | GuaranteeKind::RateLimitUsed
                )
            });
        }
        self.record_coverage(counter);
    }

    /// Ends the holds that the library considers finished, and checks that those servers have restarted.
    pub(super) fn end_stop_approvals(&mut self, leader: usize, ended: Vec<ServerId>) {
        for id in ended {
            let generation =
                self.servers.iter().find(|server| *server.id() == id).map(|server| server.generation);
            let restarted =
                generation > self.fleet.operators.approved_generations.get(&id).copied().flatten();
            if !(restarted && self.fleet.tasks[&leader].checks.observations.is_healthy(&id)) {
                self.check(
                    "a_safe_to_stop",
                    Err(format!("the stop approval of {id} ends before it is back and healthy")),
                );
            }
            self.fleet.operators.lift(|kind| *kind == GuaranteeKind::StopApproved(id.clone()));
            self.record_coverage("autopilot: stop approvals ended by a restart");
        }
    }

    /// Checks an approval, and records its guarantee.
    pub(super) fn record_stop_approval(&mut self, leader: usize, server: &ServerId) {
        let approved = self.approved_to_stop(leader);
        let task = &self.fleet.tasks[&leader];
        let Some(inputs) = &task.inputs else { return };
        let drained = task.overrides.drained.contains_key(server);
        let verdict =
            guarantees::check_stop_approval(&task.checks.observations, inputs, server, &approved, drained);
        let incarnation = inputs.known.servers.get(server).and_then(|known| known.incarnation);
        self.check("a_safe_to_stop", verdict);
        self.fleet.operators.approved_generations.entry(server.clone()).or_insert(incarnation);
        self.record_guarantee(
            leader,
            GuaranteeKind::StopApproved(server.clone()),
            (Duration::ZERO, Overrides::LEAVING),
        );
        self.record_coverage("operators: stops approved");
    }

    fn approved_to_stop(&self, leader: usize) -> BTreeSet<ServerId> {
        let local = self.servers[leader].clock.local(self.now);
        let binding = self.binding_guarantees(leader, local).into_iter();
        let approved = binding.filter_map(|guarantee| match guarantee.kind {
            GuaranteeKind::StopApproved(server) => Some(server),
            _ => None,
        });
        approved.collect()
    }

    /// Sometimes stops an approved server. In a steady cluster the approval must be accurate, so this also checks that
    /// a quorum remains.
    pub(super) fn stop_and_check_quorum(&mut self, leader: usize, server: &ServerId) {
        let node = self.servers.iter().position(|candidate| candidate.id() == server);
        // Runs in which an operator follows routine procedures, such as upgrades, have no random stops.
        let Some(node) = node.filter(|_| self.options.routines.is_none()) else { return };
        let approved = self.approved_to_stop(leader);
        // The leader may not have detected a recent termination yet.
        let lost = self.fleet.terminated.iter().map(|index| self.servers[*index].id());
        let steady = self.is_steady() && lost.into_iter().all(|id| !self.is_voter_id(id));
        let is_scripted = self.options.fault_interval.is_zero();
        if !is_scripted && chance_per_mille(&mut self.fleet.operators.random, 500) {
            self.record_coverage("operators: servers stopped after approval");
            let duration = between(&mut self.fleet.operators.random, RETRY_INTERVAL, Duration::from_secs(2));
            self.crash_temporarily(node, duration);
        }
        let Some(leader) = liveness::established_leader(&self.servers).filter(|_| steady) else { return };
        let Some(core) = &self.servers[leader].core else { return };
        let configuration = core.configuration();
        let keeps_running = |id: &ServerId| {
            let at = self.servers.iter().position(|server| server.id() == id);
            let up = at.is_some_and(|at| at != node && self.servers[at].is_up());
            up && !approved.contains(id)
        };
        let was_voter = configuration.is_voter(self.servers[node].id());
        let quorum = configuration.quorum();
        let remaining = configuration.voters().filter(|voter| keeps_running(&voter.id)).count();
        let verdict = match was_voter && remaining < quorum {
            true => Err(format!(
                "{} was approved to stop, which leaves only {remaining} voters of {configuration:?}",
                self.servers[node].id()
            )),
            false => Ok(()),
        };
        self.record_coverage("operators: stops approved in a steady cluster");
        self.check("a_safe_to_stop", verdict);
    }

    /// Whether this server is a voter in the current leader's configuration.
    fn is_voter_id(&self, id: &ServerId) -> bool {
        let leader = liveness::established_leader(&self.servers);
        let core = leader.and_then(|leader| self.servers[leader].core.as_ref());
        core.is_some_and(|core| core.configuration().is_voter(id))
    }

    /// Collects witness reports about the members that the leader's application does not report as alive.
    pub(super) fn collect_witnesses(
        &mut self,
        node: usize,
        config: &Config,
    ) -> BTreeMap<ServerId, Witnesses> {
        let mut reports: BTreeMap<ServerId, Vec<WitnessReport>> = BTreeMap::new();
        let known = self.known_servers(node).unwrap_or_default();
        let alive = |id: &ServerId| known.iter().any(|k| k.id == *id && k.node_status == NodeStatus::Alive);
        if let Some(core) = self.servers[node].core.as_ref().filter(|_| config.health.witnesses > 0) {
            let members = core.configuration().servers().iter().map(|server| server.id.clone());
            // As in the production driver, witnesses are not asked about the leader here.
            let suspects: Vec<ServerId> = members.filter(|id| !alive(id) && *id != core.me().id).collect();
            reports.extend(suspects.into_iter().map(|id| (id.clone(), self.witness_reports(node, &id))));
        }
        let count = |reports: &Vec<WitnessReport>| {
            let dead = reports.iter().filter(|report| report.dead).count();
            Witnesses { dead, alive: reports.len() - dead }
        };
        let witness_counts: BTreeMap<_, _> =
            reports.iter().map(|(id, reports)| (id.clone(), count(reports))).collect();
        if let Some(task) = self.fleet.tasks.get_mut(&node) {
            task.checks.witness_reports = reports;
        }
        witness_counts
    }

    fn witness_reports(&mut self, leader: usize, id: &ServerId) -> Vec<WitnessReport> {
        let Some(settings) = self.options.autopilot.clone() else { return Vec::new() };
        let Some(core) = &self.servers[leader].core else { return Vec::new() };
        let subject = self.servers.iter().position(|server| server.id() == id);
        let member = |node: &usize| core.configuration().server(self.servers[*node].id()).is_some();
        let is_reachable = |node: &usize| {
            let cut =
                self.network.cuts.contains(&(*node, leader)) || self.network.cuts.contains(&(leader, *node));
            let server = &self.servers[*node];
            !cut && server.is_up() && server.paused_until <= self.now
        };
        let others = (0..self.servers.len()).filter(|node| *node != leader && Some(*node) != subject);
        let report_of = |node: usize| {
            let lie = self.fleet.lying_witnesses.get(&node).filter(|lie| lie.until > self.now);
            let last_contact =
                self.fleet.gossip.get(&node).and_then(|gossip| gossip.last_direct_contact.get(&subject?));
            let dead = last_contact
                .is_none_or(|last_contact| self.now.since(*last_contact) > settings.suspicion_timeout);
            let witness = self.servers[node].id().clone();
            let is_lie = lie.is_some();
            WitnessReport { witness, dead: lie.map_or(dead, |lie| lie.dead), is_lie }
        };
        others.filter(member).filter(is_reachable).map(report_of).collect()
    }

    /// Checks a step against all binding guarantees.
    pub(super) fn check_guarantees(&mut self, node: usize, inputs: &Inputs, step: &Step) {
        let binding = self.binding_guarantees(node, inputs.now);
        let Some(task) = self.fleet.tasks.get(&node) else { return };
        let is_replaced =
            |id| !task.state.voters.contains(id) && task.checks.observations.evidence.is_replaced(id);
        let repair = decision::is_repair(&task.checks, &task.state, step)
            || matches!(step, Step::Remove { id, .. } if is_replaced(id));
        if let Err((checker, message)) =
            guarantees::check_step(&binding, &task.checks.observations, inputs, step, repair)
        {
            self.check(checker, Err(format!("{}: {message}", self.servers[node].id())));
        }
    }

    /// Records the guarantees that follow from a performed step: rate limit, removal budget, cool-down and tombstone.
    pub(super) fn record_step(&mut self, node: usize, step: &Step, generation: Option<u64>) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        let window = |window| (Duration::ZERO, window);
        self.record_guarantee(node, GuaranteeKind::RateLimitUsed, window(settings.config.changes.window));
        let removed = match step {
            Step::Remove { id, class } => Some((id, class.is_voter())),
            Step::Swap { out, class: Some(_), .. } => Some((out, true)),
            _ => None,
        };
        if let Some((id, was_voter)) = removed {
            self.record_guarantee(
                node,
                GuaranteeKind::RemovalBudgetUsed,
                window(settings.config.removal.window),
            );
            if was_voter && !settings.config.removal.cool_down.is_zero() {
                self.record_guarantee(
                    node,
                    GuaranteeKind::RemovalCoolDown,
                    window(settings.config.removal.cool_down),
                );
            }
            self.record_removal(node, id, generation);
        }
    }
}

const CLOCK_JUMPS: &str = "clock jumps";
