//! In-memory stores and network for openraft 0.10. A real program already has its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use memstore10::{MemStateMachine, TypeConfig as Types};
use openraft10::alias::{SnapshotOf, VoteOf};
use openraft10::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft10::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft10::storage::RaftStateMachine;
use openraft10::{Config, raft as rpc};
use parking_lot::Mutex;

pub(crate) type Raft = openraft10::Raft<Types, Arc<MemStateMachine>>;
type RpcResult<T> = Result<T, RPCError<Types>>;

#[derive(Clone, Default)]
pub(crate) struct Network {
    servers: Arc<Mutex<BTreeMap<u64, Raft>>>,
    /// The server that this clone sends to.
    to: u64,
}

impl Network {
    pub(crate) async fn start(&self, id: u64) -> Raft {
        let config = Config {
            heartbeat_interval: 100,
            election_timeout_min: 3000,
            election_timeout_max: 4000,
            ..Config::default()
        };
        let (log, machine) = memstore10::new_mem_store();
        let raft = Raft::new(id, Arc::new(config), self.clone(), log, machine).await.expect("empty stores");
        self.servers.lock().insert(id, raft.clone());
        raft
    }

    fn peer(&self) -> Result<Raft, Unreachable<Types>> {
        self.servers.lock().get(&self.to).cloned().ok_or_else(|| Unreachable::from_string("not started"))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &()) -> Self {
        Self { to, ..self.clone() }
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = <Arc<MemStateMachine> as RaftStateMachine<Types>>::SnapshotData;

    async fn append_entries(
        &mut self,
        request: rpc::AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<rpc::AppendEntriesResponse<Types>> {
        Ok(self.peer()?.append_entries(request).await.map_err(Unreachable::from_string)?)
    }

    async fn vote(
        &mut self,
        request: rpc::VoteRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<rpc::VoteResponse<Types>> {
        Ok(self.peer()?.vote(request).await.map_err(Unreachable::from_string)?)
    }

    /// Optional in openraft, but required for leadership transfer.
    async fn transfer_leader(
        &mut self,
        request: rpc::TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<rpc::TransferLeaderResponse<Types>> {
        Ok(self.peer()?.handle_transfer_leader(request).await.map_err(Unreachable::from_string)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Self::SnapshotData>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<rpc::SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.peer()?.install_full_snapshot(vote, snapshot).await.map_err(Unreachable::from_string)?)
    }
}
