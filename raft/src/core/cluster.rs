//! Cluster ids, and which senders a server accepts.
//!
//! The first configuration in a log carries a random cluster id, and all later ones inherit it. Requests
//! carry the sender's cluster id in `ExpectedPeer`, which other Raft implementations omit. Requests from another
//! cluster are ignored regardless of term and log. Otherwise a wrong address or an old disk could merge two clusters,
//! and the one with the lower term would lose acknowledged writes.
//!
//! Addresses are reused and disks move, so each request also names the id of its receiver, and any other server rejects it.
//! Unlike a handshake, these extra keys work on every connection: hashicorp/raft, which checks neither, ignores them.
//!
//! Members of one cluster may temporarily have different ids and still accept each other:
//! * Servers that were bootstrapped separately each generated an id (a *bootstrapped* id). The id of the first leader
//!   wins: until an entry is committed, an initial member replaces its log with the leader's. If that leader is not
//!   an initial member, a member with only the first entry accepts it once another member has reported the same id.
//! * A cluster created by an older version has no id (raw id 0). The leader generates one (an *assigned* id) once
//!   every member supports ids and has the leader's log. A member that is down during that commit learns the id from
//!   another member, and a joining server learns it from the leader. If the leader joined in the meantime, the member
//!   accepts it once another member has rejected a vote request and reported the same id. A server that cannot campaign
//!   ignores such a leader until it is wiped. So does one that is added again with an id that never committed.
//! * hashicorp/raft stores no id. A configuration that it wrote inherits the id of the previous one. A server
//!   that got its state from hashicorp/raft has the placeholder `ClusterId::UNKNOWN`. It learns the id from a leader,
//!   or from a member that rejects it for having none.

use raft_types::{ClusterId, Configuration, EntryId, LogIndex, ServerId};
use rand::RngExt;

use super::entries::StoredEntry;
use super::io::Peer;
use super::message::{EntryKind, ExpectedPeer, Features};
use super::role::RoleState;
use super::state::RaftCore;

/// The only entry of a newly bootstrapped cluster.
pub(super) const BOOTSTRAP_ENTRY: EntryId = EntryId::new(1, 1);

impl RaftCore {
    /// This server's cluster id; `None` if it has not joined a cluster or the cluster has no id yet.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.configuration().cluster()
    }

    /// Whether requests from a non-member are accepted: the sender has this server's cluster id, or this
    /// server has not joined a cluster yet.
    #[must_use]
    pub(crate) fn accepts_cluster(&self, expected_peer: Option<ExpectedPeer>) -> bool {
        let Some(expected) = expected_peer else { return true };
        self.configuration().is_empty()
            || self
                .configurations
                .since(self.commit)
                .any(|known| wire_cluster_id(known) == expected.raw_cluster_id())
    }

    /// Whether requests from `from` are accepted: [`RaftCore::accepts_cluster`] accepts them, or the sender is a
    /// member with a legitimate reason to have a different cluster id.
    #[must_use]
    pub(crate) fn accepts_sender(&self, from: &ServerId, expected_peer: Option<ExpectedPeer>) -> bool {
        let Some(expected) = expected_peer.filter(|_| !self.accepts_cluster(expected_peer)) else {
            return true;
        };
        let local = self.configuration();
        let remote = ClusterId(expected.raw_cluster_id());
        let is_member = local.server(from).is_some();
        // A server in contact with its leader may have acknowledged entries that are committed by now.
        let bootstrapping =
            self.commit == LogIndex::ZERO && remote.is_bootstrapped() && !self.bound_to_another_leader(from);
        let id_unknown = local.raw_cluster_id() == ClusterId::UNKNOWN.0;
        // A joining server replays old configurations that may not contain its leader.
        let joining = self.configurations.never_contained(&self.me.id);
        let id_newly_assigned = local.raw_cluster_id() == 0 && remote.is_assigned();
        let reported = self.reported_cluster == Some(remote);
        (is_member && (bootstrapping || id_unknown))
            || (id_newly_assigned && (is_member || joining || reported))
            || (bootstrapping && reported && self.log.last() == BOOTSTRAP_ENTRY)
    }

    /// Returns whether messages from this sender are accepted. Also checks its address where its id is not enough.
    ///
    /// An initial member that has entries from a leader may not know that they are committed, for example
    /// after a restart. Another cluster may use the same server ids, so it accepts a different cluster id
    /// only from a member at its configured address.
    #[must_use]
    pub fn accepts_peer(&self, from: &Peer, expected_peer: Option<ExpectedPeer>) -> bool {
        if self.superseded_by().is_some() {
            return false;
        }
        let at_risk = self.commit == LogIndex::ZERO
            && self.log.last() > BOOTSTRAP_ENTRY
            && self.cluster().is_some_and(ClusterId::is_bootstrapped);
        if at_risk && self.configuration().server(&from.id).is_some_and(|known| known.address != from.address)
        {
            return self.accepts_cluster(expected_peer);
        }
        self.accepts_sender(&from.id, expected_peer)
    }

    /// Adopts the leader's cluster id, but only if this server got its state from an implementation that
    /// stores none. In other cases the leader's id may be a newly assigned one that never commits.
    pub(super) fn learn_cluster(&mut self, expected_peer: Option<ExpectedPeer>) {
        let remote = expected_peer.map_or(0, ExpectedPeer::raw_cluster_id);
        if self.configuration().raw_cluster_id() == ClusterId::UNKNOWN.0 && remote != 0 {
            self.configurations.learn_cluster_id(remote);
        }
    }

    /// Learns the cluster id from a member that rejected this server. Returns whether a missing id explains
    /// the rejection. The id of a later generation [supersedes](RaftCore::supersede) this server.
    ///
    /// A server that got its state from a leader that stores no id adopts the member's id. It may be the only
    /// server left with the newest entries, in which case no other can be elected.
    ///
    /// A candidate that missed the entry that assigned the id, or missed the first leader's entries, does not adopt the
    /// id. It only starts to accept requests with that id, because it may not know the current leader as a member, and
    /// later takes the id from the log. If the rejection came from another cluster at a wrong address, adopting its id
    /// would merge the two clusters.
    pub fn learn_from_refusal(&mut self, member: &ServerId, remote: Option<ClusterId>) -> bool {
        let is_successor =
            |remote: &ClusterId| self.cluster().and_then(|own| remote.generations_after(own)) > Some(0);
        if let Some((server, successor)) =
            self.configuration().server(member).zip(remote.filter(is_successor))
        {
            self.on_refused_by_successor(Peer::new(member.clone(), server.address.clone()), successor);
        }
        let local = self.configuration();
        let missed_id = remote.is_some_and(|remote| match local.raw_cluster_id() {
            0 => remote.is_assigned(),
            _ => {
                remote.is_bootstrapped()
                    && self.commit == LogIndex::ZERO
                    && self.log.last() == BOOTSTRAP_ENTRY
            }
        });
        if missed_id && local.server(member).is_some() && matches!(self.role, RoleState::Candidate(_)) {
            self.reported_cluster = remote;
            return true;
        }
        let lacks_id = local.raw_cluster_id() == ClusterId::UNKNOWN.0 && local.server(member).is_some();
        let Some(remote) = remote.filter(|_| lacks_id) else { return false };
        self.configurations.learn_cluster_id(remote.0);
        true
    }

    /// The raw cluster id that a leader's snapshot ending at `last` inherits if it has none.
    ///
    /// An assigned id counts only if its entry is committed. The snapshot would make it permanent here, and this server
    /// would then ignore a cluster that continued without it.
    pub(super) fn cluster_id_for_snapshot(&self, last: EntryId) -> u64 {
        let committed = if self.log_lacks_entry(last) { self.commit } else { last.index };
        // The commit index may be zero after a restart, which must not lose a bootstrapped id.
        self.configurations.at(committed.max(BOOTSTRAP_ENTRY.index)).1.raw_cluster_id()
    }

    /// Gives a bootstrap configuration a new cluster id unless it has one.
    pub(super) fn with_new_cluster_id(&self, configuration: Configuration) -> Configuration {
        if configuration.raw_cluster_id() != 0 {
            return configuration;
        }
        // Use a clone of the generator, so that election timeouts are unaffected.
        let random = self.rng.clone().random();
        configuration.with_raw_cluster_id(ClusterId::bootstrapped(random).0)
    }

    /// Whether this server and the leader were bootstrapped separately and nothing is committed here, so that
    /// the leader's log replaces the local one.
    pub(super) fn was_bootstrapped_separately(&self, expected_peer: Option<ExpectedPeer>) -> bool {
        let remote = expected_peer
            .map(|expected| ClusterId(expected.raw_cluster_id()))
            .filter(|id| id.is_bootstrapped());
        let first = self.log.get(LogIndex(1)).filter(|_| self.commit == LogIndex::ZERO);
        let Some(EntryKind::Configuration(configuration)) = first.map(StoredEntry::kind) else {
            return false;
        };
        let local = configuration.cluster().filter(|id| id.is_bootstrapped());
        // Other implementations send no cluster id. Assume a separate bootstrap if this log has no entries
        // from a leader.
        let ids_differ = if expected_peer.is_some() {
            remote.is_some() && local != remote
        } else {
            self.log.last() == BOOTSTRAP_ENTRY
        };
        local.is_some() && ids_differ
    }

    /// Assigns an id to a cluster that has none, once all members support ids and have this leader's first
    /// entry. No member can then hold an id generated by another leader.
    pub(super) fn assign_cluster_id(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        if self.cluster().is_some() || self.check_change(None).is_err() {
            return;
        }
        // The member supports cluster ids, has this leader's first entry, and responds.
        let is_prepared = |id: &ServerId| {
            leader.followers.get(id).is_some_and(|progress| {
                progress.features.contains(Features::CLUSTER)
                    && progress.matched >= leader.first_index
                    && self.is_responsive(progress)
            })
        };
        if self.configuration().all_servers().all(|server| server.id == self.me.id || is_prepared(&server.id))
        {
            let id = ClusterId::assigned(self.rng.clone().random());
            self.start_change(self.configuration().clone().with_raw_cluster_id(id.0));
        }
    }
}

/// The cluster id as sent in requests; zero if there is none or it is unknown.
pub(super) fn wire_cluster_id(configuration: &Configuration) -> u64 {
    configuration.cluster().map_or(0, |id| id.0)
}
