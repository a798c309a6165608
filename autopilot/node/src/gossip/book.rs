//! The address book: where the servers of this cluster were reached, and when one that is silent is tried next.
//!
//! A function of time and of what gossip shows; the gossip task asks it whom to greet. It outlives what gossip remembers: the places are
//! kept in a file, and all of them are tried for as long as nobody at all answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::member::{Liveness, MemberView};
use super::places::{PLACES_MAX, Place};

/// Pause after the first try; it doubles each time.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest pause. A server with a new disk that would form a cluster alone waits a little longer for those who remember it.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// When somebody is tried next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    next: Instant,
    pause: Duration,
}

impl Retry {
    pub(super) const fn at(now: Instant) -> Self {
        Self { next: now, pause: PAUSE }
    }

    /// Whether it is time; then the pause begins that follows this try.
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
    /// It was seen to fail. Whoever says then that it left has sent it away: it may come back, with an empty disk and nobody to join.
    failed: bool,
    /// When it was last heard, or when this server started.
    heard: Instant,
    retry: Retry,
}

/// See the module.
#[derive(Debug)]
pub(super) struct AddressBook {
    own: SocketAddr,
    /// How long a silent server is remembered while others answer.
    forget_after: Duration,
    /// By Raft server id.
    entries: BTreeMap<String, Entry>,
    /// Who left on purpose, and is not looked for.
    left: BTreeSet<String>,
    /// Members of the Raft configuration that gossip never showed. Their gossip is asked for at their host.
    guesses: BTreeMap<String, (SocketAddr, Retry)>,
}

impl AddressBook {
    /// A book with what an earlier life of the server at `own` wrote down.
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

    /// What is to be kept.
    pub(super) fn places(&self) -> Vec<Place> {
        self.entries.values().map(|entry| entry.place.clone()).collect()
    }

    /// Takes over what gossip shows now. Returns whether a place changed.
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
            };
            let before = self.entries.len();
            if alive {
                // Who was there before has gone.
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

    /// Takes over whom the Raft configuration names, and where Raft reaches them: their gossip is most likely on the port that this
    /// server uses too.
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

    /// Nobody looks for this server any more. Returns whether its place was known.
    pub(super) fn forget(&mut self, id: &str) -> bool {
        self.entries.remove(id).is_some()
    }

    /// Somebody needs this server: it is tried with the next look, whatever its pause.
    pub(super) fn hurry(&mut self, now: Instant, id: &str) {
        let known = self.entries.get_mut(id).filter(|entry| !entry.alive).map(|entry| &mut entry.retry);
        if let Some(retry) = known.or_else(|| self.guesses.get_mut(id).map(|(_, retry)| retry)) {
            retry.next = retry.next.min(now);
        }
    }

    /// Whom to greet now. Who is silent for too long while others answer is forgotten, which changes the places.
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
        }
    }

    fn member(host: u8, liveness: Liveness) -> MemberView {
        let Place { id, name, gossip, raft, http } = place(host);
        let profile = Profile { id, name, raft, http, ..Profile::default() };
        MemberView { gossip, life: 1, liveness, since: Instant::now(), profile }
    }

    fn book(places: &[Place]) -> (AddressBook, Instant) {
        let start = Instant::now();
        (AddressBook::new(at(1, 8301), places, FORGET_AFTER, start), start)
    }

    /// When each is tried during so many seconds, in milliseconds.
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
