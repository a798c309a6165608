//! Schedules announcements (gossip join messages) to members that this server has only heard of from others. They may
//! not know this server yet, and their responses list more members, so a new server learns the whole membership in a
//! few rounds, regardless of the cluster's size or which member it joined through.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::identity::Identity;

/// Limit on announcements per round. The responses arrive together and must fit the buffer.
const BATCH_MAX: usize = 64;
/// Of two servers, the one that started later announces immediately; the other waits this long.
const OLDER_SERVER_DELAY: Duration = Duration::from_secs(2);
/// Limit on tracked members. An untracked member gets another announcement.
const TRACKED_MAX: usize = 4096;
/// Delay after the first announcement; doubles each time.
const INITIAL_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(4);

/// An exponential backoff schedule.
#[derive(Clone, Copy, Debug)]
struct Retry {
    next: Instant,
    delay: Duration,
}

impl Retry {
    const fn at(now: Instant) -> Self {
        Self { next: now, delay: INITIAL_DELAY }
    }

    /// Returns whether an attempt is due, and if so schedules the next.
    fn take_attempt(&mut self, now: Instant) -> bool {
        let due = self.next <= now;
        if due {
            self.next = now + self.delay;
            self.delay = (self.delay * 2).min(MAX_DELAY);
        }
        due
    }
}

#[derive(Debug)]
struct PeerState {
    generation: u64,
    /// When to announce to it. `None` once it has sent a datagram, which shows that it knows this server.
    retry: Option<Retry>,
}

/// The announcement state of each member.
#[derive(Debug, Default)]
pub(super) struct Announcer(BTreeMap<SocketAddr, PeerState>);

impl Announcer {
    /// Records a datagram from a member.
    pub(super) fn record_contact(&mut self, from: &Identity) {
        if self.0.len() < TRACKED_MAX || self.0.contains_key(&from.address) {
            self.0.insert(from.address, PeerState { generation: from.generation(), retry: None });
        }
    }

    /// Returns those of the current `members` that are due an announcement.
    pub(super) fn due<'a>(
        &mut self,
        now: Instant,
        own: &Identity,
        members: impl Iterator<Item = &'a Identity>,
    ) -> Vec<Identity> {
        let mut previous = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for member in members {
            let state =
                previous.remove(&member.address).filter(|state| state.generation == member.generation());
            let mut state = state.unwrap_or_else(|| {
                let delay =
                    if own.generation() > member.generation() { Duration::ZERO } else { OLDER_SERVER_DELAY };
                PeerState { generation: member.generation(), retry: Some(Retry::at(now + delay)) }
            });
            if due.len() < BATCH_MAX && state.retry.as_mut().is_some_and(|retry| retry.take_attempt(now)) {
                due.push(member.clone());
            }
            self.0.insert(member.address, state);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(port: u16, generation: u64) -> Identity {
        Identity::at(SocketAddr::from(([127, 0, 0, 1], port)), generation, 0)
    }

    #[test]
    fn newer_server_announces_first_until_it_gets_a_response() {
        let (now, older, newer) = (Instant::now(), member(1, 5), member(2, 6));
        let mut announcer = Announcer::default();
        let due = |announcer: &mut Announcer, own: &Identity, other: &Identity, after: Duration| {
            !announcer.due(now + after, own, [other].into_iter()).is_empty()
        };
        let ms = Duration::from_millis;
        assert!(due(&mut announcer, &newer, &older, ms(0)), "the newer server announces at once");
        assert!(!due(&mut announcer, &newer, &older, ms(400)), "the response may still arrive");
        assert!(due(&mut announcer, &newer, &older, ms(500)), "the announcement is retried");
        announcer.record_contact(&older);
        assert!(!due(&mut announcer, &newer, &older, OLDER_SERVER_DELAY * 10));
        let restarted = member(1, 7);
        assert!(!due(&mut announcer, &newer, &restarted, ms(0)), "the restarted peer is now the newer one");
        assert!(due(&mut announcer, &newer, &restarted, OLDER_SERVER_DELAY));
    }

    #[test]
    fn announcements_are_sent_in_bounded_batches() {
        let (now, own) = (Instant::now(), member(1, 9));
        let many: Vec<Identity> = (2..302).map(|port| member(port, 1)).collect();
        let mut announcer = Announcer::default();
        let mut announced = 0;
        while announced < many.len() {
            let due = announcer.due(now, &own, many.iter());
            assert!((1..=BATCH_MAX).contains(&due.len()), "{}", due.len());
            announced += due.len();
        }
        assert!(announcer.due(now, &own, many.iter()).is_empty());
    }
}
