//! A single running server.

use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Raft, RaftBuilder, Server, StateMachine};

use super::{CommandRecorder, RaftExt as _};

/// A bind address whose port stays free while its server restarts, because other sockets use 127.0.0.1. Only Linux has
/// 127.0.0.2 by default.
pub(crate) const RESTARTABLE_ADDRESS: &str =
    if cfg!(target_os = "linux") { "127.0.0.2:0" } else { "127.0.0.1:0" };

/// The address of a server on a [`MemoryNetwork`]. An id that already is an address is returned unchanged.
pub(crate) fn address(id: &str) -> String {
    if id.contains(':') { id.to_owned() } else { format!("{id}:1") }
}

/// A configuration in which all of `ids` vote.
pub(crate) fn voters(ids: &[&str]) -> Configuration {
    Configuration::new(ids.iter().map(|id| Server::voter(*id, address(id))).collect())
}

/// A builder with empty in-memory stores and a private network. Tests override the parts that they exercise.
pub(crate) fn memory_builder(id: &str, machine: impl StateMachine) -> RaftBuilder {
    Stores::default().builder(id, machine)
}

/// Starts a single-voter cluster, bootstraps it unless it has state, and waits until the server is leader.
pub(crate) async fn start_single(builder: RaftBuilder) -> Raft {
    let raft = builder.start().await.unwrap();
    if !raft.has_state() {
        let voter = Server::voter(raft.id().clone(), raft.address().clone());
        raft.bootstrap(Configuration::new(vec![voter])).await.unwrap();
    }
    raft.wait_until_ready().await;
    raft
}

/// The in-memory stores of a server. Clones share their contents, so they survive a restart.
#[derive(Clone, Default)]
pub(crate) struct Stores {
    pub(crate) log: MemoryLog,
    pub(crate) snapshots: MemorySnapshots,
}

impl Stores {
    /// A builder with these stores and a private network.
    pub(crate) fn builder(&self, id: &str, machine: impl StateMachine) -> RaftBuilder {
        Raft::builder(id, machine)
            .log_store(self.log.clone())
            .snapshots(self.snapshots.clone())
            .transport(MemoryNetwork::new().transport(address(id)))
    }
}

/// A running server, with access to its state machine and stores.
pub(crate) struct TestServer {
    pub(crate) id: &'static str,
    pub(crate) raft: Raft,
    pub(crate) recorder: CommandRecorder,
    pub(crate) stores: Stores,
}

impl TestServer {
    /// Starts a server with a [`CommandRecorder`]. `configure` may override any part of [`Stores::builder`].
    pub(crate) async fn start(
        id: &'static str,
        stores: Stores,
        configure: impl FnOnce(RaftBuilder) -> RaftBuilder,
    ) -> Self {
        Self::start_with_machine(id, stores, |recorder| recorder, configure).await
    }

    /// Like [`Self::start`], with a state machine that wraps or replaces the recorder.
    pub(crate) async fn start_with_machine<M: StateMachine>(
        id: &'static str,
        stores: Stores,
        machine: impl FnOnce(CommandRecorder) -> M,
        configure: impl FnOnce(RaftBuilder) -> RaftBuilder,
    ) -> Self {
        let recorder = CommandRecorder::default();
        let raft = configure(stores.builder(id, machine(recorder.clone()))).start().await.unwrap();
        Self { id, raft, recorder, stores }
    }

    /// The commands applied so far.
    pub(crate) fn commands(&self) -> Vec<String> {
        self.recorder.commands()
    }
}
