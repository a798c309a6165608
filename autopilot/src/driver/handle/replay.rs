//! The handle's methods that return recorded rounds.

use std::sync::Arc;

use super::autopilot::Autopilot;
use super::command::Command;
use crate::core::{Record, RecordedRound};
use crate::model::RequestError;

/// # Replay decisions
impl Autopilot {
    /// Returns the latest rounds with their promoter settings, for a [`Replay`](crate::core::Replay) that
    /// spans changes of them.
    ///
    /// Use this one by default. [`Autopilot::records`] returns the same rounds without the settings, and
    /// [`Autopilot::rounds`] avoids copying the evidence into each record.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn recorded_rounds(&self) -> Result<Vec<RecordedRound>, RequestError> {
        Ok(self.rounds().await?.iter().map(RecordedRound::self_contained).collect())
    }

    /// Like [`Autopilot::recorded_rounds`], but cheaper: the records do not hold the evidence, so pass that to
    /// [`Replay::decide_with`](crate::core::Replay::decide_with).
    ///
    /// Use it only if the cost of [`Autopilot::recorded_rounds`] matters.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn rounds(&self) -> Result<Vec<RecordedRound>, RequestError> {
        self.call(|reply| Command::Records { reply }).await
    }

    /// Returns the latest rounds of this run, oldest first, for [`replay`](crate::core::replay). At most 1,024 are
    /// kept; fewer with more than 32 servers, or while a set of thousands of overrides keeps changing.
    ///
    /// Prefer [`Autopilot::recorded_rounds`], which also has the promoter's settings.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn records(&self) -> Result<Vec<Arc<Record>>, RequestError> {
        Ok(self.recorded_rounds().await?.into_iter().map(|round| round.record).collect())
    }
}
