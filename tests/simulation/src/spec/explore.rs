//! Bounded model checking: a breadth-first search of every interleaving of a small cluster.
//!
//! **Omitted without loss of coverage.**
//!
//! - *Restarts.* Every change is durable at once, so a restart loses only the server's role and the votes and
//!   acknowledgements that it has counted. To the other servers, that is the same as a server that stops acting.
//! - *Followers' commit indexes.* A follower commits the part of its leader's committed log that it holds, and log
//!   matching, which is checked in every state, guarantees that its entries equal the leader's. A new leader is assumed
//!   to know every committed entry in its log. That may be more than it was told, which only adds behaviours.
//! - *Append requests that start in the middle of a log.* While log matching holds, a server that accepts one would
//!   also accept the request from the first entry to the same end, with the same result.
//! - *Messages that can no longer have an effect.* These are votes for a finished campaign, entries of a term that all
//!   servers have left, and acknowledgements to a former leader or of committed entries. Any other message may arrive
//!   late, twice, in any order or never, so a leader's requests outlive its leadership.
//! - *Which candidate a server voted for*, once the vote is sent: each candidate keeps its set of votes.
//! - *Snapshots.* Logs are never compacted, and installing a snapshot equals adopting a prefix.
//! - *Commands.* Two entries with the same term and index are equal, whatever they contain.
//!
//! **Not covered.** Anything that needs more servers, terms, entries or changes than the bounds allow; crashes that
//! lose unsynced data, which [`trace`](super::trace) and the simulator cover; learners.
//!
//! **Method.** A state is encoded in a few bytes (`encoding.rs`), under the permutation of server numbers that gives
//! the smallest encoding, so that symmetric states are visited once. The search keeps only a 64-bit hash of each
//! visited state and of its parent. Among ten million states, the odds of a collision are 1 in 370,000.
#![allow(clippy::disallowed_types, reason = "the map of hashes is never iterated")]

mod encoding;
mod transitions;

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Action, Content, Entry, Members, Nodes, Rules, Server, State, invariants};
use crate::random::hash_bytes;
use encoding::{Encoder, Encoding};

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The number of servers, at most 6.
    pub servers: usize,
    /// The maximum number of membership changes. Leaving a joint configuration does not count.
    pub changes: u8,
    /// The highest term.
    pub terms: u64,
    /// The maximum log length, including the initial configuration.
    pub log: usize,
    /// Whether joint changes are explored too.
    pub joint: bool,
    /// The Raft safety rules in force. Disabling one shows that the search finds the resulting violation.
    pub rules: Rules,
    /// The search stops after this many states.
    pub states: u64,
    /// The number of threads.
    pub threads: usize,
}

/// A state, with the number of membership changes that led to it.
#[derive(Clone, Debug)]
pub struct SearchState {
    /// The servers and messages at this point of the search.
    pub state: State,
    /// The membership changes so far.
    pub changes: u8,
}

/// The progress of a search.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// The distance from the initial states.
    pub depth: usize,
    /// The distinct states visited.
    pub states: u64,
    /// The transitions tried.
    pub steps: u64,
    /// The states at this depth.
    pub frontier: usize,
}

/// A violated invariant, with a counterexample.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// A description of the violation.
    pub message: String,
    /// The shortest path to it, as the actions of each transition.
    pub path: Vec<Vec<Action>>,
    /// The violating state.
    pub end: State,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The final progress.
    pub progress: Progress,
    /// Whether every state within the bounds was visited.
    pub exhausted: bool,
    /// The violation found, if any.
    pub violation: Option<Violation>,
}

/// A hasher for keys that are already hashes.
#[derive(Debug, Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = hash_bytes(self.0, bytes);
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }
}

const SHARDS: usize = 64;

type Shard = Mutex<HashMap<u64, u64, BuildHasherDefault<IdentityHasher>>>;

struct Visited(Vec<Shard>);

impl Visited {
    fn shard(&self, hash: u64) -> &Shard {
        &self.0[(hash >> 32) as usize % SHARDS]
    }

    /// Records a state and its parent. Returns false if it was already visited.
    fn insert(&self, hash: u64, parent: u64) -> bool {
        let mut shard = self.shard(hash).lock().expect("the lock is not poisoned");
        let len_before = shard.len();
        shard.entry(hash).or_insert(parent);
        shard.len() > len_before
    }

    fn parent(&self, hash: u64) -> u64 {
        self.shard(hash).lock().expect("the lock is not poisoned")[&hash]
    }
}

/// Mixes all bits well, because both the shard and the table position are derived from the hash.
fn hash_of(encoded: &[u8]) -> u64 {
    let mut hash = hash_bytes(0x5bd1_e995, encoded);
    for _ in 0..2 {
        hash = (hash ^ (hash >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    }
    hash ^ (hash >> 32)
}

struct FoundViolation {
    encoded: Encoding,
    invariant: &'static str,
    message: String,
}

/// The result of expanding the states at one depth.
#[derive(Default)]
struct Layer {
    next: Vec<Encoding>,
    steps: u64,
    found: Option<FoundViolation>,
}

/// A newly bootstrapped cluster whose members are the first `members` servers.
#[must_use]
pub fn initial_state(servers: usize, members: usize) -> State {
    let first = Members::of(Nodes::of(0..members));
    let entry = Entry { term: raft::Term(0), content: Content::Members(first) };
    let member = Server { log: vec![entry], ..Server::default() };
    let servers = (0..servers).map(|node| if node < members { member.clone() } else { Server::default() });
    let committed = vec![entry];
    State { servers: servers.collect(), commit_terms: vec![raft::Term(0)], committed, ..State::default() }
}

/// The initial states, one for each number of members.
fn initial_states(bounds: &Bounds) -> Vec<SearchState> {
    (1..=bounds.servers)
        .map(|members| SearchState { state: initial_state(bounds.servers, members), changes: 0 })
        .collect()
}

/// Visits every state within the bounds, stopping at the first violation. The initial configuration may have any number
/// of members.
///
/// # Panics
/// If a search thread panics.
#[must_use]
pub fn explore(bounds: &Bounds, progress: impl Fn(&Progress)) -> Outcome {
    explore_from(&initial_states(bounds), bounds, progress)
}

/// Like [`explore`], but starts from these states.
///
/// # Panics
/// If a search thread panics.
#[must_use]
pub fn explore_from(
    initial_states: &[SearchState],
    bounds: &Bounds,
    progress: impl Fn(&Progress),
) -> Outcome {
    let visited = Visited((0..SHARDS).map(|_| Shard::default()).collect());
    let encoder = Encoder::new(bounds.servers);
    let mut frontier: Vec<Encoding> =
        initial_states.iter().map(|search_state| encoder.encode(search_state)).collect();
    for encoded in &frontier {
        visited.insert(hash_of(encoded), 0);
    }
    let mut current = Progress { states: frontier.len() as u64, ..Progress::default() };
    loop {
        current.frontier = frontier.len();
        progress(&current);
        if frontier.is_empty() || current.states > bounds.states {
            return Outcome { progress: current, exhausted: frontier.is_empty(), violation: None };
        }
        let layer = search_layer(bounds, &encoder, &visited, &frontier);
        current.depth += 1;
        current.steps += layer.steps;
        current.states += layer.next.len() as u64;
        if let Some(found) = layer.found {
            let violation = Some(counterexample(initial_states, bounds, &encoder, &visited, &found));
            return Outcome { progress: current, exhausted: false, violation };
        }
        frontier = layer.next;
    }
}

/// How many states a thread claims at once.
const CHUNK_SIZE: usize = 512;

fn search_layer(bounds: &Bounds, encoder: &Encoder, visited: &Visited, frontier: &[Encoding]) -> Layer {
    let next_chunk = AtomicUsize::new(0);
    let search = || {
        let mut layer = Layer::default();
        loop {
            let start = next_chunk.fetch_add(CHUNK_SIZE, Ordering::Relaxed);
            if start >= frontier.len() || layer.found.is_some() {
                return layer;
            }
            for encoded in &frontier[start..frontier.len().min(start + CHUNK_SIZE)] {
                expand(bounds, encoder, visited, encoded, &mut layer);
            }
        }
    };
    let layers: Vec<Layer> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..bounds.threads.max(1)).map(|_| scope.spawn(search)).collect();
        threads.into_iter().map(|thread| thread.join().expect("the search does not panic")).collect()
    });
    layers.into_iter().fold(Layer::default(), |mut all, layer| {
        all.next.extend(layer.next);
        all.steps += layer.steps;
        all.found = all.found.or(layer.found);
        all
    })
}

fn expand(bounds: &Bounds, encoder: &Encoder, visited: &Visited, encoded: &Encoding, layer: &mut Layer) {
    let search_state = encoder.decode(encoded);
    let parent = hash_of(encoded);
    transitions::for_each(&search_state, bounds, |_, next| {
        layer.steps += 1;
        let encoded = encoder.encode(&next);
        if !visited.insert(hash_of(&encoded), parent) {
            return;
        }
        if let Some((invariant, message)) = invariants::first_violation(&next.state, bounds.rules)
            && layer.found.is_none()
        {
            layer.found = Some(FoundViolation { encoded: encoded.clone(), invariant, message });
        }
        layer.next.push(encoded);
    });
}

/// Reconstructs the path from an initial state to a violation, with consistent server numbers throughout.
fn counterexample(
    initial_states: &[SearchState],
    bounds: &Bounds,
    encoder: &Encoder,
    visited: &Visited,
    found: &FoundViolation,
) -> Violation {
    let mut hashes = vec![hash_of(&found.encoded)];
    while let Some(last) =
        hashes.last().copied().map(|hash| visited.parent(hash)).filter(|parent| *parent != 0)
    {
        hashes.push(last);
    }
    let first = hashes.pop();
    let is_start = |search_state: &&SearchState| first == Some(hash_of(&encoder.encode(search_state)));
    let mut search_state =
        initial_states.iter().find(is_start).expect("every path starts at an initial state").clone();
    let mut path = Vec::new();
    for hash in hashes.into_iter().rev() {
        let mut found = None;
        transitions::for_each(&search_state, bounds, |actions, next| {
            if found.is_none() && hash_of(&encoder.encode(&next)) == hash {
                found = Some((actions.to_vec(), next));
            }
        });
        let (actions, next) = found.expect("the search took this transition before");
        path.push(actions);
        // Drop the same irrelevant state as the search did.
        search_state = encoder.normalize(&next);
    }
    let (invariant, message) = invariants::first_violation(&search_state.state, bounds.rules)
        .unwrap_or_else(|| (found.invariant, found.message.clone()));
    Violation { invariant, message, path, end: search_state.state }
}

#[cfg(test)]
mod tests;
