//! The single server `a`, whose peers, disk and clock a test plays. Unlike `Cluster`, it can get any message at any time.

use raft_types::{ClusterId, History};

use super::*;

pub(super) const CLUSTER: ClusterId = ClusterId::bootstrapped(7 << 32);
pub(super) const OTHER_CLUSTER: ClusterId = ClusterId::bootstrapped(8 << 32);

pub(super) const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(super) fn peer(id: &str) -> Peer {
    Peer::new(id, format!("{id}:1"))
}

/// The members are in the order of their ids.
pub(in crate::core) fn members(voters: &[&str], nonvoters: &[&str]) -> Configuration {
    let voters = voters.iter().map(|id| Server::voter(*id, peer(id).address));
    let nonvoters = nonvoters.iter().map(|id| Server::nonvoter(*id, peer(id).address));
    let mut servers: Vec<Server> = voters.chain(nonvoters).collect();
    servers.sort_by_key(|server| server.id.clone());
    Configuration::new(servers).with_raw_cluster_id(CLUSTER.0)
}

pub(super) fn three_voters() -> Configuration {
    members(&["a", "b", "c"], &[])
}

/// A command that counts as 100 bytes.
pub(super) fn entry(term: u64, index: u64) -> Entry {
    Entry::new(EntryId::new(term, index), EntryKind::Command, Bytes::from_static(&[0; 52]))
}

pub(super) fn configuration_entry(index: u64, configuration: Configuration) -> Entry {
    Entry::new(EntryId::new(1, index), EntryKind::Configuration(configuration), Bytes::new())
}

/// A log with the configuration at index 1, followed by a command for each of `terms`.
pub(super) fn disk(configuration: Configuration, terms: &[u64], commit: u64) -> Persisted {
    let mut entries = vec![configuration_entry(1, configuration)];
    entries.extend(terms.iter().zip(2..).map(|(term, index)| entry(*term, index)));
    let hard_state = HardState { term: entries[terms.len()].id.term, ..HardState::default() };
    Persisted { hard_state, entries, commit: LogIndex(commit), ..Persisted::default() }
}

/// A snapshot of a log whose entries from index 2 through `last` have this term and mark.
pub(super) fn marked_snapshot(term: u64, mark: u32, last: u64) -> SnapshotMeta {
    let mut history = History::new(None, EntryId::new(1, 1));
    (2..=last).for_each(|index| history.append(EntryId::new(term, index), mark));
    SnapshotMeta::new(history, &three_voters(), LogIndex(1))
}

pub(in crate::core) struct Scripted {
    pub(in crate::core) core: RaftCore,
    pub(super) now: Time,
    pub(super) is_disk_stalled: bool,
    /// What the peers put into their requests.
    pub(super) expected_peer: Option<ExpectedPeer>,
    /// What the peers put into their responses.
    pub(super) features: Features,
    /// The peer that responds with a new incarnation.
    pub(super) replaced: Option<&'static str>,
    /// The peers that respond only to heartbeats.
    pub(super) small_mtu: &'static [&'static str],
    pub(super) unanswered: Vec<(ServerId, Sequence, Request)>,
    pub(super) outcomes: Vec<Outcome>,
    pub(super) events: Vec<Event>,
    pub(super) writes: Vec<Write>,
    pub(super) commits: Vec<u64>,
    response: Option<Response>,
}

impl Scripted {
    pub(super) fn start(persisted: Persisted) -> Self {
        Self::start_with(Prefix::default(), persisted)
    }

    pub(super) fn start_with(prefix: Prefix, persisted: Persisted) -> Self {
        // A leader stays, however far a test moves the clock.
        let config = Config { leader_lease_timeout: Some(Duration::MAX), ..Config::default() };
        let core =
            RaftCore::restore_with(peer("a"), &config, 1, Time::ZERO, (prefix, persisted), &mut Vec::new());
        Self {
            core: core.expect("a log without gaps"),
            now: Time::ZERO,
            is_disk_stalled: false,
            expected_peer: Some(ExpectedPeer::in_cluster(CLUSTER.0)),
            features: Features::OURS,
            replaced: None,
            small_mtu: &[],
            unanswered: Vec::new(),
            outcomes: Vec::new(),
            events: Vec::new(),
            writes: Vec::new(),
            commits: Vec::new(),
            response: None,
        }
    }

    /// One of the voters `a`, `b` and `c`. See [`disk`] for its log.
    pub(in crate::core) fn follower(terms: &[u64], commit: u64) -> Self {
        Self::start(disk(three_voters(), terms, commit))
    }

    /// A follower with a snapshot, and committed commands from there through `last`.
    pub(super) fn with_snapshot(meta: SnapshotMeta, last: u64) -> Self {
        let base = meta.last;
        let entries = (base.index.0 + 1..=last).map(|index| entry(base.term.0, index)).collect();
        let hard_state = HardState { term: base.term, ..HardState::default() };
        Self::start(Persisted { hard_state, snapshot: Some(meta), base, entries, commit: LogIndex(last) })
    }

    /// The leader of the voters `a`, `b` and `c`.
    pub(in crate::core) fn leader() -> Self {
        Self::leader_of(three_voters())
    }

    /// The leader of term 2. All members have its first entry, at index 2.
    pub(in crate::core) fn leader_of(configuration: Configuration) -> Self {
        let ids: Vec<ServerId> = configuration.servers().iter().map(|server| server.id.clone()).collect();
        let mut server = Self::start(disk(configuration, &[], 0));
        server.elect();
        server.acknowledge(&Vec::from_iter(ids.iter().map(ServerId::as_str)));
        server
    }

    pub(super) fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.core.step(self.now, input, &mut effects);
        self.perform(effects);
    }

    pub(super) fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Persist(write) => {
                    let through = write.id;
                    self.writes.push(write);
                    if !self.is_disk_stalled {
                        self.step(Input::Persisted { through });
                    }
                }
                Effect::Send { to, sequence, request, .. } => {
                    self.unanswered.push((to.id, sequence, request));
                }
                Effect::Respond { response, .. } => self.response = Some(response),
                Effect::Resolve { outcome, .. } => self.outcomes.push(outcome),
                Effect::Notify(event) => self.events.push(event),
                Effect::Commit { through } => self.commits.push(through.0),
                Effect::Ignore { .. } | Effect::Restore { .. } | Effect::Abandon { .. } => {}
            }
        }
    }

    pub(super) fn tick_at(&mut self, millis: u64) -> &RaftCore {
        self.now = Time::from_millis(millis);
        self.step(Input::Tick);
        &self.core
    }

    /// Runs each heartbeat interval up to that time. The `peers` respond at once.
    pub(super) fn run_until(&mut self, end: u64, peers: &[&str]) -> &RaftCore {
        while self.now < Time::from_millis(end) {
            self.now = self.now + millis(50);
            self.step(Input::Tick);
            self.acknowledge(peers);
        }
        &self.core
    }

    /// Makes a client's request, and returns its outcome if that is immediate.
    pub(super) fn ask(&mut self, input: impl FnOnce(RequestId) -> Input) -> Option<Outcome> {
        self.outcomes.clear();
        self.step(input(RequestId(1)));
        self.outcomes.pop()
    }

    pub(super) fn propose(&mut self, count: usize) {
        self.ask(|request| Input::Propose {
            request,
            commands: vec![(entry(0, 0).data, Bytes::new()); count],
        });
    }

    pub(super) fn change(&mut self, change: ConfigurationChange) -> Option<Outcome> {
        self.ask(|request| Input::Change { request, change, expected: None })
    }

    pub(super) fn transfer_to(&mut self, id: &str) {
        assert_eq!(self.ask(|request| Input::Transfer { request, to: Some(id.into()) }), None);
    }

    pub(super) fn begin_restore(&mut self, above: u64) -> Option<Outcome> {
        self.ask(|request| Input::BeginRestore { request, above: LogIndex(above) })
    }

    pub(super) fn take_snapshot(&mut self, index: u64, size: u64) {
        self.step(Input::SnapshotTaken {
            meta: SnapshotMeta { size, ..self.core.snapshot_meta(LogIndex(index)) },
        });
    }

    /// Returns `None` if the request is ignored, or its response waits for the disk.
    pub(super) fn receive(&mut self, from: &str, request: Request) -> Option<Response> {
        self.response = None;
        self.step(Input::request(peer(from), request, ReplyToken(1), self.expected_peer));
        self.response
    }

    pub(super) fn heartbeat(&mut self, from: &str, term: u64) -> Option<Response> {
        self.receive(from, Request::Heartbeat { term: Term(term), features: Features::OURS })
    }

    /// Receives entries from `b`, and returns `success` and `last_log` of the response.
    pub(super) fn append(&mut self, term: u64, prev: (u64, u64), entries: &[Entry]) -> Option<(bool, u64)> {
        let (prev, entries, commit) =
            (EntryId::new(prev.0, prev.1), entries.to_vec(), self.core.commit_index());
        match self.receive("b", Request::Append { term: Term(term), prev, entries, commit })? {
            Response::Append { success, last_log, .. } => Some((success, last_log.0)),
            other => panic!("{other:?}"),
        }
    }

    /// Whether the response to the last append or heartbeat had this flag.
    pub(super) fn has_reported(&self, flag: Features) -> bool {
        matches!(self.response, Some(Response::Append { features, .. }) if features.contains(flag))
    }

    pub(super) fn grants_vote(&mut self, from: &str, term: u64, last: (u64, u64)) -> bool {
        let request = Request::Vote { term: Term(term), last: EntryId::new(last.0, last.1), transfer: false };
        matches!(self.receive(from, request).expect("a response"), Response::Vote { granted: true, .. })
    }

    pub(super) fn grants_pre_vote(&mut self, from: &str, term: u64, last: (u64, u64)) -> bool {
        let request = Request::PreVote { term: Term(term), last: EntryId::new(last.0, last.1) };
        matches!(self.receive(from, request).expect("a response"), Response::PreVote { granted: true, .. })
    }

    pub(super) fn take_latest_request(&mut self, to: &str) -> Sequence {
        let position = self.unanswered.iter().rposition(|(id, ..)| id.as_str() == to).expect("a request");
        self.unanswered.remove(position).1
    }

    /// Responds to the latest request to that peer.
    pub(super) fn respond(&mut self, from: &str, response: Response) {
        let sequence = self.take_latest_request(from);
        self.step(Input::Response { from: from.into(), sequence, response });
    }

    pub(super) fn append_response(&self, from: &str, success: bool, last_log: u64) -> Response {
        let (term, incarnation) = (self.core.term(), Incarnation((Some(from) == self.replaced).into()));
        Response::Append { term, success, last_log: LogIndex(last_log), features: self.features, incarnation }
    }

    pub(super) fn win_pre_vote(&mut self, from: &str) {
        self.respond(
            from,
            Response::PreVote {
                term: self.core.term(),
                granted: true,
                incarnation: Incarnation::BOOTSTRAP,
                is_empty: false,
            },
        );
    }

    pub(super) fn elect(&mut self) {
        self.step(Input::Campaign);
        self.win_pre_vote("b");
        self.respond(
            "b",
            Response::Vote { term: self.core.term(), granted: true, incarnation: Incarnation::BOOTSTRAP },
        );
        assert_eq!(self.core.role(), Role::Leader);
    }

    /// Lets the `peers` accept appends and heartbeats until none is left.
    pub(super) fn acknowledge(&mut self, peers: &[&str]) {
        while let Some(position) = self.unanswered.iter().position(|(id, _, request)| {
            let arrives = matches!(request, Request::Append { .. }) && !self.small_mtu.contains(&id.as_str());
            peers.contains(&id.as_str()) && (arrives || matches!(request, Request::Heartbeat { .. }))
        }) {
            let (from, sequence, _) = self.unanswered.remove(position);
            let response = self.append_response(from.as_str(), true, 0);
            self.step(Input::Response { from, sequence, response });
        }
    }

    pub(super) fn view(&self, id: &str) -> FollowerView {
        self.core.follower(&id.into()).expect("a follower")
    }

    pub(super) fn is_voter(&self, id: &str) -> bool {
        self.core.configuration().is_voter(&id.into())
    }

    /// Checks that a call into the core changes no status and has no effect.
    pub(in crate::core) fn assert_ignores(&mut self, call: impl FnOnce(&mut RaftCore)) {
        let before = self.core.status();
        call(&mut self.core);
        assert_eq!((self.core.status(), self.core.out.len()), (before, 0));
    }
}
