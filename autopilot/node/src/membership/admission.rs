//! Adds the live servers in gossip to the cluster, except those that an operator removed.
//!
//! A server that autopilot removed as unreachable is added again once it is reachable, as a non-voter until it is
//! stable. One that an operator removed stays out until it restarts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use autopilot::error::AddServerError;
use autopilot::membership::{AddServerOutcome, Tombstone};
use autopilot::{Autopilot, Reason};
use autopilot_operator::api::autopilot::LockedOut;
use raft::{ServerAddress, ServerId};

use super::addresses::seen_at;
use super::{Membership, earlier_version, format, survey};
use crate::gossip::MemberView;

/// The initial backoff after a failure to add a server. It doubles while the error stays the same.
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(2);
/// The maximum backoff: an operator may have fixed the cause.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The time gossip needs to deliver a server's latest generation, if it delivers any.
const NEWS_SETTLE: Duration = Duration::from_secs(10);

/// The actor for the leader's automatic membership changes.
pub(super) const ACTOR: &str = "agent";

/// Returns whether an operator or the server itself requested a removal.
pub(super) fn is_ordered(code: &str, by: &str) -> bool {
    code == Reason::Requested.code() && by != ACTOR
}

/// The leader's state for joining servers.
#[derive(Debug, Default)]
pub(crate) struct Newcomers {
    failures: BTreeMap<String, Failure>,
    /// Each server's latest generation, and when it was first seen.
    lives: BTreeMap<String, (u64, Instant)>,
    /// The generation for which each exclusion was reported.
    told: BTreeMap<String, u64>,
}

/// Why a server could not be added, and when to retry.
#[derive(Debug)]
struct Failure {
    why: String,
    life: u64,
    pause: Duration,
    until: Instant,
}

/// The outcome of an admission.
enum Entry {
    Member,
    /// The server is excluded for this reason.
    KeptOut(String),
}

impl Newcomers {
    /// Adds eligible servers and reports the others.
    pub(crate) async fn look(&mut self, membership: &Membership, autopilot: &Autopilot) {
        let list = membership.members.list();
        self.failures.retain(|id, _| list.iter().any(|member| member.profile.id == *id));
        self.lives.retain(|id, _| list.iter().any(|member| member.profile.id == *id));
        self.told.retain(|id, _| self.lives.contains_key(id));
        let mut outside = Vec::new();
        for member in list.iter() {
            let (id, name) = (&member.profile.id, &member.profile.name);
            let Some(address) = seen_at(member) else { continue };
            let shown = self.shown(member);
            let server = ServerId::from(id.as_str());
            if membership.raft.configuration().configuration.server(&server).is_some() {
                continue;
            }
            let why = if let Some(failure) = self.pausing(id, member.life) {
                failure.why.clone()
            } else {
                match enter(membership, autopilot, server, address, shown).await {
                    Ok(Entry::Member) => {
                        self.failures.remove(id);
                        continue;
                    }
                    Ok(Entry::KeptOut(why)) => {
                        if self.told.insert(id.clone(), member.life) != Some(member.life) {
                            tracing::warn!(%id, %name, "{why}");
                        }
                        why
                    }
                    Err(error) => {
                        let why = format!("cannot be added yet: {error}");
                        if self.failed(id, member.life, &why) {
                            tracing::warn!(%id, %name, %error, "cannot add a server; will retry");
                        }
                        why
                    }
                }
            };
            let mut refused = LockedOut::default();
            (refused.id, refused.name, refused.reason) = (id.clone(), name.clone(), why);
            outside.push(refused);
        }
        *membership.found.outside.lock() = outside;
    }

    /// Returns the last failure if its backoff is still running. A restart resets the backoff.
    fn pausing(&self, id: &str, life: u64) -> Option<&Failure> {
        self.failures.get(id).filter(|failure| failure.life == life && failure.until > Instant::now())
    }

    /// Records a failure to add a server, and returns whether it is new.
    fn failed(&mut self, id: &str, life: u64, why: &str) -> bool {
        let before = self.failures.get(id).filter(|failure| failure.life == life && failure.why == why);
        let pause = before.map_or(PAUSE_AFTER_ERROR, |failure| (failure.pause * 2).min(PAUSE_MAX));
        let is_news = before.is_none();
        let failure = Failure { why: why.to_owned(), life, pause, until: Instant::now() + pause };
        self.failures.insert(id.to_owned(), failure);
        is_news
    }

    /// Returns a server's generation and how long it has been seen.
    fn shown(&mut self, member: &MemberView) -> Shown {
        let now = Instant::now();
        let seen = self.lives.entry(member.profile.id.clone()).or_insert((member.life, now));
        if seen.0 != member.life {
            *seen = (member.life, now);
        }
        Shown { life: member.life, lasts: now - seen.1 }
    }
}

/// A server's generation according to gossip.
#[derive(Clone, Copy, Debug)]
struct Shown {
    life: u64,
    lasts: Duration,
}

impl Shown {
    /// Returns whether this may be the removed generation.
    ///
    /// A higher one is not. A lower one counts as stale gossip at first; if it persists, the server has restarted with
    /// a new disk and a different clock.
    fn may_be(self, removed: u64) -> bool {
        self.life == removed || (self.life < removed && self.lasts < NEWS_SETTLE)
    }

    /// Returns whether a tombstone still excludes the server. Automatic removals were for unreachability or an address
    /// conflict, and neither applies any more.
    fn is_held_by(self, stone: &Tombstone) -> bool {
        is_ordered(stone.why.code(), stone.by.as_str())
            && stone.incarnation.is_none_or(|removed| self.may_be(removed))
    }
}

async fn enter(
    membership: &Membership,
    autopilot: &Autopilot,
    id: ServerId,
    address: ServerAddress,
    shown: Shown,
) -> Result<Entry, String> {
    if let Some(refusal) =
        earlier_version::refusal(membership, &id).or(format::refusal(membership, &id).await)
    {
        return Ok(Entry::KeptOut(refusal.to_owned()));
    }
    let note = membership.control.state().kept_out.get(id.as_str()).copied();
    if note.is_some_and(|removed| shown.may_be(removed)) {
        let stones = autopilot.tombstones().await.unwrap_or_default();
        return Ok(Entry::KeptOut(kept_out(&id, stones.iter().find(|stone| stone.id == id))));
    }
    format::prepare_for(membership, &id).await;
    let added = match autopilot.admit(id.clone(), address.clone(), Some(shown.life)).await {
        Err(AddServerError::Removed { tombstone }) if shown.is_held_by(&tombstone) => {
            return Ok(Entry::KeptOut(kept_out(&id, Some(&tombstone))));
        }
        Err(AddServerError::Removed { tombstone }) => {
            // The current holder of the address takes precedence.
            if let Some(other) = membership.raft.configuration().configuration.server_at(&address) {
                return Err(format!("its address is in use by server {}", other.id));
            }
            tracing::info!(%id, removed = %tombstone.why, "a removed server is reachable again");
            autopilot.add_server(id.clone(), address.clone()).await
        }
        added => added,
    };
    survey::reconsider(membership);
    if added.map_err(|error| error.to_string())? != AddServerOutcome::Unchanged {
        tracing::info!(%id, %address, "added a server");
    }
    if note.is_some_and(|removed| removed > shown.life) {
        // Clear the record, so that later generations need not wait.
        membership.control.keep_out(id.as_str(), 0).await.map_err(|error| error.to_string())?;
    }
    Ok(Entry::Member)
}

/// Explains why a server that an operator removed is excluded, and how to readmit it.
fn kept_out(id: &ServerId, stone: Option<&Tombstone>) -> String {
    let by = stone.map_or_else(String::new, |stone| format!(" by {}", stone.by));
    format!(
        "it was removed{by} on request; to let it rejoin, restart it or run: autopilot operator autopilot readmit {id}"
    )
}

#[cfg(test)]
mod tests {
    use autopilot::overrides::Actor;
    use autopilot::{NodeStatus, Term, Time};

    use super::*;

    fn stone(by: &'static str, why: Reason, incarnation: Option<u64>) -> Tombstone {
        let (id, by) = (ServerId::from("n3"), Actor::named(by));
        Tombstone { id, incarnation, by, why, at: Time::ZERO, term: Term(1), index: None }
    }

    fn shown(life: u64, seconds: u64) -> Shown {
        Shown { life, lasts: Duration::from_secs(seconds) }
    }

    #[test]
    fn who_cannot_be_added_is_told_of_once_and_tried_ever_less_often() {
        let mut newcomers = Newcomers::default();
        let other_cluster = "it belongs to another cluster";
        assert!(newcomers.failed("n4", 1, other_cluster));
        for seconds in [4, 8, 10, 10] {
            assert!(!newcomers.failed("n4", 1, other_cluster), "told again");
            let failure = newcomers.pausing("n4", 1).expect("it waits");
            assert_eq!((failure.pause, failure.why.as_str()), (Duration::from_secs(seconds), other_cluster));
        }
        assert!(newcomers.pausing("n4", 2).is_none(), "it has started again, with another disk perhaps");
        assert!(newcomers.failed("n4", 1, "the leader is not ready"), "another reason");
        assert_eq!(newcomers.failures["n4"].pause, PAUSE_AFTER_ERROR);
    }

    #[test]
    fn who_was_removed_for_silence_is_let_in_once_it_is_heard() {
        let silent = Reason::Failed { status: NodeStatus::Failed };
        for stone in [
            stone("autopilot", silent.clone(), Some(7)),
            stone("autopilot", Reason::Stale, None),
            stone("night shift", silent, Some(7)),
            stone(ACTOR, Reason::Requested, Some(7)),
        ] {
            assert!(!shown(7, 0).is_held_by(&stone), "{stone:?}");
        }
    }

    #[test]
    fn whom_a_person_removed_stays_out_until_it_starts_again() {
        let stone = stone("night shift", Reason::Requested, Some(7));
        assert!(shown(7, 999).is_held_by(&stone));
        assert!(!shown(8, 0).is_held_by(&stone), "a later life");
        let unnumbered = Tombstone { incarnation: None, ..stone };
        assert!(shown(8, 999).is_held_by(&unnumbered), "nobody can tell");
    }

    #[test]
    fn a_new_start_by_an_earlier_clock_is_told_from_old_news() {
        let stone = stone("night shift", Reason::Requested, Some(7));
        assert!(shown(6, 0).is_held_by(&stone), "the news of the removed life may not be here yet");
        assert!(!shown(6, 999).is_held_by(&stone));
    }
}
