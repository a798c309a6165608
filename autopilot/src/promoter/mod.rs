//! Promoters choose the voters. A [`Promoter`] proposes changes, and autopilot decides which are safe.
//!
//! | to | use |
//! |---|---|
//! | narrow or extend an existing promoter | [`PromoterExt`] |
//! | wrap one in a type of your own | [`Promoter::wrapped`] |
//! | change settings at run time | [`Configurable`] |
//! | show structured details to operators | [`details`] |
//! | keep state between rounds | [`Promoter::remember`] |
//! | add voters only for a while, as in an upgrade | [`Promoter::voters_wanted`] |
//! | test one | [`testing`](crate::testing) |
//!
//! # Keep a server from voting
//!
//! | the rule | on an existing promoter | in your own |
//! |---|---|---|
//! | is a lasting property of the server, such as a tag | [`PromoterExt::restrict`] | [`Promoter::may_vote`] |
//! | depends on the time, the memory or other servers | [`PromoterExt::with_eligibility`] | [`Promoter::eligibility`] |
//! | only bars the server from leading | [`PromoterExt::with_eligibility`] | [`Promoter::eligibility`] |

mod compose;
mod eligibility;
mod forward;
mod settings;
mod stable;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raft_types::{ServerId, Time};
use serde::{Deserialize, Serialize};

pub use compose::{Extended, PromoterExt, Restricted};
pub use eligibility::Eligibility;
pub use settings::{Configurable, SettingsError, updated_settings};
pub use stable::StablePromoter;

pub use crate::model::PromoterMemory;
use crate::model::{Config, DeadClass, NodeType, Overrides, ServerState, State, candidate_order};

/// Chooses the voters. It must be pure (results depend only on the arguments), so that recorded
/// rounds can be replayed.
///
/// Only the name and [`Promoter::changes`] are required. The other methods default to the
/// [wrapped](Promoter::wrapped) promoter, if there is one, but [`Promoter::with_settings`] and
/// [`Promoter::describe`] do not. Test a promoter with
/// [`Conformance`](crate::testing::Conformance).
///
/// Propose the end state, and nothing once it is reached. Autopilot orders the steps, takes one per round, and refuses
/// an unsafe one with a reason. It may suspend demotions, so do not rely on them. Operators read the reason of each
/// change in `explain` and in the audit log.
///
/// # Wrappers
///
/// [`PromoterExt`] adds a rule to any promoter. For a wrapper type of your own, return the inner promoter from
/// [`Promoter::wrapped`], and it handles the optional methods that you leave out. Two are not forwarded:
///
/// * [`Promoter::describe`] calls your own [`Promoter::node_type`] and [`Promoter::server_details`].
/// * [`Promoter::with_settings`] fails until you implement it. It returns a new promoter, and the inner one cannot
///   rebuild your wrapper.
///
/// `Arc<dyn Promoter>` and `Box<dyn Promoter>` are promoters too.
///
/// # Memory
///
/// Keep state between rounds in the [`PromoterMemory`], which holds up to 32 KiB of typed values by key. Each round
/// calls [`Promoter::remember`] to update it, and [`Promoter::changes`] reads it from [`PromoterInput::memory`].
/// `CoolOff` in `examples/custom_promoter.rs` is an example.
///
/// The memory is recorded for replay, and stored in the ledger after each reconciliation, so a crash of the leader loses
/// at most the changes of one reconcile interval. Leaders share no clock, so measure time with [`PromoterMemory::age`].
/// The conformance suite rejects a stored [`Time`].
///
/// # Faults
///
/// A promoter is faulty if it panics, times out, exceeds the limit on its memory, transfers leadership endlessly, or
/// promotes and demotes the same server. Each fault raises the finding `promoter-fault`, and fails
/// [`Autopilot::preview`](crate::Autopilot::preview). [`Situation::settle`](crate::testing::Situation::settle) and
/// the conformance suite catch all but the timeout.
///
/// Autopilot still evaluates health. It removes no server without a result from [`Promoter::keep_failed`], which is
/// missing after any timeout. A blocked promoter occupies one thread, and is not called again until it returns. Neither
/// the control loop nor a stop of autopilot waits for it.
pub trait Promoter: Send + Sync + 'static {
    /// A short name for decisions and logs.
    fn name(&self) -> &str;

    /// Proposes promotions, demotions and a leadership transfer. Each proposal is checked and at most one becomes a
    /// step; the promoter is called again in the next round.
    fn changes(&self, input: &PromoterInput<'_>) -> Changes;

    /// Returns the promoter that this one wraps. It handles every method that this one does not implement, except
    /// [`Promoter::with_settings`], which fails, and [`Promoter::describe`], which calls this promoter's own methods.
    /// Default: none.
    fn wrapped(&self) -> Option<&dyn Promoter> {
        None
    }

    /// Whether this server could ever vote. Default: every server could.
    ///
    /// See [which method to use](crate::promoter#keep-a-server-from-voting).
    fn may_vote(&self, server: &ServerState) -> bool {
        self.wrapped().is_none_or(|inner| inner.may_vote(server))
    }

    /// Returns which roles the server may have now. Unlike [`Promoter::may_vote`], it can depend on the time, the memory
    /// and other servers. It is applied before [`Promoter::changes`], which then selects among the eligible servers.
    /// Default: [`Eligibility::Full`].
    ///
    /// See [which method to use](crate::promoter#keep-a-server-from-voting).
    fn eligibility(&self, input: &PromoterInput<'_>, server: &ServerState) -> Eligibility {
        self.wrapped().map(|inner| inner.eligibility(input, server)).unwrap_or_default()
    }

    /// Returns the server's intended role. Default: [`NodeType::VOTER`].
    fn node_type(&self, server: &ServerState, state: &State) -> NodeType {
        self.wrapped().map_or(NodeType::VOTER, |inner| inner.node_type(server, state))
    }

    /// Returns the dead members that must not be removed yet, each with a reason. Default: none.
    fn keep_failed(&self, input: &PromoterInput<'_>, dead: &DeadServers) -> BTreeMap<ServerId, String> {
        self.wrapped().map(|inner| inner.keep_failed(input, dead)).unwrap_or_default()
    }

    /// Returns a reason not to demote this voter, although it is hung or
    /// [much slower than the others](ServerState::is_outlier). Default: `None`, and autopilot may demote or replace it.
    fn keep_voter(&self, input: &PromoterInput<'_>, voter: &ServerState) -> Option<String> {
        self.wrapped()?.keep_voter(input, voter)
    }

    /// Ranks a voter as the next leader, whenever autopilot moves leadership and has the choice. A lower rank is
    /// preferred. Default: 0.
    fn leader_rank(&self, input: &PromoterInput<'_>, voter: &ServerState) -> i32 {
        self.wrapped().map_or(0, |inner| inner.leader_rank(input, voter))
    }

    /// Returns how many servers can fail one after another, given time to replace each. Default (`None`): the
    /// failure tolerance plus the number of healthy non-voters that may be promoted.
    fn optimistic_failure_tolerance(&self, state: &State) -> Option<usize> {
        self.wrapped()?.optimistic_failure_tolerance(state)
    }

    /// Returns the server's failure domain, such as a zone or a rack. Default: unknown. Every round calls this for
    /// every server, so the name is borrowed from the server's metadata or from the promoter. If it is the value of a
    /// metadata key, the advice about [machines](crate::capacity::Capacity) keeps the domains spread.
    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        self.wrapped()?.failure_domain(server)
    }

    /// Returns which machines the promoter needs, for the cluster's [`Capacity`](crate::capacity::Capacity). Default: any.
    fn requirements(&self) -> Requirements {
        self.wrapped().map(Promoter::requirements).unwrap_or_default()
    }

    /// Returns details about the server, for [`ServerState::details`]. [`details`] builds them from a struct.
    /// Default: none.
    fn server_details(&self, server: &ServerState, state: &State) -> BTreeMap<String, String> {
        self.wrapped().map(|inner| inner.server_details(server, state)).unwrap_or_default()
    }

    /// Fills in [`Promoter::node_type`] and [`Promoter::server_details`] for all servers, in id order. Entries hold
    /// values from an earlier round, which remain unless overwritten. Default: calls both methods of `self` for each
    /// server. With thousands of servers, override it to compute shared data once; the results must be the same.
    fn describe(&self, state: &State, servers: &mut [Description]) {
        for (server, description) in state.servers.values().zip(servers) {
            description.node_type = self.node_type(server, state);
            description.details = self.server_details(server, state);
        }
    }

    /// Returns details about the cluster, for [`State::details`]. Default: none.
    fn state_details(&self, state: &State) -> BTreeMap<String, String> {
        self.wrapped().map(|inner| inner.state_details(state)).unwrap_or_default()
    }

    /// Returns the number of voters with which the promoter will end, while it moves the votes to other servers, as in
    /// an upgrade. Autopilot takes it as [`State::stable_size`], so that the temporary voters do not raise that, and
    /// publishes it as [`State::voters_wanted`]. `state` has the stable size and the memory of the previous round.
    ///
    /// Default: none.
    fn voters_wanted(&self, state: &State) -> Option<usize> {
        self.wrapped()?.voters_wanted(state)
    }

    /// Updates the promoter's memory. Each round calls it once, before [`Promoter::changes`], which reads the result
    /// from [`PromoterInput::memory`]. Default: leaves it unchanged.
    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        if let Some(inner) = self.wrapped() {
            inner.remember(input, memory);
        }
    }

    /// Returns the promoter's settings, as text from which the application can rebuild it. They are recorded with
    /// each round ([`RecordedRound`](crate::core::RecordedRound)) for replay. Default: none.
    fn settings(&self) -> Option<String> {
        self.wrapped()?.settings()
    }

    /// Returns this promoter with the fields of a JSON object in place of its own settings. [`Configurable`]
    /// implements it for any promoter that can be serialized.
    ///
    /// The default does not call the [wrapped](Promoter::wrapped) promoter, because it cannot rebuild your wrapper
    /// around the result. In a wrapper of your own, call `with_settings` on the inner promoter and wrap what it
    /// returns. The combinators of [`PromoterExt`] do that already.
    ///
    /// # Errors
    /// If the settings are invalid, or the promoter has none, which is the default.
    fn with_settings(&self, json: &str) -> Result<Arc<dyn Promoter>, SettingsError> {
        let _ = json;
        Err(SettingsError::new(format!("the promoter {} has no settings that can be changed", self.name())))
    }
}

/// Converts a struct to details, one per field, with JSON values. [`ServerState::details_as`] and
/// [`State::details_as`] read it back.
///
/// # Panics
/// If the value is not a JSON object. The round reports that as a promoter fault.
#[must_use]
pub fn details(value: &impl Serialize) -> BTreeMap<String, String> {
    let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(value) else {
        panic!("details must be a struct or a map")
    };
    fields.into_iter().map(|(name, value)| (name, value.to_string())).collect()
}

/// The input to a promoter.
#[derive(Clone, Copy, Debug)]
pub struct PromoterInput<'a> {
    /// The time of the round.
    pub now: Time,
    /// The current autopilot configuration.
    pub config: &'a Config,
    /// The cluster, with health, roles and node types filled in.
    pub state: &'a State,
    /// The operator overrides.
    pub overrides: &'a Overrides,
}

impl<'a> PromoterInput<'a> {
    /// Returns the servers that can be promoted now, best first: healthy and stable non-voters that neither an
    /// operator override nor the promoter rules out.
    pub fn candidates(&self) -> impl Iterator<Item = &'a ServerState> + use<'a> {
        let mut servers: Vec<_> =
            self.state.servers.values().filter(|it| it.is_promotable(self.now)).collect();
        servers.sort_by(|a, b| candidate_order(a, b));
        servers.into_iter()
    }

    /// Returns the voters, healthy or not: the leader first, then the longest healthy.
    pub fn voters(&self) -> impl Iterator<Item = &'a ServerState> + use<'a> {
        let state = self.state;
        state.voters.iter().filter_map(|id| state.server(id))
    }

    /// Returns the voters that the cluster can rely on: those that are healthy, eligible and not drained.
    /// The order is that of [`PromoterInput::voters`].
    pub fn reliable_voters(&self) -> impl Iterator<Item = &'a ServerState> + use<'a> {
        let overrides = self.overrides();
        self.voters()
            .filter(|it| it.health.healthy && !it.never_votes() && !overrides.drained.contains_key(&it.id))
    }

    /// Returns the changes that make these servers the voters. An unhealthy or ineligible voter that is not among them
    /// loses its vote only if another server replaces it, or if the promoter wants fewer voters anyway.
    pub fn changes_to(&self, voters: impl IntoIterator<Item = &'a ServerState>, reason: &str) -> Changes {
        let mut changes = Changes::default();
        let mut chosen = BTreeSet::new();
        for server in voters {
            if chosen.insert(&server.id) && !server.is_voter() {
                changes.promote(&server.id, reason);
            }
        }
        let others = self.state.voters.iter().rev().filter(|id| !chosen.contains(id));
        // Voters beyond the stable size count as replacements.
        let surplus = self.state.voters.len().saturating_sub(self.state.stable_size.unwrap_or(usize::MAX));
        let mut replacements = changes.promotions.len() + surplus;
        let shrinks =
            self.reliable_voters().filter(|it| !chosen.contains(&it.id)).count() > changes.promotions.len();
        for server in others.filter_map(|id| self.state.server(id)) {
            if server.health.healthy || shrinks || replacements > 0 {
                replacements = replacements.saturating_sub(1);
                changes.demote(&server.id, reason);
            }
        }
        changes
    }

    /// Returns the operator overrides. Autopilot enforces them whatever the promoter proposes.
    #[must_use]
    pub const fn overrides(&self) -> &'a Overrides {
        self.overrides
    }

    /// Returns what [`Promoter::remember`] has stored.
    #[must_use]
    pub fn memory(&self) -> PromoterMemory {
        self.state.promoter_memory()
    }

    /// How long a server must be healthy before it may vote.
    #[must_use]
    pub const fn stabilization(&self) -> Duration {
        self.config.server_stabilization_time
    }
}

/// Which machines a promoter needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Requirements {
    /// The number of voters, if it does not depend on the servers. A dead voter beyond it, and beyond three, needs no
    /// replacement.
    pub voters: Option<usize>,
    /// The metadata keys, such as that of a zone, in which a replacement should equal the server that it replaces.
    pub tags: BTreeSet<String>,
}

impl Requirements {
    /// Sets [`Requirements::voters`].
    #[must_use]
    pub fn with_voters(self, voters: usize) -> Self {
        Self { voters: Some(voters), ..self }
    }

    /// Adds a key to [`Requirements::tags`].
    #[must_use]
    pub fn with_tag(mut self, key: impl Into<String>) -> Self {
        self.tags.insert(key.into());
        self
    }
}

/// A promoter's description of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The intended role.
    pub node_type: NodeType,
    /// Details to show to operators.
    pub details: BTreeMap<String, String>,
}

/// The dead members, grouped by whether they vote and whether the application knows them.
pub type DeadServers = BTreeMap<DeadClass, BTreeSet<ServerId>>;

/// The changes that a promoter proposes, in order of priority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The servers to promote.
    pub promotions: Vec<ProposedChange>,
    /// The servers to demote.
    pub demotions: Vec<ProposedChange>,
    /// The target of a leadership transfer.
    pub leader: Option<ProposedChange>,
}

impl Changes {
    /// Proposes promoting a non-voter.
    pub fn promote(&mut self, id: &ServerId, reason: impl Into<String>) {
        self.promotions.push(ProposedChange { server: id.clone(), reason: reason.into() });
    }

    /// Proposes demoting a voter. If it is the leader, autopilot first transfers leadership to a voter that stays.
    pub fn demote(&mut self, id: &ServerId, reason: impl Into<String>) {
        self.demotions.push(ProposedChange { server: id.clone(), reason: reason.into() });
    }

    /// Proposes transferring leadership to a voter.
    pub fn transfer_to(&mut self, id: &ServerId, reason: impl Into<String>) {
        self.leader = Some(ProposedChange { server: id.clone(), reason: reason.into() });
    }

    /// Returns whether no change is proposed.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.promotions.is_empty() && self.demotions.is_empty() && self.leader.is_none()
    }
}

/// One change proposed by a promoter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedChange {
    /// The affected server.
    pub server: ServerId,
    /// Why, as a sentence without a full stop.
    pub reason: String,
}
