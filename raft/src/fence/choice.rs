//! An operator's choice between the sides of a rollback.

use raft_types::{ClusterId, History};
use serde::{Deserialize, Serialize};

use super::wait::Branch;
use super::{FENCES_MAX, Fence, Reason, Side, Split, are_branches};

/// An operator's choice between sides with the same cluster id. Their ids cannot tell them apart, so each server derives
/// its own fence from this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Choice {
    /// As in [`Reason::Chosen`].
    number: u32,
    kept: History,
    /// The index, term and mark at which each other side parts from it. The choice says nothing about later rollbacks.
    pub(super) dropped: Vec<Branch>,
}

impl Choice {
    fn stops(&self, history: &History) -> bool {
        are_branches(history, &self.kept)
            && self.dropped.iter().any(|(at, mark)| history.mark_at(*at) == Some(*mark))
    }
}

impl Side {
    /// Keeps the later of two choices, and fences this server if that has dropped its history.
    pub(super) fn obey(&mut self, choice: Option<Choice>, own: ClusterId) {
        let rank = |choice: &Option<Choice>| {
            let choice = choice.as_ref().filter(|it| it.kept.cluster() == Some(own))?;
            Some((choice.number, !choice.stops(&self.history)))
        };
        if rank(&choice) > rank(&self.choice) {
            self.choice = choice;
            self.fences.retain(|it| !it.is_within_cluster());
        }
        if let Some(choice @ Choice { number, kept, .. }) = &self.choice
            && choice.stops(&self.history)
            && !self.fences.iter().any(Fence::is_within_cluster)
        {
            let split = Split::between(&self.history, kept);
            self.fences.push(Fence { reason: Reason::Chosen(*number), split, ..Fence::recovered(own, own) });
        }
    }

    /// Chooses this side over those with the same cluster id, if there are any.
    pub(super) fn choice_over(&self, others: &[Self], number: u32) -> Option<Choice> {
        let (kept, earlier) = (self.history.clone(), self.choice.as_ref());
        let histories = others.iter().map(|it| &it.history).chain(earlier.map(|it| &it.kept));
        let first_own_entry = |it: &History| it.parts_at(&kept).and_then(|at| Some((at, it.mark_at(at)?)));
        let mut dropped: Vec<_> =
            histories.filter(|it| are_branches(it, &kept)).filter_map(first_own_entry).collect();
        dropped.extend(others.iter().chain([self]).flat_map(|it| &it.waits).filter_map(|it| it.branch));
        dropped.retain(|(at, mark)| kept.mark_at(*at) != Some(*mark));
        dropped.sort_unstable();
        dropped.dedup();
        dropped.extend(
            earlier.iter().flat_map(|it| &it.dropped).filter(|(at, mark)| kept.mark_at(*at) != Some(*mark)),
        );
        dropped.truncate(FENCES_MAX);
        (earlier.is_some() || !dropped.is_empty()).then_some(Choice { number, kept, dropped })
    }

    pub(super) fn latest_choice(&self) -> Option<u32> {
        let number = |it: &Fence| if let Reason::Chosen(number) = it.reason { Some(number) } else { None };
        self.fences.iter().filter_map(number).chain(self.choice.as_ref().map(|it| it.number)).max()
    }
}
