//! Runs several rounds on a [`Situation`]: until the cluster has converged, or across a failover.

use std::time::Duration;

use raft_types::{Term, Time};

use super::Situation;
use crate::core::Round;
use crate::model::{History, Ledger, PlannedStep, State, Step};
use crate::promoter::Promoter;

/// The cluster has settled once time has been advanced this many times in a row without a step.
const WAITS_MAX: usize = 3;
/// The time that one step takes.
const STEP_TIME: Duration = Duration::from_secs(10);

impl Situation {
    /// Runs rounds and applies their steps until none remains, and returns the steps. It advances time over
    /// autopilot's own waits, such as stabilization; use [`Situation::wait`] for those of the promotion policy.
    ///
    /// # Panics
    /// If the promoter has a fault, such as a panic, or does not converge within three steps per server.
    pub fn settle(&mut self, promoter: &dyn Promoter) -> Vec<PlannedStep> {
        self.settle_counting(promoter).0
    }

    /// Like [`Situation::settle`], and also returns the number of rounds.
    pub(super) fn settle_counting(&mut self, promoter: &dyn Promoter) -> (Vec<PlannedStep>, usize) {
        let start = self.inputs.view.clone();
        let steps_max = start.configuration.servers().len() * 3;
        let mut steps = Vec::new();
        let mut rounds = 0;
        while steps.len() <= steps_max {
            let Some(planned) = self.step(promoter, &mut rounds) else { return (steps, rounds) };
            steps.push(planned);
        }
        let name = promoter.name();
        panic!("promoter {name} does not converge within {steps_max} steps: {steps:#?} from\n{start:#?}");
    }

    /// Applies the next step, if there is one, and adds the rounds that this took to `rounds`.
    pub(super) fn step(&mut self, promoter: &dyn Promoter, rounds: &mut usize) -> Option<PlannedStep> {
        for waits in 0..=WAITS_MAX {
            *rounds += 1;
            let mut round = self.round(promoter);
            round.pass_on(&mut self.inputs);
            let Round { plan, state, next_wake, .. } = round;
            if let Some(fault) = plan.promoter_fault(&state) {
                panic!("promoter {} is faulty: {fault}, in\n{}", state.promoter, summary(&state));
            }
            let Some(planned) = plan.step else {
                self.wait(next_wake.filter(|_| waits < WAITS_MAX)?.since(self.inputs.now));
                continue;
            };
            let view = &mut self.inputs.view;
            if let Step::Transfer { id } = &planned.step {
                // The new leader keeps the old one's history; only the leader's identity matters here.
                view.id = id.clone();
                view.leader = Some(id.clone());
            } else {
                view.configuration =
                    planned.step.apply(&view.configuration).expect("safety allows only valid changes");
            }
            self.wait(STEP_TIME);
            return Some(planned);
        }
        None
    }

    /// Advances time as if autopilot had observed the cluster throughout and nothing had changed.
    pub fn wait(&mut self, time: Duration) {
        self.inputs.now = self.inputs.now + time;
        let now = self.inputs.now;
        self.inputs.history.last_state_at = Some(now);
    }

    /// Makes this voter the leader of the next term. It has another clock, and knows only the ledger that its
    /// predecessor exported.
    ///
    /// # Panics
    /// If the server is not a voter.
    pub fn fail_over(&mut self, promoter: &dyn Promoter, leader: &str) {
        assert!(self.voters().contains(&leader), "{leader} is not a voter");
        let round = self.round(promoter);
        let inputs = &mut self.inputs;
        let config = inputs.config.clone().unwrap_or_default();
        let stored =
            Ledger::new(&round.state, round.history.clone(), &inputs.overrides, &config, inputs.now).encode();
        inputs.now = later_clock(inputs.now);
        inputs.history = History::default();
        inputs.term = Term(inputs.term.0 + 1);
        inputs.view.id = leader.into();
        inputs.view.leader = Some(leader.into());
        inputs.view.term = inputs.term;
        let imported =
            Ledger::decode(&stored).and_then(|it| it.take_over(inputs, Duration::ZERO, Duration::ZERO));
        imported.expect("the ledger is of this cluster").apply_to(inputs);
    }

    /// Returns the ids of the voters, sorted.
    #[must_use]
    pub fn voters(&self) -> Vec<&str> {
        let mut voters: Vec<_> =
            self.inputs.view.configuration.voters().map(|voter| voter.id.as_str()).collect();
        voters.sort_unstable();
        voters
    }

    /// Returns the id of the leader.
    #[must_use]
    pub fn leader(&self) -> Option<&str> {
        self.inputs.view.leader.as_ref().map(|leader| leader.as_str())
    }
}

/// Returns the same moment on the clock of another leader.
pub(super) fn later_clock(now: Time) -> Time {
    now + Duration::from_secs(30 * 86_400)
}

/// Returns one line per server, for the message of a failed test.
pub(super) fn summary(state: &State) -> String {
    let lines = state.servers.values().map(|it| {
        let health = if it.health.healthy { "healthy" } else { "unhealthy" };
        format!("  {}: {:?}, {health}, version {:?}, {:?}", it.id, it.raft_state, it.version, it.meta)
    });
    lines.collect::<Vec<_>>().join("\n")
}
