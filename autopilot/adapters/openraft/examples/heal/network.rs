//! An in-memory network for openraft 0.10. A real program already has its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft10::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft10::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft10::raft as rpc;
use openraft10::type_config::alias::{SnapshotOf, VoteOf};
use parking_lot::Mutex;

use super::store::{Store, Types};

pub(crate) type Raft = openraft10::Raft<Types, Store>;
type RpcResult<T> = Result<T, RPCError<Types>>;

pub(crate) type Registry = Arc<Mutex<BTreeMap<u64, Raft>>>;

/// One server's connections to the others.
#[derive(Clone)]
pub(crate) struct Network {
    servers: Registry,
    pub(crate) is_reachable: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    pub(crate) snapshot_delay: Duration,
    /// The server that this clone sends to.
    to: u64,
}

impl Network {
    pub(crate) fn new(servers: &Registry) -> Self {
        Self {
            servers: Arc::clone(servers),
            is_reachable: Arc::new(|_| true),
            snapshot_delay: Duration::ZERO,
            to: 0,
        }
    }

    fn peer(&self) -> Result<Raft, Unreachable<Types>> {
        let peer = self.servers.lock().get(&self.to).cloned();
        peer.filter(|_| (self.is_reachable)(self.to)).ok_or_else(|| Unreachable::from_string("no route"))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &()) -> Self {
        Self { to, ..self.clone() }
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: rpc::AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<rpc::AppendResult<Types>> {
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
        tokio::time::sleep(self.snapshot_delay).await;
        Ok(self.peer()?.install_full_snapshot(vote, snapshot).await.map_err(Unreachable::from_string)?)
    }
}
