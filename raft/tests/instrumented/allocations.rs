//! Allocation counts of the hot paths: the number of allocations per batch does not depend on the size of the batch.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use raft::core::{Effect, Input, Peer, Persisted, RaftCore, ReplyToken, RequestId, Sequence};
use raft::transport::retell_request;
use raft::transport::wire::{AppendEntriesRequest, Header, Limits, Log, RequestFrame, TimeFormat};
use raft::{Config, Configuration, Server, Time};

/// Three cores whose disks and network have no latency.
struct CoreCluster {
    cores: Vec<RaftCore>,
    now: Time,
    inputs: VecDeque<(usize, Input)>,
    effects: Vec<Effect>,
    /// The sender and sequence number of each request, indexed by reply token.
    requests: Vec<(usize, Sequence)>,
}

impl CoreCluster {
    fn new() -> Self {
        let (now, mut effects) = (Time::ZERO, Vec::new());
        let core = |id: usize| {
            let peer = Peer::new(id.to_string().as_str(), id.to_string().as_str());
            RaftCore::restore(peer, &Config::default(), id as u64, now, Persisted::default(), &mut effects)
        };
        let cores: Vec<RaftCore> = (0..3).map(core).collect::<Result<_, _>>().unwrap();
        let members = (0..3).map(|id: usize| Server::voter(id.to_string(), id.to_string()));
        let configuration = Configuration::new(members.collect());
        let bootstrap = Input::Bootstrap { request: RequestId(0), configuration };
        let inputs = VecDeque::from([(0, bootstrap)]);
        let mut cluster = Self { cores, now, inputs, effects, requests: Vec::new() };
        while !cluster.cores[0].is_ready() {
            cluster.run_until_idle();
            cluster.now = cluster.cores.iter().map(RaftCore::next_wake).min().unwrap().max(cluster.now);
            cluster.inputs.extend((0..3).map(|position| (position, Input::Tick)));
        }
        cluster.run_until_idle();
        cluster
    }

    fn run_until_idle(&mut self) {
        while let Some((position, input)) = self.inputs.pop_front() {
            self.cores[position].step(self.now, input, &mut self.effects);
            for effect in self.effects.drain(..) {
                match effect {
                    Effect::Persist(write) => {
                        self.inputs.push_back((position, Input::Persisted { through: write.id }));
                    }
                    Effect::Send { to, sequence, request, regard: expected_peer } => {
                        let (from, reply) =
                            (self.cores[position].me().clone(), ReplyToken(self.requests.len() as u64));
                        let to = to.id.as_str().parse().unwrap();
                        self.requests.push((position, sequence));
                        let request = Input::Request { from, request, reply, regard: Some(expected_peer) };
                        self.inputs.push_back((to, request));
                    }
                    Effect::Respond { reply, response } => {
                        let (sender, sequence) = self.requests[usize::try_from(reply.0).unwrap()];
                        let from = self.cores[position].me().id.clone();
                        self.inputs.push_back((sender, Input::Response { from, sequence, response }));
                    }
                    Effect::Commit { through } => {
                        self.inputs.push_back((position, Input::Applied { index: through }));
                    }
                    _ => {}
                }
            }
        }
    }

    /// Counts the allocations needed to commit a batch of `count` commands.
    fn allocations(&mut self, count: usize) -> u64 {
        let commands = vec![(Bytes::from_static(b"command"), Bytes::new()); count];
        let before = self.cores[0].commit_index();
        self.inputs.push_back((0, Input::Propose { request: RequestId(1), commands }));
        let allocations = allocation_counter::measure(|| self.run_until_idle()).count_total;
        assert_eq!(self.cores[0].commit_index().0, before.0 + count as u64);
        allocations
    }
}

#[test]
fn core_allocations_are_independent_of_batch_size() {
    let mut cluster = CoreCluster::new();
    // Warm up, so that the queues reach their final capacity.
    for _ in 0..20 {
        cluster.allocations(500);
    }
    let single = (0..20).map(|_| cluster.allocations(1)).min().unwrap();
    let batch = (0..20).map(|_| cluster.allocations(500)).min().unwrap();
    assert!(single <= 60, "{single} allocations for one command");
    // The three logs may allocate new blocks.
    assert!(batch <= single + 6, "{batch} allocations for 500 commands, {single} for one");
}

#[test]
fn codec_allocates_only_per_decoded_command() {
    let frame = |count: u64| {
        let entry =
            |index| Log { index, term: 1, data: Some(Bytes::from_static(b"command")), ..Log::default() };
        let (id, addr) = (Some(Bytes::from_static(b"a")), Some(Bytes::from_static(b"a:1")));
        let request = AppendEntriesRequest {
            header: Header { protocol_version: 3, id, addr, ..Header::default() },
            term: 1,
            leader: Some(Bytes::from_static(b"a:1")),
            entries: Some((1..=count).map(entry).collect()),
            ..AppendEntriesRequest::default()
        };
        RequestFrame::AppendEntries(request)
    };
    let mut out = BytesMut::with_capacity(1 << 20);
    let encode_allocations =
        allocation_counter::measure(|| frame(0).encode(TimeFormat::Legacy, &mut out)).count_total;
    assert_eq!(encode_allocations, 0);
    let batch = frame(500);
    let encode_allocations =
        allocation_counter::measure(|| batch.encode(TimeFormat::Legacy, &mut out)).count_total;
    assert_eq!(encode_allocations, 0);

    let decode_allocations = |count: u64| {
        let mut bytes = BytesMut::new();
        frame(count).encode(TimeFormat::Legacy, &mut bytes);
        let bytes = bytes.freeze();
        let read = || {
            let frame = RequestFrame::decode(&bytes, &Limits::default()).unwrap();
            // Converts the request for the core, and encodes it again.
            retell_request(frame, &Limits::default()).unwrap()
        };
        allocation_counter::measure(|| drop(read())).count_total
    };
    let (one, batch) = (decode_allocations(1), decode_allocations(501));
    assert!(one <= 20, "{one} allocations for a message with one command");
    assert!(batch <= one + 500 + 20, "{batch} allocations for 501 commands, {one} for one");
}
