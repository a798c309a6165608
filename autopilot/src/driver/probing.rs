//! Runs write probes: before a decision is carried out, and periodically so that an idle cluster notices a
//! hung or slow disk.
//!
//! The autopilot task polls the engine itself. Engines without compare-and-set check a change against the last
//! view that they returned, so no other task may request a view between a decision and its step.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::task::Task;
use crate::core::Probe;
use crate::model::{ClusterError, Reason, State, Step};

/// The pause between two polls doubles from the first value to the second.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(160);

/// A probe in flight.
pub(super) struct Probing {
    probe: Probe,
    /// The write of the no-op, until it has returned.
    write: Option<AbortOnDropHandle<Result<(), ClusterError>>>,
    pause: Duration,
    next_poll: Instant,
    deadline: Instant,
}

impl Probing {
    /// Waits until the next poll is due, or forever without a probe. Cancel safe.
    pub(super) async fn due(probing: Option<&mut Self>) {
        let Some(probing) = probing else { return std::future::pending().await };
        let Some(write) = &mut probing.write else {
            return tokio::time::sleep_until(probing.next_poll).await;
        };
        let Ok(written) = tokio::time::timeout_at(probing.next_poll, write).await else { return };
        probing.write = None;
        match written {
            Ok(Err(ClusterError::Unsupported { .. })) => probing.probe.without_noop(),
            // Any other new entry serves as well.
            Ok(Err(error)) => tracing::debug!(%error, "failed to write the no-op of a probe"),
            Ok(Ok(())) | Err(_) => {}
        }
    }
}

impl Task {
    /// Begins a probe. Returns `None` if the configuration disables probes.
    async fn begin_probe(&mut self) -> Option<Probing> {
        let timeout = self.config.stall_timeout()?;
        let probe = match self.ports.view().await {
            Ok(view) => Probe::begin(self.now(), &view),
            Err(_) => Probe::begin(self.now(), &self.records.newest()?.inputs.view),
        };
        self.periodic_probe = None;
        let write = Some(AbortOnDropHandle::new(tokio::spawn(self.ports.write_noop(timeout))));
        let now = Instant::now();
        Some(Probing { probe, write, pause: POLL_MIN, next_poll: now + POLL_MIN, deadline: now + timeout })
    }

    /// Polls the engine once, and returns whether the probe is over.
    async fn poll(&mut self, probing: &mut Probing, enough: impl Fn(&Probe) -> bool) -> bool {
        let state = self.shared.state.borrow().clone();
        let over = |probe: &Probe| enough(probe) || probe.is_complete(&state);
        let asked_at = self.now();
        if let Ok(mut view) = self.ports.view().await {
            probing.probe.observe(asked_at, &view);
            let measures = self.records.newest().is_some_and(|record| record.inputs.fetched.is_some());
            if measures && !over(&probing.probe) {
                view.stats.extend(self.ports.fetch(self.run.known()).await.unwrap_or_default());
                probing.probe.observe(asked_at, &view);
            }
        }
        probing.next_poll = Instant::now() + probing.pause;
        probing.pause = (probing.pause * 2).min(POLL_MAX);
        let over = over(&probing.probe) || Instant::now() >= probing.deadline;
        if over {
            self.run.probed(&probing.probe);
            self.conditions.probed(&probing.probe, &state);
        }
        over
    }

    /// Probes until `enough` holds, the probe is complete, or the stall timeout expires. Returns `None` if the
    /// configuration disables probes.
    pub(super) async fn probe(&mut self, enough: impl Fn(&Probe) -> bool + Copy) -> Option<Probe> {
        let mut probing = self.begin_probe().await?;
        let limit = probing.deadline.saturating_duration_since(Instant::now()) + self.ports.intervals.query;
        loop {
            Probing::due(Some(&mut probing)).await;
            if self.poll(&mut probing, enough).await {
                self.was_busy(probing.probe.began(), limit);
                return Some(probing.probe);
            }
        }
    }

    /// Checks that the servers on which the step depends can persist an entry.
    pub(super) async fn confirm(&mut self, state: &State, step: &Step) -> Result<(), Reason> {
        if !Probe::is_required(step) {
            return Ok(());
        }
        let hand = self.hand.clone();
        let confirm = |probe: &Probe| probe.confirm_step(state, &hand, step);
        let probe = self.probe(|probe| !matches!(confirm(probe), Err(Reason::Unproven { .. }))).await;
        probe.as_ref().map_or(Ok(()), confirm)
    }

    /// Begins the periodic probe if it is due.
    pub(super) async fn begin_periodic_probe(&mut self) {
        let due = self.periodic_probe.is_none() && self.may_write() && self.run.probe_due(self.now());
        if due && !self.ports.noop_is_disruptive().await {
            self.periodic_probe = self.begin_probe().await;
        }
    }

    pub(super) async fn poll_periodic_probe(&mut self) {
        if let Some(mut probing) = self.periodic_probe.take()
            && !self.poll(&mut probing, |_| false).await
        {
            self.periodic_probe = Some(probing);
        }
    }
}
