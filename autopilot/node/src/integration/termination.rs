//! Keeps machines from being listed for termination, for reasons that autopilot does not know.

use autopilot::Finding;
use autopilot::capacity::{Machine, TerminationCause};

use crate::gossip::{Liveness, MemberView};
use crate::notes;

/// Returns whether terminating this machine can only affect the server that autopilot has given up.
pub(super) fn is_safe(
    machine: &Machine,
    cause: TerminationCause,
    members: &[MemberView],
    findings: &[Finding],
) -> bool {
    // A server that a recovery has fenced looks dead, but may hold writes that this cluster lacks. The finding does not
    // have its id.
    if findings.iter().any(|finding| finding.code == notes::RELATED_CLUSTER) {
        return false;
    }
    // Gossip also shows the running servers that were refused membership.
    members.iter().filter(|member| member.liveness == Liveness::Alive).all(
        |MemberView { profile, .. }| {
            let has_address = profile.raft.is_some_and(|raft| raft.to_string() == machine.address.as_str());
            if profile.id == machine.id.as_str() {
                cause == TerminationCause::Surplus && has_address
            } else {
                *profile.name != *machine.name && !has_address
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Instant;

    use autopilot::capacity::TerminationCause::{Replaced, Surplus};

    use super::*;
    use crate::gossip::Profile;

    #[test]
    fn fenced_and_conflicting_servers_are_kept() {
        let machine = serde_json::json!({"id": "a", "name": "n1", "address": "127.0.0.1:1"});
        let machine: Machine = serde_json::from_value(machine).expect("a machine");
        for (cause, id, name, port, liveness, expected) in [
            (Replaced, "a", "n1", 1, Liveness::Failed, true),
            (Replaced, "a", "n1", 1, Liveness::Alive, false),
            (Replaced, "b", "n2", 2, Liveness::Alive, true),
            (Replaced, "b", "n1", 2, Liveness::Alive, false),
            (Replaced, "b", "n2", 1, Liveness::Alive, false),
            (Surplus, "a", "n1", 1, Liveness::Alive, true),
            (Surplus, "a", "n1", 2, Liveness::Alive, false),
        ] {
            let gossip = SocketAddr::from(([127, 0, 0, 1], port));
            let profile =
                Profile { id: id.into(), name: name.into(), raft: Some(gossip), ..Profile::default() };
            let members = [MemberView { gossip, life: 1, liveness, since: Instant::now(), profile }];
            assert_eq!(is_safe(&machine, cause, &members, &[]), expected, "{cause:?} {members:?}");
        }
        assert!(!is_safe(&machine, Replaced, &[], &[Finding::new(notes::RELATED_CLUSTER, String::new())]));
    }
}
