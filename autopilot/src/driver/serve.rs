//! The main loop of the autopilot task. It computes the first state, and then serves requests and timers until
//! autopilot is stopped. The timers start the next round, or poll a probe.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior};

use super::state::context::{NOT_REQUESTED_YET, Task};
use super::state::running_probe::RunningProbe;
use crate::core::Trigger;

/// How long `start` waits for the first state.
const FIRST_STATE_WAIT: Duration = Duration::from_secs(1);

impl Task {
    /// Spawns the task and waits up to [`FIRST_STATE_WAIT`] for the first state.
    pub(super) async fn launch(self) {
        let (ready, first_state) = oneshot::channel();
        tokio::spawn(self.run_until_stopped(ready));
        // On timeout the task keeps running and tries again at the next update.
        let _ = tokio::time::timeout(FIRST_STATE_WAIT, first_state).await;
    }

    async fn run_until_stopped(mut self, ready: oneshot::Sender<()>) {
        let cancel = self.shared.cancel.clone();
        tracing::info!(term = %self.shared.term(), "autopilot started");
        // A stop cancels the work in progress, so that it never waits for Raft or the application.
        let _ = cancel.run_until_cancelled(self.first_round()).await;
        let _ = ready.send(());
        let _ = cancel.run_until_cancelled(self.serve()).await;
        self.periodic_probe = None;
        self.calls.abort_all();
        self.resolve_on_stop().await;
        self.reply_to_removal();
        self.published.clear();
        self.external.notify(Arc::default(), self.event_log.take_undelivered()).await;
        tracing::info!(term = %self.shared.term(), "autopilot stopped");
    }

    async fn serve(&mut self) {
        let update = self.external.intervals.update;
        let mut updates = tokio::time::interval_at(Instant::now() + update, update);
        updates.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (state, plan) = self.latest_state_and_plan();
            let early = self.loop_state.early_update(&state, &plan, &self.overrides, self.now());
            let (delay, trigger) = early.unwrap_or((update, Trigger::Interval));
            // The next round reuses the state's allocations if nothing else refers to it.
            drop(state);
            tokio::select! {
                Some(request) = self.requests.recv() => {
                    self.follow_term().await;
                    self.handle_request(request).await;
                }
                _ = updates.tick() => {
                    self.follow_term().await;
                    self.run_update(Trigger::Interval).await;
                    self.call_removed_servers();
                }
                Some(Ok(result)) = self.calls.join_next() => self.finish_call(result).await,
                () = tokio::time::sleep(delay), if early.is_some() => self.run_update(trigger).await,
                () = RunningProbe::due(self.periodic_probe.as_mut()) => self.poll_periodic_probe().await,
            }
        }
    }

    /// If autopilot is set to continue across terms and this server leads a later one, resets its state for that term.
    /// Another leader may have changed everything that autopilot knew.
    async fn follow_term(&mut self) {
        // A supervisor starts a new autopilot for each term instead.
        if self.shared.is_supervised || !self.shared.follows_terms.load(Ordering::Relaxed) {
            return;
        }
        let Ok(view) = self.external.view().await else { return };
        if !view.is_leader || view.term <= self.shared.term() {
            return;
        }
        tracing::info!(term = %view.term, "autopilot continues in a new term");
        self.shared.term.store(view.term.0, Ordering::Relaxed);
        self.loop_state = Self::new_loop_state(&self.external, &self.shared);
        (self.overrides, self.conditions, self.periodic_probe) = Default::default();
        (self.caught_up, self.overrides_dirty, self.ledger_load_error) =
            (false, false, Some(String::from(NOT_REQUESTED_YET)));
        self.unresolved_changes.clear();
        self.publish_overrides();
        // If this fails, the next update tries again.
        let _ = self.first_round().await;
    }
}
