//! The result of one poll of all members, and its conversion to autopilot's types.

mod failure_detector;
mod metrics;
mod poller;
mod progress;
mod split_brain;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use autopilot::health::ServerStats;
use autopilot::membership::{Configuration, EntryId};
use autopilot::{
    ClusterError, ClusterView, Finding, KnownServer, LogIndex, NodeStatus, Server, ServerId, Term,
};

use crate::client::MemberClient;
use crate::notes;
use crate::versions::{self, Note};
use crate::wire::{MemberInfo, Status};
pub(crate) use poller::Poller;

/// One member, and what is known of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub(crate) info: MemberInfo,
    /// Its latest status, which may come from an earlier poll.
    pub(crate) status: Status,
    /// The URL at which it last responded.
    pub(crate) url: Option<String>,
    pub(crate) responded_at: Option<Instant>,
    /// When it last reported that it follows the leader.
    pub(crate) followed_at: Option<Instant>,
    /// Whether it follows the leader in this poll.
    pub(crate) follows_leader: bool,
    /// Why it did not respond in this poll.
    pub(crate) error: Option<String>,
    pub(crate) failure_detector: failure_detector::FailureDetector,
    /// Derives its durable log index from its status.
    pub(crate) progress: progress::Progress,
    /// Whether the leader is sending it a snapshot.
    pub(crate) installing: bool,
    pub(crate) liveness: NodeStatus,
}

impl Member {
    pub(crate) fn id(&self) -> ServerId {
        self.info.id.to_server_id()
    }

    pub(crate) fn name(&self) -> String {
        if self.info.name.is_empty() { self.id().to_string() } else { self.info.name.clone() }
    }

    /// Returns its replication statistics, or `None` while there is no evidence of whether it is alive.
    fn stats(&self, now: Instant) -> Option<ServerStats> {
        let contact = match self.liveness {
            NodeStatus::Unknown => return None,
            // Count from the last time that it may have been alive, even if it was partitioned from the leader then:
            // its last response, or the last time that its liveness was unknown.
            NodeStatus::Failed => self.responded_at.max(self.failure_detector.unknown_at),
            _ => self.followed_at,
        };
        Some(ServerStats {
            last_contact: contact.map(|at| if self.follows_leader { Duration::ZERO } else { now - at }),
            last_term: Term(self.status.raft_term.0),
            last_index: self.progress.durable,
        })
    }

    fn server(&self) -> Server {
        let id = self.id();
        let address = self.info.peer_urls.join(",");
        if self.info.is_learner { Server::nonvoter(id, address) } else { Server::voter(id, address) }
    }
}

pub(crate) struct ClusterStatus {
    /// When the poll completed.
    pub(crate) at: Instant,
    /// The status of the member that returned the member list: the leader, if there is one.
    pub(crate) source: Status,
    /// The leader that a quorum has confirmed, or why there is none.
    pub(crate) leader: Result<MemberClient, String>,
    /// Describes the two leaders of a split brain, if any. `leader` is then an error.
    split_brain: Option<String>,
    /// Why the leader's metrics were needed and unavailable.
    metrics_error: Option<String>,
    /// Why changed TLS files are not in use.
    tls_error: Option<String>,
    /// Sorted by id.
    pub(crate) members: Vec<Member>,
    /// The commit index at which this membership was first seen. etcd does not report the index of its entry.
    pub(crate) index: LogIndex,
}

impl ClusterStatus {
    pub(crate) fn leader(&self) -> Result<&MemberClient, ClusterError> {
        self.leader.as_ref().map_err(|reason| ClusterError::Unavailable { reason: reason.clone() })
    }

    /// Whether the members follow a leader that did not respond in this poll.
    pub(crate) fn has_unresponsive_leader(&self) -> bool {
        self.members.iter().any(|member| member.info.id == self.source.leader && member.error.is_some())
    }

    pub(crate) fn configuration(&self) -> Configuration {
        Configuration::new(self.members.iter().map(Member::server).collect())
    }

    /// The cluster as its leader sees it.
    pub(crate) fn view(&self) -> ClusterView {
        let id = self.source.header.member_id.to_server_id();
        let has_leader = self.leader.is_ok();
        let source = self.members.iter().find(|member| member.id() == id);
        let last = source.map_or(self.source.raft_index.0, |member| member.progress.durable.0);
        ClusterView {
            leader: has_leader.then(|| id.clone()),
            id,
            term: Term(self.source.raft_term.0),
            is_leader: has_leader,
            ready: has_leader,
            configuration: self.configuration(),
            configuration_index: self.index,
            // etcd lists a change only once it is applied.
            configuration_committed: true,
            last: EntryId::new(self.source.raft_term.0, last),
            stats: self
                .members
                .iter()
                .filter_map(|member| Some((member.id(), member.stats(self.at)?)))
                .collect(),
            installing: self.members.iter().filter(|member| member.installing).map(Member::id).collect(),
        }
    }

    pub(crate) fn known_servers(&self) -> Vec<KnownServer> {
        let known = |member: &Member| KnownServer {
            name: member.info.name.as_str().into(),
            version: member.status.version.as_str().into(),
            node_status: member.liveness,
            meta: BTreeMap::from_iter(member.url.clone().map(|url| ("client_url".to_owned(), url))).into(),
            ..KnownServer::alive(member.id(), member.server().address)
        };
        self.members.iter().map(known).collect()
    }

    pub(crate) fn alarms(&self) -> Vec<Finding> {
        self.alarm_notes().map(|note| Finding::new(note.code, note.text)).collect()
    }

    /// Alarms are replicated, so one up-to-date member knows them all.
    fn alarm_notes(&self) -> impl Iterator<Item = Note> {
        let alarms = self.source.alarms().map(|alarm| {
            let remedy = if alarm.is_out_of_space {
                "compact, run `etcdctl defrag --cluster`"
            } else {
                "repair or replace that member"
            };
            let text = format!(
                "etcd reports {} and refuses writes; {remedy}, then run `etcdctl alarm disarm`",
                alarm.text
            );
            Note { code: notes::ALARM, text }
        });
        alarms.chain(self.split_brain.clone().map(|text| Note { code: notes::TWO_LEADERS, text }))
    }

    pub(crate) fn notes(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        if let Err(reason) = &self.leader {
            notes.push(Note { code: notes::NO_QUORUM, text: format!("changes are suspended: {reason}") });
        }
        for member in &self.members {
            let (name, Some(reason)) = (member.name(), &member.error) else { continue };
            notes.push(match member.liveness {
                NodeStatus::Unknown if self.leader.is_ok() => Note {
                    code: notes::OUT_OF_REACH,
                    text: format!(
                        "{name} is not counted as dead, since the leader may still reach it: {reason}"
                    ),
                },
                _ => Note { code: notes::NO_ANSWER, text: format!("{name} does not respond: {reason}") },
            });
        }
        if let Some(reason) = &self.metrics_error {
            let text =
                format!("no member counts as dead while the leader's /metrics are unavailable: {reason}");
            notes.push(Note { code: notes::NO_METRICS, text });
        }
        if let Some(reason) = &self.tls_error {
            notes.push(Note {
                code: notes::RELOAD_FAILED,
                text: format!("the previous TLS files stay in use: {reason}"),
            });
        }
        notes.extend(self.alarm_notes());
        let learners = self.members.iter().any(|member| member.info.is_learner);
        let contacted = self.members.iter().filter(|member| member.responded_at.is_some());
        let versions: BTreeSet<&str> = contacted.map(|member| member.status.version.as_str()).collect();
        notes.extend(versions.into_iter().flat_map(|version| versions::notes(version, learners)));
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitioned_member_is_dead_since_last_response() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        for (liveness, unknown_at, expected_seconds) in [
            (NodeStatus::Alive, None, Some(100)),
            (NodeStatus::Failed, None, Some(10)),
            (NodeStatus::Failed, Some(at(96)), Some(4)),
            (NodeStatus::Unknown, Some(at(100)), None),
        ] {
            let mut member = Member {
                liveness,
                followed_at: Some(start),
                responded_at: Some(at(90)),
                ..Member::default()
            };
            member.failure_detector.unknown_at = unknown_at;
            let contact = member.stats(at(100)).and_then(|stats| stats.last_contact);
            assert_eq!(contact, expected_seconds.map(Duration::from_secs), "{liveness:?}");
        }
    }
}
