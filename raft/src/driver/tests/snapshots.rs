//! Which of a leader's snapshots are stored and kept.

use tokio::sync::mpsc;

use super::*;
use crate::core::ExpectedPeer;
use crate::driver::queues::ReceivedSnapshot;
use crate::driver::state::snapshots::IncomingSnapshot;
use crate::transport::ResumeOffset;

/// A snapshot with an empty state.
fn incoming(meta: SnapshotMeta, sender: Option<ClusterId>) -> IncomingSnapshot {
    IncomingSnapshot {
        from: peer("leader"),
        request: Request::InstallSnapshot { term: meta.last.term, meta: meta.clone() },
        expected_peer: sender.map(|id| ExpectedPeer::in_cluster(id.0)),
        meta,
        state: mpsc::channel(1).1,
        resume: None,
        responder: Responder::new().0,
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_stored_only_if_it_is_whole_and_may_be_installed() {
    let (newer, rollback) = (|| meta(after_base(9)), || meta(EntryId::new(3, 10)));
    let without_id = || SnapshotMeta { configuration: voters(&["a"]), ..newer() };
    let abandoned = Some(ResumeOffset { checksum: 0, from: oneshot::channel().0 });
    // The last column is the cluster id of the stored snapshot.
    let cases: [(&[Change], _, _); _] = [
        (&[], incoming(newer(), None), Some(CLUSTER.0)),
        (&[], incoming(without_id(), None), Some(ClusterId::UNKNOWN.0)),
        (&[], incoming(without_id(), Some(CLUSTER)), Some(0)),
        (&[], incoming(newer(), Some(ClusterId(7))), None),
        (&[], incoming(SnapshotMeta { size: 1, ..newer() }, None), None),
        (&[], IncomingSnapshot { resume: abandoned, ..incoming(newer(), None) }, None),
        (&[], IncomingSnapshot { request: Request::ReadIndex, ..incoming(newer(), None) }, None),
        (&[FAILED], incoming(newer(), None), None),
        (&[RECEIVING], incoming(newer(), None), None),
        (&[], incoming(rollback(), None), Some(CLUSTER.0)),
        (&[TAKING], incoming(rollback(), None), None),
    ];
    for (row, (changes, snapshot, expected)) in cases.into_iter().enumerate() {
        let mut actor = actor_after(changes);
        actor.receive_snapshot(snapshot);
        run_jobs().await;
        let stored = actor.snapshots.latest().unwrap();
        assert_eq!(stored.map(|meta| meta.configuration.raw_cluster_id()), expected, "row {row}");
        assert!(actor.snapshot_tasks.queued.is_none(), "row {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_a_deposed_leader_is_kept_only_at_a_committed_entry() {
    for (last, is_kept) in
        [(BASE, true), (after_base(2), true), (after_base(3), false), (EntryId::new(1, 258), false)]
    {
        let mut actor = actor_after(&[COMMITTED]);
        actor.snapshots.create(&meta(last)).unwrap().finish().unwrap();
        let IncomingSnapshot { from, expected_peer, meta, responder, .. } = incoming(meta(last), None);
        let (request, result) = (Request::InstallSnapshot { term: Term(1), meta }, Ok(()));
        actor.on_snapshot_received(ReceivedSnapshot {
            from,
            request,
            expected_peer,
            last,
            responder,
            result,
        });
        run_jobs().await;
        assert_eq!(actor.snapshots.open(last).is_ok(), is_kept, "{last}");
    }
}
