//! Runs autopilot's probes: the periodic ones, and those that confirm that a step, a stop or a requested removal is
//! safe.

use autopilot::core::{Outcome, Probe, Probing, Purpose};
use raft::Time;
use raft::core::Input;

use super::World;
use crate::control_plane::{ControlEvent, Stage};
use crate::mutant::Mutant;
use crate::workload::ClientRequest;

impl World {
    /// Begins a probe, in place of a periodic one that may be running. Returns false if the settings rule it out.
    pub(super) fn begin_probe(&mut self, node: usize, purpose: Purpose) -> bool {
        let local = self.servers[node].clock.local(self.now);
        let (Some(view), Some(task)) = (self.view(node), self.fleet.tasks.get_mut(&node)) else {
            return false;
        };
        let config = task.loop_state.config().cloned().unwrap_or_default();
        let begun =
            Mutant::with_enabled(self.options.mutant, || Probing::begin(local, &view, &config, purpose));
        let is_supported = self.options.autopilot.as_ref().is_some_and(|settings| settings.probes);
        let Some(mut probing) = begun.filter(|_| is_supported) else { return false };
        if probing.purpose != Purpose::Periodic {
            task.stage = Stage::Probing;
        }
        let pause = probing.next_pause();
        let poll = ControlEvent::PollProbe { node, task_id: task.id, began: local };
        task.probing = Some(probing);
        self.schedule_control(pause, poll);
        self.record_coverage("autopilot: probes");
        // The no-op entry is a barrier. Simulated clients read the register `key` after one, which is irrelevant here.
        self.submit(node, ClientRequest::Barrier { key: 0, began: self.now }, |request| Input::Barrier {
            request,
        });
        true
    }

    pub(super) fn begin_periodic_probe(&mut self, node: usize) {
        let local = self.servers[node].clock.local(self.now);
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        if task.probing.is_none() && task.loop_state.probe_due(local) {
            self.begin_probe(node, Purpose::Periodic);
        }
    }

    /// Polls the probe that started at `began`. Once it has finished, resumes the work that was waiting for it.
    pub(super) fn poll_probe(&mut self, node: usize, task_id: u64, began: Time) {
        if !self.has_task(node, task_id) {
            return;
        }
        let local = self.servers[node].clock.local(self.now);
        let view = self.view(node);
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        let Some(mut probing) = task.probing.take_if(|probing| probing.probe.began() == began) else {
            return;
        };
        let pause = probing.next_pause();
        let finished = Mutant::with_enabled(self.options.mutant, || {
            if let Some(view) = &view {
                probing.probe.observe(local, view);
            }
            probing.is_over(&task.state, &task.overrides, local)
        });
        if !finished {
            task.probing = Some(probing);
            return self.schedule_control(pause, ControlEvent::PollProbe { node, task_id, began });
        }
        let Probing { probe, purpose, timeout, .. } = probing;
        task.loop_state.probed(&probe);
        if purpose == Purpose::Periodic {
            return;
        }
        let busy = local.since(began).min(timeout + pause);
        // Record the wait, because autopilot would otherwise mistake it for a process pause.
        task.loop_state.was_busy(busy);
        task.checks.observations.record_probe_wait(busy);
        // Unless an operator's request is waiting for the probe, the control loop itself is.
        let Some(inputs) = task.request_inputs.take() else {
            if let Purpose::Step(step) = &purpose
                && self.fleet.race_with_next_step
            {
                return self.continue_before_step(node, task_id, Some(step), Outcome::Probed(probe));
            }
            return self.continue_update(node, task_id, &Outcome::Probed(probe));
        };
        task.stage = Stage::Idle;
        let stale = local.since(inputs.now) > Probe::SLOW;
        // After a slow probe, repeat the round to get fresh inputs.
        let inputs = if stale { self.on_demand_round(node).map(|(inputs, _)| inputs) } else { Some(inputs) };
        match (inputs, purpose) {
            (Some(inputs), Purpose::Stop(id)) => self.decide_safe_to_stop(node, &id, &inputs, Some(&probe)),
            (Some(inputs), Purpose::Removal(id)) => self.decide_removal(node, &id, &inputs, Some(&probe)),
            _ => {}
        }
    }
}
