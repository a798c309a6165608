//! Three servers of openraft 0.9 with an in-memory log. RPCs are direct function calls.
//!
//! This version has no batch API.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::io::Cursor;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use load::{Error, Options, PAYLOAD};
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{
    Config, Entry, EntryPayload, LogId, LogState, OptionalSend, RaftLogReader, RaftSnapshotBuilder, Snapshot,
    SnapshotMeta, StorageError, StoredMembership, Vote,
};
use openraft09 as openraft;

openraft::declare_raft_types!(Types: D = Bytes, R = (), Node = ());

type Raft = openraft::Raft<Types>;
type AppliedState = (Option<LogId<u64>>, StoredMembership<u64, ()>);
type StorageResult<T> = Result<T, StorageError<u64>>;
type RpcResult<T, E = openraft::error::Infallible> = Result<T, RPCError<u64, (), RaftError<u64, E>>>;

#[derive(Default)]
struct LogData {
    vote: Option<Vote<u64>>,
    purged: Option<LogId<u64>>,
    entries: VecDeque<Entry<Types>>,
}

impl LogData {
    /// Returns the number of stored entries before `index`.
    fn before(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(index, |entry| entry.log_id.index);
        (index.saturating_sub(first) as usize).min(self.entries.len())
    }
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<LogData>>);

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> StorageResult<Vec<Entry<Types>>> {
        let data = self.0.lock().unwrap();
        let from = match range.start_bound() {
            Bound::Included(n) => *n,
            Bound::Excluded(n) => n + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(n) => n + 1,
            Bound::Excluded(n) => *n,
            Bound::Unbounded => u64::MAX,
        };
        Ok(data.entries.range(data.before(from)..data.before(to)).cloned().collect())
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> StorageResult<LogState<Types>> {
        let data = self.0.lock().unwrap();
        let last_log_id = data.entries.back().map(|entry| entry.log_id).or(data.purged);
        Ok(LogState { last_purged_log_id: data.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> StorageResult<()> {
        self.0.lock().unwrap().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> StorageResult<Option<Vote<u64>>> {
        Ok(self.0.lock().unwrap().vote)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> StorageResult<()>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.lock().unwrap().entries.extend(entries);
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> StorageResult<()> {
        let mut data = self.0.lock().unwrap();
        let keep = data.before(from.index);
        data.entries.truncate(keep);
        Ok(())
    }

    async fn purge(&mut self, through: LogId<u64>) -> StorageResult<()> {
        let mut data = self.0.lock().unwrap();
        let count = data.before(through.index + 1);
        data.entries.drain(..count);
        data.purged = Some(through);
        Ok(())
    }
}

#[derive(Clone, Default)]
struct NoOp(Arc<Mutex<AppliedState>>);

impl NoOp {
    fn snapshot(&self) -> Snapshot<Types> {
        let (last_log_id, last_membership) = self.0.lock().unwrap().clone();
        let snapshot_id = last_log_id.map_or_else(String::new, |id| id.to_string());
        Snapshot {
            meta: SnapshotMeta { last_log_id, last_membership, snapshot_id },
            snapshot: Box::default(),
        }
    }
}

impl RaftSnapshotBuilder<Types> for NoOp {
    async fn build_snapshot(&mut self) -> StorageResult<Snapshot<Types>> {
        Ok(self.snapshot())
    }
}

impl RaftStateMachine<Types> for NoOp {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> StorageResult<AppliedState> {
        Ok(self.0.lock().unwrap().clone())
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<Vec<()>>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut state = self.0.lock().unwrap();
        let apply = |entry: Entry<Types>| {
            if let EntryPayload::Membership(members) = entry.payload {
                state.1 = StoredMembership::new(Some(entry.log_id), members);
            }
            state.0 = Some(entry.log_id);
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, ()>,
        _: Box<Cursor<Vec<u8>>>,
    ) -> StorageResult<()> {
        *self.0.lock().unwrap() = (meta.last_log_id, meta.last_membership.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<Option<Snapshot<Types>>> {
        Ok(Some(self.snapshot()).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}

#[derive(Clone, Default)]
struct Router(Arc<OnceLock<BTreeMap<u64, Raft>>>);

struct Connection(u64, Raft);

impl RaftNetworkFactory<Types> for Router {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, (): &()) -> Connection {
        Connection(target, self.0.wait()[&target].clone())
    }
}

impl RaftNetwork<Types> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<u64>> {
        self.1.append_entries(request).await.map_err(|error| RemoteError::new(self.0, error).into())
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<InstallSnapshotResponse<u64>, InstallSnapshotError> {
        self.1.install_snapshot(request).await.map_err(|error| RemoteError::new(self.0, error).into())
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> RpcResult<VoteResponse<u64>> {
        self.1.vote(request).await.map_err(|error| RemoteError::new(self.0, error).into())
    }
}

/// Starts a cluster and returns its leader.
async fn start() -> Result<Raft, Error> {
    let config = Config {
        election_timeout_min: 2000,
        election_timeout_max: 4000,
        max_payload_entries: 1024,
        ..Config::default()
    };
    let config = Arc::new(config.validate()?);
    let (router, mut rafts) = (Router::default(), BTreeMap::new());
    for id in 0..3 {
        let raft = Raft::new(id, config.clone(), router.clone(), Log::default(), NoOp::default()).await?;
        rafts.insert(id, raft);
    }
    let leader = router.0.get_or_init(|| rafts)[&0].clone();
    leader.initialize(BTreeMap::from([(0, ()), (1, ()), (2, ())])).await?;
    leader.wait(None).state(openraft::ServerState::Leader, "election").await?;
    Ok(leader)
}

fn main() -> Result<(), Error> {
    let options = Options::from_args();
    let servers = memory::server_runtime(&options);
    let leader = servers.block_on(start())?;
    let payload = Bytes::from(PAYLOAD.to_vec());
    memory::measure(&options, move || {
        let (leader, payload) = (leader.clone(), payload.clone());
        async move {
            leader.client_write(payload).await?;
            Ok(())
        }
    });
    Ok(())
}
