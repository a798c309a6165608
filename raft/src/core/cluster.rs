//! Which cluster this is, and to whom a server listens.
//!
//! The first configuration of a log carries an id that was drawn with it, and all later ones keep it.
//! Requests say of which cluster their sender is. A sender of another one is ignored, whatever its term and
//! log: two clusters whose servers meet, by a wrong address or an old disk, would otherwise become one, and
//! lose what the one with the lower term has acknowledged.
//!
//! Members of one cluster may know different ids for a while, and listen to each other all the same:
//! * Founders that each wrote the first entry have each drawn one. That of the first leader counts: until
//!   something is committed, a founder gives up its own log for the leader's.
//! * A cluster of an older version has none. Its leader gives it one as soon as every member understands it
//!   and has the leader's log; a member that is away while that is committed hears of it from another one,
//!   and a joiner from the leader. If the leader joined in the meantime, the member accepts it once another
//!   member has refused a request for a vote and reported the same id.
//! * hashicorp/raft keeps no id. A configuration that one of its servers wrote keeps the id of the one
//!   before. A server that got its state from one learns the id from a member that leads, or that refuses it
//!   because it has none.

use raft_types::{ClusterId, Configuration, LogIndex, ServerId};
use rand::RngExt;

use super::RaftCore;
use super::entries::Kept;
use super::incarnation::FOUNDING;
use super::io::Peer;
use super::message::{EntryKind, Features, Regard};
use super::role::RoleState;

impl RaftCore {
    /// Which cluster this server belongs to; `None` while it belongs to none, or that has no id yet.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.configuration().cluster()
    }

    /// Whether a server that is no member is listened to: it is of this server's cluster, or this server is
    /// of none yet.
    #[must_use]
    pub fn listens_to(&self, regard: Option<Regard>) -> bool {
        let Some(regard) = regard else { return true };
        self.configuration().is_empty()
            || self.configurations.since(self.commit).any(|known| number(known) == regard.epoch)
    }

    /// Whether the server with this id is listened to: any that [`RaftCore::listens_to`] lets pass, and a
    /// member that knows another id for a reason.
    #[must_use]
    pub fn hears(&self, from: &ServerId, regard: Option<Regard>) -> bool {
        let Some(Regard { epoch, .. }) = regard.filter(|_| !self.listens_to(regard)) else { return true };
        let (own, theirs) = (self.configuration(), ClusterId(epoch));
        let member = own.server(from).is_some();
        // A server that hears its leader may have acknowledged something to it that is committed by now.
        let founding =
            self.commit == LogIndex::ZERO && theirs.is_founded() && !self.bound_to_another_leader(from);
        let unlearned = own.epoch() == ClusterId::UNLEARNED.0;
        // A joiner reads of times at which its leader was no member.
        let joins = self.configurations.never_had(&self.me.id);
        let unnamed = own.epoch() == 0 && theirs.is_given();
        let reported = self.reported_cluster == Some(theirs);
        (member && (founding || unlearned)) || (unnamed && (member || joins || reported))
    }

    /// Like [`RaftCore::hears`], but also checks the sender's address where its id is not enough.
    ///
    /// A founder that has entries from a leader may not know that they are committed, for example after a
    /// restart. Another cluster may use the same server ids, so such a founder accepts a different cluster id
    /// only from a member at its configured address.
    #[must_use]
    pub fn hears_peer(&self, from: &Peer, regard: Option<Regard>) -> bool {
        let at_risk = self.commit == LogIndex::ZERO
            && self.log.last() > FOUNDING
            && self.cluster().is_some_and(ClusterId::is_founded);
        if at_risk && self.configuration().server(&from.id).is_some_and(|known| known.address != from.address)
        {
            return self.listens_to(regard);
        }
        self.hears(&from.id, regard)
    }

    /// Takes the id of a leader where this server got its state from one that keeps none. Nobody else does:
    /// what the leader says may be an id that it is about to give, and is never committed.
    pub(super) fn learn_cluster(&mut self, regard: Option<Regard>) {
        let theirs = regard.map_or(0, |regard| regard.epoch);
        if self.configuration().epoch() == ClusterId::UNLEARNED.0 && theirs != 0 {
            self.configurations.learn(theirs);
        }
    }

    /// Takes the id of a member that does not listen to this server, where this one got its state from a
    /// leader that keeps none: it may be the only one left with the newest entries, and then no other can be
    /// elected. Tells whether that is why it was refused.
    ///
    /// A candidate that missed the entry that gave its cluster an id only starts to accept requests with that
    /// id, because it may not know the current leader as a member. It takes the id itself from the log: if
    /// the refusal came from another cluster at a wrong address, using its id would merge the two clusters.
    pub fn learn_from_refusal(&mut self, member: &ServerId, theirs: Option<ClusterId>) -> bool {
        let own = self.configuration();
        let missed_it = own.epoch() == 0 && own.server(member).is_some();
        if missed_it
            && matches!(self.role, RoleState::Candidate(_))
            && theirs.is_some_and(ClusterId::is_given)
        {
            self.reported_cluster = theirs;
            return true;
        }
        let lacks_it = own.epoch() == ClusterId::UNLEARNED.0 && own.server(member).is_some();
        let Some(theirs) = theirs.filter(|_| lacks_it) else { return false };
        self.configurations.learn(theirs.0);
        true
    }

    /// A configuration with which a log may begin: it says which cluster it founds.
    pub(super) fn founded(&self, configuration: Configuration) -> Configuration {
        if configuration.epoch() != 0 {
            return configuration;
        }
        // From a copy, so that the timeouts do not depend on it.
        let random = self.rng.clone().random();
        configuration.in_epoch(ClusterId::founded(random).0)
    }

    /// Whether this founder began a log of its own, of which nothing is committed, and the leader another
    /// one: it takes the leader's.
    pub(super) fn follows_another_founder(&self, regard: Option<Regard>) -> bool {
        let theirs = regard.map(|regard| ClusterId(regard.epoch)).filter(|id| id.is_founded());
        let first = self.log.get(LogIndex(1)).filter(|_| self.commit == LogIndex::ZERO);
        let Some(EntryKind::Configuration(configuration)) = first.map(Kept::kind) else {
            return false;
        };
        let own = configuration.cluster().filter(|id| id.is_founded());
        // A leader of another kind says nothing of its id. It has begun a log of its own if this one holds
        // nothing that it sent.
        let theirs_is_another =
            if regard.is_some() { theirs.is_some() && own != theirs } else { self.log.last() == FOUNDING };
        own.is_some() && theirs_is_another
    }

    /// Gives a cluster without an id one, once all members understand it and have what this leader has begun
    /// with: nobody then holds one that another leader drew.
    pub(super) fn name_cluster(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        if self.cluster().is_some() || self.check_change(None).is_err() {
            return;
        }
        let knows = |id: &ServerId| {
            leader.followers.get(id).is_some_and(|progress| {
                progress.features.contains(Features::CLUSTER)
                    && progress.matched >= leader.first
                    && self.is_present(progress)
            })
        };
        if self.configuration().everyone().all(|server| server.id == self.me.id || knows(&server.id)) {
            let id = ClusterId::given(self.rng.clone().random());
            self.start_change(self.configuration().clone().in_epoch(id.0));
        }
    }
}

/// As requests say it: zero where there is no id, or none is known.
pub(super) fn number(configuration: &Configuration) -> u64 {
    configuration.cluster().map_or(0, |id| id.0)
}
