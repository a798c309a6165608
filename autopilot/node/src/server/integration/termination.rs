//! Keeps machines from being listed for termination, for reasons that autopilot does not know.

use autopilot::Finding;
use autopilot::capacity::Machine;

use crate::network::gossip::{Liveness, MemberView};
use crate::system::notes;

/// Returns whether terminating this machine can only affect the server that autopilot has given up.
pub(super) fn is_safe(machine: &Machine, members: &[MemberView], findings: &[Finding]) -> bool {
    // A server that a recovery has fenced looks dead, but may hold writes that this cluster lacks. The finding does not
    // have its id.
    if findings.iter().any(|finding| finding.code == notes::RELATED_CLUSTER) {
        return false;
    }
    // If its id also runs elsewhere, the name may be that of either machine.
    !members.iter().any(|MemberView { profile, liveness, .. }| {
        *liveness == Liveness::Alive
            && profile.id == machine.id.as_str()
            && profile.raft.is_some_and(|raft| raft.to_string() != machine.address.as_str())
    })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Instant;

    use super::*;
    use crate::network::gossip::Profile;

    #[test]
    fn fenced_and_conflicting_servers_are_kept() {
        let machine = serde_json::json!({"id": "a", "name": "n1", "address": "127.0.0.1:1"});
        let machine: Machine = serde_json::from_value(machine).expect("a machine");
        for (id, port, liveness, expected) in [
            ("a", 1, Liveness::Alive, true),
            ("b", 2, Liveness::Alive, true),
            ("a", 2, Liveness::Failed, true),
            ("a", 2, Liveness::Alive, false),
        ] {
            let gossip = SocketAddr::from(([127, 0, 0, 1], port));
            let profile = Profile { id: id.into(), raft: Some(gossip), ..Profile::default() };
            let members = [MemberView { gossip, life: 1, liveness, since: Instant::now(), profile }];
            assert_eq!(is_safe(&machine, &members, &[]), expected, "{members:?}");
        }
        assert!(!is_safe(&machine, &[], &[Finding::new(notes::RELATED_CLUSTER, String::new())]));
    }
}
