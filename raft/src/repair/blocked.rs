//! Keeps one server's failure to apply a committed entry from passing as the entry's result.

use std::collections::BTreeMap;
use std::{fmt, io};

use raft_types::{Configuration, ServerId};
use serde::{Deserialize, Serialize};

/// The error of a state machine that cannot apply a committed entry, although another server may.
///
/// The server is then *blocked* until a snapshot replaces its state: it is quarantined, applies nothing, and takes no
/// snapshot. It keeps its log and its vote, so a restart with another build continues at that entry.
#[derive(Debug)]
pub struct Blocked(pub String);

impl fmt::Display for Blocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Blocked {}

impl Blocked {
    #[must_use]
    pub fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.downcast_ref::<Self>().is_some())
    }
}

/// A member's result for a command or a migration whose rejection is *in doubt*, because the cause may be one server's
/// build or files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberResult {
    /// It has rejected the entry, and continued.
    Rejected,
    /// It has applied the command without a rejection.
    Accepted,
    /// It is past the entry, and knows no result.
    Passed,
    /// It would reject the entry. An *author* runs a build for which the leader appended it.
    InDoubt { is_author: bool },
    /// It is about to apply the entry.
    Behind,
    /// It cannot get a result of its own.
    Unable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The rejection is the cluster's result.
    Reject,
    Block,
    /// Ask the members again.
    Wait,
}

impl Resolution {
    /// Resolves a rejection that correct builds give every day, so that only proof may block a server. `results` are those
    /// of the members that run a build for the format in force.
    #[must_use]
    pub fn of_common(results: &BTreeMap<ServerId, MemberResult>) -> Self {
        let any = |result| results.values().any(|it| *it == result);
        if any(MemberResult::Accepted) {
            Self::Block
        } else if any(MemberResult::Behind) && !any(MemberResult::Rejected) {
            Self::Wait
        } else {
            Self::Reject
        }
    }

    /// Resolves the doubt of the server `own`. `results` has the members that responded, including that server.
    ///
    /// Only an author can be the first to reject. Any number of other builds prove nothing, because the leader may have
    /// acknowledged the entry before it was upgraded.
    #[must_use]
    pub fn of(
        own: &ServerId,
        configuration: &Configuration,
        results: &BTreeMap<ServerId, MemberResult>,
    ) -> Self {
        const AUTHOR: MemberResult = MemberResult::InDoubt { is_author: true };
        let any = |result| results.values().any(|it| *it == result);
        let is_in_doubt = |id| matches!(results.get(id), Some(MemberResult::InDoubt { .. }));
        let is_confirmed = configuration.voters().all(|it| results.contains_key(&it.id))
            || configuration.voters().filter(|it| is_in_doubt(&it.id)).count() >= configuration.quorum();
        if any(MemberResult::Accepted) {
            Self::Block
        } else if any(MemberResult::Rejected) {
            Self::Reject
        } else if any(MemberResult::Passed) || !(any(AUTHOR) || any(MemberResult::Behind)) {
            Self::Block
        } else if results.get(own) == Some(&AUTHOR) && is_confirmed && !any(MemberResult::Behind) {
            Self::Reject
        } else {
            Self::Wait
        }
    }
}
