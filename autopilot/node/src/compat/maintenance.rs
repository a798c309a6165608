//! Repair and recovery with the servers and the files of earlier releases.

use std::path::Path;
use std::time::Duration;

use raft::fence::Side;
use raft::{ClusterId, History};

use crate::cluster::peer_client::{Peer, PeerClient};
use crate::maintenance::recovery::introduction::Introduction;
use crate::maintenance::recovery::report;
use crate::maintenance::repair::record;

/// Returns a fence as release 0.1.2 needs it after a rollback. That release yields to no earlier generation, so it gets a
/// placeholder instead.
pub(crate) fn fence_for_rollback((own, other): (ClusterId, ClusterId)) -> (ClusterId, ClusterId) {
    (own, if other.generations_after(own) < Some(0) { own.successor(0) } else { other })
}

/// Returns the fence that release 0.1.2 may have stored. It has it only in the repair record.
pub(crate) fn stored_fence(data_dir: &Path) -> Option<(ClusterId, ClusterId)> {
    record::load(data_dir).superseded.filter(|(own, other)| *other != own.successor(0))
}

/// Assembles the introduction of a server that lacks the route `path` from its recovery report.
pub(crate) async fn introduction(
    peers: &PeerClient,
    peer: &Peer,
    path: &str,
    timeout: Duration,
) -> Option<Introduction> {
    // Without its history, a copy would pass for a successor, so a mere failure must not lead here.
    peers.get(None, peer, path, timeout).await.filter(|(status, _)| status.as_u16() == 404)?;
    let report = report::fetch_from(peers, peer).await.report()?.clone();
    Some(Introduction {
        name: report.names.get(&report.id).cloned().unwrap_or_else(|| report.id.to_string()),
        side: Side::new(History::new(report.configuration.cluster(), report.last), report.leader.is_some()),
        id: report.id,
        raft: report.address,
        gossip: None,
        members: report.configuration,
        is_fenced: report.is_superseded,
        undecided_servers: Vec::new(),
    })
}

/// Release 0.1.3 cannot be fenced by a side with its own cluster id. It does not show the end of its log either.
pub(crate) fn knows_choices(side: &Side) -> bool {
    side.entries_at_most(side.history.last().index).is_some()
}

/// Whether a member's error comes from its state machine. Earlier releases say so only in these words, and as leaders
/// look for them.
pub(crate) fn is_digest_failure(text: &str) -> bool {
    text.contains("the digest failed: ")
}

#[cfg(test)]
mod tests {
    use raft::DigestError;

    use super::*;

    #[test]
    fn failed_digest_has_the_words_that_earlier_leaders_expect() {
        assert!(is_digest_failure(&DigestError::Failed("a bad page".to_owned()).to_string()));
        assert!(!is_digest_failure(&DigestError::Skipped.to_string()));
    }
}
