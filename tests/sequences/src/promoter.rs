//! The promoter of a cluster, and the defects that show that the judge notices a cluster that does not heal.

use std::collections::BTreeMap;

use autopilot::promoter::{DeadServers, Description};
use autopilot::{Changes, Promoter, PromoterInput, ServerId, ServerState, StablePromoter, State};
use promoter_plugins::Policies;

/// Something that autopilot fails to do. The promoter causes it, and the judge does not know of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// No server is promoted.
    NeverPromotes,
    /// A voter that is down keeps its vote, and no other server gets one meanwhile.
    NeverReplaces,
}

/// The ready-made policies or else the default promoter, with an optional defect.
#[derive(Clone, Debug)]
pub struct TestPromoter {
    pub(crate) policies: Option<Policies>,
    pub(crate) defect: Option<Defect>,
}

impl TestPromoter {
    fn inner(&self) -> &dyn Promoter {
        match &self.policies {
            Some(policies) => policies,
            None => &StablePromoter,
        }
    }

    fn keeps_votes(&self, state: &State) -> bool {
        self.defect == Some(Defect::NeverReplaces) && state.healthy_voters_count() < state.voters.len()
    }
}

impl Promoter for TestPromoter {
    fn name(&self) -> &str {
        self.inner().name()
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        Some(self.inner())
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        self.inner().describe(state, servers);
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        if self.keeps_votes(input.state) {
            return Changes::default();
        }
        let mut changes = self.inner().changes(input);
        if self.defect == Some(Defect::NeverPromotes) {
            changes.promotions.clear();
        }
        changes
    }

    fn keep_failed(&self, input: &PromoterInput<'_>, dead: &DeadServers) -> BTreeMap<ServerId, String> {
        if self.keeps_votes(input.state) {
            return dead.values().flatten().map(|id| (id.clone(), "a defect".to_owned())).collect();
        }
        self.inner().keep_failed(input, dead)
    }

    fn keep_voter(&self, input: &PromoterInput<'_>, voter: &ServerState) -> Option<String> {
        if self.keeps_votes(input.state) {
            return Some("a defect".to_owned());
        }
        self.inner().keep_voter(input, voter)
    }
}
