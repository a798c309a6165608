//! A finished round, as the roster sees it.

use crate::core::input::contact;
use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::core::safety::voter_count::VoterCount;
use crate::model::{
    CapacityConfig, DomainTolerance, NodeStatus, Plan, RosterEntry, ServerState, State, Step,
};
use crate::promoter::Requirements;

#[derive(Clone, Copy)]
pub(crate) struct Tracked<'a> {
    pub(crate) inputs: &'a Inputs,
    pub(crate) settings: &'a Settings,
    pub(crate) state: &'a State,
    pub(crate) plan: &'a Plan,
    pub(crate) required: &'a Requirements,
    pub(crate) config: CapacityConfig,
}

impl Tracked<'_> {
    pub(super) fn voter_count(&self) -> VoterCount {
        VoterCount::new(self.settings, self.state, self.required.voters)
    }

    /// Returns how many servers that may vote the settings ask for.
    pub(super) fn servers_min(&self) -> usize {
        let asked = self.required.voters.max(self.config.wanted_servers).unwrap_or(0);
        asked.max(self.settings.min_quorum).min(CapacityConfig::SERVERS_MAX)
    }

    /// Returns the metadata key from which the promoter takes the failure domains, if the state shows that there is one.
    pub(crate) fn domain_key(&self) -> Option<&str> {
        let state = self.state;
        let DomainTolerance { domains, .. } = state.domain_tolerance.as_ref()?;
        let name = domains.keys().next()?;
        for (key, _) in
            state.servers.values().flat_map(|it| it.meta.iter()).filter(|(_, value)| *value == name)
        {
            let groups = state.by_metadata(key);
            let voters =
                groups.iter().map(|(name, group)| (*name, group.iter().filter(|it| it.is_voter()).count()));
            if voters.eq(domains.iter().map(|(name, it)| (name.as_str(), it.voters))) {
                return Some(key);
            }
        }
        None
    }

    /// Returns whether the server counts towards a stated size.
    pub(crate) const fn is_stated_for(&self, entry: &RosterEntry) -> bool {
        self.config.wanted_servers.is_some() && !entry.never_votes
    }

    /// Returns whether an overdue server may as well have been refreshed by one that joined ahead of its stop.
    pub(super) const fn is_undecided(&self, entry: &RosterEntry) -> bool {
        entry.is_overdue && entry.is_stop_approved && entry.growth > 0 && !self.is_stated_for(entry)
    }

    pub(super) const fn is_missing(&self, entry: &RosterEntry) -> bool {
        entry.is_overdue && !self.is_undecided(entry)
    }

    pub(super) fn member(&self, entry: &RosterEntry) -> Option<&ServerState> {
        self.state.server(&entry.machine.id)
    }

    pub(super) fn votes(&self, entry: &RosterEntry) -> bool {
        self.member(entry).is_some_and(ServerState::is_voter)
    }

    /// Returns whether this round promotes a server beyond the stated voters, because this one has been dead for its grace
    /// period. Without demotions, only its removal restores the number.
    pub(crate) fn promotes_successor_of(&self, voter: &ServerState) -> bool {
        let Self { inputs, settings, state, plan, .. } = *self;
        let grace = settings.removal.voter_after.unwrap_or(settings.server_stabilization_time);
        !inputs.capabilities.demotion
            && plan.step.as_ref().is_some_and(|it| matches!(it.step, Step::Promote { .. }))
            && matches!(self.voter_count(), VoterCount::Stated(count) if state.voters.len() >= count)
            && voter.is_voter()
            && voter.node_status == NodeStatus::Failed
            && inputs.now.since(voter.health.stable_since).min(contact::silence(inputs, voter)) >= grace
    }
}
