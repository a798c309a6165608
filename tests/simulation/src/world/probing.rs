//! Polls the engine for the library's write probes.

use autopilot::core::{Outcome, Probe, Probing, Purpose};
use raft::Time;
use raft::core::Input;

use super::World;
use crate::mutant::Mutant;
use crate::pilot::{Flying, Stage};
use crate::workload::Asked;

impl World {
    /// Begins a probe, replacing a periodic one. Returns false if the configuration disables probes.
    pub(super) fn begin_probe(&mut self, node: usize, purpose: Purpose) -> bool {
        let local = self.servers[node].clock.local(self.now);
        let (Some(view), Some(pilot)) = (self.view(node), self.fleet.pilots.get_mut(&node)) else {
            return false;
        };
        let config = pilot.run.config().cloned().unwrap_or_default();
        let begun = Mutant::within(self.options.mutant, || Probing::begin(local, &view, &config, purpose));
        let Some(mut probing) = begun else { return false };
        if probing.purpose != Purpose::Periodic {
            pilot.stage = Stage::Probing;
        }
        let (pause, poll) = (probing.next_pause(), Flying::Poll { node, pilot: pilot.number, began: local });
        pilot.probing = Some(probing);
        self.fly_after(pause, poll);
        self.cover("autopilot: probes");
        self.ask(node, Asked::Barrier { key: 0, began: self.now }, |request| Input::Barrier { request });
        true
    }

    pub(super) fn begin_periodic_probe(&mut self, node: usize) {
        let local = self.servers[node].clock.local(self.now);
        let Some(pilot) = self.fleet.pilots.get_mut(&node) else { return };
        if pilot.probing.is_none() && pilot.run.probe_due(local) {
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
        let pause = probing.next_pause();
        let over = Mutant::within(self.options.mutant, || {
            if let Some(view) = &view {
                probing.probe.observe(local, view);
            }
            probing.is_over(&pilot.state, &pilot.hand, local)
        });
        if !over {
            pilot.probing = Some(probing);
            return self.fly_after(pause, Flying::Poll { node, pilot: number, began });
        }
        let Probing { probe, purpose, timeout, .. } = probing;
        pilot.run.probed(&probe);
        if purpose == Purpose::Periodic {
            return;
        }
        let busy = local.since(began).min(timeout + pause);
        pilot.run.was_busy(busy);
        pilot.watch.observed.was_busy(busy);
        let Some(inputs) = pilot.request.take() else {
            return self.continue_update(node, number, &Outcome::Probed(probe));
        };
        pilot.stage = Stage::Idle;
        let stale = local.since(inputs.now) > Probe::SLOW;
        let inputs = if stale { self.glance(node).map(|(inputs, _)| inputs) } else { Some(inputs) };
        match (inputs, purpose) {
            (Some(inputs), Purpose::Stop(id)) => self.answer_stop(node, &id, &inputs, Some(&probe)),
            (Some(inputs), Purpose::Removal(id)) => self.answer_removal(node, &id, &inputs, Some(&probe)),
            _ => {}
        }
    }
}
