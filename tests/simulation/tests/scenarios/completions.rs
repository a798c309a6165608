//! Disk write completions that arrive merged, late or repeated. The newest one determines what is durable. The core
//! must neither miss a completion nor depend on a repeated one.

use bytes::Bytes;
use raft::core::{
    Effect, Entry, EntryKind, Input, Peer, Persisted, RaftCore, ReplyToken, Request, RequestId, Response,
    Role, Write, WriteId,
};
use raft::{Config, Configuration, EntryId, LogIndex, Server, Term, Time};
use simulation::disk::LogImage;
use simulation::mutant::Mutant;

/// One core and its requested writes, which complete when the test reports them.
struct Harness {
    core: RaftCore,
    now: Time,
    writes: Vec<Write>,
    /// The disk contents: all writes up to the newest reported one.
    durable: LogImage,
    /// How many of the writes have been reported as durable.
    reported: usize,
    /// The number of successful append responses.
    acknowledged: usize,
}

impl Harness {
    fn new(id: &str) -> Self {
        let mut effects = Vec::new();
        let me = Peer::new(id, format!("{id}:1"));
        Mutant::enable_in_core(Mutant::from_env());
        let config = Config::default();
        let core = RaftCore::restore(me, &config, 1, Time::ZERO, Persisted::default(), &mut effects)
            .expect("an empty disk");
        assert!(effects.is_empty());
        let durable = LogImage::default();
        Self { core, now: Time::ZERO, writes: Vec::new(), durable, reported: 0, acknowledged: 0 }
    }

    fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.core.step(self.now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Persist(write) => self.writes.push(write),
                Effect::Respond { response: Response::Append { success: true, last_log, .. }, .. } => {
                    assert_eq!(
                        self.durable.term_at(last_log),
                        self.core.term_at(last_log),
                        "{last_log} is acknowledged, but the disk ends at {}",
                        self.durable.last()
                    );
                    self.acknowledged += 1;
                }
                Effect::Commit { through } => {
                    assert!(
                        through <= self.durable.last().index,
                        "{through} is committed before it is durable"
                    );
                }
                _ => {}
            }
        }
    }

    /// Reports all writes up to this one as durable, possibly again. Does nothing if the write was not requested yet.
    fn report(&mut self, number: usize) {
        let Some(write) = self.writes.get(number) else { return };
        let through: WriteId = write.id;
        for write in &self.writes[self.reported.min(number + 1)..=number] {
            self.durable.apply(write).expect("the write applies to the log");
        }
        self.reported = self.reported.max(number + 1);
        self.step(Input::Persisted { through });
    }

    /// Reports the remaining writes until the core requests no more.
    fn report_remaining(&mut self) {
        while self.reported < self.writes.len() {
            self.report(self.writes.len() - 1);
        }
    }
}

/// All sequences of `length` numbers below `numbers`.
fn sequences(numbers: usize, length: u32) -> impl Iterator<Item = Vec<usize>> {
    (0..numbers.pow(length))
        .map(move |code| (0..length).map(|position| code / numbers.pow(position) % numbers).collect())
}

/// A new single-voter cluster writes its bootstrap entry, its vote and the first entry of its term.
#[test]
fn r10_single_voter_leads_under_any_completion_order() {
    for order in sequences(3, 5) {
        let mut harness = Harness::new("a");
        let configuration = Configuration::new(vec![Server::voter("a", "a:1")]);
        harness.step(Input::Bootstrap { request: RequestId(1), configuration });
        harness.now = harness.core.next_wake().max(harness.now);
        harness.step(Input::Tick);
        for number in &order {
            harness.report(*number);
            // A completion may be repeated immediately.
            harness.report(*number);
        }
        harness.report_remaining();
        assert_eq!(harness.core.role(), Role::Leader, "{order:?}");
        assert!(harness.core.is_ready(), "{order:?}: the leader's first entry must be committed");
        assert_eq!(harness.core.commit_index(), harness.durable.last().index, "{order:?}");
    }
}

fn append(term: u64, prev: EntryId, indexes: std::ops::RangeInclusive<u64>, reply: u64) -> Input {
    let entry =
        |index| Entry::new(EntryId::new(term, index), EntryKind::Command, Bytes::from_static(b"command"));
    let (term, entries) = (Term(term), indexes.map(entry).collect());
    let request = Request::Append { term, prev, entries, commit: LogIndex(0) };
    let from = Peer::new(format!("l{}", term.0), "l:1");
    Input::Request { from, request, reply: ReplyToken(reply), regard: None }
}

/// A follower has writes in flight when the next leader truncates below them, twice. The completion of an older write
/// must not mark truncated entries as durable.
#[test]
fn r04_r10_d08_follower_acknowledges_only_durable_entries() {
    let mut total_acknowledged = 0;
    for order in sequences(5, 5) {
        let mut harness = Harness::new("f");
        let requests = [
            append(1, EntryId::default(), 1..=4, 1),
            append(1, EntryId::new(1, 4), 5..=8, 2),
            append(2, EntryId::new(1, 3), 4..=4, 3),
            append(2, EntryId::new(2, 4), 5..=6, 4),
            append(3, EntryId::new(2, 4), 5..=5, 5),
        ];
        let mut order = order.into_iter();
        for request in requests {
            harness.step(request);
            if let Some(number) = order.next() {
                harness.report(number);
            }
        }
        harness.report_remaining();
        let expected =
            [(1, 1), (1, 2), (1, 3), (2, 4), (3, 5)].map(|(term, index)| EntryId::new(term, index));
        let stored: Vec<EntryId> = harness.durable.entries.iter().map(|entry| entry.id).collect();
        assert_eq!(stored, expected);
        assert!(harness.acknowledged >= 1, "the last request must be acknowledged");
        total_acknowledged += harness.acknowledged;
    }
    // There are 5^5 = 3125 orders.
    assert!(
        total_acknowledged > 3125,
        "expected more than one acknowledgement in some orders: {total_acknowledged}"
    );
}
