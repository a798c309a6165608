//! The phases of a scenario. Each has a timeout and reports its result or its failure.

use std::time::{Duration, Instant};

use crate::dev::cluster::{Interrupted, LocalCluster};
use crate::dev::keys::{Acknowledged, Consistency};
use crate::dev::process::StartError;
use crate::dev::report::{PhaseReport, Report};
use crate::dev::view::Origin;

/// Why a phase failed. The first failure aborts the scenario.
#[derive(Debug, thiserror::Error)]
pub(super) enum PhaseError {
    /// A server did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A termination signal arrived.
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
    /// The phase timed out.
    #[error("timed out after {timeout:?}: {waiting_for}")]
    TimedOut {
        timeout: Duration,
        /// The unmet condition at the last poll.
        waiting_for: String,
    },
    /// A server exited unexpectedly.
    #[error("{0}")]
    UnexpectedExit(String),
    /// Servers were promoted too early.
    #[error("these servers were promoted before the stabilization time had passed: {0}")]
    EarlyPromotion(String),
    /// Acknowledged writes were lost.
    #[error(
        "{count} of {total} acknowledged keys are missing or changed on {server} ({read} read), the first is {first}"
    )]
    Lost {
        server: String,
        read: Consistency,
        /// How many are lost.
        count: usize,
        /// How many there should be.
        total: usize,
        /// One of them.
        first: String,
    },
    /// Servers did not shut down cleanly.
    #[error("the shutdown was not clean: {0}")]
    Shutdown(String),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PhaseTimeout {
    pub(super) deadline: Instant,
}

impl PhaseTimeout {
    /// Fails with the unmet condition once the deadline has passed.
    pub(super) fn check(self, waiting_for: impl FnOnce() -> String) -> Result<(), PhaseError> {
        if Instant::now() < self.deadline {
            return Ok(());
        }
        Err(PhaseError::TimedOut { timeout: PHASE_TIMEOUT, waiting_for: waiting_for() })
    }
}

/// A phase takes seconds. Only a hang reaches this timeout, even on a busy machine.
const PHASE_TIMEOUT: Duration = Duration::from_secs(240);

/// A phase: its name, and a function that returns a summary.
pub(super) type Phase = (&'static str, fn(&mut Scenario, PhaseTimeout) -> Result<String, PhaseError>);

/// State shared between phases.
pub(super) struct Scenario {
    pub(super) cluster: LocalCluster,
    pub(super) keys: Acknowledged,
    /// The phase that failed.
    pub(super) failed: Option<String>,
}

impl Scenario {
    pub(super) fn new(cluster: LocalCluster) -> Self {
        Self { cluster, keys: Acknowledged::new(), failed: None }
    }

    /// Runs the phases until one fails.
    pub(super) fn run(&mut self, phases: &[Phase], report: &mut Report) -> Result<(), PhaseError> {
        for (number, &(name, body)) in phases.iter().enumerate() {
            let started = Instant::now();
            self.cluster.screen.log(Origin::Dev, format!("== {}. {name}", number + 1));
            let result = body(self, PhaseTimeout { deadline: started + PHASE_TIMEOUT });
            report.phases.push(PhaseReport {
                name,
                elapsed: started.elapsed(),
                timeout: PHASE_TIMEOUT,
                summary: result.as_ref().map_or_else(ToString::to_string, Clone::clone),
                ok: result.is_ok(),
            });
            if result.is_err() {
                self.failed = Some(format!("phase {}, {name}", number + 1));
            }
            result?;
            // After the last phase no server is left to show.
            if self.cluster.endpoints().is_empty() {
                break;
            }
            self.cluster.print_table();
        }
        Ok(())
    }
}
