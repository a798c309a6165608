//! Whether a server serves, and why not. Reads, readiness, errors, findings, recoveries, repairs and backups all ask this.

use raft::Metrics;
use raft::fence::{Fence, Reason};

/// If several apply, the first counts. `docs/operations/cluster-down.md` has the way out of each.
///
/// [`Status::of_data`] knows those that concern the local data. `Replica::status` adds the server's other faults, and
/// `Membership::status` its place in the cluster.
///
/// A fenced or quarantined server serves no stale reads from its own state. Like one with a conflict, it is no source for
/// a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    StateMachineFailed,
    StorageFailed,
    /// `is_intact` is false if the state is quarantined too.
    Fenced {
        is_intact: bool,
    },
    Conflict {
        is_intact: bool,
    },
    /// It has no leader, and has met another side that has one.
    Disputed,
    /// Another side is in use, and no fence stops either.
    Waiting,
    Unsupported,
    Blocked,
    Quarantined,
    Stalled(&'static str),
    Stopping,
    NotMember,
    NoLeader,
    Behind,
    Unmigrated,
    Serving,
}

impl Status {
    pub(crate) const fn of_data(metrics: &Metrics) -> Self {
        let is_intact = !metrics.quarantined;
        match (&metrics.fence, metrics.conflict) {
            (Some(_), _) => Self::Fenced { is_intact },
            (_, Some(_)) => Self::Conflict { is_intact },
            _ if is_intact => Self::Serving,
            _ => Self::Quarantined,
        }
    }

    /// Why the server does not serve. It names no server, because `/readyz` needs no token.
    pub(crate) const fn cause(self) -> Option<&'static str> {
        Some(match self {
            Self::StateMachineFailed => "the state machine has failed",
            Self::StorageFailed => "storage has failed",
            Self::Fenced { .. } => "it is fenced: another side of its cluster continues",
            Self::Conflict { .. } => "its committed entries conflict with the leader's",
            Self::Disputed => "no leader, but another side of its cluster has one",
            Self::Waiting => "another side of its cluster is in use; run operator raft keep",
            Self::Unsupported => "its build cannot apply the commands of the format in force",
            Self::Blocked => "it cannot apply a committed entry",
            Self::Quarantined => "its state differs from the cluster's",
            Self::Stalled(cause) => cause,
            Self::Stopping => "shutting down",
            Self::NotMember => "not a cluster member",
            Self::NoLeader => "no leader",
            Self::Behind => "not caught up with the leader",
            Self::Unmigrated => "its cluster has not run its first migration",
            Self::Serving => return None,
        })
    }

    /// Whether an operator has to choose between this server's data and another side's.
    pub(crate) const fn awaits_choice(self) -> bool {
        matches!(self, Self::Fenced { .. } | Self::Conflict { .. } | Self::Disputed | Self::Waiting)
    }
}

/// Explains a fence or a conflict, and what an operator can do. `server` is how the text refers to this server.
pub(crate) fn explain_data(server: &str, metrics: &Metrics) -> Option<String> {
    let own_entries = |at: raft::LogIndex| {
        let [committed, all] =
            [metrics.commit_index, metrics.last.index].map(|it| it.ahead_of(at.previous()));
        entries(committed, Some(all))
    };
    let Some(fence @ Fence { continues, reason, split, .. }) = &metrics.fence else {
        let index = metrics.conflict?;
        return Some(format!(
            "acknowledged writes are missing: the leader lacks entries of {server}, such as {index}; it has committed up to {} \
             and keeps its data{}",
            metrics.commit_index,
            choices(server)
        ));
    };
    let (cause, more) = match reason {
        Reason::Recovered => (format!("its cluster was recovered as cluster {continues}"), REPEAT),
        _ if fence.is_within_cluster() => ("an operator chose the other side of a rollback".to_owned(), ""),
        Reason::Chosen(_) => (format!("an operator chose cluster {continues}"), ""),
        _ => (
            format!("it was recovered from data of cluster {continues}, which still has a quorum"),
            "; to use a copy on its own, stop it and run `operator raft detach`",
        ),
    };
    let split = split.as_ref().map_or_else(String::new, |split| {
        let (at, theirs) = (split.at, entries(split.continuing_entries, None));
        format!("; from index {at} on, it has committed {} and the other side {theirs}", own_entries(at))
    });
    Some(format!("{server} is fenced and keeps its data, because {cause}{split}{}{more}", choices(server)))
}

/// Explains [`Status::Disputed`], given a description of the other side.
pub(crate) fn explain_dispute(other_side: &str) -> String {
    format!(
        "this server has met another side of its cluster, which has a leader: {other_side}{}{REPEAT}",
        choices("this server")
    )
}

/// Explains [`Status::Waiting`]. `server` is how the text refers to this server.
pub(crate) fn explain_wait(server: &str) -> String {
    format!(
        "{server} has met another side of its cluster that clients have written to, so its own side keeps its data and serves \
         only stale reads; `autopilot snapshot save --stale FILE` saves a backup of either, and `autopilot operator raft keep` \
         lets the side of the server that it is run against continue, even if the other is gone"
    )
}

pub(crate) const REPEAT: &str = "; if a recovery was interrupted, repeat it";

fn choices(server: &str) -> String {
    format!(
        "; against {server}, `autopilot snapshot save --stale FILE` saves a backup, `operator raft rejoin` sets its data aside \
         and joins the other side, and `operator raft keep` stops the other side so that this one continues"
    )
}

/// A number of committed entries is a range, because a crash loses the latest commit index.
pub(crate) fn entries(least: u64, most: Option<u64>) -> String {
    match most {
        Some(1) if least == 1 => "1 entry".to_owned(),
        Some(most) if most == least => format!("{least} entries"),
        Some(most) => format!("{least} to {most} entries"),
        None => format!("{least} or more entries"),
    }
}
