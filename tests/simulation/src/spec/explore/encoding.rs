//! Encodes the model checker's states as bytes. The encoding omits what can no longer have an effect, and is equal for
//! states that differ only in the numbering of the servers.

use raft::Term;

use super::super::{Content, Entry, Members, Messages, Node, Nodes, Role, SentLog, Server, State};
use super::SearchState;

/// An encoded state.
pub(super) type Encoding = Box<[u8]>;

/// Encodes and decodes states.
pub(super) struct Encoder {
    servers: usize,
    permutations: Vec<Permutation>,
}

/// A renumbering of the servers.
struct Permutation {
    /// The new number, by old number.
    new: Vec<Node>,
    /// The old number, by new number.
    old: Vec<Node>,
    /// A lookup table from each bit set of servers to the renumbered bit set.
    sets: Vec<u8>,
}

impl Permutation {
    fn of(new: Vec<Node>) -> Self {
        let old = (0..new.len()).map(|n| new.iter().position(|m| *m == n).expect("a permutation")).collect();
        let renamed = |set: u64| Nodes::of(Nodes(set).iter().map(|node| new[node])).0 as u8;
        let sets = (0..1 << new.len()).map(renamed).collect();
        Self { new, old, sets }
    }

    fn set(&self, nodes: Nodes) -> u8 {
        self.sets[nodes.0 as usize]
    }
}

fn all_permutations(len: usize) -> Vec<Vec<Node>> {
    if len == 0 {
        return vec![Vec::new()];
    }
    let shorter = all_permutations(len - 1);
    let insert_at = |at: usize| {
        shorter.iter().map(move |permutation| {
            let mut permutation = permutation.clone();
            permutation.insert(at, len - 1);
            permutation
        })
    };
    (0..len).flat_map(insert_at).collect()
}

/// The flag for a server that has voted. It shares a byte with the role, which takes the two lowest bits.
const VOTED: u8 = 4;

/// The properties of a server that do not depend on numbering. Sorting by them leaves few permutations to try.
fn sort_key(server: &Server) -> (Term, Role, bool, usize, Term, usize) {
    let (last, length) = super::super::last(&server.log);
    (server.term, server.role, server.voted_for.is_some(), length, last, server.members().0)
}

impl Encoder {
    pub(super) fn new(servers: usize) -> Self {
        assert!((1..=6).contains(&servers), "the number of servers must be from 1 to 6");
        Self { servers, permutations: all_permutations(servers).into_iter().map(Permutation::of).collect() }
    }

    /// Encodes a state under the permutation that gives the smallest bytes.
    pub(super) fn encode(&self, search_state: &SearchState) -> Encoding {
        let keys: Vec<_> = search_state.state.servers.iter().map(sort_key).collect();
        let sorted = |permutation: &&Permutation| {
            permutation.old.windows(2).all(|pair| keys[pair[0]] <= keys[pair[1]])
        };
        let (mut smallest, mut bytes): (Vec<u8>, Vec<u8>) = (Vec::new(), Vec::new());
        for permutation in self.permutations.iter().filter(sorted) {
            bytes.clear();
            write(search_state, permutation, &mut bytes);
            if smallest.is_empty() || bytes < smallest {
                std::mem::swap(&mut smallest, &mut bytes);
            }
        }
        smallest.into_boxed_slice()
    }

    /// Drops what the encoding omits, without renumbering the servers.
    pub(super) fn normalize(&self, search_state: &SearchState) -> SearchState {
        let mut bytes = Vec::new();
        write(search_state, &Permutation::of((0..self.servers).collect()), &mut bytes);
        self.decode(&bytes)
    }

    pub(super) fn decode(&self, encoded: &[u8]) -> SearchState {
        Reader { bytes: encoded.iter().copied() }.search_state(self.servers)
    }
}

fn write(search_state: &SearchState, permutation: &Permutation, bytes: &mut Vec<u8>) {
    let state = &search_state.state;
    bytes.push(search_state.changes | u8::from(state.commit_conflict) << 7);
    for node in &permutation.old {
        write_server(state, *node, permutation, bytes);
    }
    let is_deliverable = |(term, sent): &(&Term, &SentLog)| {
        let leads =
            state.servers[sent.leader].role == Role::Leader && state.servers[sent.leader].term == **term;
        let can_receive = |(node, server): (Node, &Server)| node != sent.leader && server.term <= **term;
        !leads && state.servers.iter().enumerate().any(can_receive)
    };
    for (term, sent) in state.messages.appends.iter().filter(is_deliverable) {
        bytes.extend([six_bits(term.0), permutation.new[sent.leader] as u8]);
        write_log(&sent.log, permutation, bytes);
    }
    bytes.push(0);
    write_log(&state.committed, permutation, bytes);
    bytes.extend(state.commit_terms.iter().map(|term| six_bits(term.0)));
}

const fn six_bits(number: u64) -> u8 {
    assert!(number < 64, "the number must fit in six bits");
    number as u8
}

fn write_server(state: &State, node: Node, permutation: &Permutation, bytes: &mut Vec<u8>) {
    let server = &state.servers[node];
    let role = match server.role {
        Role::Follower => 0,
        Role::Candidate => 1,
        Role::Leader => 2,
    };
    let voted = if server.voted_for.is_some() { VOTED } else { 0 };
    bytes.extend([six_bits(server.term.0), role | voted]);
    write_log(&server.log, permutation, bytes);
    match server.role {
        Role::Follower => {}
        Role::Candidate => {
            let votes = state
                .messages
                .votes
                .iter()
                .filter(|(term, _, candidate)| (*term, *candidate) == (server.term, node));
            bytes.push(permutation.set(Nodes::of(votes.map(|(_, voter, _)| *voter))));
        }
        Role::Leader => {
            bytes.push(server.commit as u8);
            bytes.extend(permutation.old.iter().map(|from| {
                let acknowledged =
                    state.messages.acknowledged.get(&(server.term, *from)).copied().unwrap_or(0);
                if acknowledged > server.commit { acknowledged as u8 } else { 0 }
            }));
        }
    }
}

fn write_log(log: &[Entry], permutation: &Permutation, bytes: &mut Vec<u8>) {
    bytes.push(log.len() as u8);
    for entry in log {
        match entry.content {
            Content::Data(_) => bytes.push(six_bits(entry.term.0)),
            Content::Members(members) => {
                bytes.extend([
                    six_bits(entry.term.0) | 64,
                    permutation.set(members.voters),
                    permutation.set(members.outgoing),
                ]);
            }
        }
    }
}

struct Reader<I> {
    bytes: I,
}

impl<I: Iterator<Item = u8>> Reader<I> {
    fn next(&mut self) -> u8 {
        self.bytes.next().expect("the encoding is not truncated")
    }

    fn search_state(mut self, servers: usize) -> SearchState {
        let head = self.next();
        let mut state = State { commit_conflict: head >> 7 == 1, ..State::default() };
        for node in 0..servers {
            let server = self.server(node, servers, &mut state.messages);
            state.servers.push(server);
        }
        loop {
            let term = Term(u64::from(self.next()));
            if term == Term(0) {
                break;
            }
            let leader = usize::from(self.next());
            state.messages.appends.insert(term, SentLog { leader, log: self.log(), commit: 0 });
        }
        state.committed = self.log();
        state.commit_terms = state.committed.iter().map(|_| Term(u64::from(self.next()))).collect();
        // Every term up to the newest had a candidate, which requested votes in it.
        let newest = state.servers.iter().map(|server| server.term.0).max().unwrap_or(0);
        state.messages.terms = (1..=newest).map(Term).collect();
        SearchState { state, changes: head & 127 }
    }

    fn server(&mut self, node: Node, servers: usize, messages: &mut Messages) -> Server {
        let term = Term(u64::from(self.next()));
        let flags = self.next();
        let log = self.log();
        let campaign_last = super::super::last(&log);
        let mut server = Server { term, log, ..Server::default() };
        server.voted_for = (flags & VOTED != 0).then_some(node);
        match flags & 3 {
            1 => {
                server.role = Role::Candidate;
                server.campaign_last = campaign_last;
                let votes = Nodes(u64::from(self.next()));
                messages.votes.extend(votes.iter().map(|voter| (term, voter, node)));
                messages.vote_requests.insert((term, node), campaign_last);
            }
            2 => {
                server.role = Role::Leader;
                server.commit = usize::from(self.next());
                for from in 0..servers {
                    let acknowledged = usize::from(self.next());
                    if acknowledged > 0 {
                        messages.acknowledged.insert((term, from), acknowledged);
                    }
                }
                let sent = SentLog { leader: node, log: server.log.clone(), commit: server.commit };
                messages.appends.insert(term, sent);
            }
            _ => {}
        }
        server
    }

    fn log(&mut self) -> Vec<Entry> {
        let length = self.next();
        (0..length).map(|_| self.entry()).collect()
    }

    fn entry(&mut self) -> Entry {
        let head = self.next();
        let content = if head & 64 == 0 {
            Content::Data(0)
        } else {
            let mut set = || Nodes(u64::from(self.next()));
            let (voters, outgoing) = (set(), set());
            Content::Members(Members { voters, outgoing, ..Members::default() })
        };
        Entry { term: Term(u64::from(head & 63)), content }
    }
}
