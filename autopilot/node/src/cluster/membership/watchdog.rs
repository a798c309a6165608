//! Detects that a server cannot serve proposals although Raft is running. The server then fails its readiness check,
//! and says so in its report.

use std::sync::Arc;
use std::time::Duration;

use autopilot::health::ApplyLag;
use futures_util::FutureExt as _;
use raft::{LogIndex, Role};
use tokio::runtime::Handle;

use crate::cluster::replica::Replica;
use crate::system::ticks;

const TICK: Duration = Duration::from_millis(250);
/// The ticks without progress after which the server counts as stalled: 3.5 s, as for a disk. Counting ticks instead of
/// elapsed time ignores pauses of the whole process.
const STALLED_TICKS: u32 = 14;

/// Runs until the server stops. `runtime` is the application's runtime, which is checked for being blocked.
pub(crate) async fn run(replica: Arc<Replica>, runtime: Handle) {
    // An empty task that does not finish shows that the runtime is blocked.
    let mut probe = runtime.spawn(async {}.boxed());
    let (mut applied, mut lag) = (LogIndex::ZERO, ApplyLag::default());
    let (mut blocked_ticks, mut stalled_ticks) = (0_u32, 0_u32);
    loop {
        ticks::next(TICK).await;
        blocked_ticks = blocked_ticks.saturating_add(1);
        if probe.is_finished() {
            probe = runtime.spawn(async {}.boxed());
            blocked_ticks = 0;
        }
        let metrics = replica.raft.current_metrics();
        let is_restoring = metrics.snapshot_index > metrics.applied_index;
        // A leader restores a backup before its followers can, so none of them could do better.
        let obstacle = *replica.progress.obstacle.lock();
        let is_exempt = is_restoring && metrics.role == Role::Leader && obstacle.is_none();
        let is_stalled = metrics.applied_index == applied && metrics.commit_index > applied && !is_exempt;
        applied = metrics.applied_index;
        stalled_ticks = if is_stalled { stalled_ticks.saturating_add(1) } else { 0 };
        let exceeds = |limit| lag.exceeds(limit, applied, metrics.commit_index, replica.raft.now());
        let is_late = replica.raft.apply_stall_limit().is_some_and(exceeds) && !is_exempt;
        let problems = [
            (blocked_ticks >= STALLED_TICKS, "the application's runtime is blocked"),
            (stalled_ticks >= STALLED_TICKS && obstacle.is_some(), obstacle.unwrap_or_default()),
            (stalled_ticks >= STALLED_TICKS && is_restoring, "the state machine is restoring a snapshot"),
            (stalled_ticks >= STALLED_TICKS, "the state machine applies no commands"),
            (is_late, "the state machine is further behind than apply_stall_limit"),
        ];
        let stall = problems.into_iter().find_map(|(applies, problem)| applies.then_some(problem));
        let before = std::mem::replace(&mut *replica.progress.stall_reason.lock(), stall);
        match stall {
            _ if stall == before => {}
            Some(problem) => tracing::warn!("this server cannot serve proposals: {problem}"),
            None => tracing::info!("this server serves proposals again"),
        }
    }
}
