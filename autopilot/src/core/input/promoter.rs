//! Wraps the promoter. If it panics or is unresponsive, the fault is reported and default results are used.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use raft_types::ServerId;

use super::inputs::{Inputs, UnresponsivePromoter};
use crate::model::{MemoryEntries, PromoterMemory, Reason, ServerState, State};
use crate::promoter::{Changes, DeadServers, Description, Eligibility, Promoter, PromoterInput};

pub(crate) struct GuardedPromoter<'a> {
    /// `None` if the promoter is unresponsive.
    promoter: Option<&'a dyn Promoter>,
    name: Arc<str>,
    fault: Option<String>,
}

impl<'a> GuardedPromoter<'a> {
    /// Returns the promoter, or a stand-in if the inputs say that it is unresponsive.
    pub(crate) fn new(inputs: &Inputs, promoter: &'a dyn Promoter) -> Self {
        if let Some(UnresponsivePromoter { name, fault }) = &inputs.unresponsive_promoter {
            return Self { promoter: None, name: Arc::from(name.as_str()), fault: Some(fault.clone()) };
        }
        let mut guarded = Self { promoter: Some(promoter), name: Arc::from("unnamed"), fault: None };
        guarded.name = guarded.call(|promoter| Arc::from(promoter.name())).unwrap_or_default();
        guarded
    }

    pub(crate) fn unresponsive_fault(&self) -> Option<Reason> {
        self.fault().filter(|_| self.promoter.is_none())
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub(crate) fn fault(&self) -> Option<Reason> {
        self.fault.as_ref().map(|fault| self.fault_reason(fault.clone()))
    }

    /// Records a fault of the promoter as a whole, and returns it. The round reports the first.
    pub(crate) fn fail(&mut self, fault: String) -> Reason {
        self.fault.get_or_insert_with(|| fault.clone());
        self.fault_reason(fault)
    }

    pub(crate) fn fault_reason(&self, fault: impl Into<String>) -> Reason {
        Reason::PromoterFault { promoter: self.name.clone(), fault: fault.into() }
    }

    /// Returns the refusal for a server that the promoter bars from voting.
    pub(crate) fn never_votes(&self, server: &ServerState) -> Reason {
        Reason::NeverVotes { promoter: self.name.clone(), node_type: server.node_type.clone() }
    }

    /// Returns the proposal, adjusted to the servers' eligibility.
    pub(crate) fn changes(&mut self, input: &PromoterInput<'_>) -> Changes {
        let Some(mut changes) = self.call(|promoter| promoter.changes(input)) else {
            return Changes::default();
        };
        for server in input.state.servers.values() {
            let reason = server.blocked_by.as_ref().map(|blocked| &blocked.reason);
            let Some(Reason::Ineligible { may_vote, rule }) = reason else { continue };
            changes.promotions.retain(|it| it.server != server.id);
            changes.leader.take_if(|it| it.server == server.id);
            if server.is_voter() && !may_vote {
                changes.demotions.retain(|it| it.server != server.id);
                changes.demote(&server.id, rule);
            }
        }
        changes
    }

    /// Returns why a non-voter may not vote now, or a voter may not lead.
    pub(crate) fn ineligibility(
        &mut self,
        input: &PromoterInput<'_>,
        server: &ServerState,
    ) -> Option<Reason> {
        match self.call(|promoter| promoter.eligibility(input, server)) {
            Some(Eligibility::Full) => None,
            Some(Eligibility::NoLeadership(rule)) => {
                server.is_voter().then_some(Reason::Ineligible { may_vote: true, rule })
            }
            Some(Eligibility::NoVote(rule)) => Some(Reason::Ineligible { may_vote: false, rule }),
            // A rule that fails neither gives a vote nor takes one away.
            None if server.is_voter() => None,
            None => Some(Reason::Ineligible { may_vote: false, rule: self.fault()?.to_string() }),
        }
    }

    /// Lets the promoter update its memory. Returns `None` if the previous one stays.
    pub(crate) fn remember(&mut self, input: &PromoterInput<'_>) -> Option<MemoryEntries> {
        let mut memory = input.memory();
        self.call(|promoter| promoter.remember(input, &mut memory))?;
        let encoded = memory.entries.encode();
        let bytes = encoded.as_ref().map_or(0, String::len);
        let limit = PromoterMemory::BYTES_MAX;
        if bytes > limit {
            self.fail(format!("its memory has {bytes} bytes, the limit is {limit}"));
            return None;
        }
        Some(memory.entries)
    }

    /// Returns false if the promoter fails.
    pub(crate) fn may_vote(&mut self, server: &ServerState) -> bool {
        self.call(|promoter| promoter.may_vote(server)).unwrap_or(false)
    }

    /// Returns whether the promoter bars the server from voting. A promoter that fails bars nobody, so that a faulty
    /// leader can still be replaced.
    pub(crate) fn bars(&mut self, server: &ServerState) -> bool {
        self.call(|promoter| promoter.may_vote(server)) == Some(false)
    }

    pub(crate) fn required_voters(&mut self) -> Option<usize> {
        self.call(|promoter| promoter.requirements())?.voters
    }

    pub(crate) fn leader_rank(&mut self, input: &PromoterInput<'_>, voter: &ServerState) -> i32 {
        self.call(|promoter| promoter.leader_rank(input, voter)).unwrap_or(0)
    }

    /// Describes all servers in one call. If that panics, describes each separately, so that a panic for one server
    /// does not affect the others.
    pub(crate) fn describe(&mut self, state: &State, servers: &mut [Description]) {
        if self.call(|promoter| promoter.describe(state, servers)).is_some() {
            return;
        }
        for (server, description) in state.servers.values().zip(servers) {
            description.node_type =
                self.call(|promoter| promoter.node_type(server, state)).unwrap_or_default();
            description.details =
                self.call(|promoter| promoter.server_details(server, state)).unwrap_or_default();
        }
    }

    /// Returns the dead servers whose removal the promoter vetoes, with the reasons. Returns `None` if the promoter
    /// fails; no server may be removed then.
    pub(crate) fn keep_failed(
        &mut self,
        input: &PromoterInput<'_>,
        dead: &DeadServers,
    ) -> Option<BTreeMap<ServerId, String>> {
        self.call(|promoter| promoter.keep_failed(input, dead))
    }

    /// Returns the promoter's veto against demoting this voter. A promoter that fails might have vetoed.
    pub(crate) fn keep_voter(
        &mut self,
        input: &PromoterInput<'_>,
        voter: &ServerState,
    ) -> Result<(), Reason> {
        match self.call(|promoter| promoter.keep_voter(input, voter)) {
            Some(None) => Ok(()),
            Some(Some(text)) => Err(Reason::KeptByPolicy { promoter: self.name.clone(), text }),
            None => Err(self.fault_reason("keep_voter returned no result")),
        }
    }

    pub(crate) fn optimistic_failure_tolerance(&mut self, state: &State) -> Option<usize> {
        self.call(|promoter| promoter.optimistic_failure_tolerance(state)).flatten()
    }

    pub(crate) fn failure_domain<'s>(&mut self, server: &'s ServerState) -> Option<&'s str>
    where
        'a: 's,
    {
        self.call(|promoter| promoter.failure_domain(server)).flatten()
    }

    pub(crate) fn state_details(&mut self, state: &State) -> BTreeMap<String, String> {
        self.call(|promoter| promoter.state_details(state)).unwrap_or_default()
    }

    pub(crate) fn voters_wanted(&mut self, state: &State) -> Option<usize> {
        self.call(|promoter| promoter.voters_wanted(state)).flatten()
    }

    fn call<T>(&mut self, method: impl FnOnce(&'a dyn Promoter) -> T) -> Option<T> {
        let promoter = self.promoter?;
        // A promoter is pure, so a panic leaves no inconsistent state.
        match catch_unwind(AssertUnwindSafe(|| method(promoter))) {
            Ok(result) => Some(result),
            Err(panic) => {
                let text = panic
                    .downcast_ref::<&str>()
                    .map(|text| (*text).to_owned())
                    .or_else(|| panic.downcast_ref::<String>().cloned());
                let text = text.unwrap_or_else(|| String::from("no message"));
                self.fail(format!("it panicked: {text}"));
                None
            }
        }
    }
}
