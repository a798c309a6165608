//! Runs probes: before a decision is carried out, and periodically so that an idle cluster notices a hung or slow disk.
//!
//! The autopilot task polls the Raft engine itself. Engines without compare-and-set check a change against the last
//! view that they returned, so no other task may request a view between a decision and its step.

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::context::Context;
use crate::core::{Probe, Probing, Purpose};
use crate::model::ClusterError;

/// Runs one probe at a time.
#[derive(Default)]
pub(crate) struct Prober {
    /// The probe in flight that checks the disks of an idle cluster. Any other probe replaces it.
    periodic: Option<RunningProbe>,
}

impl Prober {
    /// Needs a fresh view. With an older one, an entry from before the probe would count as its proof.
    async fn begin(&mut self, cx: &Context, purpose: Purpose) -> Result<Option<RunningProbe>, ClusterError> {
        let view = cx.external.view().await?;
        let Some(mut probing) = Probing::with_settings(cx.now(), &view, &cx.run.settings(), purpose) else {
            return Ok(None);
        };
        self.periodic = None;
        let write = Some(AbortOnDropHandle::new(tokio::spawn(
            cx.external.write_noop(probing.timeout).in_current_span(),
        )));
        Ok(Some(RunningProbe { next_poll: Instant::now() + probing.next_pause(), probing, write }))
    }

    /// Runs a probe to its end.
    pub(crate) async fn run(&mut self, cx: &mut Context, purpose: Purpose) -> Result<Probe, ClusterError> {
        let mut running = self.begin(cx, purpose).await?.expect("only a periodic probe can be turned off");
        loop {
            running.due().await;
            if running.poll(cx).await {
                let (timeout, probe) = (running.probing.timeout, running.probing.finish());
                cx.record_busy_time(probe.began(), timeout + cx.external.intervals.query);
                return Ok(probe);
            }
        }
    }

    pub(crate) async fn begin_periodic(&mut self, cx: &mut Context) {
        let due = self.periodic.is_none() && cx.run.probe_due(cx.now());
        if due && !cx.external.noop_is_disruptive().await {
            self.periodic = self.begin(cx, Purpose::Periodic).await.ok().flatten();
        }
    }

    pub(crate) fn cancel_periodic(&mut self) {
        self.periodic = None;
    }

    /// Waits until the periodic probe must be polled, or forever without one. Cancel safe.
    pub(crate) async fn periodic_due(&mut self) {
        match &mut self.periodic {
            Some(running) => running.due().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) async fn poll_periodic(&mut self, cx: &mut Context) {
        if let Some(mut running) = self.periodic.take()
            && !running.poll(cx).await
        {
            self.periodic = Some(running);
        }
    }
}

struct RunningProbe {
    probing: Probing,
    /// The write of the no-op, until it has returned.
    write: Option<AbortOnDropHandle<Result<(), ClusterError>>>,
    /// When to check the servers' replication progress again.
    next_poll: Instant,
}

impl RunningProbe {
    /// Waits until the next poll is due. Cancel safe.
    async fn due(&mut self) {
        let Some(write) = &mut self.write else {
            return tokio::time::sleep_until(self.next_poll).await;
        };
        let Ok(written) = tokio::time::timeout_at(self.next_poll, write).await else { return };
        self.write = None;
        match written {
            Ok(Err(ClusterError::Unsupported { .. })) => self.probing.probe.without_noop(),
            // The probe can still succeed, because any other new entry proves the same.
            Ok(Err(error)) => tracing::debug!(%error, "failed to write the no-op of a probe"),
            Ok(Ok(())) | Err(_) => {}
        }
    }

    /// Polls the engine once, and returns whether the probe is over.
    async fn poll(&mut self, cx: &mut Context) -> bool {
        let Self { probing, next_poll, .. } = self;
        let state = cx.state();
        let requested_at = cx.now();
        if let Ok(mut view) = cx.external.view().await {
            probing.probe.observe(requested_at, &view);
            let fetches_stats =
                cx.recent_rounds.newest().is_some_and(|record| record.inputs.fetched.is_some());
            let mut unmeasured =
                state.servers.keys().filter(|id| **id != view.id && !view.stats.contains_key(*id));
            if fetches_stats
                && unmeasured.next().is_some()
                && !probing.is_over(&state, &cx.overrides, requested_at)
            {
                for (id, stats) in cx.external.fetch_server_stats(cx.run.known()).await.unwrap_or_default() {
                    view.stats.entry(id).or_insert(stats);
                }
                probing.probe.observe(requested_at, &view);
            }
        }
        // The completion of the write causes an extra poll, which does not move the next one.
        if Instant::now() >= *next_poll {
            *next_poll = Instant::now() + probing.next_pause();
        }
        let is_over = probing.is_over(&state, &cx.overrides, cx.now());
        if is_over {
            cx.run.probed(&probing.probe);
            cx.conditions.probed(&probing.probe, &state);
        }
        is_over
    }
}
