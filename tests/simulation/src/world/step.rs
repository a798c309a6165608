//! Passes one input to a Raft core, and reports the result to the invariant checkers, the executable Raft specification
//! and the fault coverage.

use raft::Time;
use raft::core::{Effect, Input, Outcome, Refusal, Role};

use super::World;
use crate::check::{Step, Verdict, memory, stability, stalled_disk};
use crate::coverage::{ObservedStep, StateBefore};
use crate::random::{hash_debug, hash_number};
use crate::server::{CoreState, SimServer};
use crate::spec::trace::CoreStep;

impl World {
    /// Steps a core, performs its effects, and checks all invariants.
    pub fn step(&mut self, node: usize, input: Input) {
        let local = self.servers[node].clock.local(self.now);
        self.step_at(node, local, input);
    }

    /// Like [`World::step`], with a given reading of the server's own clock, which may be stale.
    pub(crate) fn step_at(&mut self, node: usize, local: Time, input: Input) {
        if self.failure.is_some() {
            return;
        }
        self.trace(|| format!("{} <- {input:?}", self.servers[node].peer.id));
        let SimServer { core: Some(core), unconfirmed_writes, is_quarantined, election_timeout, .. } =
            &mut self.servers[node]
        else {
            return;
        };
        if let Input::Propose { request, .. } = input
            && *is_quarantined
        {
            let before = CoreState::of(core);
            let refusal = Refusal::NotLeader { leader: None };
            return self.resolve(node, before, request, Outcome::Refused(refusal));
        }
        if let Input::Persisted { through } = &input {
            unconfirmed_writes.retain(|(write, _)| write > through);
        }
        self.checks.changes.record_input(core, &input);
        if let Input::Transfer { request, .. } = &input {
            self.checks.transfers.record_request(*request, node, local);
        }
        // Quorum contact is checked only for reads at the leader. A read at a follower is confirmed by the leader, and
        // is just checked for staleness.
        if let Input::Read { request } | Input::LeaseRead { request } = &input
            && core.role() == Role::Leader
        {
            self.checks.quorum_contact.record_read(*request, self.now);
        }
        let before = CoreState::of(core);
        let coverage_before = StateBefore::of(core);
        let input_copy = input.clone();
        let stability_check = stability::IncomingRequest::of(core, &input, local, *election_timeout);
        let mut effects = Vec::new();
        core.step(local, input, &mut effects);
        if let Some(Err(message)) = stability_check.map(|check| check.check_handled(core, &effects)) {
            self.check("stability", Err(message));
        }
        if !self.input_is_foreign {
            self.enter_regions(node, coverage_before, &input_copy, &effects);
        }
        let spec_verdict =
            self.check_specification(node, (!self.input_is_foreign).then_some(&input_copy), &effects);
        let may_be_full = effects.iter().any(|effect| {
            matches!(
                effect,
                Effect::Ignore { .. }
                    | Effect::Resolve { outcome: Outcome::Refused(Refusal::Overloaded), .. }
            )
        });
        self.perform_effects(node, before, effects);
        self.store_fence(node);
        self.snapshot_on_demand(node, may_be_full);
        // With a stale clock reading, a server cannot know how long it has been without contact.
        if local == self.servers[node].clock.local(self.now) && self.servers[node].is_up() {
            self.check_time_bounds(node, before, local);
            if matches!(input_copy, Input::Tick) {
                self.check_timers(node, local);
            }
        }
        self.check("specification", spec_verdict);
    }

    /// Random faults never fork the history, so only a scripted scenario may cause a fence or a conflict.
    fn store_fence(&mut self, node: usize) {
        let SimServer { core: Some(core), disk, peer, .. } = &mut self.servers[node] else { return };
        disk.promise = core.longest_promise();
        if disk.fence != *core.fence_record() {
            disk.fence = core.fence_record().clone();
            if !self.options.fault_interval.is_zero() {
                let message = format!("{} reports a fork although there is none: {:?}", peer.id, disk.fence);
                self.check("no_fork", Err(message));
            }
        }
    }

    /// Checks the deadlines that a server must have met when it handles a tick.
    fn check_timers(&mut self, node: usize, local: Time) {
        let (Some(core), config) = (&self.servers[node].core, &self.options.config) else { return };
        let slowest_response = self.checks.quorum_contact.slowest_response(node);
        let verdict = self.checks.transfers.check_deadline(
            node,
            core,
            local,
            config.election_timeout,
            slowest_response,
        );
        self.check("transfer", verdict);
    }

    fn check_time_bounds(&mut self, node: usize, before: CoreState, local: Time) {
        let step = Step { node, now: self.now, before, commits: Vec::new(), servers: &self.servers };
        let config = &self.options.config;
        // A leader checks its quorum contact once per heartbeat interval.
        let bound = config.election_timeout + config.heartbeat_interval;
        let verdicts = [
            ("stalled_disk", stalled_disk::check_step(&step, local, config)),
            ("memory", memory::check_step(&step, config, self.options.log_cache_bytes)),
            ("lease_invalidation", {
                let transferring = self.checks.transfers.is_transferring(node);
                self.checks.lease_invalidation.check_step(&step, local, transferring, config)
            }),
            (
                "quorum_contact",
                self.checks.quorum_contact.check_step(&step, local, bound, config.election_timeout),
            ),
        ];
        verdicts.into_iter().for_each(|(checker, verdict)| self.check(checker, verdict));
    }

    pub(super) fn perform_effects(&mut self, node: usize, before: CoreState, effects: Vec<Effect>) {
        let commits = Step::commits_of(before, &effects);
        for effect in effects {
            if self.failure.is_some() {
                return;
            }
            self.trace(|| format!("{}    -> {effect:?}", self.servers[node].peer.id));
            if self.options.full_hash {
                self.hash = hash_debug(self.hash, &effect);
            }
            self.perform(node, before, effect);
        }
        let step = Step { node, now: self.now, before, commits, servers: &self.servers };
        let verdict = self.checks.check_step(&step);
        if let Err((checker, message)) = verdict {
            self.check(checker, Err(message));
        }
        let Some(core) = &self.servers[node].core else { return };
        let after = CoreState::of(core);
        for number in [
            self.now.as_nanos(),
            node as u64,
            after.term.0,
            after.last.index.0,
            after.commit.0,
            after.applied.0,
        ] {
            self.hash = hash_number(self.hash, number);
        }
        self.servers[node].highest_term = self.servers[node].highest_term.max(after.term);
        self.begin_fetch(node);
        self.schedule_wake(node);
        self.follow_leadership(node);
    }

    fn enter_regions(&mut self, node: usize, before: StateBefore, input: &Input, effects: &[Effect]) {
        let Self { now, servers, network, options, fault_coverage, .. } = self;
        let (now, Some(core)) = (*now, &servers[node].core) else { return };
        fault_coverage.on_step(&ObservedStep {
            now,
            node,
            before,
            input,
            core,
            effects,
            servers,
            network,
            options,
        });
    }

    /// Checks a core's step against the specification. Callers record this verdict last, because the other checkers
    /// give more precise messages.
    pub(super) fn check_specification(
        &mut self,
        node: usize,
        input: Option<&Input>,
        effects: &[Effect],
    ) -> Verdict {
        let SimServer { core: Some(core), received, .. } = &self.servers[node] else { return Ok(()) };
        self.spec_checker.check_step(input, &CoreStep { node, core, effects, received })
    }
}
