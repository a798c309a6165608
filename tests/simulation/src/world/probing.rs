//! Runs autopilot's probes: the periodic ones, and those that confirm that a step, a stop or a requested removal is
//! safe.

use autopilot::internals::{Outcome, Probing, Purpose, requests};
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
        if task.request.is_some() {
            return self.continue_request(node, task_id, requests::Outcome::Probed(probe));
        }
        if let Purpose::Step(step) = &purpose
            && self.fleet.race_with_next_step
        {
            return self.continue_before_step(node, task_id, Some(step), Outcome::Probed(probe));
        }
        self.continue_update(node, task_id, &Outcome::Probed(probe));
    }
}
