//! Detects split brain: two working clusters with one cluster id, after `--force-new-cluster` or a partial restore.

use serde_json::json;

use crate::client::MemberClient;
use crate::wire::{Number, Status};

/// Returns a description of the split brain if one of `others` follows a different leader than `source`.
///
/// A deposed leader that is partitioned or hung still claims to lead, so both sides must prove a quorum. `source` goes
/// last, which rules out an election between the two proofs.
pub(super) async fn detect(
    source: (&MemberClient, &Status),
    others: &[(&MemberClient, &Status)],
) -> Option<String> {
    for &other in others {
        let leaders = [source.1.leader, other.1.leader];
        let differ = leaders[0] != leaders[1] && !leaders.contains(&Number(0));
        if differ && has_quorum(other).await && has_quorum(source).await {
            return Some(format!(
                "there are two leaders that commit different writes, {} at {} and {} at {}; \
                 stop the members of one side",
                leaders[0].to_server_id(),
                source.0.url,
                leaders[1].to_server_id(),
                other.0.url
            ));
        }
    }
    None
}

/// Whether the member serves a linearizable read under the leader that `before` names.
async fn has_quorum((client, before): (&MemberClient, &Status)) -> bool {
    let unchanged = |after: Status| (after.leader, after.raft_term) == (before.leader, before.raft_term);
    client.get(crate::lock::KEY).await.is_ok()
        && client.query("maintenance/status", json!({})).await.is_ok_and(unchanged)
}
