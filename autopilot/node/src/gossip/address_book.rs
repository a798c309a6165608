//! The address book: the last known addresses of peers, and the retry schedule for silent ones.
//!
//! It depends only on the time and the member list; the gossip task polls it for addresses to contact. Entries outlast
//! SWIM membership: they are persisted, and all are retried for as long as no peer responds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::member::{Liveness, MemberView};
use super::peer_file::{KnownPeer, PEERS_MAX};

/// Delay after the first attempt; doubles each time.
const INITIAL_DELAY: Duration = Duration::from_millis(500);
/// Maximum delay. A server with an empty disk waits slightly longer than this before it bootstraps a cluster alone, so
/// that its former peers can reach it first.
const MAX_DELAY: Duration = Duration::from_secs(4);

/// An exponential backoff schedule.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    next: Instant,
    delay: Duration,
}

impl Retry {
    pub(super) const fn at(now: Instant) -> Self {
        Self { next: now, delay: INITIAL_DELAY }
    }

    /// Returns whether an attempt is due, and if so schedules the next.
    pub(super) fn take_attempt(&mut self, now: Instant) -> bool {
        let due = self.next <= now;
        if due {
            self.next = now + self.delay;
            self.delay = (self.delay * 2).min(MAX_DELAY);
        }
        due
    }
}

#[derive(Debug)]
struct Entry {
    peer: KnownPeer,
    alive: bool,
    /// Whether the peer was last seen as failed. If it is then reported as left, that was a force-leave, and the entry
    /// is kept: the peer may return with an empty disk and no addresses to join.
    failed: bool,
    /// When it was last seen alive, or when this server started.
    last_contact: Instant,
    retry: Retry,
}

#[derive(Debug)]
pub(super) struct AddressBook {
    local_address: SocketAddr,
    /// How long a silent peer is kept while others respond.
    forget_after: Duration,
    /// By Raft server id.
    entries: BTreeMap<String, Entry>,
    /// Servers that left gracefully and are not retried.
    left: BTreeSet<String>,
    /// Raft members never seen in gossip, with a gossip address guessed from their host.
    guessed_addresses: BTreeMap<String, (SocketAddr, Retry)>,
}

impl AddressBook {
    /// Creates a book from the addresses that the server at `local_address` persisted.
    pub(super) fn new(
        local_address: SocketAddr,
        peers: &[KnownPeer],
        forget_after: Duration,
        now: Instant,
    ) -> Self {
        let reachable = peers.iter().filter(|peer| peer.gossip.is_ipv4() == local_address.is_ipv4());
        let entries = reachable.map(|peer| {
            let entry = Entry {
                peer: peer.clone(),
                alive: false,
                failed: false,
                last_contact: now,
                retry: Retry::at(now),
            };
            (peer.id.clone(), entry)
        });
        let (left, guessed_addresses) = (BTreeSet::new(), BTreeMap::new());
        Self { local_address, forget_after, entries: entries.collect(), left, guessed_addresses }
    }

    /// Returns the addresses to persist.
    pub(super) fn peers(&self) -> Vec<KnownPeer> {
        self.entries.values().map(|entry| entry.peer.clone()).collect()
    }

    /// Applies the current member list. Returns whether the addresses changed.
    pub(super) fn update(&mut self, now: Instant, members: &[MemberView]) -> bool {
        for entry in self.entries.values_mut() {
            entry.alive = false;
        }
        self.left.clear();
        let mut changed = false;
        for member in members.iter().filter(|member| member.gossip != self.local_address) {
            let id = &member.profile.id;
            if member.liveness == Liveness::Left {
                if self.entries.get(id).is_some_and(|entry| entry.failed) {
                    continue;
                }
                self.left.insert(id.clone());
                changed |= self.entries.remove(id).is_some();
                continue;
            }
            let alive = member.liveness == Liveness::Alive;
            let peer = KnownPeer {
                id: id.clone(),
                name: member.profile.name.clone(),
                gossip: member.gossip,
                raft: member.profile.raft,
                http: member.profile.http,
                format: self.entries.get(id).and_then(|entry| entry.peer.format),
            };
            let before = self.entries.len();
            if alive {
                // Drop any server that had this address before.
                self.entries.retain(|other, entry| entry.peer.gossip != member.gossip || other == id);
            }
            changed |= before != self.entries.len();
            if self.entries.len() >= PEERS_MAX && !self.entries.contains_key(id) {
                continue;
            }
            let entry = self.entries.entry(id.clone()).or_insert_with(|| {
                changed = true;
                Entry { peer: peer.clone(), alive, failed: false, last_contact: now, retry: Retry::at(now) }
            });
            changed |= entry.peer != peer;
            entry.peer = peer;
            (entry.alive, entry.failed) = (alive, !alive);
            if alive {
                (entry.last_contact, entry.retry) = (now, Retry::at(now));
            }
        }
        self.guessed_addresses.retain(|id, _| !self.entries.contains_key(id) && !self.left.contains(id));
        changed
    }

    /// Applies the Raft configuration. Unknown members are assumed to gossip on their Raft host, at the same port as
    /// this server.
    pub(super) fn follow_raft(&mut self, now: Instant, servers: &[(String, SocketAddr)]) {
        let mut before = std::mem::take(&mut self.guessed_addresses);
        for (id, raft) in servers.iter().take(PEERS_MAX) {
            let gossip = SocketAddr::new(raft.ip(), self.local_address.port());
            let unknown = !self.entries.contains_key(id) && !self.left.contains(id);
            if unknown && gossip != self.local_address && gossip.is_ipv4() == self.local_address.is_ipv4() {
                let known = before.remove(id).filter(|(address, _)| *address == gossip);
                self.guessed_addresses.insert(id.clone(), known.unwrap_or((gossip, Retry::at(now))));
            }
        }
    }

    /// Returns whether the server's format changed.
    pub(super) fn set_format(&mut self, id: &str, format: Option<u32>) -> bool {
        self.entries
            .get_mut(id)
            .is_some_and(|entry| std::mem::replace(&mut entry.peer.format, format) != format)
    }

    /// Returns whether the server with this id or name is the one that was last known at `address`. The name suffices,
    /// because a server whose disk was wiped may have a new id.
    pub(super) fn expects(&self, address: SocketAddr, id: &str, name: &str) -> bool {
        let mut peers = self.entries.values().map(|entry| &entry.peer);
        peers.any(|peer| peer.gossip == address && (peer.id == id || peer.name == name))
            || self.guessed_addresses.get(id).is_some_and(|(guess, _)| *guess == address)
    }

    /// Removes a server and returns whether it had an entry.
    pub(super) fn forget(&mut self, id: &str) -> bool {
        self.entries.remove(id).is_some()
    }

    /// Makes this server due at the next poll, regardless of its backoff.
    pub(super) fn expedite(&mut self, now: Instant, id: &str) {
        let known = self.entries.get_mut(id).filter(|entry| !entry.alive).map(|entry| &mut entry.retry);
        if let Some(retry) = known.or_else(|| self.guessed_addresses.get_mut(id).map(|(_, retry)| retry)) {
            retry.next = retry.next.min(now);
        }
    }

    /// Returns the addresses to contact, and whether entries expired, which happens only while a peer is alive.
    pub(super) fn due(&mut self, now: Instant) -> (Vec<SocketAddr>, bool) {
        let before = self.entries.len();
        if self.entries.values().any(|entry| entry.alive) {
            let forget_after = self.forget_after;
            self.entries.retain(|_, entry| entry.alive || now - entry.last_contact < forget_after);
        }
        let unresponsive = self.entries.values_mut().filter(|entry| !entry.alive);
        let unresponsive =
            unresponsive.filter_map(|entry| entry.retry.take_attempt(now).then_some(entry.peer.gossip));
        let guessed_addresses = self.guessed_addresses.values_mut();
        let guessed_addresses =
            guessed_addresses.filter_map(|(address, retry)| retry.take_attempt(now).then_some(*address));
        (unresponsive.chain(guessed_addresses).collect(), before != self.entries.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::Profile;

    const FORGET_AFTER: Duration = Duration::from_secs(1000);

    fn address_of(host: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, host], port))
    }

    fn peer(host: u8) -> KnownPeer {
        KnownPeer {
            id: format!("n{host}"),
            name: format!("N{host}"),
            gossip: address_of(host, 8301),
            raft: Some(address_of(host, 8300)),
            http: Some(address_of(host, 8500)),
            format: None,
        }
    }

    fn member(host: u8, liveness: Liveness) -> MemberView {
        let KnownPeer { id, name, gossip, raft, http, .. } = peer(host);
        let profile = Profile { id, name, raft, http, ..Profile::default() };
        MemberView { gossip, life: 1, liveness, since: Instant::now(), profile }
    }

    fn book(peers: &[KnownPeer]) -> (AddressBook, Instant) {
        let start = Instant::now();
        (AddressBook::new(address_of(1, 8301), peers, FORGET_AFTER, start), start)
    }

    /// Returns the attempts made within `seconds`, with times in milliseconds.
    fn attempts(book: &mut AddressBook, start: Instant, seconds: u64) -> Vec<(u64, SocketAddr)> {
        let poll_times = (0..=seconds * 2).map(|n| n * 500);
        poll_times
            .flat_map(|ms| {
                let due = book.due(start + Duration::from_millis(ms)).0;
                due.into_iter().map(move |address| (ms, address))
            })
            .collect()
    }

    #[test]
    fn unresponsive_peer_is_retried_with_backoff_forever() {
        let (mut book, start) = book(&[peer(2)]);
        let times: Vec<u64> = attempts(&mut book, start, 20).into_iter().map(|(ms, _)| ms).collect();
        assert_eq!(times, [0, 500, 1500, 3500, 7500, 11500, 15500, 19500]);
        let much_later = start + FORGET_AFTER * 10;
        assert_eq!(book.due(much_later), (vec![address_of(2, 8301)], false));
        book.expedite(much_later, "n2");
        assert_eq!(book.due(much_later).0, [address_of(2, 8301)], "an expedited peer is due at once");
    }

    #[test]
    fn live_and_departed_members_are_not_contacted() {
        let (mut book, now) = book(&[peer(2), peer(3), peer(4)]);
        let servers = [2, 3, 4, 5].map(|host| (format!("n{host}"), address_of(host, 8300)));
        book.follow_raft(now, &servers);
        let list = [member(1, Liveness::Alive), member(2, Liveness::Alive), member(3, Liveness::Left)];
        assert!(book.update(now, &list), "a member left");
        assert!(!book.update(now, &list), "the same list changes nothing");
        book.follow_raft(now, &servers);
        assert_eq!(book.due(now).0, [address_of(4, 8301), address_of(5, 8301)]);
        assert_eq!(book.peers(), [peer(2), peer(4)]);
        let later = now + FORGET_AFTER;
        assert_eq!(
            (book.due(later).1, book.peers()),
            (true, vec![peer(2)]),
            "an entry expires while another peer is alive"
        );
        book.update(later, &[member(2, Liveness::Failed)]);
        assert_eq!(book.due(later).0, [address_of(2, 8301)]);
    }

    #[test]
    fn failed_member_is_retried_after_forced_leave() {
        let (mut book, now) = book(&[]);
        for liveness in [Liveness::Alive, Liveness::Failed, Liveness::Left, Liveness::Left] {
            book.update(now, &[member(2, liveness), member(3, Liveness::Alive)]);
        }
        assert_eq!(book.due(now).0, [address_of(2, 8301)]);
        for liveness in [Liveness::Alive, Liveness::Left] {
            book.update(now, &[member(2, liveness), member(3, Liveness::Alive)]);
        }
        assert_eq!(book.due(now + MAX_DELAY).0, [], "a member that left gracefully is not retried");
    }

    #[test]
    fn new_id_replaces_entry_with_same_address() {
        let (mut book, now) = book(&[peer(2)]);
        let mut wiped = member(2, Liveness::Alive);
        wiped.profile.id = "new".into();
        assert!(book.update(now, &[wiped]));
        assert_eq!(book.peers().iter().map(|peer| peer.id.as_str()).collect::<Vec<_>>(), ["new"]);
    }

    #[test]
    fn unknown_raft_members_are_tried_at_their_host() {
        let (mut book, now) = book(&[]);
        let local = ("n1".to_owned(), address_of(1, 8300));
        book.follow_raft(now, &[local.clone(), ("n2".to_owned(), address_of(2, 9300))]);
        assert_eq!(book.due(now).0, [address_of(2, 8301)]);
        book.follow_raft(now, &[local]);
        assert_eq!(book.due(now + MAX_DELAY).0, []);
    }

    #[test]
    fn address_book_is_bounded() {
        let (mut book, now) = book(&[]);
        let many = (2..250).map(|host| member(host, Liveness::Alive)).collect::<Vec<_>>();
        book.update(now, &many);
        assert_eq!(book.peers().len(), PEERS_MAX);
    }
}
