//! An in-memory network for openraft 0.10 whose links can fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use memstore10::{MemStateMachine, TypeConfig as Types};
use openraft10::alias::{SnapshotOf, VoteOf};
use openraft10::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft10::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft10::raft as rpc;
use openraft10::storage::RaftStateMachine;
use parking_lot::Mutex;

use crate::links::{Links, SNAPSHOT_TRANSFER_TIME};

pub(crate) type Raft = openraft10::Raft<Types, Arc<MemStateMachine>>;
type RpcResult<T> = Result<T, RPCError<Types>>;

#[derive(Clone, Default)]
pub(crate) struct Network {
    pub(crate) servers: Arc<Mutex<BTreeMap<u64, Raft>>>,
    pub(crate) links: Links,
    from: u64,
    to: u64,
}

impl Network {
    pub(crate) fn for_sender(&self, from: u64) -> Self {
        Self { from, ..self.clone() }
    }

    fn peer(&self) -> Result<Raft, Unreachable<Types>> {
        self.servers
            .lock()
            .get(&self.to)
            .filter(|_| self.links.is_connected(self.from, self.to))
            .cloned()
            .ok_or_else(|| Unreachable::from_string("no route"))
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
        tokio::time::sleep(SNAPSHOT_TRANSFER_TIME).await;
        Ok(self.peer()?.install_full_snapshot(vote, snapshot).await.map_err(Unreachable::from_string)?)
    }
}
