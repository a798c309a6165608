//! Write probes, as the tokio driver runs them: before a step, before a yes from safe-to-stop, and periodically.

use std::time::Duration;

use autopilot::core::{Mode, Probe};
use autopilot::{PlannedStep, Reason};
use raft::Time;
use raft::core::Input;

use super::World;
use crate::mutant::Mutant;
use crate::pilot::{Flying, Pilot, Probing, Purpose, Stage};
use crate::workload::Asked;

/// The pause between two polls doubles from the first value to the second.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(160);

impl World {
    /// Begins a probe, replacing a periodic one. Returns false if the configuration disables probes.
    pub(super) fn begin_probe(&mut self, node: usize, purpose: Purpose) -> bool {
        let local = self.servers[node].clock.local(self.now);
        let (Some(view), Some(pilot)) = (self.view(node), self.fleet.pilots.get_mut(&node)) else {
            return false;
        };
        let Some(timeout) = pilot.run.config().cloned().unwrap_or_default().stall_timeout() else {
            return false;
        };
        if !matches!(purpose, Purpose::Periodic) {
            pilot.stage = Stage::Probing;
        }
        let probe = Mutant::within(self.options.mutant, || Probe::begin(local, &view));
        pilot.probing = Some(Probing { probe, purpose, pause: POLL_MIN, timeout });
        let poll = Flying::Poll { node, pilot: pilot.number, began: local };
        self.fly_after(POLL_MIN, poll);
        self.cover("autopilot: probes");
        self.ask(node, Asked::Barrier { key: 0, began: self.now }, |request| Input::Barrier { request });
        true
    }

    pub(super) fn begin_periodic_probe(&mut self, node: usize) {
        let local = self.servers[node].clock.local(self.now);
        let may_write = self.leads(node) && self.fleet.switched_off_until <= self.now;
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        if may_write && pilot.run.config().is_some() && pilot.probing.is_none() && pilot.run.probe_due(local)
        {
            self.begin_probe(node, Purpose::Periodic);
        }
    }

    pub(super) fn poll_probe(&mut self, node: usize, number: u64, began: Time) {
        if !self.has_pilot(node, number) {
            return;
        }
        let (local, view) = (self.servers[node].clock.local(self.now), self.view(node));
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        let Some(mut probing) = pilot.probing.take_if(|it| it.probe.began() == began) else { return };
        let over = Mutant::within(self.options.mutant, || {
            if let Some(view) = &view {
                probing.probe.observe(local, view);
            }
            is_over(&probing, pilot, local)
        });
        if !over {
            let pause = probing.pause;
            pilot.probing = Some(Probing { pause: (pause * 2).min(POLL_MAX), ..probing });
            return self.fly_after(pause, Flying::Poll { node, pilot: number, began });
        }
        pilot.run.probed(&probing.probe);
        if !matches!(probing.purpose, Purpose::Periodic) {
            let busy = local.since(began).min(probing.timeout + POLL_MAX);
            pilot.run.was_busy(busy);
            pilot.watch.observed.was_busy(busy);
            pilot.stage = Stage::Idle;
        }
        match probing.purpose {
            Purpose::Periodic => {}
            Purpose::Step(planned) => self.confirm_step(node, &probing.probe, &planned),
            Purpose::Stop(server, inputs) => {
                let stale = local.since(inputs.now) > Probe::SLOW;
                let inputs = if stale { self.glance(node).map(|(inputs, _)| inputs) } else { Some(*inputs) };
                if let Some(inputs) = inputs {
                    self.answer_stop(node, &server, &inputs, Some(&probing.probe));
                }
            }
        }
    }

    /// Performs the step if the probe confirms it. After a slow probe, a new round must choose the same step.
    fn confirm_step(&mut self, node: usize, probe: &Probe, planned: &PlannedStep) {
        let (local, mutant) = (self.servers[node].clock.local(self.now), self.options.mutant);
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        let (number, index) = (pilot.number, pilot.plan.configuration_index);
        if Mutant::within(mutant, || probe.confirm_step(&pilot.state, &pilot.hand, &planned.step)).is_err() {
            if pilot.state.healthy_voters_count() < pilot.state.voters.len() {
                pilot.run.reconcile_soon(local);
            }
            self.cover("autopilot: steps that a probe did not confirm");
            return self.idle(node, number);
        }
        if Mutant::within(mutant, || pilot.run.is_outdated(&pilot.plan, local)) {
            let plan = self.round_now(node, Mode::Reconcile).map(|(_, round)| round.plan);
            let again = plan.filter(|plan| plan.configuration_index == index).and_then(|plan| plan.step);
            if again.is_none_or(|again| again.step != planned.step) {
                return self.idle(node, number);
            }
        }
        self.perform_step(node, number, planned);
    }
}

fn is_over(probing: &Probing, pilot: &Pilot, now: Time) -> bool {
    let (probe, state, hand) = (&probing.probe, &pilot.state, &pilot.hand);
    let waited = now.since(probe.began());
    let enough = match &probing.purpose {
        Purpose::Periodic => false,
        Purpose::Step(planned) => {
            !matches!(probe.confirm_step(state, hand, &planned.step), Err(Reason::Unproven { .. }))
        }
        Purpose::Stop(server, _) => {
            state.voters.iter().all(|id| probe.has_persisted(id))
                || (waited > Probe::SLOW && probe.safe_to_stop(state, hand, server, now).safe)
        }
    };
    enough || probe.is_complete(state) || waited >= probing.timeout
}
