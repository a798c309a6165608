//! The final safety check of a change, against a fresh poll of all members. etcd has no compare-and-set for
//! membership, and its own checks allow removing a live voter while a dead one remains.

use std::fmt;

use autopilot::membership::ConfigurationError;
use autopilot::{ClusterError, NodeStatus, ServerAddress, ServerId};
use serde_json::{Value, json};

use crate::status::Member;
use crate::versions::forbids_promotion;

pub(crate) enum Change {
    Add(ServerId, ServerAddress),
    Promote(ServerId, ServerAddress),
    Remove(ServerId),
    Transfer(ServerId),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(_, address) => write!(f, "add a learner at {address}"),
            Self::Promote(id, _) => write!(f, "promote {id}"),
            Self::Remove(id) => write!(f, "remove {id}"),
            Self::Transfer(id) => write!(f, "hand leadership to {id}"),
        }
    }
}

/// Address changes are unsupported: in some versions `member update` turns a learner into a voter.
const ADDRESS_CHANGE: ClusterError = ClusterError::Unsupported { what: "change the address of a member" };

/// Returns the path and body of the request for a change, or `None` if it is already in effect.
pub(crate) fn request(
    members: &[Member],
    change: &Change,
) -> Result<Option<(&'static str, Value)>, ClusterError> {
    let find = |id: &ServerId| {
        let found = members.iter().find(|member| member.id() == *id);
        found.ok_or_else(|| ConfigurationError::UnknownServer { id: id.clone() })
    };
    let has_address = |member: &Member, address: &ServerAddress| {
        address.as_str().split(',').all(|url| member.info.peer_urls.iter().any(|peer_url| peer_url == url))
    };
    let voters = || members.iter().filter(|member| !member.info.is_learner);
    let total = voters().count();
    let following = voters().filter(|voter| voter.follows_leader).count();
    // Only members that follow the leader are promoted and only dead ones are removed, so quorum is preserved.
    if following <= total / 2 {
        return refused(format!("only {following} of {total} voters respond and follow the leader"));
    }
    Ok(Some(match change {
        Change::Add(id, address) => {
            match (find(id), members.iter().find(|member| has_address(member, address))) {
                (Ok(member), _) if !has_address(member, address) => return Err(ADDRESS_CHANGE),
                (_, Some(_)) => return Ok(None),
                (_, None) => {
                    let urls: Vec<&str> = address.as_str().split(',').collect();
                    ("cluster/member/add", json!({ "peerURLs": urls, "isLearner": true }))
                }
            }
        }
        Change::Promote(id, address) => match find(id)? {
            member if !has_address(member, address) => return Err(ADDRESS_CHANGE),
            member if !member.info.is_learner => return Ok(None),
            member if !member.follows_leader => {
                return refused(format!("{} does not follow the leader", member.name()));
            }
            member => match members.iter().find_map(|member| forbids_promotion(&member.status.version)) {
                Some(reason) => return refused(reason),
                None => ("cluster/member/promote", json!({ "ID": member.info.id.to_decimal() })),
            },
        },
        Change::Remove(id) => match find(id)? {
            member if member.liveness != NodeStatus::Failed => {
                return refused(format!(
                    "{} may be alive, and a removed etcd member cannot rejoin; stop it first",
                    member.name()
                ));
            }
            member => ("cluster/member/remove", json!({ "ID": member.info.id.to_decimal() })),
        },
        Change::Transfer(id) => match find(id)? {
            member if member.info.is_learner || !member.follows_leader || member.status.is_leader() => {
                return refused(format!("{} is not a voter that follows the leader", member.name()));
            }
            member => ("maintenance/transfer-leadership", json!({ "targetID": member.info.id.to_decimal() })),
        },
    }))
}

const fn refused<T>(reason: String) -> Result<T, ClusterError> {
    Err(ClusterError::Refused { reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Number;
    use Kind::{DeadLearner, DeadVoter, Learner, UnreachableVoter, Voter};

    #[derive(Clone, Copy, Debug)]
    enum Kind {
        Voter,
        DeadVoter,
        UnreachableVoter,
        Learner,
        DeadLearner,
    }

    /// The ids start at 1, which is the leader.
    fn members(kinds: &[Kind], version: &str) -> Vec<Member> {
        let member = |(kind, id): (Kind, u64)| {
            let mut member = Member { follows_leader: matches!(kind, Voter | Learner), ..Member::default() };
            member.info.id = Number(id);
            member.info.is_learner = matches!(kind, Learner | DeadLearner);
            member.info.peer_urls = vec![format!("at{id}")];
            member.status.version = version.to_owned();
            member.status.header.member_id = Number(id);
            member.status.leader = Number(1);
            member.liveness = match kind {
                UnreachableVoter => NodeStatus::Unknown,
                DeadVoter | DeadLearner => NodeStatus::Failed,
                Voter | Learner => NodeStatus::Alive,
            };
            member
        };
        kinds.iter().copied().zip(1..).map(member).collect()
    }

    #[test]
    fn change_is_checked_against_current_members() {
        let promote = || Change::Promote("4".into(), "at4".into());
        for (kinds, version, change, expected) in [
            (&[Voter, Voter, DeadVoter, Learner][..], "3.5.24", promote(), "member/promote"),
            (&[Voter, Voter, Voter, Learner], "3.5.19", promote(), "no learner is promoted"),
            (&[Voter, Voter, Voter, DeadLearner], "3.5.24", promote(), "does not follow"),
            (&[Voter, DeadVoter, UnreachableVoter, Learner], "3.5.24", promote(), "only 1 of 3"),
            (&[Voter, Voter, Voter, Voter], "3.5.24", promote(), "Ok(None)"),
            (&[Voter, Voter, Voter, DeadVoter], "3.5.19", Change::Remove("4".into()), "member/remove"),
            (&[Voter, Voter, Voter, DeadVoter], "3.5.24", Change::Remove("3".into()), "may be alive"),
            (&[Voter, Voter, Voter, UnreachableVoter], "3.5.24", Change::Remove("4".into()), "may be alive"),
            (&[Voter, Voter, DeadVoter, DeadVoter], "3.5.24", Change::Remove("4".into()), "only 2 of 4"),
            (
                &[Voter, Voter, Voter, DeadLearner],
                "3.5.24",
                Change::Add("new".into(), "at4".into()),
                "Ok(None)",
            ),
            (&[Voter, Voter, Voter, Learner], "3.5.24", Change::Add("4".into(), "at5".into()), "Unsupported"),
            (&[Voter, Voter, DeadVoter], "3.5.24", Change::Transfer("2".into()), "transfer-leadership"),
            (&[Voter, Voter, DeadVoter], "3.5.24", Change::Transfer("3".into()), "not a voter that follows"),
        ] {
            let outcome = format!("{:?}", request(&members(kinds, version), &change));
            assert!(outcome.contains(expected), "{kinds:?}, {change}: {outcome}");
        }
    }
}
