//! The address book: the last known addresses of peers, and the retry schedule for silent ones.
//!
//! It depends only on the time and the member list; the gossip task polls it for addresses to greet. Entries outlast
//! SWIM membership: they are persisted, and all are retried for as long as no peer responds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::member::{Liveness, MemberView};
use super::places::{PLACES_MAX, Place};

/// Delay after the first attempt; doubles each time.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum delay. A wiped server that would bootstrap alone waits slightly longer, so former peers can reach it.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// An exponential backoff schedule.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    next: Instant,
    pause: Duration,
}

impl Retry {
    pub(super) const fn at(now: Instant) -> Self {
        Self { next: now, pause: PAUSE }
    }

    /// Returns whether an attempt is due, and if so schedules the next.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        let due = self.next <= now;
        if due {
            self.next = now + self.pause;
            self.pause = (self.pause * 2).min(PAUSE_MAX);
        }
        due
    }
}

#[derive(Debug)]
struct Entry {
    place: Place,
    alive: bool,
    /// Whether it failed. A later leave is then forced: it may return with an empty disk and no join addresses.
    failed: bool,
    /// When it was last seen alive, or when this server started.
    heard: Instant,
    retry: Retry,
}

#[derive(Debug)]
pub(super) struct AddressBook {
    own: SocketAddr,
    /// How long a silent peer is kept while others respond.
    forget_after: Duration,
    /// By Raft server id.
    entries: BTreeMap<String, Entry>,
    /// Servers that left gracefully and are not retried.
    left: BTreeSet<String>,
    /// Raft members never seen in gossip, with a gossip address guessed from their host.
    guesses: BTreeMap<String, (SocketAddr, Retry)>,
}

impl AddressBook {
    /// Creates a book from the addresses that the server at `own` persisted.
    pub(super) fn new(own: SocketAddr, places: &[Place], forget_after: Duration, now: Instant) -> Self {
        let reachable = places.iter().filter(|place| place.gossip.is_ipv4() == own.is_ipv4());
        let entries = reachable.map(|place| {
            let entry = Entry {
                place: place.clone(),
                alive: false,
                failed: false,
                heard: now,
                retry: Retry::at(now),
            };
            (place.id.clone(), entry)
        });
        let (left, guesses) = (BTreeSet::new(), BTreeMap::new());
        Self { own, forget_after, entries: entries.collect(), left, guesses }
    }

    /// Returns the addresses to persist.
    pub(super) fn places(&self) -> Vec<Place> {
        self.entries.values().map(|entry| entry.place.clone()).collect()
    }

    /// Applies the current member list. Returns whether the addresses changed.
    pub(super) fn hear(&mut self, now: Instant, members: &[MemberView]) -> bool {
        for entry in self.entries.values_mut() {
            entry.alive = false;
        }
        self.left.clear();
        let mut changed = false;
        for member in members.iter().filter(|member| member.gossip != self.own) {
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
            let place = Place {
                id: id.clone(),
                name: member.profile.name.clone(),
                gossip: member.gossip,
                raft: member.profile.raft,
                http: member.profile.http,
                format: self.entries.get(id).and_then(|entry| entry.place.format),
            };
            let before = self.entries.len();
            if alive {
                // Drop any server that had this address before.
                self.entries.retain(|other, entry| entry.place.gossip != member.gossip || other == id);
            }
            changed |= before != self.entries.len();
            if self.entries.len() >= PLACES_MAX && !self.entries.contains_key(id) {
                continue;
            }
            let entry = self.entries.entry(id.clone()).or_insert_with(|| {
                changed = true;
                Entry { place: place.clone(), alive, failed: false, heard: now, retry: Retry::at(now) }
            });
            changed |= entry.place != place;
            entry.place = place;
            (entry.alive, entry.failed) = (alive, !alive);
            if alive {
                (entry.heard, entry.retry) = (now, Retry::at(now));
            }
        }
        self.guesses.retain(|id, _| !self.entries.contains_key(id) && !self.left.contains(id));
        changed
    }

    /// Applies the Raft configuration. Unknown members are assumed to gossip on their Raft host, at the same port as
    /// this server.
    pub(super) fn follow_raft(&mut self, now: Instant, servers: &[(String, SocketAddr)]) {
        let mut before = std::mem::take(&mut self.guesses);
        for (id, raft) in servers.iter().take(PLACES_MAX) {
            let gossip = SocketAddr::new(raft.ip(), self.own.port());
            let unknown = !self.entries.contains_key(id) && !self.left.contains(id);
            if unknown && gossip != self.own && gossip.is_ipv4() == self.own.is_ipv4() {
                let known = before.remove(id).filter(|(address, _)| *address == gossip);
                self.guesses.insert(id.clone(), known.unwrap_or((gossip, Retry::at(now))));
            }
        }
    }

    /// Records the data format that a server advertises. Returns whether it changed.
    pub(super) fn set_format(&mut self, id: &str, format: Option<u32>) -> bool {
        self.entries
            .get_mut(id)
            .is_some_and(|entry| std::mem::replace(&mut entry.place.format, format) != format)
    }

    /// Returns whether this is the server that was last at its address. One with an empty disk may have a new id.
    pub(super) fn expects(&self, address: SocketAddr, id: &str, name: &str) -> bool {
        let mut places = self.entries.values().map(|entry| &entry.place);
        places.any(|place| place.gossip == address && (place.id == id || place.name == name))
            || self.guesses.get(id).is_some_and(|(guess, _)| *guess == address)
    }

    /// Removes a server and returns whether it had an entry.
    pub(super) fn forget(&mut self, id: &str) -> bool {
        self.entries.remove(id).is_some()
    }

    /// Makes this server due at the next poll, regardless of its backoff.
    pub(super) fn hurry(&mut self, now: Instant, id: &str) {
        let known = self.entries.get_mut(id).filter(|entry| !entry.alive).map(|entry| &mut entry.retry);
        if let Some(retry) = known.or_else(|| self.guesses.get_mut(id).map(|(_, retry)| retry)) {
            retry.next = retry.next.min(now);
        }
    }

    /// Returns the addresses to greet, and whether entries expired, which happens only while a peer is alive.
    pub(super) fn due(&mut self, now: Instant) -> (Vec<SocketAddr>, bool) {
        let before = self.entries.len();
        if self.entries.values().any(|entry| entry.alive) {
            let forget_after = self.forget_after;
            self.entries.retain(|_, entry| entry.alive || now - entry.heard < forget_after);
        }
        let silent = self.entries.values_mut().filter(|entry| !entry.alive);
        let silent = silent.filter_map(|entry| entry.retry.is_due(now).then_some(entry.place.gossip));
        let guesses = self.guesses.values_mut();
        let guesses = guesses.filter_map(|(address, retry)| retry.is_due(now).then_some(*address));
        (silent.chain(guesses).collect(), before != self.entries.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::Profile;

    const FORGET_AFTER: Duration = Duration::from_secs(1000);

    fn at(host: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, host], port))
    }

    fn place(host: u8) -> Place {
        Place {
            id: format!("n{host}"),
            name: format!("N{host}"),
            gossip: at(host, 8301),
            raft: Some(at(host, 8300)),
            http: Some(at(host, 8500)),
            format: None,
        }
    }

    fn member(host: u8, liveness: Liveness) -> MemberView {
        let Place { id, name, gossip, raft, http, .. } = place(host);
        let profile = Profile { id, name, raft, http, ..Profile::default() };
        MemberView { gossip, life: 1, liveness, since: Instant::now(), profile }
    }

    fn book(places: &[Place]) -> (AddressBook, Instant) {
        let start = Instant::now();
        (AddressBook::new(at(1, 8301), places, FORGET_AFTER, start), start)
    }

    /// Returns the attempts made within `seconds`, with times in milliseconds.
    fn tries(book: &mut AddressBook, start: Instant, seconds: u64) -> Vec<(u64, SocketAddr)> {
        let looks = (0..=seconds * 2).map(|n| n * 500);
        looks
            .flat_map(|ms| {
                let due = book.due(start + Duration::from_millis(ms)).0;
                due.into_iter().map(move |address| (ms, address))
            })
            .collect()
    }

    #[test]
    fn who_is_silent_is_tried_with_growing_pauses_for_as_long_as_nobody_answers() {
        let (mut book, start) = book(&[place(2)]);
        let times: Vec<u64> = tries(&mut book, start, 20).into_iter().map(|(ms, _)| ms).collect();
        assert_eq!(times, [0, 500, 1500, 3500, 7500, 11500, 15500, 19500]);
        let much_later = start + FORGET_AFTER * 10;
        assert_eq!(book.due(much_later), (vec![at(2, 8301)], false));
        book.hurry(much_later, "n2");
        assert_eq!(book.due(much_later).0, [at(2, 8301)], "a request needs it");
    }

    #[test]
    fn who_answers_is_not_greeted_and_who_left_is_not_looked_for() {
        let (mut book, now) = book(&[place(2), place(3), place(4)]);
        let servers = [2, 3, 4, 5].map(|host| (format!("n{host}"), at(host, 8300)));
        book.follow_raft(now, &servers);
        let list = [member(1, Liveness::Alive), member(2, Liveness::Alive), member(3, Liveness::Left)];
        assert!(book.hear(now, &list), "one is gone");
        assert!(!book.hear(now, &list), "that is no news");
        book.follow_raft(now, &servers);
        assert_eq!(book.due(now).0, [at(4, 8301), at(5, 8301)]);
        assert_eq!(book.places(), [place(2), place(4)]);
        let later = now + FORGET_AFTER;
        assert_eq!((book.due(later).1, book.places()), (true, vec![place(2)]), "others answer");
        book.hear(later, &[member(2, Liveness::Failed)]);
        assert_eq!(book.due(later).0, [at(2, 8301)]);
    }

    #[test]
    fn who_failed_and_was_sent_away_is_called_back() {
        let (mut book, now) = book(&[]);
        for liveness in [Liveness::Alive, Liveness::Failed, Liveness::Left, Liveness::Left] {
            book.hear(now, &[member(2, liveness), member(3, Liveness::Alive)]);
        }
        assert_eq!(book.due(now).0, [at(2, 8301)]);
        for liveness in [Liveness::Alive, Liveness::Left] {
            book.hear(now, &[member(2, liveness), member(3, Liveness::Alive)]);
        }
        assert_eq!(book.due(now + PAUSE_MAX).0, [], "it went by itself");
    }

    #[test]
    fn a_server_with_a_new_id_takes_the_place_of_the_one_before() {
        let (mut book, now) = book(&[place(2)]);
        let mut wiped = member(2, Liveness::Alive);
        wiped.profile.id = "new".into();
        assert!(book.hear(now, &[wiped]));
        assert_eq!(book.places().iter().map(|place| place.id.as_str()).collect::<Vec<_>>(), ["new"]);
    }

    #[test]
    fn members_of_the_configuration_that_gossip_never_showed_are_asked_for_at_their_host() {
        let (mut book, now) = book(&[]);
        let mine = ("n1".to_owned(), at(1, 8300));
        book.follow_raft(now, &[mine.clone(), ("n2".to_owned(), at(2, 9300))]);
        assert_eq!(book.due(now).0, [at(2, 8301)]);
        book.follow_raft(now, &[mine]);
        assert_eq!(book.due(now + PAUSE_MAX).0, []);
    }

    #[test]
    fn the_book_has_a_last_page() {
        let (mut book, now) = book(&[]);
        let many = (2..250).map(|host| member(host, Liveness::Alive)).collect::<Vec<_>>();
        book.hear(now, &many);
        assert_eq!(book.places().len(), PLACES_MAX);
    }
}
