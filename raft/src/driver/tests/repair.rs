//! The conditions under which a repair or a recovery is refused.

use super::*;
use crate::RepairError;
use crate::core::Write;
use crate::driver::requests::repair::{Action, Recovery, RepairCommand, Source};

const SUCCESSOR: ClusterId = CLUSTER.successor(5);
const STALE: &str = "the snapshot is not newer than this server's state";
const FENCED: Change = |it| it.core.supersede(SUCCESSOR);
const LEADERLESS: Change = |it| campaign(it, false);

fn outcome(mut reply: oneshot::Receiver<Result<(), RepairError>>) -> &'static str {
    match reply.try_recv() {
        Ok(Ok(())) => "done",
        Ok(Err(RepairError::Busy)) => "busy",
        Ok(Err(RepairError::Refused(reason))) => reason,
        Err(oneshot::error::TryRecvError::Empty) => "pending",
        other => panic!("{other:?}"),
    }
}

fn request(actor: &mut Actor, action: Action) -> &'static str {
    let (reply, result) = oneshot::channel();
    actor.on_repair(RepairCommand { action, reply });
    outcome(result)
}

async fn recover(actor: &mut Actor, source: Source) -> &'static str {
    let (reply, result) = oneshot::channel();
    actor.recover((Recovery { expected: actor.core.last(), source }, reply)).await;
    outcome(result)
}

fn alone() -> Source {
    Source::OwnLog(voters(&["a"]))
}

#[tokio::test(start_paused = true)]
async fn recovery_waits_for_all_other_work() {
    let cases: [&[Change]; _] = [
        &[|it| it.disk.push(Write::default())],
        &[REWRITE_WAITS],
        &[TAKING],
        &[RECEIVING],
        &[STORING_BACKUP],
        &[BUSY],
        &[RESTORE_WAITS],
        &[FAILED],
        &[COMMITTED, LEADERLESS, |it| it.core.set_cache_limit(0)],
        &[APPLIED, LEADERLESS, |it| it.core.compact_to_checkpoint(meta(after_base(2)), LogIndex::ZERO)],
    ];
    for (row, changes) in cases.into_iter().enumerate() {
        assert_eq!(recover(&mut actor_after(changes), alone()).await, "busy", "row {row}");
    }
    let mut actor = actor_after(&[READ_WAITS, SNAPSHOT_WAITS]);
    assert_eq!(recover(&mut actor, alone()).await, "done");
    assert!(actor.reads.is_empty() && !actor.snapshot_tasks.has_requests());
}

#[tokio::test(start_paused = true)]
async fn recovery_is_refused_unless_its_source_fits_the_server() {
    let snapshot = |term, cluster: ClusterId, member| SnapshotMeta {
        configuration: voters(&[member]).with_raw_cluster_id(cluster.0),
        ..meta(EntryId::new(term, 300))
    };
    let join = |meta| Source::Snapshot { meta, state: Box::new(io::empty()), is_initial_voter: true };
    let rejoin = |meta| Source::OtherSide { meta, state: Box::new(io::empty()) };
    let cases: [(&[Change], _, _); _] = [
        (&[COMMITTED], alone(), "this server has a leader"),
        (&[Actor::on_blocked], alone(), "this version cannot apply the log; start the previous one"),
        (&[], Source::OwnLog(voters(&["a", "a"])), "the configuration is invalid"),
        (&[], join(snapshot(3, SUCCESSOR, "b")), "the configuration does not list this server"),
        (&[], join(snapshot(2, SUCCESSOR, "a")), "there is no newer data to continue from"),
        (&[], join(snapshot(3, CLUSTER, "a")), "there is no newer data to continue from"),
        (&[], join(snapshot(3, SUCCESSOR, "a")), "done"),
        (&[], rejoin(snapshot(3, CLUSTER, "a")), "this server is not fenced"),
        (&[FENCED], rejoin(snapshot(3, CLUSTER, "a")), "the snapshot belongs to a fenced cluster"),
        (&[FENCED, |it| settle(it, false)], rejoin(snapshot(1, SUCCESSOR, "b")), "done"),
    ];
    for (changes, source, expected) in cases {
        assert_eq!(recover(&mut actor_after(changes), source).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn repairs_do_not_overlap() {
    let replace = || Action::Replace { last: after_base(2), state: Box::new(io::empty()) };
    for change in [TAKING, STORING_BACKUP, ROLLED_BACK] {
        assert_eq!(request(&mut actor_after(&[change]), replace()), "busy");
    }
    assert_eq!(request(&mut actor_after(&[COMMITTED]), replace()), STALE, "the server is not paused");
    assert_eq!(request(&mut actor_after(&[TAKING]), Action::Pause(oneshot::channel().0)), "busy");
    let recovery = || Action::Recover(Recovery { expected: BASE, source: alone() });
    for action in [|| Action::Checkpoint, || Action::RewriteLog, recovery] {
        let mut actor = actor_after(&[CHECKPOINTS]);
        assert_eq!([action(), action()].map(|it| request(&mut actor, it)), ["pending", "busy"]);
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_fails_if_another_snapshot_overtakes_it() {
    for (stored, restored, expected) in [(0, 0, STALE), (2, 1, "pending"), (2, 2, "done"), (2, 3, STALE)] {
        let (mut actor, (reply, result)) = (actor_after(&[COMMITTED]), oneshot::channel());
        actor.on_replacement_stored(Ok(meta(after_base(stored))), reply);
        actor.repair.restored(after_base(restored));
        assert_eq!(outcome(result), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn fence_is_stored_at_once_and_again_after_five_seconds() {
    assert!(!actor().is_fence_due());
    let mut actor = actor_after(&[FENCED]);
    assert!(actor.is_fence_due());
    actor.store_fence().await;
    assert_eq!(actor.snapshots.load_fence().unwrap(), *actor.core.fence_record());
    for (now, is_due) in [(4999, false), (5000, true)] {
        actor.now = Time::from_millis(now);
        assert_eq!(actor.is_fence_due(), is_due);
    }
}

#[tokio::test(start_paused = true)]
async fn late_end_of_a_rewrite_does_not_report_a_failed_server_as_repaired() {
    let (mut actor, (reply, result)) = (actor(), oneshot::channel());
    actor.on_repair(RepairCommand { action: Action::RewriteLog, reply });
    FAILED(&mut actor);
    actor.finish_rewrite(Ok(()));
    assert!(result.await.is_err());
}
