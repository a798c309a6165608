//! The leader's timers for sessions and lock delays. The timers are not replicated: each leader restarts them, so a
//! failover can only lengthen them.
//!
//! A session must never end early, or Patroni could start a second primary before the first has stepped down. So the timers
//! use the monotonic clock, and a deposed leader confirms no renewal. An expiry is a log entry, whereas a renewal writes
//! none.
//!
//! A session without a TTL is bound to a server by the check `serfHealth`. Its timer starts once that server has failed or
//! left, and has not responded to Raft for 5 s. The timer keeps running if the server returns, and
//! only a new leader resets it. A session with a TTL outlives its server, even if it lists that check.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::kv::session::Sessions;

/// A session lasts this many TTLs. Consul documents one but waits two, and clients such as Patroni rely on that.
const TTL_FACTOR: u32 = 2;

/// The time from a server's confirmed death to the end of the sessions bound to it. If the server is only partitioned,
/// its clients see their blocking queries fail before their sessions end.
const DEAD_SERVER_GRACE: Duration = Duration::from_secs(15);

/// The Raft term, and the number of snapshot restores. A change in either one restarts all timers.
pub(super) type Epoch = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Timers {
    epoch: Epoch,
    /// The deadline by session id; `None` once the expiry has been decided, after which a renewal is refused.
    sessions: HashMap<String, Option<Instant>>,
    /// By key and the log index of the delay's start.
    delays: HashMap<(String, u64), Instant>,
}

/// The sessions and lock delays that have expired.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Expired {
    pub(super) sessions: Vec<String>,
    pub(super) delays: Vec<(String, u64)>,
}

impl Timers {
    /// Drops all timers if `epoch` is newer than theirs.
    pub(super) fn advance_epoch(&mut self, epoch: Epoch) {
        if epoch > self.epoch {
            *self = Self { epoch, ..Self::default() };
        }
    }

    /// Drops the timers that are still running.
    pub(super) fn clear(&mut self) {
        self.sessions.retain(|_, deadline| deadline.is_none());
        self.delays.clear();
    }

    /// Restarts a session's timer. Returns false if its expiry has been decided.
    pub(super) fn renew(&mut self, id: &str, ttl: Duration, now: Instant) -> bool {
        let deadline = now + ttl * TTL_FACTOR;
        let timer = self.sessions.entry(id.to_owned()).or_insert(Some(deadline));
        timer.as_mut().map(|timer| *timer = deadline.max(*timer)).is_some()
    }

    /// Starts the missing timers, and returns those that have expired. Each is returned until it leaves `state`.
    pub(super) fn due(
        &mut self,
        state: &Sessions,
        now: Instant,
        mut is_dead: impl FnMut(&str) -> bool,
    ) -> Expired {
        let mut due = Expired::default();
        let mut active = 0;
        // A session ends after its TTL, or after the death of the server that it is bound to.
        let by_ttl = state.ttls().map(|(id, ttl)| (id, ttl * TTL_FACTOR, None));
        for (id, lifetime, server) in
            by_ttl.chain(state.server_bound().map(|(id, server)| (id, DEAD_SERVER_GRACE, Some(server))))
        {
            match self.sessions.get_mut(id) {
                None if server.is_some_and(|server| !is_dead(server)) => continue,
                None => drop(self.sessions.insert(id.to_owned(), Some(now + lifetime))),
                Some(Some(deadline)) if *deadline > now => {}
                Some(timer) => {
                    *timer = None;
                    due.sessions.push(id.to_owned());
                }
            }
            active += 1;
        }
        if self.sessions.len() > active {
            self.sessions.retain(|id, _| state.exists(id));
        }
        let started = std::mem::take(&mut self.delays);
        for (key, start_index, length) in state.delays() {
            let delay = (key.to_owned(), start_index);
            let deadline = started.get(&delay).copied().unwrap_or(now + length);
            due.delays.extend((deadline <= now).then(|| delay.clone()));
            self.delays.insert(delay, deadline);
        }
        due
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.delays.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::session::{Details, Session};

    #[test]
    fn session_expires_two_ttls_after_renewal_or_election() {
        let (ttl, start) = (Duration::from_secs(10), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let (mut state, mut timers) = (Sessions::default(), Timers::default());
        state.create(1, "timed", &Session { ttl, ..Session::default() });
        state.create(2, "unlimited", &Session::default());

        assert_eq!(timers.due(&state, at(0), |_| true), Expired::default());
        assert!(timers.renew("timed", ttl, at(19)));
        assert_eq!(timers.due(&state, at(38), |_| true), Expired::default());
        assert_eq!(timers.due(&state, at(39), |_| true).sessions, ["timed"]);
        assert!(!timers.renew("timed", ttl, at(39)), "the expiry may already be in the log");
        assert_eq!(timers.due(&state, at(40), |_| true).sessions, ["timed"], "a failed proposal is repeated");

        timers.advance_epoch((2, 0));
        assert_eq!(
            (timers.due(&state, at(100), |_| true), timers.due(&state, at(119), |_| true)),
            Default::default()
        );
        assert_eq!(timers.due(&state, at(120), |_| true).sessions, ["timed"]);
        timers.due(&Sessions::default(), at(121), |_| true);
        assert!(timers.is_empty());
    }

    #[test]
    fn bound_session_expires_after_its_server_dies() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let (mut state, mut timers) = (Sessions::default(), Timers::default());
        for server in ["n1", "n2"] {
            let details = Some(Details { server: server.to_owned(), ..Details::default() });
            state.create(1, &format!("of {server}"), &Session { details, ..Session::default() });
        }
        assert_eq!(timers.due(&state, at(0), |_| false), Expired::default());
        assert_eq!(timers.due(&state, at(100), |server| server == "n1"), Expired::default());
        assert_eq!(timers.due(&state, at(114), |_| false), Expired::default());
        assert_eq!(
            timers.due(&state, at(115), |_| false).sessions,
            ["of n1"],
            "a restart does not cancel the expiry"
        );
    }
}
