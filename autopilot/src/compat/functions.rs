//! The functions of releases up to 0.1.1, which take [`Inputs`] alone.
//!
//! That struct cannot gain a field. So that those functions still decide as autopilot does, the inputs that they
//! receive and return hold the [`Evidence`] under a reserved metadata key. Rounds that 0.1.1 recorded hold each
//! server's latency there instead. The promoter's memory is [in the history](super::refusal).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{ServerId, Time};

use super::refusal;
use crate::core::control::ledger::Takeover;
use crate::core::control::round::Round;
use crate::core::control::run::{Gathered, Run};
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::input::promoter::Policy;
use crate::core::input::reuse::RoundBuffers;
use crate::core::reconcile::add::check_evictions;
use crate::core::reconcile::leave::{Leave, plan_leave};
use crate::core::reconcile::successor::Succession;
use crate::core::safety::checks::Safety;
use crate::model::{Latency, LatencyStats, Ledger, LedgerError, Links, MemberReport, Reason, State};
use crate::promoter::{Promoter, StablePromoter};

const KEY: &str = "autopilot.latency.evidence";

impl Evidence {
    /// Returns the evidence that the inputs hold.
    pub(crate) fn embedded_in(inputs: &Inputs) -> Self {
        let servers = || inputs.known.servers.values().filter(|server| !server.meta.is_empty());
        let json = servers().find_map(|server| server.meta.get(KEY));
        let mut evidence: Self = json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
        let latencies = servers().map(|server| (&server.id, LatencyStats::read(&server.meta)));
        let latencies = latencies.filter(|(_, stats)| *stats != LatencyStats::default());
        evidence.latencies.extend(latencies.map(|(id, stats)| (id.clone(), stats)));
        Self { promoter_memory: refusal::read(inputs.history()), ..evidence }
    }

    /// Without a known server the evidence is dropped. No step is possible then.
    pub(crate) fn embed_in(&self, inputs: &mut Inputs) {
        let mut rest = self.clone();
        refusal::write(inputs.history_mut(), &std::mem::take(&mut rest.promoter_memory));
        let servers = &mut inputs.known.servers;
        for server in servers.values_mut().filter(|server| server.meta.contains_key(KEY)) {
            Arc::make_mut(&mut server.meta).remove(KEY);
        }
        let leader = Some(&inputs.view.id).filter(|id| servers.contains_key(*id));
        let holder = leader.or(servers.keys().next()).cloned().filter(|_| rest != Self::default());
        if let Some(server) = holder.and_then(|id| servers.get_mut(&id)) {
            let json = serde_json::to_string(&rest).expect("evidence has a JSON form");
            Arc::make_mut(&mut server.meta).insert(KEY.to_owned(), json);
        }
    }
}

impl Round {
    /// Like [`Round::decide`], for the inputs of [`Run::inputs`] or of a [`Record`](crate::core::Record).
    #[must_use]
    pub fn run(inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        Self::run_with(inputs, promoter, &mut RoundBuffers::default())
    }

    /// Like [`Round::run`], but reuses the allocations in `buffers`.
    #[must_use]
    pub fn run_with(inputs: &Inputs, promoter: &dyn Promoter, buffers: &mut RoundBuffers) -> Self {
        let mut round = Self::decide(inputs, &Evidence::embedded_in(inputs), promoter, buffers);
        refusal::write(&mut round.memory, &round.state.promoter_memory().entries);
        round
    }
}

impl Run {
    /// Like [`Run::observe`], but returns inputs that hold the evidence, for [`Round::run`].
    pub fn inputs(&mut self, requested_at: Time, mode: Mode, gathered: Gathered) -> Inputs {
        let (mut inputs, evidence) = self.observe(requested_at, mode, gathered);
        Evidence { promoter_memory: refusal::read(inputs.history()), ..evidence }.embed_in(&mut inputs);
        inputs
    }

    /// Like [`Run::reported`], for members that report only their round trips.
    pub fn measured(&mut self, latencies: BTreeMap<ServerId, Latency>, links: Links) {
        let reports = links.into_iter().map(|(id, row)| (id, MemberReport::with_round_trips(row)));
        self.reported(latencies, reports.collect());
    }

    /// Does nothing. Call [`Run::import`] instead.
    pub const fn imported(&mut self, _: &Inputs) {}
}

impl Ledger {
    /// Like [`Ledger::import_between`], for a known age.
    ///
    /// # Errors
    /// As for [`Run::import`].
    pub fn import(&self, inputs: &Inputs, age: Duration) -> Result<Takeover, LedgerError> {
        self.import_between(inputs, age, age)
    }

    /// Like [`Run::import`], but changes nothing. The history of the result is for [`Round::run`].
    ///
    /// # Errors
    /// As for [`Run::import`].
    pub fn import_between(
        &self,
        inputs: &Inputs,
        age_min: Duration,
        age: Duration,
    ) -> Result<Takeover, LedgerError> {
        let (mut takeover, memory) = self.take_over(inputs, age_min, age)?;
        refusal::write(&mut takeover.memory, &memory);
        Ok(takeover)
    }
}

/// Returns the best target for a leadership transfer, without regard to a promoter.
#[must_use]
pub fn successor(inputs: &Inputs, state: &State) -> Option<ServerId> {
    let (config, evidence) = (inputs.config.clone().unwrap_or_default(), Evidence::embedded_in(inputs));
    let (input, safety) =
        (inputs.promoter_input(&config, state), Safety::new(inputs, &evidence, &config, state));
    Succession::new(&input, &safety, &mut Policy::of(inputs, &StablePromoter)).best().map(|it| it.id.clone())
}

/// Like [`plan_leave`], for inputs that hold the evidence.
#[must_use]
pub fn leave(inputs: &Inputs, state: &State, server: &ServerId) -> Leave {
    plan_leave(inputs, &Evidence::embedded_in(inputs), state, server)
}

/// Like [`check_evictions`], for inputs that hold the evidence.
///
/// # Errors
/// The member that must stay, and the reason.
pub fn may_evict(
    inputs: &Inputs,
    state: &State,
    evicted: &[ServerId],
    is_automatic: bool,
) -> Result<(), (ServerId, Reason)> {
    check_evictions(inputs, &Evidence::embedded_in(inputs), state, evicted, is_automatic)
}
