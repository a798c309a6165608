//! Makes a side wait for an operator while another side, which no fence stops, is in use.

use raft_types::{ClusterId, History, LogIndex, Term};
use serde::{Deserialize, Serialize};

use super::{Contact, FENCES_MAX, Side, are_branches};

/// The index at which one side of a rollback parts from another, and the term and mark of its entry there.
pub(crate) type Branch = (LogIndex, (Term, u32));

/// The cluster `own` waits because of `other`. A recovery, a detach or a rejoin changes the id, and so ends the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Wait {
    pub(crate) own: ClusterId,
    pub(crate) other: ClusterId,
    /// Set if the two have the same id.
    pub(crate) branch: Option<Branch>,
}

impl Wait {
    /// Whether it concerns a server with this history. One that lagged behind the split may have learned it from the other side.
    pub(crate) fn concerns(&self, cluster: Option<ClusterId>, history: &History) -> bool {
        cluster == Some(self.own) && self.branch.is_none_or(|(at, mark)| history.mark_at(at) != Some(mark))
    }
}

impl Side {
    /// Whether this side waits for an operator's choice, because another is [in use](super#waiting-for-a-choice).
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.fence().is_none() && !self.waits.is_empty()
    }

    /// Adds the waits that a meeting shows, and drops those that a fence or a choice has settled.
    pub(super) fn update_waits(&mut self, other: &Self) {
        if self.is_relative(other) {
            self.waits.extend(self.wait_for(other));
        } else {
            self.waits.extend(&other.waits);
        }
        self.drop_settled_waits();
    }

    fn wait_for(&self, other: &Self) -> Option<Wait> {
        let split = self.history.parts_at(&other.history);
        let would_stop = || other.clone().with_fences_of(self, Contact::default()).fence().is_some();
        if !other.is_in_use_from(split.unwrap_or(LogIndex::ZERO)) || would_stop() {
            return None;
        }
        let (own, theirs) = (self.history.cluster()?, other.history.cluster()?);
        if own != theirs {
            return Some(Wait { own, other: theirs, branch: None });
        }
        let at = split.filter(|_| are_branches(&self.history, &other.history))?;
        Some(Wait { own, other: own, branch: Some((at, other.history.mark_at(at)?)) })
    }

    fn is_in_use_from(&self, split: LogIndex) -> bool {
        self.has_leader
            && self.usage.recent_write.is_some_and(|index| index >= split)
            && self.usage.only_tasks_from.is_none_or(|index| index > split)
    }

    pub(crate) fn drop_settled_waits(&mut self) {
        let Self { history, fences, choice, waits, .. } = self;
        let is_settled = |wait: &Wait| match &wait.branch {
            None => fences.iter().any(|it| it.is_between(wait.own, wait.other)),
            Some(branch) => choice.as_ref().is_some_and(|it| it.dropped.contains(branch)),
        };
        waits.retain(|wait| wait.concerns(history.cluster(), history) && !is_settled(wait));
        waits.sort_unstable();
        waits.dedup();
        waits.truncate(FENCES_MAX);
    }
}
