//! Records the events of one simulation run and checks its invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raft::{Raft, ServerId, Term};
use tokio::time::Instant;

use super::Options;
use crate::support::TIMEOUT;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A client operation with its logical invocation and return times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) invoked: u64,
    /// `None` if the outcome is unknown to the client.
    pub(crate) returned: Option<u64>,
    pub(crate) kind: OperationKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationKind {
    /// A write at this position in the command order.
    Write(usize),
    /// A read that observed this many commands.
    Read(usize),
}

/// Checks linearizability. The state is the list of all commands, so their order is known: a history is linearizable
/// if and only if no operation is ordered before one that had returned when it was invoked. Returns the first that is.
pub(crate) fn linearizable(history: &[Operation]) -> Result<(), Operation> {
    let mut events: Vec<(u64, bool, &Operation)> = Vec::new();
    for operation in history {
        events.push((operation.invoked, true, operation));
        events.extend(operation.returned.map(|returned| (returned, false, operation)));
    }
    events.sort_by_key(|(timestamp, ..)| *timestamp);
    // The most commands that any completed operation has observed.
    let mut observed = 0;
    for (_, is_invocation, operation) in events {
        match operation.kind {
            OperationKind::Write(position) if is_invocation && position < observed => return Err(*operation),
            OperationKind::Read(count) if is_invocation && count < observed => return Err(*operation),
            OperationKind::Write(position) if !is_invocation => observed = observed.max(position + 1),
            OperationKind::Read(count) if !is_invocation => observed = observed.max(count),
            OperationKind::Write(_) | OperationKind::Read(_) => {}
        }
    }
    Ok(())
}

/// The outcome of a command, as known to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandStatus {
    /// Acknowledged at this position.
    Acknowledged {
        position: usize,
        returned: u64,
    },
    /// Certainly not applied.
    Rejected,
    Unknown,
}

/// The history and invariant violations of one run.
pub(crate) struct Checker {
    start: Instant,
    /// Commands in the order in which the first server applied each.
    order: Mutex<Vec<u64>>,
    leaders: Mutex<BTreeMap<Term, ServerId>>,
    violations: Mutex<Vec<String>>,
    /// The invocation time and the status of each command, by its value.
    commands: Mutex<BTreeMap<u64, (u64, CommandStatus)>>,
    reads: Mutex<Vec<Operation>>,
    /// The time of each leader's last heartbeat to any peer.
    heartbeats: Mutex<BTreeMap<(ServerId, Term), Instant>>,
    timestamp: AtomicU64,
    last_value: AtomicU64,
    /// A hash of all events so far, which shows whether two runs were identical.
    hash: Option<AtomicU64>,
    /// The time after which a step counts as hung.
    pub(crate) timeout: Duration,
    /// The number of disk writes and applies that fault injection made to hang forever.
    pub(crate) hung: AtomicU64,
    /// Tells the clients to stop.
    pub(crate) stop: AtomicBool,
}

impl Checker {
    pub(crate) fn new(options: Options) -> Arc<Self> {
        Arc::new(Self {
            start: Instant::now(),
            order: Mutex::default(),
            leaders: Mutex::default(),
            violations: Mutex::default(),
            commands: Mutex::default(),
            reads: Mutex::default(),
            heartbeats: Mutex::default(),
            timestamp: AtomicU64::new(0),
            last_value: AtomicU64::new(0),
            hash: options.hashes_events.then(AtomicU64::default),
            timeout: if options.threads { TIMEOUT } else { Duration::from_secs(30) },
            hung: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        })
    }

    pub(crate) fn violation(&self, message: String) {
        self.record_event(format_args!("{message}"));
        lock(&self.violations).push(message);
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Folds an event and its time into the hash of the run.
    pub(crate) fn record_event(&self, event: Arguments<'_>) {
        let Some(hash) = &self.hash else { return };
        let mut hasher = DefaultHasher::new();
        (hash.load(Ordering::Relaxed), self.elapsed(), event.to_string()).hash(&mut hasher);
        hash.store(hasher.finish(), Ordering::Relaxed);
    }

    /// Returns the next logical timestamp in the order of all client events.
    pub(crate) fn timestamp(&self) -> u64 {
        self.timestamp.fetch_add(1, Ordering::SeqCst)
    }

    /// Allocates a unique command and records its invocation.
    pub(crate) fn new_command(&self) -> u64 {
        let value = self.last_value.fetch_add(1, Ordering::Relaxed) + 1;
        lock(&self.commands).insert(value, (self.timestamp(), CommandStatus::Unknown));
        value
    }

    /// Records the outcome that a client received.
    pub(crate) fn record_status(&self, value: u64, status: CommandStatus) {
        self.record_event(format_args!("{value} {status:?}"));
        if let Some((_, recorded)) = lock(&self.commands).get_mut(&value) {
            *recorded = status;
        }
    }

    pub(crate) fn record_read(&self, invoked: u64, mode: &str, count: usize) {
        self.record_event(format_args!("{mode} {count}"));
        let read = Operation { invoked, returned: Some(self.timestamp()), kind: OperationKind::Read(count) };
        lock(&self.reads).push(read);
    }

    /// Checks that all servers apply the same commands in the same order.
    pub(crate) fn applied(&self, id: &str, position: usize, value: u64) {
        let mut order = lock(&self.order);
        match order.get(position) {
            None if position == order.len() => order.push(value),
            Some(first) if *first == value => {}
            other => self.violation(format!(
                "{id} applied {value} at {position}, but other servers applied {other:?}"
            )),
        }
        self.record_event(format_args!("{id} {position} {value}"));
    }

    pub(crate) fn order(&self) -> Vec<u64> {
        lock(&self.order).clone()
    }

    /// Checks that a leader's heartbeats do not wait for disk, state machine or snapshots.
    pub(crate) fn heartbeat(&self, id: &ServerId, term: Term, limit: Duration) {
        let now = Instant::now();
        let last = lock(&self.heartbeats).insert((id.clone(), term), now);
        if let Some(gap) = last.map(|last| now - last).filter(|gap| *gap > limit) {
            self.violation(format!("{id} sent no heartbeat for {gap:?} in term {term}"));
        }
    }

    /// Checks that each term has at most one leader, and that a server's leadership terms never decrease.
    pub(crate) async fn watch_leadership(self: Arc<Self>, raft: Raft) {
        let (mut watch, id) = (raft.leadership(), raft.id().clone());
        drop(raft);
        let mut newest = Term(0);
        while let Some(leadership) = watch.next().await {
            self.record_event(format_args!("{id} {leadership:?}"));
            let raft::Leadership::Leader { term } = leadership else { continue };
            if term < newest {
                self.violation(format!("{id} leads in {term} after {newest}"));
            }
            newest = term;
            let leader = lock(&self.leaders).entry(term).or_insert_with(|| id.clone()).clone();
            if leader != id {
                self.violation(format!("{leader} and {id} lead in term {term}"));
            }
        }
    }

    /// Checks the client history: no acknowledged command is lost, no rejected one is applied, and none is applied
    /// twice, however often it was sent.
    pub(crate) fn finish(&self) -> Outcome {
        let order = self.order();
        let positions: BTreeMap<u64, usize> =
            order.iter().enumerate().map(|(position, value)| (*value, position)).collect();
        if order.iter().collect::<BTreeSet<_>>().len() != order.len() {
            self.violation("a command was applied twice".to_owned());
        }
        let mut history = lock(&self.reads).clone();
        let reads = history.len();
        let mut acknowledged = 0;
        for (value, (invoked, status)) in lock(&self.commands).iter() {
            let position = positions.get(value).copied();
            let mut returned = None;
            match status {
                CommandStatus::Acknowledged { position: expected, returned: timestamp } => {
                    acknowledged += 1;
                    returned = Some(*timestamp);
                    if position != Some(*expected) {
                        self.violation(format!(
                            "{value} was acknowledged at {expected} but is at {position:?}"
                        ));
                    }
                }
                CommandStatus::Rejected if position.is_some() => {
                    self.violation(format!("{value} was rejected but applied"));
                }
                CommandStatus::Rejected | CommandStatus::Unknown => {}
            }
            if let Some(position) = position {
                history.push(Operation { invoked: *invoked, returned, kind: OperationKind::Write(position) });
            }
        }
        let misordered = linearizable(&history).err();
        if let Some(operation) = misordered {
            self.violation(format!("{operation:?} is ordered before an operation that had returned"));
        }
        let hash = self.hash.as_ref().map(|hash| hash.load(Ordering::Relaxed));
        let time = self.elapsed();
        let hung = self.hung.load(Ordering::Relaxed);
        Outcome {
            violations: lock(&self.violations).clone(),
            misordered,
            acknowledged,
            reads,
            hash,
            time,
            hung,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) violations: Vec<String>,
    /// The first operation that is not linearizable.
    pub(crate) misordered: Option<Operation>,
    pub(crate) acknowledged: usize,
    pub(crate) reads: usize,
    pub(crate) hash: Option<u64>,
    pub(crate) time: Duration,
    /// The number of disk writes and applies that fault injection made to hang forever.
    pub(crate) hung: u64,
}

#[test]
fn linearizability_checker_classifies_known_histories() {
    let operation = |invoked, returned, kind| Operation { invoked, returned, kind };
    let (write, read) = (OperationKind::Write, OperationKind::Read);
    let valid = [
        operation(0, Some(1), write(0)),
        operation(2, Some(5), read(1)),
        operation(3, Some(4), write(1)),
        operation(6, None, write(2)),
        operation(7, Some(8), read(2)),
        operation(9, Some(10), read(3)),
    ];
    assert_eq!(linearizable(&valid), Ok(()));
    let stale = [valid[0], operation(2, Some(3), read(0))];
    let backwards = [valid[0], operation(1, Some(2), read(1)), operation(3, Some(4), read(0))];
    let reordered = [operation(0, Some(1), write(1)), operation(2, Some(3), write(0))];
    let read_before_write = [operation(0, Some(1), read(1)), operation(2, Some(3), write(0))];
    let late_unknown = [operation(0, Some(1), read(1)), operation(2, None, write(0))];
    for invalid in [&stale[..], &backwards, &reordered, &read_before_write, &late_unknown] {
        assert!(linearizable(invalid).is_err(), "{invalid:?}");
    }
}
