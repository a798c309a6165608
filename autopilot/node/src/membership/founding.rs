//! Agreement on which server bootstraps a new cluster.
//!
//! Servers that start together may briefly see different peers, so two may each consider themselves the founder. A
//! founder therefore asks every server it sees, and writes the first configuration only if all agree. A server agrees
//! with one founder at a time, until that founder withdraws or restarts, because it cannot know whether the founder
//! has written. A founder that is permanently lost in between thus blocks the others until they restart.
//!
//! Two clusters would need two disjoint groups of the expected size. A size above half of all servers rules that out.

use serde::{Deserialize, Serialize};

use crate::gossip::{Liveness, MemberView};

/// A founder's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Question {
    /// Its server id.
    pub(crate) founder: String,
    /// Its current generation.
    pub(crate) life: u64,
    /// How many servers it expects.
    pub(crate) expect: u32,
    /// The ids of the candidates that it sees.
    pub(crate) seen: Vec<String>,
}

/// The founder that this server has agreed to.
#[derive(Debug, Default)]
pub(crate) struct Promise(Option<(String, u64)>);

/// Returns the bootstrap candidates: live prospective voters with an expected cluster size.
pub(crate) fn candidates(members: &[MemberView]) -> impl Iterator<Item = &MemberView> {
    members.iter().filter(|member| {
        let profile = &member.profile;
        let waits = profile.expect > 0 && !profile.read_replica && profile.raft.is_some();
        member.liveness == Liveness::Alive && waits && !profile.bootstrapped
    })
}

impl Promise {
    /// Agrees, or returns the objection. `expect` and `members` are this server's own setting and view.
    pub(crate) fn give(
        &mut self,
        question: &Question,
        expect: u32,
        members: &[MemberView],
    ) -> Result<(), String> {
        if expect != question.expect {
            return Err(format!("it was started with --bootstrap-expect {expect}"));
        }
        let alive = || members.iter().filter(|member| member.liveness == Liveness::Alive);
        if let Some(member) = alive().find(|member| member.profile.bootstrapped) {
            return Err(format!("it sees {}, which is part of a cluster", member.profile.name));
        }
        let unseen = candidates(members).find(|member| !question.seen.contains(&member.profile.id));
        if let Some(member) = unseen {
            return Err(format!("it also sees {}", member.profile.name));
        }
        if let Some((founder, life)) = &self.0
            && *founder != question.founder
            && !alive().any(|member| member.profile.id == *founder && member.life > *life)
        {
            return Err(format!(
                "it has agreed that server {founder} bootstraps the cluster; if {founder} is permanently gone, \
                 restart the server that agreed"
            ));
        }
        self.0 = Some((question.founder.clone(), question.life));
        Ok(())
    }

    /// Releases the promise: the founder has not written, and will ask again first.
    pub(crate) fn release(&mut self, founder: &str, life: u64) {
        self.0.take_if(|(promised, of)| promised == founder && *of == life);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::gossip::Profile;

    fn member(id: &str, life: u64) -> MemberView {
        let address = "127.0.0.1:1".parse().ok();
        let profile =
            Profile { id: id.into(), name: id.into(), expect: 3, raft: address, ..Profile::default() };
        let gossip = address.expect("an address");
        MemberView { gossip, life, liveness: Liveness::Alive, since: Instant::now(), profile }
    }

    fn question(founder: &str, seen: &[&str]) -> Question {
        let seen = seen.iter().map(|id| (*id).to_owned()).collect();
        Question { founder: founder.into(), life: 1, expect: 3, seen }
    }

    #[test]
    fn a_server_agrees_with_one_founder_at_a_time() {
        let members = ["a", "b", "c", "d"].map(|id| member(id, 1));
        let all = ["a", "b", "c", "d"];
        let mut promise = Promise::default();
        assert_eq!(promise.give(&question("b", &all), 3, &members), Ok(()));
        assert_eq!(promise.give(&question("b", &all), 3, &members), Ok(()), "it asks again");
        let refused = promise.give(&question("a", &all), 3, &members).expect_err("b may have written");
        assert!(refused.contains("server b bootstraps the cluster"), "{refused}");
        promise.release("b", 2);
        assert!(promise.give(&question("a", &all), 3, &members).is_err(), "that was another life");
        promise.release("b", 1);
        assert_eq!(promise.give(&question("a", &all), 3, &members), Ok(()));
    }

    #[test]
    fn a_founder_that_started_again_without_a_cluster_binds_nobody() {
        let mut members = ["a", "b", "c"].map(|id| member(id, 1));
        let all = ["a", "b", "c"];
        let mut promise = Promise::default();
        assert_eq!(promise.give(&question("b", &all), 3, &members), Ok(()));
        members[1].liveness = Liveness::Failed;
        assert!(promise.give(&question("a", &all), 3, &members).is_err(), "it may only be cut off");
        members[1] = member("b", 2);
        assert_eq!(promise.give(&question("a", &all), 3, &members), Ok(()));
    }

    #[test]
    fn a_founder_must_see_whom_the_others_see() {
        let mut members = ["a", "b", "c", "d"].map(|id| member(id, 1));
        let mut promise = Promise::default();
        let refused = promise.give(&question("a", &["a", "b", "c"]), 3, &members);
        assert_eq!(refused, Err("it also sees d".to_owned()));
        members[3].profile.bootstrapped = true;
        let refused = promise.give(&question("a", &["a", "b", "c"]), 3, &members);
        assert_eq!(refused, Err("it sees d, which is part of a cluster".to_owned()));
        let refused = promise.give(&question("a", &["a", "b", "c"]), 5, &members[..3]);
        assert_eq!(refused, Err("it was started with --bootstrap-expect 5".to_owned()));
    }
}
