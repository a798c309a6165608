//! The membership API of [`Raft`].

use raft_types::{Configuration, ConfigurationChange, LogIndex, ServerAddress, ServerId};
use tokio::sync::oneshot;

use super::handle::Raft;
use super::queues::{Command, NoReply};
use crate::error::ChangeError;

/// The current configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigurationState {
    /// The members.
    pub configuration: Configuration,
    /// Its log index; pass it as `expected` for a compare-and-set change.
    pub index: LogIndex,
    /// Whether it is committed.
    pub committed: bool,
}

/// # Change the members
impl Raft {
    /// Returns the current configuration from the latest metrics, at most 20 ms old.
    #[must_use]
    pub fn configuration(&self) -> ConfigurationState {
        let metrics = self.inner.views.metrics.newest();
        ConfigurationState {
            configuration: metrics.configuration.clone(),
            index: metrics.configuration_index,
            committed: metrics.configuration_committed,
        }
    }

    /// Adds a voter, promotes a non-voter, or changes a voter's address. Returns the log index of the new
    /// configuration.
    ///
    /// A server is promoted only after it has caught up: a new one is added as a non-voter first, and then
    /// replicated to in at most ten rounds (Raft dissertation, section 4.2.1). It stays a non-voter if it
    /// never responds or is silent for ten election timeouts. Other changes may proceed meanwhile.
    ///
    /// With `expected`, the change is refused unless the current configuration has that index and no other
    /// change happens before the promotion.
    ///
    /// # Errors
    /// See [`ChangeError`]. Dropping the future does not undo the call.
    pub async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ChangeError> {
        self.request_change(|reply| Command::AddVoter { id, address, expected, reply }).await
    }

    /// Like [`Raft::add_voter`], but promotes immediately however far the server lags, so it may hold up commits until
    /// it has caught up. A server that is not responding must still respond and catch up first, because its incarnation
    /// must be known.
    ///
    /// If the server has just lost its disk, the leader may record the old disk's incarnation, so that the server's
    /// votes do not count. A change from one voter to two then leaves the cluster without a leader. [`Raft::add_voter`]
    /// avoids this by waiting for a response first.
    ///
    /// # Errors
    /// See [`ChangeError`]. Dropping the future does not undo the call.
    pub async fn add_voter_unchecked(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ChangeError> {
        self.change(ConfigurationChange::AddVoter { id, address }, expected).await
    }

    /// Adds a non-voter, or changes a member's address. Otherwise like [`Raft::add_voter`].
    ///
    /// # Errors
    /// See [`ChangeError`]. Dropping the future does not undo the call.
    pub async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ChangeError> {
        self.change(ConfigurationChange::AddNonvoter { id, address }, expected).await
    }

    /// Demotes a voter to a non-voter. Otherwise like [`Raft::add_voter`].
    ///
    /// # Errors
    /// See [`ChangeError`]. Dropping the future does not undo the call.
    pub async fn demote_voter(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ChangeError> {
        self.change(ConfigurationChange::DemoteVoter { id }, expected).await
    }

    /// Removes a member. A leader that removes itself transfers leadership once the change is committed.
    /// Otherwise like [`Raft::add_voter`].
    ///
    /// # Errors
    /// See [`ChangeError`]. Dropping the future does not undo the call.
    pub async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ChangeError> {
        self.change(ConfigurationChange::RemoveServer { id }, expected).await
    }

    /// Applies several changes atomically. If more than one voter changes, it uses joint consensus; the joint
    /// configuration is left automatically, by the next leader if this one fails. Returns the log index of
    /// the final configuration.
    ///
    /// Servers to be promoted must already be members, so that they have caught up and are known to support
    /// joint consensus. Refused while one of them lags, or while the up-to-date voters are not a quorum.
    ///
    /// # Errors
    /// See [`ChangeError`]. Dropping the future does not undo the call.
    pub async fn change_membership(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ChangeError> {
        let unchecked = false;
        self.request_change(|reply| Command::ChangeMembership { changes, expected, unchecked, reply }).await
    }

    /// Like [`Raft::change_membership`], but accepts lagging voters. This is safe, but commits may stall
    /// until they have caught up. It is still refused if the new quorum needs a non-voter that does not respond.
    ///
    /// # Errors
    /// See [`ChangeError`]. Dropping the future does not undo the call.
    pub async fn change_membership_unchecked(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ChangeError> {
        let unchecked = true;
        self.request_change(|reply| Command::ChangeMembership { changes, expected, unchecked, reply }).await
    }

    async fn change(
        &self,
        change: ConfigurationChange,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ChangeError> {
        self.request_change(|reply| Command::Change { change, expected, reply }).await
    }

    async fn request_change(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<LogIndex, ChangeError>>) -> Command,
    ) -> Result<LogIndex, ChangeError> {
        let on_no_reply =
            |reason: NoReply| Err(reason.into_error(ChangeError::Stopped, ChangeError::OutcomeUnknown));
        self.request(command).await.unwrap_or_else(on_no_reply)
    }
}
