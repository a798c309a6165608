//! Schedules announcements to members known only indirectly. They may not know this server yet, and their responses
//! list more members, so a new server converges in a few rounds regardless of cluster size or join target.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::book::Retry;
use super::identity::Identity;

/// Limit on announcements per round. The responses arrive together and must fit the buffer.
const AT_ONCE_MAX: usize = 64;
/// The newer server announces immediately; the older one waits this long.
const PATIENCE: Duration = Duration::from_secs(2);
/// Limit on tracked members. An untracked member is greeted again.
const HEARD_MAX: usize = 4096;

#[derive(Debug)]
struct Acquaintance {
    life: u64,
    /// When to greet it. `None` once it has sent a datagram, which shows that it knows this server.
    retry: Option<Retry>,
}

/// The greeting state of each member.
#[derive(Debug, Default)]
pub(super) struct Greetings(BTreeMap<SocketAddr, Acquaintance>);

impl Greetings {
    /// Records a datagram from a member.
    pub(super) fn hear(&mut self, from: &Identity) {
        if self.0.len() < HEARD_MAX || self.0.contains_key(&from.address) {
            self.0.insert(from.address, Acquaintance { life: from.life, retry: None });
        }
    }

    /// Returns those of the current `members` that are due a greeting.
    pub(super) fn due<'a>(
        &mut self,
        now: Instant,
        own: &Identity,
        members: impl Iterator<Item = &'a Identity>,
    ) -> Vec<Identity> {
        let mut before = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for member in members {
            let known = before.remove(&member.address).filter(|known| known.life == member.life);
            let mut known = known.unwrap_or_else(|| {
                let patience = if own.life > member.life { Duration::ZERO } else { PATIENCE };
                Acquaintance { life: member.life, retry: Some(Retry::at(now + patience)) }
            });
            if due.len() < AT_ONCE_MAX && known.retry.as_mut().is_some_and(|retry| retry.is_due(now)) {
                due.push(member.clone());
            }
            self.0.insert(member.address, known);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(port: u16, life: u64) -> Identity {
        Identity::at(SocketAddr::from(([127, 0, 0, 1], port)), life, 0)
    }

    #[test]
    fn who_came_later_greets_until_it_is_heard_and_the_other_waits_a_moment() {
        let (now, older, newer) = (Instant::now(), member(1, 5), member(2, 6));
        let mut greetings = Greetings::default();
        let due = |greetings: &mut Greetings, own: &Identity, other: &Identity, after: Duration| {
            !greetings.due(now + after, own, [other].into_iter()).is_empty()
        };
        let ms = Duration::from_millis;
        assert!(due(&mut greetings, &newer, &older, ms(0)), "at once");
        assert!(!due(&mut greetings, &newer, &older, ms(400)), "it has time to answer");
        assert!(due(&mut greetings, &newer, &older, ms(500)), "the greeting was lost");
        greetings.hear(&older);
        assert!(!due(&mut greetings, &newer, &older, PATIENCE * 10));
        let again = member(1, 7);
        assert!(!due(&mut greetings, &newer, &again, ms(0)), "it has started again, and greets");
        assert!(due(&mut greetings, &newer, &again, PATIENCE));
    }

    #[test]
    fn greetings_are_sent_a_few_at_a_time_until_all_are_greeted() {
        let (now, own) = (Instant::now(), member(1, 9));
        let many: Vec<Identity> = (2..302).map(|port| member(port, 1)).collect();
        let mut greetings = Greetings::default();
        let mut greeted = 0;
        while greeted < many.len() {
            let due = greetings.due(now, &own, many.iter());
            assert!((1..=AT_ONCE_MAX).contains(&due.len()), "{}", due.len());
            greeted += due.len();
        }
        assert!(greetings.due(now, &own, many.iter()).is_empty());
    }
}
