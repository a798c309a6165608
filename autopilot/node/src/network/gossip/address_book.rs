//! The address book: the last known addresses of peers, and the retry schedule for silent ones.
//!
//! It depends only on the time and the member list; the gossip task polls it for addresses to contact. Entries outlast
//! SWIM membership: they are persisted, and all are retried for as long as no peer responds.
//!
//! A clone shares its original's id, so gossip alone never changes the address of a current or former Raft member. Only
//! the Raft configuration does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::identity::Profile;
use super::member::{Liveness, MemberView};
use super::peer_file::{KnownPeer, PEERS_MAX};

/// Limit on the addresses that one poll returns; any more take turns. There is no backoff, because servers that return
/// with empty disks must hear from their cluster before they bootstrap another.
const CALLS_MAX: usize = 32;

#[derive(Debug)]
struct Entry {
    peer: KnownPeer,
    alive: bool,
    /// Whether the peer was last seen as failed. If it is then reported as left, that was a force-leave, and the entry
    /// is kept: the peer may return with an empty disk and no addresses to join.
    failed: bool,
    /// When it was last seen alive, or when this server started.
    last_contact: Instant,
    last_call: Option<Instant>,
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
    /// Raft members never seen in gossip, with a gossip address guessed from their host, and the last call to it.
    guessed_addresses: BTreeMap<String, (SocketAddr, Option<Instant>)>,
    /// The Raft addresses of the members of the Raft configuration.
    raft_members: BTreeMap<String, SocketAddr>,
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
            let entry =
                Entry { peer: peer.clone(), alive: false, failed: false, last_contact: now, last_call: None };
            (peer.id.clone(), entry)
        });
        Self {
            local_address,
            forget_after,
            entries: entries.collect(),
            left: BTreeSet::new(),
            guessed_addresses: BTreeMap::new(),
            raft_members: BTreeMap::new(),
        }
    }

    /// Returns the addresses to persist.
    pub(super) fn peers(&self) -> Vec<KnownPeer> {
        self.entries.values().map(|entry| entry.peer.clone()).collect()
    }

    /// Applies the current member list. Returns whether the addresses changed.
    pub(super) fn update(&mut self, now: Instant, members: &[MemberView]) -> bool {
        let mut changed = false;
        for Entry { peer, alive, .. } in self.entries.values_mut() {
            *alive = false;
            if let Some(address) = self.raft_members.get(&peer.id) {
                let unconfirmed = peer.raft != Some(*address);
                changed |= std::mem::replace(&mut peer.unconfirmed, unconfirmed) != unconfirmed;
            }
        }
        self.left.clear();
        for member in members.iter().filter(|member| member.gossip != self.local_address) {
            let id = &member.profile.id;
            if self.is_displaced(&member.profile) {
                continue;
            }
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
                unconfirmed: self.member_address(id).is_none(),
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
                Entry { peer: peer.clone(), alive, failed: false, last_contact: now, last_call: None }
            });
            changed |= entry.peer != peer;
            entry.peer = peer;
            entry.alive = alive;
            entry.failed = !alive;
            if alive {
                entry.last_contact = now;
                entry.last_call = None;
            }
        }
        self.guessed_addresses.retain(|id, _| !self.entries.contains_key(id) && !self.left.contains(id));
        changed
    }

    /// Applies the Raft configuration. Unknown members are assumed to gossip on their Raft host, at the same port as
    /// this server.
    pub(super) fn follow_raft(&mut self, servers: &[(String, SocketAddr)]) {
        self.raft_members = servers.iter().cloned().collect();
        let mut before = std::mem::take(&mut self.guessed_addresses);
        for (id, raft) in servers.iter().take(PEERS_MAX) {
            let gossip = SocketAddr::new(raft.ip(), self.local_address.port());
            let unknown = !self.entries.contains_key(id) && !self.left.contains(id);
            if unknown && gossip != self.local_address && gossip.is_ipv4() == self.local_address.is_ipv4() {
                let known = before.remove(id).filter(|(address, _)| *address == gossip);
                self.guessed_addresses.insert(id.clone(), known.unwrap_or((gossip, None)));
            }
        }
    }

    pub(super) fn is_raft_member(&self, id: &str) -> bool {
        self.raft_members.contains_key(id)
    }

    /// Returns the Raft address that a server has, or last had, as a member.
    fn member_address(&self, id: &str) -> Option<SocketAddr> {
        let former = || self.entries.get(id).filter(|entry| !entry.peer.unconfirmed)?.peer.raft;
        self.raft_members.get(id).copied().or_else(former)
    }

    /// Returns whether a server has the id of a current or former member, but another address. It is a clone, or has
    /// moved and the leader has not accepted that yet.
    pub(super) fn is_displaced(&self, server: &Profile) -> bool {
        self.member_address(&server.id).zip(server.raft).is_some_and(|(known, address)| known != address)
    }

    /// Returns whether a server is where it, or one of its name, was as a Raft member.
    pub(super) fn is_at_member_address(&self, server: &Profile) -> bool {
        let peers = self.entries.values().map(|entry| &entry.peer);
        let ids = peers.filter(|peer| peer.name == server.name).map(|peer| &peer.id).chain([&server.id]);
        ids.filter_map(|id| self.member_address(id)).any(|address| server.raft == Some(address))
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

    /// Moves this server ahead of those that wait for their turn.
    pub(super) fn expedite(&mut self, id: &str) {
        let known = self.entries.get_mut(id).map(|entry| &mut entry.last_call);
        if let Some(last_call) =
            known.or_else(|| self.guessed_addresses.get_mut(id).map(|(_, last_call)| last_call))
        {
            *last_call = None;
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
        let unresponsive = unresponsive.map(|entry| (&mut entry.last_call, entry.peer.gossip));
        let guessed = self.guessed_addresses.values_mut().map(|(address, last_call)| (last_call, *address));
        let mut waiting: Vec<_> = unresponsive.chain(guessed).collect();
        waiting.sort();
        let mut due = Vec::new();
        for (last_call, address) in waiting.into_iter().take(CALLS_MAX) {
            *last_call = Some(now);
            due.push(address);
        }
        (due, before != self.entries.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            unconfirmed: false,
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

    #[test]
    fn unresponsive_peer_is_called_at_every_poll_forever() {
        let (mut book, start) = book(&[peer(2)]);
        for poll in 0..10_000 {
            assert_eq!(
                book.due(start + Duration::from_millis(500) * poll),
                (vec![address_of(2, 8301)], false)
            );
        }
    }

    #[test]
    fn many_unresponsive_peers_take_turns() {
        let (mut book, now) = book(&(2..).take(2 * CALLS_MAX).map(peer).collect::<Vec<_>>());
        let (first, second) = (book.due(now).0, book.due(now).0);
        assert_eq!((first.len(), second.len()), (CALLS_MAX, CALLS_MAX));
        assert!(first.iter().all(|address| !second.contains(address)));
        book.expedite("n60");
        assert_eq!(book.due(now).0[0], address_of(60, 8301));
    }

    #[test]
    fn only_raft_makes_an_address_a_members() {
        let (original, mut clone) = (member(2, Liveness::Alive), member(3, Liveness::Alive));
        clone.profile.id = "n2".into();
        let (mut current, now) = book(&[]);
        // The host of n2 in the configuration, the server that gossip lists, and which of the two is known then.
        for (configured, listed, expected) in [
            (None, &original, [false, false]),
            (Some(2), &original, [true, false]),
            (Some(2), &clone, [true, false]),
            (None, &clone, [true, false]),
            (Some(3), &clone, [false, true]),
        ] {
            current.follow_raft(configured.map(|host| ("n2".to_owned(), address_of(host, 8300))).as_slice());
            current.update(now, std::slice::from_ref(listed));
            let restarted = book(&current.peers()).0;
            for book in [&current, &restarted] {
                assert_eq!([&original, &clone].map(|it| book.is_at_member_address(&it.profile)), expected);
            }
        }
    }

    #[test]
    fn live_and_departed_members_are_not_contacted() {
        let (mut book, now) = book(&[peer(2), peer(3), peer(4)]);
        let servers = [2, 3, 4, 5].map(|host| (format!("n{host}"), address_of(host, 8300)));
        book.follow_raft(&servers);
        let list = [member(1, Liveness::Alive), member(2, Liveness::Alive), member(3, Liveness::Left)];
        assert!(book.update(now, &list), "a member left");
        assert!(!book.update(now, &list), "the same list changes nothing");
        book.follow_raft(&servers);
        assert_eq!(book.due(now).0, [address_of(4, 8301), address_of(5, 8301)]);
        assert_eq!(book.peers(), [peer(2), peer(4)]);
        let later = now + FORGET_AFTER;
        assert_eq!(
            (book.due(later).1, book.peers()),
            (true, vec![peer(2)]),
            "an entry expires while another peer is alive"
        );
        book.update(later, &[member(2, Liveness::Failed)]);
        assert_eq!(book.due(later).0, [address_of(2, 8301), address_of(5, 8301)]);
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
        assert_eq!(book.due(now).0, [], "a member that left gracefully is not retried");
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
        book.follow_raft(&[local.clone(), ("n2".to_owned(), address_of(2, 9300))]);
        assert_eq!(book.due(now).0, [address_of(2, 8301)]);
        book.follow_raft(&[local]);
        assert_eq!(book.due(now).0, []);
    }

    #[test]
    fn address_book_is_bounded() {
        let (mut book, now) = book(&[]);
        let many = (2..250).map(|host| member(host, Liveness::Alive)).collect::<Vec<_>>();
        book.update(now, &many);
        assert_eq!(book.peers().len(), PEERS_MAX);
    }
}
