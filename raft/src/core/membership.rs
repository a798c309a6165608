//! Membership changes: one server at a time (Raft dissertation, chapter 4), or several through joint
//! consensus (Raft paper, section 6).
//!
//! A change takes effect when it is appended. The leader must first commit an entry of its term, and any previous change.
//! A leader that is being removed does not count itself toward the quorum.
//!
//! Joint consensus is used only after every member has advertised it in its append responses, because hashicorp/raft would
//! ignore the unknown fields and miscount quorums. Members that are only leaving are exempt, because they may be dead.

use raft_types::{Configuration, ConfigurationChange, LogIndex, ServerId};

use super::io::{Effect, Outcome, Peer, Refusal, RequestId};
use super::message::{EntryKind, Features};
use super::progress::Progress;
use super::role::RoleState;
use super::state::RaftCore;

impl RaftCore {
    pub(super) fn on_bootstrap(&mut self, request: RequestId, configuration: &Configuration) {
        if !self.has_no_state() {
            self.refuse(request, Refusal::AlreadyBootstrapped);
            return;
        }
        if let Err(error) = configuration.validate() {
            self.refuse(request, Refusal::Invalid(error));
            return;
        }
        let configuration = self.with_new_cluster_id(configuration.for_bootstrap());
        if !configuration.is_voter(&self.me.id) {
            // It would wait forever for a leader.
            self.refuse(request, Refusal::NotVoter);
            return;
        }
        // Term 1 and index 1, as hashicorp/raft writes it.
        self.become_follower(raft_types::Term(1), None);
        self.append_as_leader(
            EntryKind::Configuration(configuration),
            bytes::Bytes::new(),
            bytes::Bytes::new(),
        );
        self.election_deadline = self.now + self.config.heartbeat_interval;
        let effect = Effect::Resolve { request, outcome: Outcome::Bootstrapped };
        let last = self.log.last().index;
        self.out.extend(self.writes.after_entries(last, effect));
    }

    pub(super) fn on_change(
        &mut self,
        request: RequestId,
        change: &ConfigurationChange,
        expected: Option<LogIndex>,
    ) {
        if let ConfigurationChange::AddVoter { id, address } = change
            && self.is_unresponsive_nonvoter(id)
        {
            // With `false`, the promotion waits only for a response, not for the server to catch up.
            return self.begin_catch_up(request, id.clone(), address.clone(), expected, false);
        }
        let next =
            self.check_change(expected).and_then(|current| current.apply(change).map_err(Refusal::Invalid));
        self.begin_or_refuse(request, next);
    }

    pub(super) fn on_change_membership(
        &mut self,
        request: RequestId,
        changes: &[ConfigurationChange],
        expected: Option<LogIndex>,
    ) {
        let next = self
            .check_change(expected)
            .and_then(|current| current.apply_all(changes).map_err(Refusal::Invalid));
        // Joint consensus needs the support of every member.
        let next = next.and_then(|next| match self.member_without_joint_support(&next) {
            Some(server) => Err(Refusal::NotSpoken { server }),
            None => Ok(next),
        });
        self.begin_or_refuse(request, next);
    }

    /// Finds a member of the new configuration that has not advertised joint consensus. New servers must
    /// therefore be added as non-voters first. An outgoing member needs no support: it votes and acknowledges
    /// as before, and sees no configuration in which it would campaign. For the previous leader (`joint_leader`), the
    /// features in its heartbeats count until it responds in this term, so that it can be replaced in one step.
    fn member_without_joint_support(&self, next: &Configuration) -> Option<ServerId> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let supports_joint = |id: &ServerId| {
            *id == self.me.id
                || self.joint_leader.as_ref() == Some(id)
                || leader.followers.get(id).is_some_and(|p| p.features.contains(Features::JOINT))
        };
        let unsupported = |server: &&raft_types::Server| !supports_joint(&server.id);
        next.is_joint()
            .then(|| next.servers().iter().find(unsupported))
            .flatten()
            .map(|server| server.id.clone())
    }

    pub(super) fn record_features(&mut self, from: &ServerId, features: Features) {
        if let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) {
            progress.features = features;
            self.joint_leader.take_if(|id| id == from);
        }
    }

    pub(super) fn begin_or_refuse(&mut self, request: RequestId, next: Result<Configuration, Refusal>) {
        match next {
            Ok(next) if next == *self.configuration() => {
                let index = self.configuration_index();
                self.out.push(Effect::Resolve { request, outcome: Outcome::Changed { index } });
            }
            Ok(next) => {
                let next = self.with_voter_incarnations(next);
                if self.can_commit_with(&next) {
                    self.begin_change(request, next);
                } else {
                    self.refuse(request, Refusal::VotersUnheard);
                }
            }
            Err(refusal) => self.refuse(request, refusal),
        }
    }

    /// Returns the active configuration if a change is allowed now. `expected` is the index of the configuration that
    /// the caller based the change on.
    pub(super) fn check_change(&self, expected: Option<LogIndex>) -> Result<&Configuration, Refusal> {
        let RoleState::Leader(leader) = &self.role else { return Err(self.not_leader()) };
        if leader.transfer.is_some() {
            return Err(Refusal::TransferInProgress);
        }
        if self.is_restoring() {
            return Err(Refusal::RestoreInProgress);
        }
        // Until it commits an entry in its term, a leader may not know about a committed change.
        if !leader.committed_in_term {
            return Err(Refusal::NotReady);
        }
        let index = self.configuration_index();
        let is_outdated = |expected| !self.configurations.unchanged_since(expected);
        if expected.is_some_and(is_outdated) {
            return Err(Refusal::ConfigurationMoved { index });
        }
        // An entry that only assigns the cluster id leaves the quorums unchanged, so it blocks no change.
        let committed = self.configurations.at(self.commit).0;
        if !self.configurations.unchanged_since(committed) || self.configuration().is_joint() {
            return Err(Refusal::ChangeInProgress { index });
        }
        Ok(self.configuration())
    }

    fn begin_change(&mut self, request: RequestId, next: Configuration) {
        let index = self.append_configuration(next);
        if let Some(leader) = self.leader_mut() {
            leader.change = Some((request, index));
        }
        self.replicate_change();
    }

    /// Starts an internal change that has no client request.
    pub(super) fn start_change(&mut self, next: Configuration) {
        self.append_configuration(next);
        self.replicate_change();
    }

    fn replicate_change(&mut self) {
        self.replicate_to_all();
        // A smaller quorum may be enough for pending entries and reads.
        self.advance_commit();
        self.confirm_reads();
    }

    pub(super) fn append_configuration(&mut self, next: Configuration) -> LogIndex {
        let id =
            self.append_as_leader(EntryKind::Configuration(next), bytes::Bytes::new(), bytes::Bytes::new());
        self.update_followers();
        id.index
    }

    /// Updates the tracked followers and their addresses to match the active configuration.
    fn update_followers(&mut self) {
        let configuration = self.configuration().clone();
        let now = self.now;
        let next = self.log.last().index.next();
        let me = self.me.id.clone();
        let Some(leader) = self.leader_mut() else { return };
        leader.followers.retain(|id, _| configuration.server(id).is_some());
        for server in configuration.all_servers().filter(|server| server.id != me) {
            let peer = Peer { id: server.id.clone(), address: server.address.clone() };
            leader
                .followers
                .entry(server.id.clone())
                .and_modify(|progress| progress.peer.clone_from(&peer))
                .or_insert_with(|| Progress::new(peer, next, now));
        }
    }

    /// Resolves the pending change once it is committed. A leader that is no longer a voter transfers
    /// leadership and steps down (Raft dissertation, section 4.2.2).
    pub(super) fn finish_change(&mut self) {
        let commit = self.commit;
        if self.configuration().is_joint() {
            self.leave_joint();
            return;
        }
        let Some(leader) = self.leader_mut() else { return };
        if let Some((request, index)) = leader.change.take_if(|(_, index)| *index <= commit) {
            self.out.push(Effect::Resolve { request, outcome: Outcome::Changed { index } });
        }
        if self.configuration_index() <= commit && !self.configuration().is_voter(&self.me.id) {
            if let Some(successor) = self.most_up_to_date_voter(|_| true) {
                self.send_timeout_now(&successor);
            }
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Leaves a joint configuration once it is committed, even if an earlier leader appended it.
    fn leave_joint(&mut self) {
        if self.configuration_index() > self.commit || !self.is_ready() {
            return;
        }
        let index = self.append_configuration(self.configuration().leave_joint());
        if let Some((_, change_index)) = self.leader_mut().and_then(|leader| leader.change.as_mut()) {
            *change_index = index;
        }
        self.replicate_to_all();
        // A single voter may be all that is left.
        self.advance_commit();
    }

    /// The other voter with the longest log among those that satisfy `predicate`.
    pub(super) fn most_up_to_date_voter(&self, predicate: impl Fn(&Progress) -> bool) -> Option<ServerId> {
        let RoleState::Leader(leader) = &self.role else { return None };
        self.configuration()
            .voters()
            .filter_map(|server| leader.progress_for_quorum(server))
            .filter(|progress| predicate(progress))
            .max_by_key(|progress| (progress.matched, progress.last_contact))
            .map(|progress| progress.peer.id.clone())
    }
}

#[cfg(test)]
mod tests {
    use crate::core::tests::scripted::Scripted;

    #[test]
    fn follower_tracks_no_members() {
        Scripted::follower(&[], 0).assert_ignores(|core| {
            core.update_followers();
            assert_eq!(core.member_without_joint_support(core.configuration()), None);
        });
    }
}
