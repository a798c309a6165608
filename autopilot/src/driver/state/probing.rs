//! Runs probes: before a decision is carried out, and periodically so that an idle cluster notices a hung or slow disk.
//!
//! The autopilot task polls the Raft engine itself. Engines without compare-and-set check a change against the last
//! view that they returned, so no other task may request a view between a decision and its step.

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::context::Task;
use super::running_probe::RunningProbe;
use crate::core::{Probe, Probing, Purpose};
use crate::model::{Reason, State};

impl Task {
    async fn begin_probe(&mut self, purpose: Purpose) -> Option<RunningProbe> {
        let view = self.external.view().await.ok();
        let view = view.as_ref().or(self.recent_rounds.newest().map(|record| &record.inputs.view))?;
        let mut probing = Probing::begin(self.now(), view, &self.config, purpose)?;
        self.periodic_probe = None;
        let write = Some(AbortOnDropHandle::new(tokio::spawn(self.external.write_noop(probing.timeout))));
        Some(RunningProbe { next_poll: Instant::now() + probing.next_pause(), probing, write })
    }

    /// Polls the engine once, and returns whether the probe is over.
    async fn poll_probe(&mut self, RunningProbe { probing, next_poll, .. }: &mut RunningProbe) -> bool {
        let state = self.shared.state.borrow().clone();
        let requested_at = self.now();
        if let Ok(mut view) = self.external.view().await {
            probing.probe.observe(requested_at, &view);
            let fetches_stats =
                self.recent_rounds.newest().is_some_and(|record| record.inputs.fetched.is_some());
            let mut unmeasured =
                state.servers.keys().filter(|id| **id != view.id && !view.stats.contains_key(*id));
            if fetches_stats
                && unmeasured.next().is_some()
                && !probing.is_over(&state, &self.overrides, requested_at)
            {
                for (id, stats) in
                    self.external.fetch_server_stats(self.loop_state.known()).await.unwrap_or_default()
                {
                    view.stats.entry(id).or_insert(stats);
                }
                probing.probe.observe(requested_at, &view);
            }
        }
        // The completion of the write causes an extra poll, which does not move the next one.
        if Instant::now() >= *next_poll {
            *next_poll = Instant::now() + probing.next_pause();
        }
        let is_over = probing.is_over(&state, &self.overrides, self.now());
        if is_over {
            self.loop_state.probed(&probing.probe);
            self.conditions.probed(&probing.probe, &state);
        }
        is_over
    }

    /// Runs a probe to its end. Returns `None` if it can show nothing.
    pub(crate) async fn run_probe(&mut self, purpose: Purpose) -> Option<Probe> {
        let mut running = self.begin_probe(purpose).await?;
        loop {
            RunningProbe::due(Some(&mut running)).await;
            if self.poll_probe(&mut running).await {
                let is_meaningful = running.probing.is_meaningful();
                let Probing { probe, timeout, .. } = running.probing;
                self.record_busy_time(probe.began(), timeout + self.external.intervals.query);
                return is_meaningful.then_some(probe);
            }
        }
    }

    /// Runs the last safety check of a requested change, with a probe if it needs one. A forced request skips it.
    pub(crate) async fn check_safety(&mut self, state: &State, purpose: Purpose) -> Result<(), Reason> {
        if self.skip_safety_check {
            return Ok(());
        }
        let probe = if purpose.needs_probe(state) { self.run_probe(purpose.clone()).await } else { None };
        purpose.check(state, &self.overrides, probe.as_ref(), self.now())
    }

    pub(crate) async fn begin_periodic_probe(&mut self) {
        let due = self.periodic_probe.is_none() && self.loop_state.probe_due(self.now());
        if due && !self.external.noop_is_disruptive().await {
            self.periodic_probe = self.begin_probe(Purpose::Periodic).await;
        }
    }

    pub(crate) async fn poll_periodic_probe(&mut self) {
        if let Some(mut running) = self.periodic_probe.take()
            && !self.poll_probe(&mut running).await
        {
            self.periodic_probe = Some(running);
        }
    }
}
