//! Operator overrides and queries, and the ledger that passes from one leader to the next through the replicated state,
//! as in the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::core::{Inputs, Takeover, safe_to_stop};
use autopilot::core::{Probe, Purpose};
use autopilot::health::Witnesses;
use autopilot::ledger::Ledger;
use autopilot::overrides::{Actor, OverrideRequest};
use autopilot::{Config, NodeStatus, Overrides, ServerId, Step};
use raft::Time;
use rand::RngExt;

use super::World;
use crate::check::autopilot::{decision, orders};
use crate::check::liveness;
use crate::mutant::Mutant;
use crate::pilot::people::{Kept, Lie, Promise, Promised, SKEW, Word};
use crate::pilot::{Flying, Stage};
use crate::random::{between, chance};

/// How long an operator waits before retrying when the leader is busy or missing.
const AGAIN: Duration = Duration::from_millis(20);
/// How long to wait for a ledger to commit, or for a safe-to-stop response.
const STALE: Duration = Duration::from_secs(10);
/// The maximum number of queued overrides.
const WAITING_MAX: usize = 8;

impl World {
    /// Performs a random operator action, and schedules the next.
    pub(super) fn be_people(&mut self) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        if !self.has_faults() || flight.people_every.is_zero() {
            return;
        }
        let random = &mut self.fleet.people.random;
        let next = flight.people_every.mul_f64(random.random_range(0.2..2.0));
        let ms = Duration::from_millis;
        let node = random.random_range(0..self.servers.len());
        let server = self.servers[node].id().clone();
        let (lasts, starts_in) = (between(random, ms(200), ms(4000)), between(random, ms(0), ms(800)));
        let everything = chance(random, 300);
        let about = (!everything).then(|| server.clone());
        let why = "operator".to_owned();
        let dice = random.random_range(0..100);
        self.fly_after(next, Flying::People);
        match dice {
            0..=17 => self.order(OverrideRequest::Cordon { server, why }),
            18..=29 => self.order(OverrideRequest::Uncordon { server }),
            30..=45 if self.may_demote() => self.order(OverrideRequest::Drain { server, why }),
            30..=45 => {}
            46..=57 => self.order(OverrideRequest::Undrain { server }),
            58..=64 => self.order(OverrideRequest::Pause { lasts, why }),
            65..=67 => self.order(OverrideRequest::Resume),
            68..=73 => self.order(OverrideRequest::Schedule { server: about, starts_in, lasts, why }),
            74..=75 => self.order(OverrideRequest::Unschedule { server: about }),
            76..=89 => {
                self.ask_to_stop(node);
            }
            90..=94 => {
                self.fleet.people.wanted_back.insert(node);
            }
            _ => self.tell_lies(node, lasts * 2),
        }
    }

    /// Whether the cluster can spare a voter. It cannot while a terminated server is still a voter.
    fn may_demote(&self) -> bool {
        self.fleet.gone.iter().all(|gone| !self.any_voter(self.servers[*gone].id()))
    }

    /// Makes a witness give the same report about every server for `duration`.
    fn tell_lies(&mut self, node: usize, lasts: Duration) {
        let dead = chance(&mut self.fleet.people.random, 700);
        self.fleet.lies.insert(node, Lie { until: self.now + lasts, dead });
        self.cover("witnesses: lies");
    }

    /// Queues an override, which is submitted as soon as a leader is idle.
    pub fn order(&mut self, instruction: OverrideRequest) {
        if self.fleet.people.waiting.len() < WAITING_MAX {
            self.fleet.people.waiting.push(instruction);
            self.give_orders();
        }
    }

    /// Lifts about half of the active cordons and drains after fault injection ends. With the built-in policies it
    /// lifts all, because their voter placement is checked.
    pub(super) fn lift_some_orders(&mut self) {
        let standing = self.fleet.people.promises.iter().filter(|promise| !promise.lifted);
        let lifts = standing.filter_map(|promise| match promise.what.clone() {
            Promised::Cordoned(server) => Some(OverrideRequest::Uncordon { server }),
            Promised::Drained(server) => Some(OverrideRequest::Undrain { server }),
            _ => None,
        });
        let lifts: Vec<OverrideRequest> = lifts.collect();
        let all = self.options.autopilot.as_ref().is_some_and(|flight| flight.policy.ready_made().is_some());
        for lift in lifts {
            if chance(&mut self.fleet.people.random, 500) || all {
                self.fleet.people.waiting.push(lift);
            }
        }
        self.give_orders();
    }

    /// The leader, if its autopilot task is idle and can accept a request.
    pub(super) fn listener(&self) -> Option<usize> {
        let leader = liveness::ready_leader(&self.servers)?;
        let pilot = self.pilot(leader).filter(|p| p.stage == Stage::Idle && p.looks > 0)?;
        let listens = self.servers[leader].paused_until <= self.now && pilot.took_over;
        listens.then_some(leader)
    }

    pub(super) fn give_orders(&mut self) {
        if self.fleet.people.waiting.is_empty() {
            return;
        }
        let Some(leader) = self.listener() else { return self.fly_after(AGAIN, Flying::Orders) };
        let instruction = self.fleet.people.waiting.remove(0);
        self.instruct(leader, &instruction);
        if !self.fleet.people.waiting.is_empty() {
            self.fly_after(AGAIN, Flying::Orders);
        }
    }

    /// Applies an override on the leader, and stores the ledger.
    fn instruct(&mut self, node: usize, instruction: &OverrideRequest) {
        let local = self.servers[node].clock.local(self.now);
        self.trace(|| format!("{} applies override {instruction:?}", self.servers[node].id()));
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        let stood = pilot.hand.clone();
        let changed = pilot.hand.apply(instruction.clone(), &Actor::named("operator"), local);
        if !matches!(changed, Ok(true)) {
            return;
        }
        pilot.run.reconcile_soon(local);
        self.note_order(node, instruction, &stood);
        self.cover(match instruction {
            OverrideRequest::Cordon { .. } => "operators: cordons",
            OverrideRequest::Uncordon { .. } => "operators: cordons lifted",
            OverrideRequest::Drain { .. } => "operators: drains",
            OverrideRequest::Undrain { .. } => "operators: drains lifted",
            OverrideRequest::Pause { .. } => "operators: pauses",
            OverrideRequest::Resume => "operators: pauses ended",
            OverrideRequest::Schedule { .. } => "operators: maintenance windows",
            _ => "operators: maintenance windows cancelled",
        });
        self.keep_ledger(node);
    }

    fn note_order(&mut self, node: usize, instruction: &OverrideRequest, stood: &Overrides) {
        let always = (Duration::ZERO, Duration::MAX);
        match instruction.clone() {
            OverrideRequest::Cordon { server, .. } => {
                self.note_promise(node, Promised::Cordoned(server), always);
            }
            OverrideRequest::Drain { server, .. } => {
                self.note_promise(node, Promised::Drained(server), always);
            }
            OverrideRequest::Pause { lasts, .. } => {
                if stood.paused.is_some() {
                    self.fleet.people.lift(|what| *what == Promised::Paused);
                }
                self.note_promise(node, Promised::Paused, (Duration::ZERO, lasts));
            }
            OverrideRequest::Schedule { server, starts_in, lasts, .. } => {
                self.note_promise(node, Promised::Maintained(server), (starts_in, starts_in + lasts));
            }
            OverrideRequest::Uncordon { server } => {
                let lifted = [Promised::Cordoned(server.clone()), Promised::Released(server)];
                self.fleet.people.lift(|what| lifted.contains(what));
            }
            OverrideRequest::Undrain { server } => {
                let lifted = [Promised::Drained(server.clone()), Promised::Released(server)];
                self.fleet.people.lift(|what| lifted.contains(what));
            }
            OverrideRequest::Resume => self.fleet.people.lift(|what| *what == Promised::Paused),
            OverrideRequest::Unschedule { server } => {
                self.fleet.people.lift(|what| *what == Promised::Maintained(server.clone()));
            }
            _ => {}
        }
    }

    /// Records a guarantee given by this server's task.
    pub(super) fn note_promise(&mut self, node: usize, what: Promised, holds: (Duration, Duration)) {
        let local = self.servers[node].clock.local(self.now);
        let jumps = self.count(JUMPS);
        let Some(pilot) = self.fleet.pilots.get(&node) else { return };
        let (run, term, given) = (pilot.number, pilot.run.term(), (self.now, local));
        let promise = Promise { what, run, term, given, holds, jumps, kept: false, lifted: false };
        self.fleet.people.promises.push(promise);
    }

    /// The guarantees that bind this server's task at the given local time.
    pub(super) fn binding(&self, node: usize, local: Time) -> Vec<Promise> {
        let Some(pilot) = self.fleet.pilots.get(&node) else { return Vec::new() };
        let (run, term, jumps) = (pilot.number, pilot.run.term(), self.count(JUMPS));
        let binds = |promise: &&Promise| promise.binds(run, term, (self.now, local), jumps);
        self.fleet.people.promises.iter().filter(binds).cloned().collect()
    }

    /// Marks the ledgers whose commands have been acknowledged as replicated.
    pub(super) fn settle_ledgers(&mut self) {
        let done = |value: &&u64| self.checks.clients.is_acknowledged(**value);
        let kept: Vec<u64> = self.fleet.people.unsettled.iter().filter(done).copied().collect();
        kept.into_iter().for_each(|value| self.fleet.people.is_kept(value));
        // Stop tracking commands that are too old to still be acknowledged.
        let people = &mut self.fleet.people;
        let recent = |value: &u64| people.ledgers.get(value).is_some_and(|k| self.now.since(k.at) < STALE);
        people.unsettled.retain(recent);
    }

    /// Exports the leader's ledger and proposes it.
    pub(super) fn keep_ledger(&mut self, node: usize) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        let mutant = self.options.mutant;
        let local = self.servers[node].clock.local(self.now);
        let Some(pilot) = self.fleet.pilots.get(&node) else { return };
        if !flight.ledgers || !pilot.took_over || pilot.state.is_empty() {
            return;
        }
        let config = pilot.run.config().cloned().unwrap_or_default();
        let kept = Kept {
            ledger: Arc::new(Mutant::within(mutant, || {
                Ledger::export(&pilot.state, &pilot.run.memory, &pilot.hand, &config, local)
            })),
            at: self.now,
            run: pilot.number,
            term: pilot.run.term(),
            configuration: pilot.state.configuration_index,
            promises: self.fleet.people.promises.len(),
            healthy_for: pilot.watch.healthy_for(local),
            size: pilot.watch.size,
        };
        self.cover("ledgers: stored");
        if let Some(pilot) = self.fleet.pilots.get_mut(&node) {
            pilot.kept_at = self.now;
        }
        let value = self.propose(node);
        self.fleet.people.ledgers.insert(value, kept);
        self.fleet.people.unsettled.insert(value);
    }

    /// The latest ledger in this server's state machine, with the age that its application reports.
    pub(super) fn stored_ledger(&mut self, node: usize) -> Option<(Kept, Duration)> {
        let ledgers = &self.fleet.people.ledgers;
        let values = self.servers[node].machine.values.iter().rev();
        let kept = values.filter_map(|value| ledgers.get(value)).next()?.clone();
        let age = self.now.since(kept.at) + between(&mut self.fleet.people.random, Duration::ZERO, SKEW);
        Some((kept, age))
    }

    /// Imports the previous leader's ledger into a new task and the inputs of its first round.
    pub(super) fn take_over(&mut self, node: usize, inputs: &mut Inputs) {
        let mutant = self.options.mutant;
        let keeps = self.options.autopilot.as_ref().is_some_and(|flight| flight.ledgers);
        let found = if keeps { self.stored_ledger(node) } else { None };
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        pilot.took_over = true;
        let Some((kept, age)) = found else { return };
        let history = orders::has_history(&kept, inputs, age);
        let what = match Mutant::within(mutant, || kept.ledger.import(inputs, age)) {
            Ok(Takeover { memory, hand, refused }) => {
                (inputs.memory, inputs.hand) = (memory, hand.clone());
                pilot.hand = hand;
                pilot.run.imported(inputs);
                refused.map_or("ledgers: imported", |_| "ledgers: imported without history")
            }
            Err(_) => "ledgers: refused",
        };
        pilot.watch.inherit(&kept, history, inputs.now);
        if !history {
            self.fleet
                .people
                .lift(|what| matches!(what, Promised::Spent | Promised::Cooling | Promised::Stepped));
        }
        self.cover(what);
    }

    /// Asks whether this server is safe to stop, and waits for the response; `None` if no leader responds.
    pub fn wants_to_stop(&mut self, node: usize) -> Option<bool> {
        self.fleet.people.stop_answer = None;
        let leader = self.ask_to_stop(node)?;
        self.run_until(STALE, |world| world.pilot(leader).is_none_or(|pilot| pilot.stage != Stage::Probing));
        self.fleet.people.stop_answer
    }

    /// Sends a safe-to-stop request without waiting. Returns the leader that accepted it.
    fn ask_to_stop(&mut self, node: usize) -> Option<usize> {
        let leader = self.listener()?;
        let (inputs, round) = self.glance(leader)?;
        let (server, hand) = (self.servers[node].id().clone(), &self.fleet.pilots.get(&leader)?.hand);
        let answer =
            Mutant::within(self.options.mutant, || safe_to_stop(&round.state, hand, &server, inputs.now));
        let configuration = &inputs.view.configuration;
        let needs_probe = answer.safe && (configuration.is_voter(&server) || configuration.is_joint());
        if needs_probe && self.begin_probe(leader, Purpose::Stop(server.clone())) {
            self.fleet.pilots.get_mut(&leader)?.request = Some(inputs);
        } else {
            self.answer_stop(leader, &server, &inputs, None);
        }
        Some(leader)
    }

    /// Ends the holds that the library considers over, and checks that those servers have restarted.
    pub(super) fn end_holds(&mut self, leader: usize) {
        let Some(pilot) = self.fleet.pilots.get_mut(&leader) else { return };
        let ended =
            Mutant::within(self.options.mutant, || pilot.run.end_holds(&mut pilot.hand, &pilot.state));
        if !ended.is_empty() {
            pilot.run.reconcile_soon(pilot.state.at);
        }
        for id in ended {
            let incarnation =
                self.servers.iter().find(|server| *server.id() == id).map(|server| server.epoch);
            let restarted = incarnation > self.fleet.people.released_in.get(&id).copied().flatten();
            if !(restarted && self.fleet.pilots[&leader].watch.observed.is_healthy(&id)) {
                self.judge(
                    "a_safe_to_stop",
                    Err(format!("the hold of {id} ends before it is back and healthy")),
                );
            }
            self.fleet.people.lift(|what| *what == Promised::Released(id.clone()));
            self.cover("autopilot: holds ended by a restart");
        }
    }

    /// Decides safe-to-stop from the round with these inputs. After an approval, the caller may stop the server.
    pub(super) fn answer_stop(
        &mut self,
        leader: usize,
        server: &ServerId,
        inputs: &Inputs,
        probe: Option<&Probe>,
    ) {
        let Some(node) = self.servers.iter().position(|it| it.id() == server) else { return };
        let local = self.servers[leader].clock.local(self.now);
        let released = self.released(leader, local);
        let Some(pilot) = self.fleet.pilots.get_mut(&leader) else { return };
        pilot.hand.expire(local);
        let answer = Mutant::within(self.options.mutant, || match probe {
            Some(probe) => probe.safe_to_stop(&pilot.state, &pilot.hand, server, local),
            None => safe_to_stop(&pilot.state, &pilot.hand, server, local),
        });
        self.fleet.people.stop_answer = Some(answer.safe);
        let reasons: Vec<&str> = answer.reasons.iter().map(autopilot::Reason::code).collect();
        let said = format!("responds to safe-to-stop for {server}: {reasons:?}");
        if !answer.safe {
            self.trace(|| format!("{} {said}", self.servers[leader].id()));
            self.cover("operators: stops denied");
            return;
        }
        if pilot.hand.leaving.len() < Overrides::OVERRIDES_MAX {
            pilot.hand.leaving.insert(server.clone(), local + Overrides::LEAVING);
        }
        let drained = pilot.hand.drained.contains_key(server);
        let found = orders::may_stop(&pilot.watch.observed, inputs, server, &released, drained);
        self.judge("a_safe_to_stop", found);
        self.trace(|| format!("{} {said}", self.servers[leader].id()));
        let incarnation = inputs.known.servers.get(server).and_then(|known| known.incarnation);
        self.fleet.people.released_in.entry(server.clone()).or_insert(incarnation);
        self.end_holds(leader);
        self.note_promise(leader, Promised::Released(server.clone()), (Duration::ZERO, Overrides::LEAVING));
        self.keep_ledger(leader);
        self.cover("operators: stops approved");
        if self.options.routines.is_none() {
            self.stop_as_told(node, &released);
        }
    }

    fn released(&self, leader: usize, local: Time) -> BTreeSet<ServerId> {
        let binding = self.binding(leader, local).into_iter();
        let released = binding.filter_map(|promise| match promise.what {
            Promised::Released(server) => Some(server),
            _ => None,
        });
        released.collect()
    }

    /// Sometimes stops an approved server. In a steady cluster the approval must be accurate, so this also checks that
    /// a quorum remains.
    fn stop_as_told(&mut self, node: usize, released: &BTreeSet<ServerId>) {
        // The leader may not have detected a recent termination yet.
        let lost = self.fleet.gone.iter().map(|gone| self.servers[*gone].id());
        let quiet = self.is_quiet() && lost.into_iter().all(|id| !self.any_voter(id));
        if chance(&mut self.fleet.people.random, 500) {
            self.cover("operators: servers stopped after approval");
            let lasts = between(&mut self.fleet.people.random, AGAIN, Duration::from_secs(2));
            self.go_down(node, lasts);
        }
        let Some(leader) = liveness::ready_leader(&self.servers).filter(|_| quiet) else { return };
        let Some(core) = &self.servers[leader].core else { return };
        let configuration = core.configuration();
        let stays = |id: &ServerId| {
            let at = self.servers.iter().position(|server| server.id() == id);
            let up = at.is_some_and(|at| at != node && self.servers[at].is_up());
            up && !released.contains(id)
        };
        let voted = configuration.is_voter(self.servers[node].id());
        let quorum = configuration.quorum();
        let left = configuration.voters().filter(|voter| stays(&voter.id)).count();
        let verdict = match voted && left < quorum {
            true => Err(format!(
                "{} was approved to stop, which leaves only {left} voters of {configuration:?}",
                self.servers[node].id()
            )),
            false => Ok(()),
        };
        self.cover("operators: stops approved in a steady cluster");
        self.judge("a_safe_to_stop", verdict);
    }

    /// Whether this server is a voter in the current leader's configuration.
    fn any_voter(&self, id: &ServerId) -> bool {
        let leader = liveness::ready_leader(&self.servers);
        let core = leader.and_then(|leader| self.servers[leader].core.as_ref());
        core.is_some_and(|core| core.configuration().is_voter(id))
    }

    /// Collects witness reports about the members that the leader's application does not report as alive, and about a
    /// leader that accepts no connections.
    pub(super) fn hear_witnesses(&mut self, node: usize, config: &Config) -> BTreeMap<ServerId, Witnesses> {
        let mut words: BTreeMap<ServerId, Vec<Word>> = BTreeMap::new();
        let known = self.known_servers(node).unwrap_or_default();
        let alive = |id: &ServerId| known.iter().any(|k| k.id == *id && k.node_status == NodeStatus::Alive);
        if let Some(core) = self.servers[node].core.as_ref().filter(|_| config.health.witnesses > 0) {
            let members = core.configuration().servers().iter().map(|server| server.id.clone());
            // As in the driver, a leader that is reported alive gets counts only from the reachability check below.
            let silent: Vec<ServerId> = members.filter(|id| !alive(id) && *id != core.me().id).collect();
            words.extend(silent.into_iter().map(|id| (id.clone(), self.words_about(node, &id))));
        }
        let count = |words: &Vec<Word>| {
            let dead = words.iter().filter(|word| word.dead).count();
            Witnesses { dead, alive: words.len() - dead }
        };
        let mut counted: BTreeMap<_, _> =
            words.iter().map(|(id, words)| (id.clone(), count(words))).collect();
        if self.network.undialable == Some(node) {
            let dead = self.servers.iter().filter(|server| server.is_up()).count() - 1;
            counted.insert(self.servers[node].id().clone(), Witnesses { dead, alive: 0 });
        }
        if let Some(pilot) = self.fleet.pilots.get_mut(&node) {
            pilot.watch.words = words;
        }
        counted
    }

    fn words_about(&mut self, asker: usize, id: &ServerId) -> Vec<Word> {
        let Some(flight) = self.options.autopilot.clone() else { return Vec::new() };
        let Some(core) = &self.servers[asker].core else { return Vec::new() };
        let about = self.servers.iter().position(|server| server.id() == id);
        let member = |node: &usize| core.configuration().server(self.servers[*node].id()).is_some();
        let reached = |node: &usize| {
            let cut =
                self.network.cuts.contains(&(*node, asker)) || self.network.cuts.contains(&(asker, *node));
            let server = &self.servers[*node];
            !cut && server.is_up() && server.paused_until <= self.now
        };
        let others = (0..self.servers.len()).filter(|node| *node != asker && Some(*node) != about);
        let says = |node: usize| {
            let lie = self.fleet.lies.get(&node).filter(|lie| lie.until > self.now);
            let heard = self.fleet.gossip.get(&node).and_then(|gossip| gossip.direct.get(&about?));
            let dead = heard.is_none_or(|heard| self.now.since(*heard) > flight.suspicion);
            let (by, lies) = (self.servers[node].id().clone(), lie.is_some());
            Word { by, dead: lie.map_or(dead, |lie| lie.dead), lies }
        };
        others.filter(member).filter(reached).map(says).collect()
    }

    /// Checks a step against all binding guarantees.
    pub(super) fn judge_promises(&mut self, node: usize, inputs: &Inputs, step: &Step) {
        let binding = self.binding(node, inputs.now);
        let Some(pilot) = self.fleet.pilots.get(&node) else { return };
        let repair = decision::is_repair(&pilot.state, step);
        if let Err((check, sentence)) = orders::decided(&binding, &pilot.watch.observed, inputs, step, repair)
        {
            self.judge(check, Err(format!("{}: {sentence}", self.servers[node].id())));
        }
    }

    /// The first non-member that the leader's application reports as alive. A removed server is skipped until it
    /// restarts or an operator readmits it.
    pub(super) fn joiner(&mut self, node: usize) -> Option<usize> {
        let known = self.known_servers(node).ok()?;
        let configuration = self.servers[node].core.as_ref()?.configuration();
        let stones = &self.fleet.pilots.get(&node)?.run.memory.tombstones;
        let mut refused = false;
        let found = (0..self.servers.len()).find(|candidate| {
            let id = self.servers[*candidate].id();
            let life = known.iter().find(|k| k.id == *id && k.node_status == NodeStatus::Alive);
            let Some(life) = life.filter(|_| configuration.server(id).is_none()) else { return false };
            let held = stones.get(id).is_some_and(|stone| stone.applies_to(life.incarnation));
            let wanted = self.fleet.people.wanted_back.contains(candidate);
            refused |= held && !wanted;
            (!held || wanted) && !self.fleet.kept_out.contains(candidate)
        });
        if refused {
            self.cover("autopilot: admissions blocked by a tombstone");
        }
        found
    }

    /// Checks that adding this server does not violate a tombstone, then lifts the tombstone guarantee.
    pub(super) fn judge_admission(&mut self, node: usize, joiner: usize) {
        let id = self.servers[joiner].id().clone();
        let known = self.known_servers(node).unwrap_or_default();
        let life = known.iter().find(|known| known.id == id).and_then(|known| known.incarnation);
        let local = self.servers[node].clock.local(self.now);
        if self.fleet.people.wanted_back.contains(&joiner) {
            self.cover("operators: servers readmitted");
        } else {
            let verdict = orders::admitted(&self.binding(node, local), &id, life);
            self.judge("a_tombstones", verdict);
        }
        self.fleet.people.lift(|what| matches!(what, Promised::Buried(buried, _) if *buried == id));
    }

    /// Clears the tombstone of a server that has been added.
    pub(super) fn welcome(&mut self, node: usize, joiner: &ServerId) {
        if let Some(pilot) = self.fleet.pilots.get_mut(&node) {
            pilot.run.memory.readmitted(joiner);
        }
        let at = self.servers.iter().position(|server| server.id() == joiner);
        if let Some(at) = at.filter(|_| self.has_faults()) {
            self.fleet.people.wanted_back.remove(&at);
        }
    }

    /// Records the guarantees that follow from a performed step: rate limit, removal budget, cool-down and tombstone.
    pub(super) fn note_step(&mut self, node: usize, step: &Step, life: Option<u64>) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        let window = |window| (Duration::ZERO, window);
        self.note_promise(node, Promised::Stepped, window(flight.config.changes.window));
        let gone = match step {
            Step::Remove { id, class } => Some((id, class.is_voter())),
            Step::Swap { out, class: Some(_), .. } => Some((out, true)),
            _ => None,
        };
        if let Some((id, voted)) = gone {
            self.note_promise(node, Promised::Spent, window(flight.config.removal.window));
            if voted && !flight.config.removal.cool_down.is_zero() {
                self.note_promise(node, Promised::Cooling, window(flight.config.removal.cool_down));
            }
            self.note_promise(node, Promised::Buried(id.clone(), life), (Duration::ZERO, Duration::MAX));
        }
    }
}

/// The coverage counter for clock jumps.
const JUMPS: &str = "clock jumps";
