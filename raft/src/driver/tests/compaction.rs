//! When the log is compacted or rewritten.

use super::*;
use crate::driver::snapshot_schedule::CompactionKind::{Checkpoint, Snapshot};

const LOG_ON_DISK: Change = |it| it.core.set_cache_limit(usize::MAX);

#[tokio::test(start_paused = true)]
async fn servers_take_turns_at_thresholds_that_grow_with_the_state() {
    let exact: Change = |it| it.core.set_snapshot_schedule(Some(SnapshotSchedule::Exact));
    let pausing: Change = |it| it.snapshot_tasks.not_before = Time::NEVER;
    // The size of the state, and the growth at which each of the four servers compacts, both in entries.
    let cases: [(_, &[Change], _, _); _] = [
        (0, &[], [16, 12, 8, 4], Snapshot),
        (32, &[], [32, 24, 16, 8], Snapshot),
        // The interval is a power of two, and no turn comes before a quarter of the threshold.
        (40, &[], [32, 24, 16, 10], Snapshot),
        (160, &[], [64, 48, 32, 16], Snapshot),
        (160, &[pausing], [64; 4], Snapshot),
        (160, &[LOG_ON_DISK], [160, 170, 180, 190], Snapshot),
        (160, &[LOG_ON_DISK, CHECKPOINTS], [16, 12, 8, 4], Checkpoint),
        (160, &[LOG_ON_DISK, CHECKPOINTS, exact], [16; 4], Snapshot),
    ];
    for (state, changes, counts, kind) in cases {
        let first_due = [0, 1, 2, 3].map(|rank| {
            let mut actor = Setup { rank, state_bytes: state * 100, ..Setup::default() }.start();
            changes.iter().for_each(|change| change(&mut actor));
            commit(&mut actor, 200);
            (0..200).find_map(|count| {
                set_applied(&mut actor, count);
                Some((count, actor.compaction_due()?))
            })
        });
        assert_eq!(first_due, counts.map(|count| Some((count, kind))), "{state}");
    }
}

#[tokio::test(start_paused = true)]
async fn log_stays_smaller_than_the_state_if_a_replay_would_take_as_long_as_a_restore() {
    for (millis, expected) in [(19, None), (20, Some(Snapshot))] {
        let machine = Machine { batch_time: Some(Duration::from_millis(millis)) };
        let mut actor = Setup { state_bytes: 10_000_000, machine, ..Setup::default() }.start();
        LOG_ON_DISK(&mut actor);
        commit(&mut actor, 64);
        actor.feed_state_machine();
        run_jobs().await;
        actor.poll_applied();
        assert_eq!(actor.compaction_due(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn compaction_below_the_thresholds_needs_a_reason() {
    let lost: Change = |it| it.on_snapshot_unsendable(BASE, &StorageError::NoSnapshot { last: BASE });
    let failed: Change = |it| it.on_snapshot_taken(Err(disk_error()));
    let cases: [(&[Change], _); _] = [
        (&[SNAPSHOT_WAITS], None),
        (&[SNAPSHOT_WAITS, APPLIED], Some(Snapshot)),
        (&[|it| it.config.snapshot_threshold_bytes = 0], None),
        (&[|it| it.on_snapshot_unsendable(BASE, &disk_error())], None),
        (&[lost], Some(Snapshot)),
        (&[lost, RECEIVING], None),
        (&[lost, failed, |it| it.now = Time::from_millis(4999)], None),
        (&[lost, failed, |it| it.now = Time::from_millis(5000)], Some(Snapshot)),
        (&[APPLIED, REWRITE_WAITS], None),
        (&[EVICTED], None),
        (&[EVICTED, REWRITE_WAITS], Some(Snapshot)),
        (&[EVICTED, REWRITE_WAITS, CHECKPOINTS], Some(Checkpoint)),
    ];
    for (row, (changes, expected)) in cases.into_iter().enumerate() {
        assert_eq!(actor_after(changes).compaction_due(), expected, "row {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn rewrite_waits_for_effects_and_for_the_snapshot_of_evicted_entries() {
    let effect_waits: Change = |it| it.effects.push(Effect::Abandon { from: BASE.index });
    for (change, waits, needs_snapshot) in
        [(APPLIED, false, false), (effect_waits, true, false), (EVICTED, true, true)]
    {
        let mut actor = actor_after(&[change, REWRITE_WAITS, Actor::begin_rewrite]);
        assert_eq!(actor.repair.is_rewrite_waiting(), waits);
        actor.on_snapshot_taken(Err(disk_error()));
        assert_eq!(actor.repair.is_rewriting(), !needs_snapshot);
    }
}
