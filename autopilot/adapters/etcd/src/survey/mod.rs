//! What all members said at about one moment, and what that is in autopilot's words.

mod surveyor;
mod traffic;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use autopilot::{
    ClusterError, ClusterView, Configuration, EntryId, KnownServer, LogIndex, NodeStatus, Server, ServerId,
    ServerStats, Term,
};

use crate::gateway::Gateway;
use crate::versions::{self, Note};
use crate::wire::{Listed, Status};
pub(crate) use surveyor::Surveyor;

/// One member, and what is known of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub(crate) listed: Listed,
    /// Its newest answer, which may be of an earlier survey.
    pub(crate) status: Status,
    pub(crate) answered_at: Option<Instant>,
    /// When it last said that it follows the leader, or the leader was seen to hear it.
    pub(crate) followed_at: Option<Instant>,
    /// Whether it said so in this survey.
    pub(crate) follows: bool,
    /// Why it has not answered in this survey.
    pub(crate) silence: Option<String>,
    pub(crate) traffic: traffic::Traffic,
    pub(crate) liveness: NodeStatus,
}

impl Member {
    pub(crate) fn id(&self) -> ServerId {
        self.listed.id.server()
    }

    pub(crate) fn name(&self) -> String {
        if self.listed.name.is_empty() { self.id().to_string() } else { self.listed.name.clone() }
    }

    fn server(&self) -> Server {
        let (id, address) = (self.id(), self.listed.peer_urls.join(","));
        if self.listed.is_learner { Server::nonvoter(id, address) } else { Server::voter(id, address) }
    }
}

pub(crate) struct Survey {
    /// When it ended.
    pub(crate) at: Instant,
    /// Of the member that gave the list: the leader, if there is one.
    pub(crate) source: Status,
    /// The leader that a quorum has confirmed, or why there is none.
    pub(crate) leader: Result<Gateway, String>,
    /// By id.
    pub(crate) members: Vec<Member>,
    /// The commit index at which these members were first seen. etcd does not tell where they stand in its log.
    pub(crate) index: LogIndex,
}

impl Survey {
    pub(crate) fn leader(&self) -> Result<&Gateway, ClusterError> {
        self.leader.as_ref().map_err(|why| ClusterError::Unavailable { reason: why.clone() })
    }

    pub(crate) fn configuration(&self) -> Configuration {
        Configuration::new(self.members.iter().map(Member::server).collect())
    }

    /// The cluster as its leader sees it.
    pub(crate) fn view(&self) -> ClusterView {
        let (id, led) = (self.source.header.member_id.server(), self.leader.is_ok());
        let stats = |member: &Member| ServerStats {
            last_contact: member
                .followed_at
                .map(|at| if member.follows { Duration::ZERO } else { self.at - at }),
            last_term: Term(member.status.raft_term.0),
            last_index: LogIndex(member.status.raft_index.0),
        };
        ClusterView {
            leader: led.then(|| id.clone()),
            id,
            term: Term(self.source.raft_term.0),
            is_leader: led,
            ready: led,
            configuration: self.configuration(),
            configuration_index: self.index,
            // etcd lists a change only once it is applied.
            configuration_committed: true,
            last: EntryId::new(self.source.raft_term.0, self.source.raft_index.0),
            stats: self.members.iter().map(|member| (member.id(), stats(member))).collect(),
            installing: BTreeSet::new(),
        }
    }

    pub(crate) fn known_servers(&self) -> Vec<KnownServer> {
        let known = |member: &Member| KnownServer {
            name: member.listed.name.as_str().into(),
            version: member.status.version.as_str().into(),
            node_status: member.liveness,
            ..KnownServer::alive(member.id(), member.server().address)
        };
        self.members.iter().map(known).collect()
    }

    pub(crate) fn notes(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        if let Err(why) = &self.leader {
            notes.push(Note { code: "no-quorum", text: format!("nothing is changed: {why}") });
        }
        for member in &self.members {
            let (name, Some(why)) = (member.name(), &member.silence) else { continue };
            notes.push(match member.liveness {
                NodeStatus::Unknown => Note {
                    code: "out-of-reach",
                    text: format!("{name} is left alone, since the leader may hear it: {why}"),
                },
                _ => Note { code: "no-answer", text: format!("{name} does not answer: {why}") },
            });
        }
        let alarms = self.source.errors.iter().filter(|error| error.contains("alarm"));
        notes.extend(
            alarms.map(|alarm| Note { code: "alarm", text: format!("etcd reports {}", alarm.trim()) }),
        );
        let learners = self.members.iter().any(|member| member.listed.is_learner);
        let heard = self.members.iter().filter(|member| member.answered_at.is_some());
        let versions: BTreeSet<&str> = heard.map(|member| member.status.version.as_str()).collect();
        notes.extend(versions.into_iter().flat_map(|version| versions::notes(version, learners)));
        notes
    }
}
