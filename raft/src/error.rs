//! One error enum for each operation. Every variant says whether a retry is safe and whether anything may
//! have changed.

use raft_types::{ClusterId, ConfigurationError, EntryId, LogIndex, ServerId};
use thiserror::Error;

use crate::config::ConfigError;
use crate::core::Peer;
use crate::driver::shown;
use crate::storage::StorageError;

/// Why a server did not start. What was acknowledged is as it was; a snapshot that was never part of it may
/// be gone.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// A tunable is out of bounds. A retry fails again.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data cannot be read or trusted, or the system has no thread to give. A retry is safe, and fails
    /// again where data is damaged.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state machine refused its own snapshot. A retry is safe, and fails again with the same state
    /// machine.
    #[error("the state machine cannot restore the snapshot: {0}")]
    Restore(#[source] std::io::Error),
    /// The state machine cannot read its checkpoint. Nothing was changed; a retry is safe.
    #[error("the state machine cannot load its checkpoint: {0}")]
    Checkpoint(#[source] std::io::Error),
    /// A durable state machine holds entries that this server's log never had. Nothing was changed; a retry
    /// fails again.
    #[error(
        "the state machine has applied entry {applied}, which is not in the Raft log; use the data directory that belongs to it, or remove both and rejoin the cluster"
    )]
    ForeignState {
        /// The state machine's last applied entry.
        applied: EntryId,
    },
}

/// Why a cluster was not bootstrapped.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum BootstrapError {
    /// This server has Raft state already. Nothing was changed; a retry fails again.
    #[error("this server already has Raft state")]
    AlreadyBootstrapped,
    /// The members make no valid configuration. Nothing was changed.
    #[error(transparent)]
    Invalid(#[from] ConfigurationError),
    /// This server is not among the voters, by its id. Nothing was changed; call it on one that is, or
    /// correct the id.
    #[error("this server has no vote in the configuration")]
    NotVoter,
    /// The server was shut down or its store failed; whether the configuration is durable shows at the next
    /// start.
    #[error("the server has stopped")]
    Stopped,
}

/// Why a command was not applied.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProposeError {
    /// Ask the leader. Certainly not applied.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// Too much is waiting, or a snapshot is being restored into the cluster. Certainly not applied; retry
    /// after a pause.
    #[error("the leader takes no commands for a moment, or too many are waiting; retry after a pause")]
    Overloaded,
    /// The command is larger than the limit. Certainly not applied; a retry fails again.
    #[error("the command has {size} bytes, the limit is {limit}")]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// Leadership was lost, or the server stopped, or its state machine did not return for
    /// [`Config::apply_stall_limit`](crate::Config::apply_stall_limit), while the command waited. It **may**
    /// be applied yet: read before trying again.
    #[error(
        "leadership was lost, or the state machine hangs, while the command waited; it may be applied yet"
    )]
    OutcomeUnknown,
    /// A snapshot from outside replaced the state while the command waited. Its effect is gone with the old
    /// state, unless the restore fails: read before trying again.
    #[error("a snapshot was restored while the command waited")]
    AbortedByRestore,
    /// The server was shut down or its store failed before it took the command. Certainly not applied.
    #[error("the server has stopped")]
    Stopped,
    /// The state machine of this server asked, and would wait for itself. Certainly not applied; a retry from
    /// there fails again. Propose from a task of your own and go on, or put into the log what is to follow.
    #[error("a state machine cannot wait for its own server to apply a command")]
    WithinStateMachine,
    /// An earlier command of the same [batch](crate::Raft::propose_all) has an unknown outcome, so this one
    /// was not proposed. Certainly not applied.
    #[error("not proposed, because an earlier command of the batch failed")]
    Skipped,
}

impl ProposeError {
    /// Whether the command may have been applied, or may be yet. Otherwise it certainly is not, and trying
    /// again is safe.
    #[must_use]
    pub const fn may_be_applied(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::Overloaded
            | Self::TooLarge { .. }
            | Self::Stopped
            | Self::Skipped
            | Self::WithinStateMachine => false,
            Self::OutcomeUnknown | Self::AbortedByRestore => true,
        }
    }
}

/// Why a linearizable read cannot be served here. Nothing was changed; all may be retried, save from within
/// the state machine.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadError {
    /// This server does not lead, where only a leader can answer; or it follows no leader; or leadership
    /// changed before the read was confirmed. Ask the leader, or retry.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// The leader that this server follows has not shown that it answers for reads on other servers: it is
    /// another implementation or an older version. Ask it directly.
    #[error("the leader {} at {} has not shown that it answers for reads on other servers", leader.id, leader.address)]
    NotSpoken {
        /// The leader.
        leader: Peer,
    },
    /// The leader did not confirm the read in time, or what it had committed did not get here in time, or a
    /// snapshot took the place of the state meanwhile. Retry.
    #[error("the leader did not confirm the read in time")]
    Unconfirmed,
    /// Too many reads wait. Retry after a pause.
    #[error("too many reads are waiting")]
    Overloaded,
    /// The server was shut down or its store failed.
    #[error("the server has stopped")]
    Stopped,
    /// The state machine of this server asked, and would wait for itself. A retry from there fails again.
    #[error("a state machine cannot wait for its own server to be up to date")]
    WithinStateMachine,
}

/// Why the members were not changed.
///
/// A server that [`Raft::add_voter`](crate::Raft::add_voter) makes a member first may have become a non-voter
/// in any of these cases, also where the change was certainly not applied: the vote was not given.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeError {
    /// Ask the leader. Certainly not applied.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// The leader has not committed an entry of its own term yet, or is handing over. Certainly not applied;
    /// retry shortly.
    #[error("the leader is not ready to change members yet")]
    NotReady,
    /// An earlier change is not committed yet. Certainly not applied; retry later.
    #[error("the configuration change at index {index} is not committed yet")]
    ChangeInProgress {
        /// Where it stands.
        index: LogIndex,
    },
    /// The configuration in force is not the expected one. Certainly not applied; read it and decide again.
    #[error("the configuration has changed; it now stands at index {index}")]
    ConfigurationMoved {
        /// Where the one in force stands.
        index: LogIndex,
    },
    /// The change makes no valid configuration. Certainly not applied; a retry fails again.
    #[error(transparent)]
    Invalid(#[from] ConfigurationError),
    /// This member has not shown that it understands joint configurations: it is of another implementation,
    /// was never heard, or is no member yet. Certainly not applied; change one server at a time, or add it as
    /// a non-voter first.
    #[error("{server} has not shown that it understands changes of several servers at once")]
    NotSpoken {
        /// Which member.
        server: ServerId,
    },
    /// Too few of the voters that would remain have answered this leader, or too many with other data than
    /// they voted with. Certainly not applied; retry once they do.
    #[error("too few of the voters that would remain have answered")]
    VotersUnheard,
    /// This server lags too far behind, or does not answer: as a voter it would stand in the way of every
    /// commit. It was given no vote. Where a single server was to be added and was no member before, it is a
    /// non-voter now, and a retry goes on from there; a change of several at once changed nothing.
    ///
    /// If it does not answer, [`PeerMetrics::last_failure`](crate::PeerMetrics::last_failure) says why: a
    /// wrong port, an unknown host, another server at its address.
    #[error("{server} does not catch up: it is {behind} entries behind")]
    NotCaughtUp {
        /// Which server.
        server: ServerId,
        /// Entries that it misses.
        behind: u64,
    },
    /// This server belongs to another cluster, whose data it holds. Certainly not applied, and nothing was
    /// changed there; a retry fails until its data directory has been cleared, or the address corrected that
    /// leads there.
    #[error("{}", other_cluster(server, *own, *theirs))]
    OtherCluster {
        /// Which server.
        server: ServerId,
        /// The leader's cluster.
        own: Option<ClusterId>,
        /// The server's cluster.
        theirs: Option<ClusterId>,
    },
    /// Leadership was lost, or the server stopped, while the change waited. It **may** take effect yet: read
    /// the configuration before anything else.
    #[error("leadership was lost while the change waited; it may take effect yet")]
    OutcomeUnknown,
    /// The server was shut down or its store failed before it took the change. Certainly not applied.
    #[error("the server has stopped")]
    Stopped,
}

impl ChangeError {
    /// Whether the change may have taken effect, or may do so yet. Otherwise it certainly did not, save that
    /// the server of an [`Raft::add_voter`](crate::Raft::add_voter) may have become a non-voter.
    #[must_use]
    pub const fn may_be_applied(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::NotReady
            | Self::ChangeInProgress { .. }
            | Self::ConfigurationMoved { .. }
            | Self::NotSpoken { .. }
            | Self::VotersUnheard
            | Self::NotCaughtUp { .. }
            | Self::OtherCluster { .. }
            | Self::Stopped
            | Self::Invalid(_) => false,
            Self::OutcomeUnknown => true,
        }
    }
}

/// Why leadership was not handed over.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransferError {
    /// Ask the leader. Nothing was changed.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// The target is unknown, does not vote, or leads already; or there is no other voter. Nothing was
    /// changed; a retry fails again.
    #[error("leadership can only go to another voter")]
    InvalidTarget,
    /// A hand-over is under way already, and goes on. Retry in an election timeout.
    #[error("a leadership transfer is already in progress")]
    InProgress,
    /// A snapshot from outside is being restored into the cluster. Nothing was changed; retry later.
    #[error("a snapshot is being restored into the cluster")]
    RestoreInProgress,
    /// The target did not take over in time; this server leads on. A retry is safe. The target may still
    /// campaign.
    #[error("the target did not take over in time")]
    Failed,
    /// Leadership was lost meanwhile, and nothing was heard of the target: it may lead or not. Look who leads
    /// before trying again.
    #[error("leadership was lost during the transfer; the target may have taken over")]
    OutcomeUnknown,
    /// The server was shut down or its store failed. The target may lead yet, or another server will.
    #[error("the server has stopped")]
    Stopped,
}

/// Why no snapshot was taken. The log is as before.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// Nothing was applied since the last one, or a snapshot of a leader's or from outside took the place of
    /// the state that was to be kept. A retry is safe.
    #[error("nothing new to snapshot")]
    NothingNew,
    /// The state machine of this server asked, and would wait for itself; or it did not return for
    /// [`Config::apply_stall_limit`](crate::Config::apply_stall_limit). Retry once it has returned.
    #[error("the state machine is at work and cannot give its state")]
    StateMachineBusy,
    /// The disk failed or is full, or the state machine could not write its state. A retry is safe, whatever
    /// [`StorageError`] says of the kind of error: what was written of the snapshot does not count.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The server was shut down or its store failed. A snapshot may have been stored all the same; it holds
    /// nothing else than the log does.
    #[error("the server has stopped")]
    Stopped,
}

/// Why a snapshot from outside was not restored.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// Ask the leader. Nothing was changed.
    #[error("{}", not_leader(.leader.as_ref()))]
    NotLeader {
        /// The leader, as far as this server knows.
        leader: Option<Peer>,
    },
    /// The leader has not committed an entry of its own term yet, or is handing over, or restores another
    /// snapshot. Nothing was changed; retry later.
    #[error("the leader is not ready to restore a snapshot")]
    NotReady,
    /// A change of members is not committed yet. Nothing was changed; retry later.
    #[error("the configuration change at index {index} is not committed yet")]
    ChangeInProgress {
        /// Where it stands.
        index: LogIndex,
    },
    /// The index that the snapshot claims leaves no room for more. Nothing was changed; a retry fails again.
    #[error("no log can go on after the index that the snapshot claims")]
    Invalid,
    /// The state could not be read. Nothing was changed; a retry from the beginning of the state is safe.
    #[error("the state cannot be read: {0}")]
    State(#[source] std::io::Error),
    /// The state is longer or shorter than announced. Nothing was changed; a retry with another state or size
    /// is safe.
    #[error("the state has not the announced size: {read} bytes came, {expected} were announced")]
    WrongSize {
        /// What was announced, in bytes.
        expected: u64,
        /// What came, in bytes; reading ended beyond what was announced.
        read: u64,
    },
    /// The state could not be written. Nothing was changed; a retry is safe.
    #[error("the state cannot be written: {0}")]
    Write(#[source] std::io::Error),
    /// The disk failed or is full, or what gives the state panicked. Nothing was changed; a retry is safe,
    /// whatever [`StorageError`] says of the kind of error: what was written is gone again.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Leadership was lost, or the server stopped, before a quorum had the snapshot; or what was stored of it
    /// could not be removed again. It **may** be the state of the cluster yet: read before trying again.
    #[error("leadership was lost during the restore; it may take effect yet")]
    OutcomeUnknown,
    /// The server was shut down or its store failed before the restore began, or before it was durable.
    /// Nothing was changed.
    #[error("the server has stopped")]
    Stopped,
}

/// Why tunables were not changed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReloadError {
    /// A tunable is out of bounds. Nothing was changed; a retry fails again.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The program that embeds the server refused other settings of the same reload. Nothing was changed; a
    /// retry fails again.
    #[error("{reason}")]
    Refused {
        /// The cause and the remedy.
        reason: String,
    },
    /// The server was shut down. Nothing was changed that lasts.
    #[error("the server has stopped")]
    Stopped,
}

fn other_cluster(server: &ServerId, own: Option<ClusterId>, theirs: Option<ClusterId>) -> String {
    let (own, theirs) = (shown(own), shown(theirs));
    format!(
        "{server} belongs to another cluster ({theirs}, this one is {own}); clear its data directory to let it join this one"
    )
}

fn not_leader(leader: Option<&Peer>) -> String {
    leader.map_or_else(
        || "not the leader, and no leader is known".to_owned(),
        |peer| format!("not the leader; the leader is {} at {}", peer.id, peer.address),
    )
}
