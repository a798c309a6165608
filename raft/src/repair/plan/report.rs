//! What a server tells the one that coordinates a recovery.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use raft_types::{Configuration, EntryId, History, Incarnation, Relation, ServerAddress, ServerId};
use serde::{Deserialize, Serialize};

use crate::fence::{Fence, Side};
use crate::recovery::RECOVERY_TERMS;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Report {
    pub id: ServerId,
    pub address: ServerAddress,
    pub last: EntryId,
    pub configuration: Configuration,
    pub incarnation: Incarnation,
    pub leader: Option<ServerId>,
    pub is_quarantined: bool,
    #[serde(default)]
    pub is_superseded: bool,
    #[serde(default)]
    pub has_conflict: bool,
    /// Whether the id of a cluster that it recovers shows the ancestor. False in release 0.1.1.
    #[serde(default)]
    pub records_ancestor: bool,
    /// The names of this server and of its configuration's members.
    pub names: BTreeMap<ServerId, String>,
    /// `None` if the server has not shown it. The coordinator asks for it separately, because a long history exceeds the
    /// size of a report that earlier releases accept.
    #[serde(skip)]
    pub side: Option<Side>,
}

/// The response to a request for a server's report.
#[derive(Clone, Debug)]
pub enum Response {
    Report(Box<Report>),
    /// It has shown its id but sent no report, for this reason.
    Running(&'static str),
    /// Something at its address accepts connections, but has not shown its id.
    Unidentified,
    Unreachable,
}

impl Response {
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        if let Self::Report(report) = self { Some(report) } else { None }
    }
}

impl Report {
    /// Whether both belong to different clusters with a common ancestor.
    #[must_use]
    pub fn is_relative(&self, other: &Self) -> bool {
        let ids = self.configuration.cluster().zip(other.configuration.cluster());
        // An id from a recovery by release 0.1.1 does not show its ancestor.
        let follows = |later: &Self, earlier: &Self| {
            later.recoveries() > earlier.recoveries() && earlier.lists(&later.id)
        };
        ids.is_some_and(|(own, theirs)| own.generations_after(theirs).is_some())
            || (!self.is_same_cluster(other) && (follows(self, other) || follows(other, self)))
    }

    /// Compares two processes with one id; the greater one stays. The later of their configurations decides.
    #[must_use]
    pub fn compare_claims(&self, other: &Self) -> Ordering {
        let claim = |it: &Self, rival: &Self| {
            let members = if rival.last > it.last { &rival.configuration } else { &it.configuration };
            let has_vote = it.has_data() && members.is_voter_as(&it.id, it.incarnation);
            (
                has_vote,
                members.server(&it.id).is_some_and(|listed| listed.address == it.address),
                it.has_data(),
            )
        };
        claim(self, other).cmp(&claim(other, self))
    }

    /// How the entries that the two know to be committed relate.
    #[must_use]
    pub fn compare_histories(&self, other: &Self) -> Relation {
        self.history().zip(other.history()).map_or(Relation::Unknown, |(own, theirs)| own.compare(theirs))
    }

    /// The committed history, unless its last entry may yet be withdrawn.
    fn history(&self) -> Option<&History> {
        self.side.as_ref().map(|side| &side.history).filter(|history| !history.is_tentative())
    }

    pub(super) fn has_forked_from(&self, other: &Self) -> bool {
        matches!(self.compare_histories(other), Relation::Forked { .. })
    }

    /// Whether this server has committed entries that another cluster lacks, apart from that of a recovery.
    pub(super) fn has_gone_on_without(&self, other: &Self) -> bool {
        self.has_forked_from(other) && !self.history().is_some_and(History::ends_with_recovery)
    }

    /// Whether a rollback may have separated this server from `source`, which has the same cluster id.
    pub(super) fn may_be_other_branch_than(&self, source: &Self) -> bool {
        if self.has_forked_from(source) {
            return true;
        }
        // A crash loses the commit index, so the fork can lie beyond either history. These are its other signs.
        let committed = self.history().map(History::last).unwrap_or_default();
        if source.last > self.last && source.last.index < committed.index {
            return true;
        }
        let is_dropped =
            |it: &Self| it.side.as_ref().and_then(Side::fence).is_some_and(Fence::is_within_cluster);
        if is_dropped(self) || is_dropped(source) {
            return is_dropped(self) != is_dropped(source);
        }
        self.has_conflict != source.has_conflict
    }

    pub(super) const fn recoveries(&self) -> u64 {
        self.last.term.0 / RECOVERY_TERMS
    }

    pub(super) fn has_data(&self) -> bool {
        !self.configuration.is_empty()
    }

    pub(super) fn is_same_cluster(&self, other: &Self) -> bool {
        self.configuration.cluster() == other.configuration.cluster()
    }

    /// Whether this server's Raft configuration includes `id`.
    pub(super) fn lists(&self, id: &ServerId) -> bool {
        self.configuration.all_servers().any(|server| server.id == *id)
    }
}
