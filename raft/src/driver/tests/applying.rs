//! When the state machine and the disk get their work, and when they report.

use std::time::Instant;

use tokio::sync::mpsc;

use super::*;
use crate::core::Write;
use crate::driver::apply::Work;
use crate::driver::requests::replies::ApplyReply;

fn threaded() -> Actor {
    Setup { has_threads: true, ..Setup::default() }.start()
}

#[tokio::test(start_paused = true)]
async fn follower_delays_only_a_small_batch_that_no_request_waits_for() {
    let proposal_waits: Change =
        |it| it.pending.push(after_base(1), Instant::now(), ApplyReply::One(oneshot::channel().0));
    let is_delayed = |mut actor: Actor, count, change: Change| {
        commit(&mut actor, count);
        // Otherwise a requested compaction would go first.
        TAKING(&mut actor);
        change(&mut actor);
        actor.feed_state_machine();
        !actor.feed.is_busy()
    };
    assert_eq!([1, 1000].map(|count| is_delayed(threaded(), count, |_| ())), [true, false]);
    let requests = [proposal_waits, READ_WAITS, SNAPSHOT_WAITS, CHECKPOINT_WAITS];
    assert_eq!(requests.map(|request| is_delayed(threaded(), 1, request)), [false; 4]);
    assert!(!is_delayed(actor(), 1, |_| ()), "a task is cheap to wake");
}

#[test]
fn actor_waits_for_a_busy_state_machine_only_on_behalf_of_other_work() {
    let waits = |changes: &[Change]| {
        let mut actor = threaded();
        changes.iter().for_each(|change| change(&mut actor));
        actor.waits_for_state_machine()
    };
    assert!(!waits(&[BUSY]) && !waits(&[COMMITTED]));
    assert_eq!(
        [COMMITTED, RESTORE_WAITS, READ_WAITS, SNAPSHOT_WAITS].map(|work| waits(&[BUSY, work])),
        [true; 4]
    );
}

#[tokio::test(start_paused = true)]
async fn actor_does_not_sleep_if_the_state_machine_has_just_finished() {
    let mut actor = actor_after(&[COMMITTED, Actor::feed_state_machine, Actor::publish]);
    let (index, (reply, mut read)) = (after_base(2).index, oneshot::channel());
    actor.reads.wait(index, Reader::Index(reply));
    run_jobs().await;
    let ((_handle, commands), (_transport, inbox)) = (mpsc::channel(1), mpsc::channel(1));
    tokio::spawn(actor.run(Vec::new(), commands, inbox, CancellationToken::new()));
    run_jobs().await;
    assert_eq!(read.try_recv(), Ok(Ok(index)));
}

#[tokio::test(start_paused = true)]
async fn reads_fail_beyond_the_stall_limit_except_during_a_restore() {
    for (work, now, fails) in [
        (Work::Snapshot(meta(BASE)), 30_000, false),
        (Work::Snapshot(meta(BASE)), 30_001, true),
        (Work::Restore(meta(BASE)), 30_001, false),
    ] {
        let mut actor = actor_after(&[READ_WAITS]);
        actor.submit_work(work);
        actor.now = Time::from_millis(now);
        actor.handle_apply_stall();
        assert_eq!(actor.reads.is_empty(), fails, "{now}");
    }
}

#[tokio::test(start_paused = true)]
async fn workers_do_nothing_after_a_failure() {
    let mut actor = actor();
    // Both fail, because the stores are empty.
    for reports in [2, 0] {
        let entries = vec![Entry::new(BASE, EntryKind::Noop, Bytes::new())];
        actor.disk.push(Write { entries, ..Write::default() });
        actor.disk.submit();
        actor.disk.batch_persisted();
        actor.apply.submit(Work::Restore(meta(BASE)));
        run_jobs().await;
        assert_eq!(std::iter::from_fn(|| actor.reports.try_recv().ok()).count(), reports);
    }
}
