//! Decides whether a member that does not respond to autopilot's polls is dead. That takes evidence from the leader.

use std::time::{Duration, Instant};

use autopilot::NodeStatus;

use super::metrics::Link;

/// The longest heartbeat interval that etcd allows. A live member responds to each heartbeat.
const HEARTBEAT_MAX: Duration = Duration::from_secs(10);
/// How long evidence of death stays valid. Otherwise one late response from the leader would reset the measurement of
/// how long the member has been dead.
const EVIDENCE_TTL: Duration = Duration::from_secs(5);

/// What is known about a member since its last response.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailureDetector {
    /// The leader's count of bytes from the member, and when it last changed.
    received: Option<(String, Instant)>,
    /// When the leader last confirmed that it has no contact with the member.
    dead_at: Option<Instant>,
    /// The last time that the member's status was `Unknown`. If it is `Failed` now, it has been dead since then.
    pub(super) unknown_at: Option<Instant>,
}

impl FailureDetector {
    /// `link` is `None` when the leader's metrics are unavailable. Returns `Failed` if there is recent evidence that
    /// the member is dead, and otherwise `Unknown`.
    pub(super) fn observe(&mut self, link: Option<Link<'_>>, now: Instant) -> NodeStatus {
        if let Some(link) = link {
            self.received.take_if(|(before, _)| before != link.received);
            let (_, since) = self.received.get_or_insert_with(|| (link.received.to_owned(), now));
            // etcd 3.5 and 3.6 keep reporting a hung member as connected.
            let in_contact = link.connected && now - *since <= HEARTBEAT_MAX;
            self.dead_at = (!in_contact).then_some(now);
        }
        if self.dead_at.is_some_and(|at| now - at <= EVIDENCE_TTL) {
            return NodeStatus::Failed;
        }
        self.unknown_at = Some(now);
        NodeStatus::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_needs_recent_evidence_from_leader() {
        let (mut detector, start) = (FailureDetector::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        for (second, link, status, dead_since) in [
            (0, None, NodeStatus::Unknown, 0),
            (1, Some((true, "5")), NodeStatus::Unknown, 1),
            (10, Some((true, "5")), NodeStatus::Unknown, 10),
            (12, Some((true, "5")), NodeStatus::Failed, 10),
            (13, Some((true, "6")), NodeStatus::Unknown, 13),
            (14, Some((false, "6")), NodeStatus::Failed, 13),
            (16, None, NodeStatus::Failed, 13),
            (20, None, NodeStatus::Unknown, 20),
        ] {
            let link =
                link.map(|(connected, received)| Link { connected, received, sending_snapshot: false });
            assert_eq!(detector.observe(link, at(second)), status, "{second}");
            assert_eq!(detector.unknown_at, Some(at(dead_since)), "{second}");
        }
    }
}
