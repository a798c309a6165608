//! How release 0.1.4 resolved a doubt. [`Doubt::decide`](crate::repair::Doubt::decide) has replaced it.

#![allow(deprecated, missing_docs, reason = "it remains for programs that name it")]

use std::collections::BTreeMap;

use raft_types::{Configuration, ServerId};

use crate::repair::MemberResult;

#[doc(hidden)]
#[deprecated = "use `Doubt::decide`"]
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
