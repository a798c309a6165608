//! Three servers of openraft 0.10 with an in-memory log. RPCs are direct function calls.
//!
//! `--batch N` writes N commands per request.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use load::{Error, Options, PAYLOAD};
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::{
    EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine,
};
use openraft::{Config, EntryPayload, OptionalSend};
use openraft10 as openraft;

#[derive(Clone, Debug)]
struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Types;

impl openraft::RaftTypeConfig for Types {
    type D = Command;
    type R = ();
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Payload = EntryPayload<Command, u64, ()>;
    type Entry = openraft::alias::DefaultEntryOf<Self>;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

type Raft = openraft::Raft<Types, NoOp>;

#[derive(Default)]
struct LogData {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: VecDeque<EntryOf<Types>>,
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
    ) -> io::Result<Vec<EntryOf<Types>>> {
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

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.lock().unwrap().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let data = self.0.lock().unwrap();
        let last = data.entries.back().map(|entry| entry.log_id()).or(data.purged);
        Ok(LogState { last_purged_log_id: data.purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.lock().unwrap().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.lock().unwrap().entries.extend(entries);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut data = self.0.lock().unwrap();
        let keep = data.before(last.map_or(0, |id| id.index + 1));
        data.entries.truncate(keep);
        Ok(())
    }

    async fn purge(&mut self, through: LogIdOf<Types>) -> io::Result<()> {
        let mut data = self.0.lock().unwrap();
        let count = data.before(through.index + 1);
        data.entries.drain(..count);
        data.purged = Some(through);
        Ok(())
    }
}

#[derive(Clone, Default)]
struct NoOp(Arc<Mutex<SnapshotMetaOf<Types>>>);

impl RaftSnapshotBuilder<Types> for NoOp {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        Ok(SnapshotOf::<Types, ()> { meta: self.0.lock().unwrap().clone(), snapshot: () })
    }
}

impl RaftStateMachine<Types> for NoOp {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.0.lock().unwrap();
        Ok((meta.last_log_id, meta.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut meta = self.0.lock().unwrap();
            if let EntryPayload::Membership(members) = entry.payload {
                meta.last_membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
            }
            meta.last_log_id = Some(entry.log_id);
            drop(meta);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        *self.0.lock().unwrap() = meta.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        let meta = self.0.lock().unwrap().clone();
        Ok(meta.last_log_id.is_some().then_some(SnapshotOf::<Types, ()> { meta, snapshot: () }))
    }
}

#[derive(Clone, Default)]
struct Router(Arc<OnceLock<BTreeMap<u64, Raft>>>);

struct Connection(Raft);

impl RaftNetworkFactory<Types> for Router {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, (): &()) -> Connection {
        Connection(self.0.wait()[&target].clone())
    }
}

fn to_unreachable<E: ToString>(error: E) -> Unreachable<Types> {
    Unreachable::from_string(error)
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        self.0.append_entries(request).await.map_err(|error| to_unreachable(error).into())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.0.vote(request).await.map_err(|error| to_unreachable(error).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.0.install_full_snapshot(vote, snapshot).await.map_err(|error| to_unreachable(error).into())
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
    let payload = Command(Bytes::from(PAYLOAD.to_vec()));
    let batch: usize = options.get("batch").unwrap_or(1);
    memory::measure(&options, move || {
        let (leader, payload) = (leader.clone(), payload.clone());
        async move {
            if batch == 1 {
                leader.client_write(payload).await?;
            } else {
                let mut results = leader.client_write_many(vec![payload; batch]).await?;
                while let Some(result) = results.try_next().await? {
                    result?;
                }
            }
            Ok(())
        }
    });
    Ok(())
}
