//! The handle's methods that return recorded rounds.

use super::autopilot::Autopilot;
use super::command::Command;
use crate::core::RecordedRound;
use crate::model::RequestError;

/// # Replay decisions
impl Autopilot {
    /// Returns the latest rounds of this run, oldest first, for [`replay`](crate::core::replay). Each has the settings of its
    /// promoter, for a [`Replay`](crate::core::Replay) that spans changes of them.
    ///
    /// At most 1,024 are kept; fewer with more than 32 servers, or while a set of thousands of overrides keeps changing.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn recorded_rounds(&self) -> Result<Vec<RecordedRound>, RequestError> {
        self.call(|reply| Command::Records { reply }).await
    }
}
