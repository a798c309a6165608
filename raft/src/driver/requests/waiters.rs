//! Pending requests to the core, and the mapping from the core's refusals to each request's error type.

use raft_types::{EntryId, LogIndex};
use tokio::sync::oneshot;

use super::replies::ApplyReply;
use super::restore::{ExternalSnapshot, RestoreReply};
use crate::core::Refusal;
use crate::driver::proposal::Fence;
use crate::driver::reads::LeaseRead;
use crate::error::{BootstrapError, ChangeError, ProposeError, ReadError, RestoreError, TransferError};

/// The reply channel of a caller that waits for one request to the Raft core.
pub(in crate::driver) enum Waiter {
    /// In the order of their entries.
    Proposals(Vec<Client>),
    Bootstrap(oneshot::Sender<Result<(), BootstrapError>>),
    Reads(Vec<oneshot::Sender<Result<LogIndex, ReadError>>>),
    /// Needs only the confirmation of leadership, not the index.
    Verify(oneshot::Sender<Result<(), ReadError>>),
    LeaseRead(oneshot::Sender<Result<LeaseRead, ReadError>>),
    Change(oneshot::Sender<Result<LogIndex, ChangeError>>),
    Transfer(oneshot::Sender<Result<(), TransferError>>),
    /// The first phase of restoring a snapshot that a user supplied: waits for the core's permission to store it.
    BeginRestore(Box<ExternalSnapshot>),
    /// The second phase: the snapshot is stored, and the caller waits until it is the cluster's state.
    Restore(RestoreReply),
}

/// The client of a proposal.
pub(in crate::driver) struct Client {
    /// Receives the command's log position as soon as it is appended.
    pub(in crate::driver) appended: Option<oneshot::Sender<EntryId>>,
    /// Waits until it is applied.
    pub(in crate::driver) done: ApplyReply,
    pub(in crate::driver) fence: Fence,
}

impl Client {
    pub(in crate::driver) fn refuse(self, error: ProposeError) {
        // Send the error first: `submit` reads it when `appended` is dropped.
        self.done.fail(error);
        drop(self.appended);
    }
}

impl Waiter {
    pub(in crate::driver) fn refuse(self, refusal: &Refusal) {
        match self {
            Self::Proposals(replies) => {
                for client in replies {
                    client.refuse(propose_error(refusal));
                }
            }
            Self::Bootstrap(reply) => drop(reply.send(Err(bootstrap_error(refusal)))),
            Self::Reads(replies) => {
                replies.into_iter().for_each(|reply| drop(reply.send(Err(read_error(refusal)))));
            }
            Self::Verify(reply) => drop(reply.send(Err(read_error(refusal)))),
            Self::LeaseRead(reply) => drop(reply.send(Err(read_error(refusal)))),
            Self::Change(reply) => drop(reply.send(Err(change_error(refusal)))),
            Self::Transfer(reply) => drop(reply.send(Err(transfer_error(refusal)))),
            Self::BeginRestore(external) => drop(external.reply.send(Err(restore_error(refusal)))),
            Self::Restore(reply) => drop(reply.send(Err(restore_error(refusal)))),
        }
    }
}

fn propose_error(refusal: &Refusal) -> ProposeError {
    match refusal {
        Refusal::NotLeader { leader } => ProposeError::NotLeader { leader: leader.clone() },
        Refusal::TransferInProgress
        | Refusal::RestoreInProgress
        | Refusal::Overloaded
        | Refusal::NotReady => ProposeError::Overloaded,
        Refusal::AwaitsChoice => ProposeError::AwaitsChoice,
        Refusal::StorageFailed => ProposeError::Stopped,
        _ => ProposeError::unknown("leadership was lost"),
    }
}

fn bootstrap_error(refusal: &Refusal) -> BootstrapError {
    match refusal {
        Refusal::AlreadyBootstrapped => BootstrapError::AlreadyBootstrapped,
        Refusal::NotVoter => BootstrapError::NotVoter,
        Refusal::Invalid(error) => BootstrapError::Invalid(error.clone()),
        _ => BootstrapError::Stopped,
    }
}

fn read_error(refusal: &Refusal) -> ReadError {
    match refusal {
        Refusal::NotLeader { leader } => ReadError::NotLeader { leader: leader.clone() },
        Refusal::Overloaded => ReadError::Overloaded,
        Refusal::ReadNotSpoken { leader } => ReadError::NotSpoken { leader: leader.clone() },
        Refusal::ReadUnconfirmed => ReadError::Unconfirmed,
        Refusal::AwaitsChoice => ReadError::AwaitsChoice,
        _ => ReadError::Stopped,
    }
}

fn change_error(refusal: &Refusal) -> ChangeError {
    match refusal {
        Refusal::NotLeader { leader } => ChangeError::NotLeader { leader: leader.clone() },
        Refusal::NotReady
        | Refusal::TransferInProgress
        | Refusal::RestoreInProgress
        | Refusal::Overloaded => ChangeError::NotReady,
        Refusal::NotCaughtUp { server, behind } => {
            ChangeError::NotCaughtUp { server: server.clone(), behind: *behind }
        }
        Refusal::ChangeInProgress { index } => ChangeError::ChangeInProgress { index: *index },
        Refusal::ConfigurationMoved { index } => ChangeError::ConfigurationMoved { index: *index },
        Refusal::Invalid(error) => ChangeError::Invalid(error.clone()),
        Refusal::VotersUnheard => ChangeError::VotersUnheard,
        Refusal::NotSpoken { server } => ChangeError::NotSpoken { server: server.clone() },
        Refusal::StorageFailed => ChangeError::Stopped,
        _ => ChangeError::OutcomeUnknown,
    }
}

fn transfer_error(refusal: &Refusal) -> TransferError {
    match refusal {
        Refusal::NotLeader { leader } => TransferError::NotLeader { leader: leader.clone() },
        Refusal::InvalidTarget => TransferError::InvalidTarget,
        Refusal::TransferInProgress => TransferError::InProgress,
        Refusal::RestoreInProgress => TransferError::RestoreInProgress,
        Refusal::StorageFailed => TransferError::Stopped,
        Refusal::LeadershipLost => TransferError::OutcomeUnknown,
        _ => TransferError::Failed,
    }
}

fn restore_error(refusal: &Refusal) -> RestoreError {
    match refusal {
        Refusal::NotLeader { leader } => RestoreError::NotLeader { leader: leader.clone() },
        Refusal::NotReady
        | Refusal::TransferInProgress
        | Refusal::RestoreInProgress
        | Refusal::RestoreFailed => RestoreError::NotReady,
        Refusal::ChangeInProgress { index } => RestoreError::ChangeInProgress { index: *index },
        Refusal::AwaitsChoice => RestoreError::AwaitsChoice,
        Refusal::StorageFailed => RestoreError::Stopped,
        _ => RestoreError::OutcomeUnknown,
    }
}
