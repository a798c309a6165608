//! The order in which a running server prepares to replace its state.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebuildStep {
    /// Take a snapshot and keep it for the operator. The rebuild continues if this fails.
    SaveOldState,
    /// Have the leader commit and apply an entry.
    Barrier,
    /// Pause the state machine.
    Pause,
    /// Give the source time to apply what is committed.
    WaitForSource,
}

/// The steps that get the source ahead of this server, which accepts only a snapshot that is newer than its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebuildPlan {
    pub steps: &'static [RebuildStep],
    /// Whether the source confirms with the leader that its state is current. A paused leader cannot confirm that.
    pub is_linearizable: bool,
}

impl RebuildPlan {
    /// A [blocked](super::Blocked) server is behind its source already, and its old state is only out of date.
    pub const WHEN_BLOCKED: Self =
        Self { steps: &[RebuildStep::Pause, RebuildStep::WaitForSource], is_linearizable: false };

    /// `barrier` is the result of a first barrier, which shows whether the cluster can commit.
    ///
    /// # Errors
    /// The barrier's error on a follower. A leader continues, because it may have no quorum until it is rebuilt.
    pub fn new<E>(is_leader: bool, barrier: Result<(), E>) -> Result<Self, E> {
        use RebuildStep::{Barrier, Pause, SaveOldState, WaitForSource};
        let steps: &[RebuildStep] = match barrier {
            // A leader cannot wait for a barrier while it is paused.
            Ok(()) if is_leader => &[SaveOldState, Barrier, Pause, WaitForSource],
            Ok(()) => &[SaveOldState, Pause, Barrier],
            // Without a barrier, the source could never get ahead of a snapshot of the old state.
            Err(_) if is_leader => &[Pause, WaitForSource],
            Err(error) => return Err(error),
        };
        Ok(Self { steps, is_linearizable: !is_leader })
    }
}
