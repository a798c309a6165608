//! Pins the fields and variants of the exhaustive public types of the crate `raft`: the macros fail to compile if one
//! of them changes. The types must keep their released names here.

use bytes::Bytes;
use raft::core::{Peer, SnapshotMeta};
use raft::recovery::Recovery;
use raft::sessions::{SessionLimits, SessionResponse};
use raft::stream::ApplyMessage;
use raft::telemetry::{Figure, Kind};
use raft::{
    Applied, Config, ConfigError, Configuration, ConfigurationChange, ConfigurationState, EntryId,
    Incarnation, Leadership, LogIndex, ReloadableConfig, Server, ServerAddress, ServerId, Suffrage, Term,
};
use std::time::Duration;

tuples! {
    Incarnation(u64); Term(u64); LogIndex(u64);
}

structs! {
    Server { id: ServerId, address: ServerAddress, suffrage: Suffrage, incarnation: Incarnation }
    EntryId { term: Term, index: LogIndex }
    Config {
        heartbeat_interval: Duration, election_timeout: Duration, leader_lease_timeout: Option<Duration>,
        pre_vote: bool, append_entries_max: usize, append_bytes_max: usize, inflight_max: usize,
        inflight_bytes_max: usize, log_bytes_max: usize, lease_reads: bool, clock_drift_permille: u32,
        uncommitted_bytes_max: usize, command_bytes_max: usize, snapshot_threshold: u64,
        snapshot_interval: Duration, snapshot_threshold_bytes: usize, trailing_logs: u64,
        snapshots_retained: usize, proposal_queue: usize, restore_on_start: bool, shutdown_on_remove: bool,
        disk_stall_limit: Duration, apply_stall_limit: Option<Duration>,
    }
    ConfigError { name: &'static str, bound: &'static str }
    ReloadableConfig {
        heartbeat_interval: Duration, election_timeout: Duration, snapshot_threshold: u64,
        snapshot_interval: Duration, snapshot_threshold_bytes: usize, trailing_logs: u64,
    }
    ConfigurationState { configuration: Configuration, index: LogIndex, committed: bool }
    Applied { id: EntryId, response: Bytes }
    Recovery { last: EntryId, snapshot: SnapshotMeta, repeated: bool }
    SessionLimits { sessions_max: usize, answer_bytes_max: usize }
    SessionResponse { id: EntryId, response: Bytes }
    Figure { name: &'static str, kind: Kind, meaning: &'static str }
}

enums! {
    Suffrage { Voter, Nonvoter }
    ConfigurationChange {
        AddVoter { id: ServerId, address: ServerAddress },
        AddNonvoter { id: ServerId, address: ServerAddress }, DemoteVoter { id: ServerId },
        RemoveServer { id: ServerId },
    }
    Leadership { Leader { term: Term }, Follower { leader: Option<Peer> } }
    ApplyMessage { Command { id: EntryId, command: Bytes }, Snapshot { index: LogIndex, state: Bytes } }
    Kind { Counter, Gauge, Histogram }
}

mod core {
    use bytes::Bytes;
    use raft::core::{
        Effect, Entry, EntryKind, Event, Features, HardState, Input, Outcome, Peer, Persisted, Refusal,
        Regard, ReplyToken, Request, RequestId, Response, RestoreError, Role, Sequence, SnapshotMeta, Write,
        WriteId,
    };
    use raft::{
        Configuration, ConfigurationChange, EntryId, Incarnation, LogIndex, ServerAddress, ServerId, Term,
        Time,
    };
    use std::time::Duration;

    tuples! {
        RequestId(u64); ReplyToken(u64); Sequence(u64); WriteId(u64); Features(u64);
    }

    structs! {
        Peer { id: ServerId, address: ServerAddress }
        HardState { term: Term, voted_for: Option<ServerId>, incarnation: Incarnation }
        Write {
            id: WriteId, hard_state: Option<HardState>, reset_to: Option<EntryId>,
            truncate_from: Option<LogIndex>, entries: Vec<Entry>, compact_through: Option<EntryId>,
            commit: Option<LogIndex>,
        }
        Entry { id: EntryId, kind: EntryKind, data: Bytes, extensions: Bytes }
        SnapshotMeta { last: EntryId, configuration: Configuration, configuration_index: LogIndex, size: u64 }
        Regard { incarnation: Incarnation, held: LogIndex, epoch: u64 }
        Persisted {
            hard_state: HardState, snapshot: Option<SnapshotMeta>, base: EntryId, entries: Vec<Entry>,
            commit: LogIndex,
        }
        RestoreError { base: EntryId, snapshot: EntryId }
    }

    enums! {
        Input {
            Tick, Request { from: Peer, request: Request, reply: ReplyToken, regard: Option<Regard> },
            Response { from: ServerId, sequence: Sequence, response: Response },
            SendFailed { to: ServerId, sequence: Sequence }, Persisted { through: WriteId }, StorageFailed,
            Applied { index: LogIndex }, SnapshotTaken { meta: SnapshotMeta },
            Bootstrap { request: RequestId, configuration: Configuration },
            Propose { request: RequestId, commands: Vec<(Bytes, Bytes)> }, Barrier { request: RequestId },
            Read { request: RequestId }, VerifyLeader { request: RequestId }, LeaseRead { request: RequestId },
            Change { request: RequestId, change: ConfigurationChange, expected: Option<LogIndex> },
            ChangeMembership { request: RequestId, changes: Vec<ConfigurationChange>, expected: Option<LogIndex> },
            AddVoter { request: RequestId, id: ServerId, address: ServerAddress, expected: Option<LogIndex> },
            BeginRestore { request: RequestId, above: LogIndex },
            RestoreStored { request: RequestId, last: EntryId, size: Option<u64> }, Campaign, ForgetLeader,
            Transfer { request: RequestId, to: Option<ServerId> },
        }
        Outcome {
            Proposed { first: EntryId, count: u64 }, Read { index: LogIndex },
            LeaseRead { index: LogIndex, since: Time, until: Time }, Changed { index: LogIndex },
            RestoreBegun { meta: SnapshotMeta }, Restored { last: EntryId }, Bootstrapped, Transferred,
            Refused(Refusal),
        }
        Effect {
            Persist(Write), Send { to: Peer, sequence: Sequence, request: Request, regard: Regard },
            Respond { reply: ReplyToken, response: Response }, Ignore { reply: ReplyToken },
            Commit { through: LogIndex }, Restore { meta: SnapshotMeta },
            Resolve { request: RequestId, outcome: Outcome }, Abandon { from: LogIndex }, Notify(Event),
        }
        Role { Follower, Candidate, Leader }
        Event {
            Role { role: Role, term: Term }, Leader { leader: Option<Peer> }, Configuration { index: LogIndex },
            NotCounted { id: ServerId }, StartedOver { incarnation: Incarnation }, Ready { term: Term },
            ClockWentBack { by: Duration }, ApplyStalled { stalled: Duration, to: ServerId },
        }
        EntryKind { Command, Noop, Barrier, Configuration(Configuration) }
        Request {
            PreVote { term: Term, last: EntryId }, Vote { term: Term, last: EntryId, transfer: bool },
            Append { term: Term, prev: EntryId, entries: Vec<Entry>, commit: LogIndex },
            Heartbeat { term: Term, features: Features }, InstallSnapshot { term: Term, meta: SnapshotMeta },
            TimeoutNow { term: Option<Term> }, ReadIndex,
        }
        Response {
            PreVote { term: Term, granted: bool, incarnation: Incarnation },
            Vote { term: Term, granted: bool, incarnation: Incarnation },
            Append { term: Term, success: bool, last_log: LogIndex, features: Features, incarnation: Incarnation },
            InstallSnapshot { term: Term, success: bool, incarnation: Incarnation }, TimeoutNow,
            ReadIndex { term: Term, index: Option<LogIndex> },
        }
    }
}

mod storage {
    use raft::core::{Entry, HardState};
    use raft::storage::{Always, Kept, LostPages, Recovered, StdFileSystem, Torn};
    use raft::{EntryId, LogIndex};

    tuples! {
        StdFileSystem;
    }

    structs! {
        Kept { units: u64, torn: Torn, hole: bool }
        Always { kept: Kept, names: bool }
        Recovered { hard_state: HardState, base: EntryId, entries: Vec<Entry>, commit: LogIndex }
    }

    enums! {
        Torn { Cut, Zeros, Garbage }
        LostPages { Kept, Lost }
    }
}

mod testing {
    use raft::testing::{DiscardSnapshots, Operation};

    tuples! {
        DiscardSnapshots;
    }

    enums! {
        Operation { Recover, Write, CreateSnapshot, WriteSnapshot, FinishSnapshot, ReadSnapshot }
    }
}

mod transport {
    use bytes::Bytes;
    use raft::core::{Peer, Regard, Request, Response, Sequence, SnapshotMeta};
    use raft::transport::wire::{Limits, TimeFormat};
    use raft::transport::{Accepted, Incoming, Opening, Responder, SendError, TcpOptions, Wanted};
    use raft::{ServerAddress, ServerId};
    use std::io;
    use std::net::SocketAddr;
    use std::time::Duration;
    use tokio::sync::{mpsc, oneshot};

    structs! {
        Accepted { from: SocketAddr, opening: Opening }
        Wanted { checksum: u64, from: oneshot::Sender<u64> }
        TcpOptions {
            advertise: Option<ServerAddress>, connect_timeout: Duration, control_timeout: Duration,
            append_timeout: Duration, io_timeout: Duration, rate_min: u64, snapshot_timeout: Duration,
            idle_timeout: Duration, connections_max: usize, queue_max: usize, pipeline_max: usize,
            limits: Limits, time_format: TimeFormat,
        }
    }

    enums! {
        Incoming {
            Request { from: Peer, request: Request, regard: Option<Regard>, responder: Responder },
            Snapshot {
                from: Peer, request: Request, regard: Option<Regard>, meta: SnapshotMeta,
                state: mpsc::Receiver<io::Result<Bytes>>, wanted: Option<Wanted>, responder: Responder
            },
            Response { from: ServerId, sequence: Sequence, response: Response },
            SendFailed { to: ServerId, sequence: Sequence, reason: SendError },
        }
    }
}

mod wire {
    use bytes::Bytes;
    use raft::transport::wire::{
        AppendEntriesRequest, AppendEntriesResponse, Call, Configuration, Header, InstallSnapshotRequest,
        InstallSnapshotResponse, Limits, Log, ReadIndexRequest, ReadIndexResponse, RequestFrame,
        RequestPreVoteRequest, RequestPreVoteResponse, RequestVoteRequest, RequestVoteResponse, ResponseBody,
        ResponseFrame, Server, TimeFormat, TimeoutNowRequest, TimeoutNowResponse, Timestamp,
    };

    structs! {
        ResponseFrame { error: Bytes, body: Option<ResponseBody> }
        Header {
            protocol_version: i64, id: Option<Bytes>, addr: Option<Bytes>, to: Option<Bytes>, incarnation: u64,
            held: u64, epoch: u64,
        }
        Server { suffrage: i64, id: Bytes, address: Bytes, incarnation: u64 }
        Configuration { servers: Option<Vec<Server>>, outgoing: Option<Vec<Server>>, epoch: u64 }
        Limits { frame_bytes_max: usize, items_max: usize }
        Timestamp { seconds: i64, nanoseconds: i32, offset_minutes: i16, offset_seconds: Option<i8> }
        Log {
            index: u64, term: u64, kind: u8, data: Option<Bytes>, extensions: Option<Bytes>,
            appended_at: Timestamp,
        }
        AppendEntriesRequest {
            header: Header, term: u64, leader: Option<Bytes>, prev_log_entry: u64, prev_log_term: u64,
            entries: Option<Vec<Log>>, leader_commit_index: u64, features: u64,
        }
        RequestVoteRequest {
            header: Header, term: u64, candidate: Option<Bytes>, last_log_index: u64, last_log_term: u64,
            leadership_transfer: bool,
        }
        RequestPreVoteRequest { header: Header, term: u64, last_log_index: u64, last_log_term: u64 }
        InstallSnapshotRequest {
            header: Header, snapshot_version: i64, term: u64, leader: Option<Bytes>, last_log_index: u64,
            last_log_term: u64, peers: Option<Bytes>, configuration: Option<Bytes>, configuration_index: u64,
            size: i64, checksum: Option<u64>,
        }
        TimeoutNowRequest { header: Header, term: Option<u64> }
        AppendEntriesResponse {
            header: Header, term: u64, last_log: u64, success: bool, no_retry_backoff: bool, features: u64,
        }
        RequestVoteResponse { header: Header, term: u64, peers: Option<Bytes>, granted: bool }
        RequestPreVoteResponse { header: Header, term: u64, granted: bool }
        InstallSnapshotResponse { header: Header, term: u64, success: bool, offset: Option<u64> }
        TimeoutNowResponse { header: Header }
        ReadIndexRequest { header: Header }
        ReadIndexResponse { header: Header, term: u64, index: u64, success: bool }
    }

    enums! {
        RequestFrame {
            AppendEntries(AppendEntriesRequest), RequestVote(RequestVoteRequest),
            InstallSnapshot(InstallSnapshotRequest), TimeoutNow(TimeoutNowRequest),
            RequestPreVote(RequestPreVoteRequest), ReadIndex(ReadIndexRequest),
        }
        ResponseBody {
            AppendEntries(AppendEntriesResponse), RequestVote(RequestVoteResponse),
            InstallSnapshot(InstallSnapshotResponse), TimeoutNow(TimeoutNowResponse),
            RequestPreVote(RequestPreVoteResponse), ReadIndex(ReadIndexResponse),
        }
        TimeFormat { Legacy, Timestamp }
        Call { AppendEntries, RequestVote, InstallSnapshot, TimeoutNow, RequestPreVote, ReadIndex }
    }
}
