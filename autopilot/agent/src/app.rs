//! What the parts of one running server share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::Supervisor;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::{ProposeError, Raft, ServerId};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::api::autopilot::LockedOut;
use crate::autopilot::events::EventLog;
use crate::autopilot::reachability::Reachability;
use crate::config::AgentConfig;
use crate::gossip::Members;
use crate::history::History;
use crate::kv::policy::Policy;
use crate::kv::{Command, KvStore, Outcome};
use crate::lock::Lock;
use crate::lock::posture::Posture;
use crate::membership::departure::Departure;
use crate::membership::founding::Promise;
use crate::peers::Peers;
use crate::raft_runtime::RaftRuntime;
use crate::setup::SetupArgs;
use crate::space::Space;

/// The program's version, which gossip carries.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The metadata key under which autopilot finds a server's failure domain.
pub(crate) const META_ZONE: &str = "zone";
/// Blocking queries that may wait on one server.
pub(crate) const WAITING_MAX: usize = 1024;

/// What large answers may hold together until clients have taken them, in KiB.
pub(crate) const ANSWERS_KIB_MAX: usize = 512 << 10;

/// How long a proposal may take before its outcome counts as unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a server is reached; with port 0 in the configuration, the port that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// HTTP.
    pub http: SocketAddr,
    /// Raft over TCP.
    pub raft: SocketAddr,
    /// Gossip over UDP.
    pub gossip: SocketAddr,
}

#[derive(Debug)]
pub(crate) struct App {
    pub(crate) config: AgentConfig,
    /// What a cluster that this server forms begins with, beside its configuration.
    pub(crate) policy: Policy,
    /// The arguments that a reload reads again.
    pub(crate) source: Option<SetupArgs>,
    /// What keeps others out.
    pub(crate) lock: Arc<Lock>,
    pub(crate) id: ServerId,
    pub(crate) addresses: Addresses,
    pub(crate) started: Instant,
    pub(crate) raft: Raft,
    /// Ends with the last who has any of this.
    _raft_runtime: RaftRuntime,
    pub(crate) store: KvStore,
    pub(crate) members: Members,
    pub(crate) supervisor: Supervisor,
    pub(crate) reachability: Arc<Reachability>,
    pub(crate) events: EventLog,
    /// A few figures of the last hour.
    pub(crate) history: History,
    pub(crate) peers: Peers,
    /// By whom and why this server was removed from its cluster, if it was and knows.
    pub(crate) removed: Mutex<Option<String>>,
    /// Who lives and is no member, as the leader sees it; empty elsewhere.
    pub(crate) outside: Mutex<Vec<LockedOut>>,
    /// What to say where fewer servers vote than did when all were well, as the leader sees it; `None` elsewhere.
    pub(crate) shrunk: Mutex<Option<String>>,
    /// Whom this server lets form a new cluster.
    pub(crate) promise: Mutex<Promise>,
    /// Places for blocking queries.
    pub(crate) waiting: Semaphore,
    /// Room for large answers that clients have not taken yet, in KiB.
    pub(crate) answers: Arc<Semaphore>,
    /// Taken while a snapshot from outside is restored.
    pub(crate) restoring: Arc<Semaphore>,
    /// Whose disk is short of room.
    pub(crate) space: Space,
    /// Whether this server leaves.
    pub(crate) departure: Departure,
    /// Everything of this server ends.
    pub(crate) stopping: CancellationToken,
}

/// The parts of an [`App`].
pub(crate) struct Parts {
    pub(crate) config: AgentConfig,
    pub(crate) policy: Policy,
    /// The arguments that a reload reads again.
    pub(crate) source: Option<SetupArgs>,
    pub(crate) lock: Arc<Lock>,
    pub(crate) addresses: Addresses,
    pub(crate) raft: Raft,
    pub(crate) raft_runtime: RaftRuntime,
    pub(crate) store: KvStore,
    pub(crate) members: Members,
    pub(crate) supervisor: Supervisor,
    pub(crate) reachability: Arc<Reachability>,
    pub(crate) peers: Peers,
}

impl App {
    pub(crate) fn new(parts: Parts) -> Self {
        Self {
            id: parts.raft.id().clone(),
            config: parts.config,
            policy: parts.policy,
            source: parts.source,
            lock: parts.lock,
            addresses: parts.addresses,
            started: Instant::now(),
            raft: parts.raft,
            _raft_runtime: parts.raft_runtime,
            store: parts.store,
            members: parts.members,
            supervisor: parts.supervisor,
            reachability: parts.reachability,
            events: EventLog::default(),
            history: History::default(),
            peers: parts.peers,
            removed: Mutex::new(None),
            outside: Mutex::default(),
            shrunk: Mutex::default(),
            promise: Mutex::default(),
            waiting: Semaphore::new(WAITING_MAX),
            answers: Arc::new(Semaphore::new(ANSWERS_KIB_MAX)),
            restoring: Arc::new(Semaphore::new(1)),
            space: Space::default(),
            departure: Departure::default(),
            stopping: CancellationToken::new(),
        }
    }

    /// Whether the cluster has other members.
    pub(crate) fn has_peers(&self) -> bool {
        self.raft.configuration().configuration.servers().iter().any(|server| server.id != self.id)
    }

    pub(crate) fn posture(&self) -> Posture {
        Posture::running(&self.lock, &self.members.keyring())
    }

    /// Replicates a command and tells what the state machine answered.
    ///
    /// # Errors
    /// As [`replicate`].
    pub(crate) async fn propose(&self, command: &Command) -> Result<Outcome, ProposeError> {
        Ok(Outcome::decode(&replicate(&self.raft, command.encode()).await?))
    }

    /// Lets no leader take this life of a server back in. Safe to repeat.
    ///
    /// # Errors
    /// As [`App::propose`].
    pub(crate) async fn keep_out(&self, id: &ServerId) -> Result<(), ProposeError> {
        if let Some(member) = self.members.member(id.as_str()) {
            self.propose(&Command::KeepOut { id: id.to_string(), life: member.life }).await?;
        }
        Ok(())
    }
}

/// The one way into the log: replicates the bytes of a command and gives those that the state machine answered.
///
/// # Errors
/// See [`ProposeError`]; no answer in time counts as an unknown outcome.
pub(crate) async fn replicate(raft: &Raft, bytes: Bytes) -> Result<Bytes, ProposeError> {
    // In the log it would stop every server.
    if let Err(error) = Command::decode(&bytes) {
        tracing::error!(%error, "a command that cannot be read back is not replicated");
        return Ok(Outcome::Unknown.encode());
    }
    let applied = tokio::time::timeout(PROPOSE_TIMEOUT, raft.propose(bytes)).await;
    Ok(applied.map_err(|_| ProposeError::OutcomeUnknown)??.response)
}
