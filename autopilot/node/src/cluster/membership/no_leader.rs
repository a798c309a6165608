//! Explains to clients why there is no leader.

use autopilot_operator::http::ApiError;
use raft::{Configuration, ServerId};

use super::{Membership, bootstrap};
use crate::network::gossip::{Liveness, MemberView};

impl Membership {
    /// Returns the error for a missing leader, with the cause and the remedy if they are known.
    pub(crate) fn no_leader(&self) -> ApiError {
        let bare = ApiError::NoLeader;
        let cause = cause(self).or_else(|| self.replica.explain_fault());
        ApiError::Unavailable(cause.map_or_else(|| bare.to_string(), |cause| format!("{bare}: {cause}")))
    }
}

/// Returns the cause and the remedy; `None` if the client can only wait.
pub(crate) fn cause(membership: &Membership) -> Option<String> {
    if let Some(explanation) = membership.replica.explain_choice() {
        return Some(explanation);
    }
    let members = membership.cluster.members.list();
    let configuration = membership.cluster.raft.configuration().configuration;
    if configuration.is_empty() {
        return Some(bootstrap::explain(membership));
    }
    let removed = membership.diagnostics.removal_reason.lock().clone();
    match removed {
        Some(text) => Some(format!("this server is no longer a cluster member: {text}")),
        None => voters_lost(&configuration, &members, &membership.cluster.id, |id| {
            membership.cluster.members.name(id)
        }),
    }
}

/// If the live voters are not a quorum, names the failed ones and explains how to recover.
fn voters_lost(
    configuration: &Configuration,
    members: &[MemberView],
    own: &ServerId,
    name_of: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let member = |id: &ServerId| members.iter().find(|member| member.profile.id == id.as_str());
    let is_alive =
        |id: &ServerId| id == own || member(id).is_some_and(|member| member.liveness == Liveness::Alive);
    let down: Vec<_> = configuration.voters().filter(|voter| !is_alive(&voter.id)).collect();
    let (voters, quorum) = (configuration.voters_count(), configuration.quorum());
    if voters - down.len() >= quorum {
        return None;
    }
    let names = down.iter().map(|voter| {
        let name = name_of(voter.id.as_str()).unwrap_or_else(|| voter.id.to_string());
        format!("{name} ({})", voter.address)
    });
    let names = names.collect::<Vec<_>>().join(", ");
    Some(format!(
        "{quorum} of the {voters} voters are needed, and {names} cannot be reached: restart the failed servers. Only \
         if the quorum is permanently lost, disks included, run: autopilot operator raft recover"
    ))
}

#[cfg(test)]
mod tests {
    use raft::Server;

    use super::*;

    #[test]
    fn lost_quorum_names_voters_and_remedy() {
        let servers = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:8300")));
        let three = Configuration::new(servers.to_vec());
        // After a restart, gossip lists no failed server, but its name may be remembered.
        let name_of = |id: &str| (id == "n2").then(|| "two".to_owned());
        let lost =
            voters_lost(&three, &[], &"n1".into(), name_of).expect("only one of three voters is alive");
        assert!(lost.starts_with("2 of the 3 voters are needed, and two (n2:8300), n3 (n3:8300)"), "{lost}");
        assert!(lost.ends_with("autopilot operator raft recover"), "{lost}");
        let one = Configuration::new(servers[..1].to_vec());
        assert_eq!(voters_lost(&one, &[], &"n1".into(), name_of), None);
    }
}
