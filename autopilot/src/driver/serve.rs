//! The life of the task. It computes the first state, and then serves timers and requests, one at a time, until it is
//! stopped.
//!
//! The update timer drives the update loop. The reconcile loop has no timer of its own: it runs within the first update
//! after its interval has passed, or within an early one. Both are in `core::control::loops`.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior};
use tracing::Instrument;

use super::task::Task;
use crate::core::Trigger;
use crate::core::requests::{Caller, Request};
use crate::model::Actor;

/// How long `start` waits for the first state.
const FIRST_STATE_WAIT: Duration = Duration::from_secs(1);

/// Spawns the task and waits up to [`FIRST_STATE_WAIT`] for the first state.
pub(super) async fn launch(task: Task) {
    // On timeout the task keeps running and tries again at the next update.
    let _ = tokio::time::timeout(FIRST_STATE_WAIT, spawn(task)).await;
}

/// Not async, or the task would be compiled again in each crate that starts it.
fn spawn(task: Task) -> oneshot::Receiver<()> {
    let (ready, first_state) = oneshot::channel();
    tokio::spawn(run_until_stopped(task, ready).in_current_span());
    first_state
}

async fn run_until_stopped(mut task: Task, ready: oneshot::Sender<()>) {
    let cancel = task.cx.shared.cancel.clone();
    tracing::info!(term = %task.cx.shared.term(), "autopilot started");
    // A stop cancels the work in progress, so that it never waits for Raft or the application.
    let _ = cancel.run_until_cancelled(task.first_round()).await;
    let _ = ready.send(());
    let _ = cancel.run_until_cancelled(serve(&mut task)).await;
    task.prober.cancel_periodic();
    task.readmission.cancel();
    if let Some(outcome) = task.submitter.resolve_on_stop(&mut task.cx).await {
        task.next_operation(outcome);
    }
    task.reply();
    task.cx.publisher.close(&task.cx.external).await;
    tracing::info!(term = %task.cx.shared.term(), "autopilot stopped");
}

async fn serve(task: &mut Task) {
    let interval = task.cx.external.intervals.update;
    let mut next_tick = Instant::now() + interval;
    let mut updates = tokio::time::interval_at(next_tick, interval);
    updates.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let cx = &task.cx;
        let early = cx.run.early_update(&cx.state(), &cx.plan(), &cx.overrides, cx.now());
        // If both fall due together, one update is enough.
        let early = early.filter(|(delay, _)| Instant::now() + *delay < next_tick);
        let (delay, trigger) = early.unwrap_or((interval, Trigger::Interval));
        tokio::select! {
            Some(command) = task.requests.recv() => {
                task.follow_term().await;
                task.dispatch(command).await;
            }
            _ = updates.tick() => {
                next_tick = Instant::now() + interval;
                task.follow_term().await;
                task.run_update(Trigger::Interval).await;
                task.readmission.call_removed_servers(&mut task.cx);
            }
            Some(result) = task.readmission.next_result() => {
                if let Some(server) = task.readmission.record(result, task.cx.now()) {
                    // After a failure, the server is called again.
                    task.decide(Request::Readmit(server), Caller::new(Actor::AUTOPILOT), None).await;
                }
            }
            () = tokio::time::sleep(delay), if early.is_some() => task.run_update(trigger).await,
            () = task.prober.periodic_due() => task.prober.poll_periodic(&mut task.cx).await,
        }
    }
}
