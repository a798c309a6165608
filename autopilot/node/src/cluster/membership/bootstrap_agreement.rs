//! Agreement on which server bootstraps a new cluster.
//!
//! Servers that start together may briefly see different peers, so two may each try to initiate the bootstrap. An
//! initiator therefore asks every server it sees, and writes the first configuration only if all agree. A server agrees
//! with one initiator at a time, until that one withdraws or restarts, because it cannot know whether the initiator
//! has written. An initiator that is permanently lost in between thus blocks the others until they restart.
//!
//! Two clusters would need two disjoint groups of the expected size. A size above half of all servers rules that out.

use serde::{Deserialize, Serialize};

use crate::network::gossip::{Liveness, MemberView};

/// An initiator's request to bootstrap. The serde names are part of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct BootstrapRequest {
    /// The initiator's server id.
    #[serde(rename = "Founder")]
    pub(crate) initiator: String,
    #[serde(rename = "Life")]
    pub(crate) generation: u64,
    /// How many servers it expects.
    pub(crate) expect: u32,
    /// The ids of the candidates that it sees.
    #[serde(rename = "Seen")]
    pub(crate) candidates: Vec<String>,
}

/// The initiator that this server has agreed to, and its generation.
#[derive(Debug, Default)]
pub(crate) struct Promise(Option<(String, u64)>);

/// Returns the bootstrap candidates: live prospective voters with an expected cluster size.
pub(crate) fn candidates(members: &[MemberView]) -> impl Iterator<Item = &MemberView> {
    members.iter().filter(|member| {
        let profile = &member.profile;
        let is_eligible = profile.expect > 0 && !profile.read_replica && profile.raft.is_some();
        member.liveness == Liveness::Alive && is_eligible && !profile.bootstrapped
    })
}

impl Promise {
    /// Agrees, or returns the objection. `expect` and `members` are this server's own setting and view.
    pub(crate) fn grant(
        &mut self,
        request: &BootstrapRequest,
        expect: u32,
        members: &[MemberView],
    ) -> Result<(), String> {
        if expect != request.expect {
            return Err(format!("it was started with --bootstrap-expect {expect}"));
        }
        let alive = || members.iter().filter(|member| member.liveness == Liveness::Alive);
        if let Some(member) = alive().find(|member| member.profile.bootstrapped) {
            return Err(format!("it sees {}, which is part of a cluster", member.profile.name));
        }
        let unseen = candidates(members).find(|member| !request.candidates.contains(&member.profile.id));
        if let Some(member) = unseen {
            return Err(format!("it also sees {}", member.profile.name));
        }
        if let Some((initiator, generation)) = &self.0
            && *initiator != request.initiator
            && !alive().any(|member| member.profile.id == *initiator && member.generation() > *generation)
        {
            return Err(format!(
                "it has agreed that server {initiator} bootstraps the cluster; if {initiator} is permanently gone, \
                 restart the server that agreed"
            ));
        }
        self.0 = Some((request.initiator.clone(), request.generation));
        Ok(())
    }

    /// Releases the promise: the initiator has not written, and will ask again first.
    pub(crate) fn release(&mut self, initiator: &str, generation: u64) {
        self.0.take_if(|(promised, promised_generation)| {
            promised == initiator && *promised_generation == generation
        });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::network::gossip::Profile;

    fn member(id: &str, generation: u64) -> MemberView {
        let address = "127.0.0.1:1".parse().ok();
        let profile =
            Profile { id: id.into(), name: id.into(), expect: 3, raft: address, ..Profile::default() };
        let gossip = address.expect("an address");
        MemberView { gossip, life: generation, liveness: Liveness::Alive, since: Instant::now(), profile }
    }

    fn request(initiator: &str, candidates: &[&str]) -> BootstrapRequest {
        let candidates = candidates.iter().map(|id| (*id).to_owned()).collect();
        BootstrapRequest { initiator: initiator.into(), generation: 1, expect: 3, candidates }
    }

    #[test]
    fn promise_goes_to_one_initiator_at_a_time() {
        let members = ["a", "b", "c", "d"].map(|id| member(id, 1));
        let all = ["a", "b", "c", "d"];
        let mut promise = Promise::default();
        assert_eq!(promise.grant(&request("b", &all), 3, &members), Ok(()));
        assert_eq!(promise.grant(&request("b", &all), 3, &members), Ok(()), "a repeated request is granted");
        let objection = promise.grant(&request("a", &all), 3, &members).expect_err("b may have written");
        assert!(objection.contains("server b bootstraps the cluster"), "{objection}");
        promise.release("b", 2);
        assert!(
            promise.grant(&request("a", &all), 3, &members).is_err(),
            "the release was for another generation"
        );
        promise.release("b", 1);
        assert_eq!(promise.grant(&request("a", &all), 3, &members), Ok(()));
    }

    #[test]
    fn initiator_restart_releases_the_promise() {
        let mut members = ["a", "b", "c"].map(|id| member(id, 1));
        let all = ["a", "b", "c"];
        let mut promise = Promise::default();
        assert_eq!(promise.grant(&request("b", &all), 3, &members), Ok(()));
        members[1].liveness = Liveness::Failed;
        assert!(promise.grant(&request("a", &all), 3, &members).is_err(), "b may only be partitioned");
        members[1] = member("b", 2);
        assert_eq!(promise.grant(&request("a", &all), 3, &members), Ok(()));
    }

    #[test]
    fn initiator_must_share_the_servers_view() {
        let mut members = ["a", "b", "c", "d"].map(|id| member(id, 1));
        let mut promise = Promise::default();
        let objection = promise.grant(&request("a", &["a", "b", "c"]), 3, &members);
        assert_eq!(objection, Err("it also sees d".to_owned()));
        members[3].profile.bootstrapped = true;
        let objection = promise.grant(&request("a", &["a", "b", "c"]), 3, &members);
        assert_eq!(objection, Err("it sees d, which is part of a cluster".to_owned()));
        let objection = promise.grant(&request("a", &["a", "b", "c"]), 5, &members[..3]);
        assert_eq!(objection, Err("it was started with --bootstrap-expect 5".to_owned()));
    }
}
