//! Combinators that build a promoter from another one.

use std::fmt;
use std::sync::Arc;

use raft_types::ServerId;

use super::{Changes, Description, Eligibility, Promoter, PromoterInput, SettingsError};
use crate::model::{ServerState, State};

/// Combinators for every [`Promoter`]. The result keeps the original's name and settings, the details that it reports,
/// and its memory.
///
/// Prefer these to a filter inside [`Promoter::changes`]. Voters that are barred here keep their votes while too few
/// servers are eligible, whereas a filter tells autopilot that you want fewer voters.
pub trait PromoterExt: Promoter + Sized {
    /// Allows a vote only to the servers for which `may_vote` returns true. Other voters are demoted with this reason,
    /// unless too few eligible servers would remain for the number of voters that this promoter asks for.
    ///
    /// If the rule depends on more than the server itself, or only bars it from leading, use
    /// [`PromoterExt::with_eligibility`].
    fn restrict(
        self,
        reason: impl Into<String>,
        may_vote: impl Fn(&ServerState) -> bool + Send + Sync + 'static,
    ) -> Restricted {
        Restricted { inner: Arc::new(self), reason: reason.into(), may_vote: Arc::new(may_vote) }
    }

    /// Lets `edit` add to or remove from the proposed changes. If it drops a promotion, the demotion that made room for
    /// it is dropped too. To have another server chosen instead, use [`PromoterExt::with_eligibility`].
    fn extend_with(
        self,
        edit: impl Fn(&PromoterInput<'_>, &mut Changes) + Send + Sync + 'static,
    ) -> Extended {
        Extended { inner: Arc::new(self), edit: Arc::new(edit), rule: Arc::new(|_, _| Eligibility::Full) }
    }

    /// Adds a rule to [`Promoter::eligibility`]. The stricter result applies.
    ///
    /// For servers that must never vote, use [`PromoterExt::restrict`].
    fn with_eligibility(
        self,
        rule: impl Fn(&PromoterInput<'_>, &ServerState) -> Eligibility + Send + Sync + 'static,
    ) -> Extended {
        Extended { rule: Arc::new(rule), ..self.extend_with(|_, _| {}) }
    }
}

impl<P: Promoter> PromoterExt for P {}

/// The result of [`PromoterExt::restrict`].
#[derive(Clone)]
pub struct Restricted {
    inner: Arc<dyn Promoter>,
    reason: String,
    may_vote: Arc<dyn Fn(&ServerState) -> bool + Send + Sync>,
}

impl Promoter for Restricted {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        // A voter's mark is lifted when autopilot asks how many voters the inner promoter wants.
        let is_barred = |it: &ServerState| (it.never_votes() || !it.is_voter()) && !(self.may_vote)(it);
        let must_not_vote = |id: &ServerId| input.state.server(id).is_some_and(is_barred);
        let mut changes = self.inner.changes(input);
        // Also drop promotions that an operator override forbids: autopilot would defer the demotions to wait for them.
        let is_unpromotable =
            |id: &ServerId| must_not_vote(id) || input.overrides().is_blocked(id, input.now);
        changes.promotions.retain(|promotion| !is_unpromotable(&promotion.server));
        changes.leader.take_if(|transfer| must_not_vote(&transfer.server));
        changes.demotions.retain(|demotion| !must_not_vote(&demotion.server));
        for voter in input.voters().filter(|voter| is_barred(voter)) {
            changes.demote(&voter.id, &self.reason);
        }
        changes
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        Some(&*self.inner)
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        (self.may_vote)(server) && self.inner.may_vote(server)
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        self.inner.describe(state, servers);
    }

    fn with_settings(&self, json: &str) -> Result<Arc<dyn Promoter>, SettingsError> {
        Ok(Arc::new(Self { inner: self.inner.with_settings(json)?, ..self.clone() }))
    }
}

impl fmt::Debug for Restricted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restricted")
            .field("name", &self.name())
            .field("reason", &self.reason)
            .finish_non_exhaustive()
    }
}

type Edit = dyn Fn(&PromoterInput<'_>, &mut Changes) + Send + Sync;
type Rule = dyn Fn(&PromoterInput<'_>, &ServerState) -> Eligibility + Send + Sync;

/// The result of [`PromoterExt::extend_with`] and [`PromoterExt::with_eligibility`].
#[derive(Clone)]
pub struct Extended {
    inner: Arc<dyn Promoter>,
    edit: Arc<Edit>,
    rule: Arc<Rule>,
}

impl Promoter for Extended {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = self.inner.changes(input);
        let before = changes.clone();
        (self.edit)(input, &mut changes);
        // The demotions beyond the inner promoter's own reduction depend on its promotions.
        let allowed =
            changes.promotions.len() + before.demotions.len().saturating_sub(before.promotions.len());
        let mut inherited = 0;
        changes.demotions.retain(|demotion| {
            let is_inherited = before.demotions.contains(demotion);
            inherited += usize::from(is_inherited);
            !is_inherited || inherited <= allowed
        });
        changes
    }

    fn eligibility(&self, input: &PromoterInput<'_>, server: &ServerState) -> Eligibility {
        (self.rule)(input, server).stricter(self.inner.eligibility(input, server))
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        Some(&*self.inner)
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        self.inner.describe(state, servers);
    }

    fn with_settings(&self, json: &str) -> Result<Arc<dyn Promoter>, SettingsError> {
        Ok(Arc::new(Self { inner: self.inner.with_settings(json)?, ..self.clone() }))
    }
}

impl fmt::Debug for Extended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Extended").field("name", &self.name()).finish_non_exhaustive()
    }
}
