//! Adds the live servers in gossip to the cluster, except those that an operator removed.
//!
//! A server that autopilot removed as unreachable is added again once it is reachable, as a non-voter until it is
//! stable. One that an operator removed stays out until it restarts, which shows in its generation.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use autopilot::error::AddServerError;
use autopilot::membership::Tombstone;
use autopilot::{Autopilot, Reason};
use autopilot_operator::api::autopilot::LockedOut;
use raft::{ServerAddress, ServerId};

use super::Membership;
use super::addresses::live_raft_address;
use crate::cluster::formats;
use crate::cluster::reports::builds;
use crate::network::gossip::MemberView;

/// The initial backoff after a failure to add a server. It doubles while the error stays the same.
const BACKOFF_INITIAL: Duration = Duration::from_secs(2);
/// The maximum backoff: an operator may have fixed the cause.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The time gossip needs to deliver a server's latest generation, if it delivers any.
const GOSSIP_SETTLE_TIME: Duration = Duration::from_secs(10);
/// A server that leaves is alive for a moment after its removal, which deserves no warning.
const LEAVE_TIME: Duration = Duration::from_secs(3);

/// The name under which the leader's automatic membership changes are recorded in the audit log.
pub(super) const ACTOR: &str = "agent";

/// Returns whether an operator or the server itself requested a removal.
pub(super) fn is_requested(code: &str, by: &str) -> bool {
    code == Reason::Requested.code() && by != ACTOR
}

/// The leader's state for joining servers.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    failures: BTreeMap<String, Failure>,
    /// Each server's latest generation, and when it was first seen.
    generations: BTreeMap<String, (u64, Instant)>,
    /// For each excluded server, its generation, and when to log the exclusion unless that is done.
    reported: BTreeMap<String, (u64, Option<Instant>)>,
}

/// Why a server could not be added, and when to retry.
#[derive(Debug)]
struct Failure {
    reason: String,
    generation: u64,
    backoff: Duration,
    retry_at: Instant,
}

enum Outcome {
    Member,
    Excluded(String),
}

impl Admission {
    /// Adds eligible servers and reports the others.
    pub(crate) async fn poll(&mut self, membership: &Membership, autopilot: &Autopilot) {
        let list = membership.cluster.members.list();
        self.failures.retain(|id, _| list.iter().any(|member| member.profile.id == *id));
        self.generations.retain(|id, _| list.iter().any(|member| member.profile.id == *id));
        self.reported.retain(|id, _| self.generations.contains_key(id));
        let mut excluded = Vec::new();
        for member in list.iter() {
            let (id, name) = (&member.profile.id, &member.profile.name);
            let Some(address) = live_raft_address(member) else { continue };
            let observed = self.observe(member);
            let server = ServerId::from(id.as_str());
            if membership.cluster.raft.configuration().configuration.server(&server).is_some() {
                continue;
            }
            let reason = if let Some(failure) = self.active_backoff(id, member.generation()) {
                failure.reason.clone()
            } else {
                match admit(membership, autopilot, server, address, observed).await {
                    Ok(Outcome::Member) => {
                        self.failures.remove(id);
                        continue;
                    }
                    Ok(Outcome::Excluded(reason)) => {
                        if self.is_warning_due(id, member.generation()) {
                            tracing::warn!(%id, %name, "{reason}");
                        }
                        reason
                    }
                    Err(error) => {
                        let reason = format!("cannot be added yet: {error}");
                        if self.record_failure(id, member.generation(), &reason) {
                            tracing::warn!(%id, %name, %error, "cannot add a server; will retry");
                        }
                        reason
                    }
                }
            };
            let mut locked_out = LockedOut::default();
            locked_out.id = id.clone();
            locked_out.name = name.clone();
            locked_out.reason = reason;
            excluded.push(locked_out);
        }
        *membership.diagnostics.rejected_servers.lock() = excluded;
    }

    /// Returns true once for each excluded generation of a server that keeps running.
    fn is_warning_due(&mut self, id: &str, generation: u64) -> bool {
        let now = Instant::now();
        let pending = (generation, Some(now + LEAVE_TIME));
        let entry = self.reported.entry(id.to_owned()).or_insert(pending);
        if entry.0 != generation {
            *entry = pending;
        }
        entry.1.take_if(|due| *due <= now).is_some()
    }

    /// Returns the last failure if its backoff is still running. A restart resets the backoff.
    fn active_backoff(&self, id: &str, generation: u64) -> Option<&Failure> {
        self.failures
            .get(id)
            .filter(|failure| failure.generation == generation && failure.retry_at > Instant::now())
    }

    /// Records a failure to add a server, and returns whether it is new.
    fn record_failure(&mut self, id: &str, generation: u64, reason: &str) -> bool {
        let before = self
            .failures
            .get(id)
            .filter(|failure| failure.generation == generation && failure.reason == reason);
        let backoff = before.map_or(BACKOFF_INITIAL, |failure| (failure.backoff * 2).min(BACKOFF_MAX));
        let is_new = before.is_none();
        let failure =
            Failure { reason: reason.to_owned(), generation, backoff, retry_at: Instant::now() + backoff };
        self.failures.insert(id.to_owned(), failure);
        is_new
    }

    /// Returns a server's generation and how long it has been seen.
    fn observe(&mut self, member: &MemberView) -> ObservedGeneration {
        let now = Instant::now();
        let entry = self.generations.entry(member.profile.id.clone()).or_insert((member.generation(), now));
        if entry.0 != member.generation() {
            *entry = (member.generation(), now);
        }
        ObservedGeneration { generation: member.generation(), age: now - entry.1 }
    }
}

/// A server's generation according to gossip.
#[derive(Clone, Copy, Debug)]
struct ObservedGeneration {
    generation: u64,
    age: Duration,
}

impl ObservedGeneration {
    /// Returns whether this may be the removed generation.
    ///
    /// A higher one is not. A lower one counts as stale gossip at first; if it persists, the server has restarted with
    /// a new disk and a different clock.
    fn may_be(self, removed: u64) -> bool {
        self.generation == removed || (self.generation < removed && self.age < GOSSIP_SETTLE_TIME)
    }

    /// Returns whether a tombstone still excludes the server. Automatic removals were for unreachability or an address
    /// conflict, and neither applies any more.
    fn is_excluded_by(self, tombstone: &Tombstone) -> bool {
        is_requested(tombstone.why.code(), tombstone.by.as_str())
            && tombstone.incarnation.is_none_or(|removed| self.may_be(removed))
    }
}

async fn admit(
    membership: &Membership,
    autopilot: &Autopilot,
    id: ServerId,
    address: ServerAddress,
    observed: ObservedGeneration,
) -> Result<Outcome, String> {
    // The server must be able to decode the log.
    if let Some(refusal) = formats::refusal(&membership.replica, &id).await {
        return Ok(Outcome::Excluded(refusal));
    }
    let removed_generation = membership.replica.control.state().kept_out.get(id.as_str()).copied();
    if removed_generation.is_some_and(|removed| observed.may_be(removed)) {
        let tombstones = autopilot.tombstones().await.unwrap_or_default();
        return Ok(Outcome::Excluded(exclusion_reason(
            &id,
            tombstones.iter().find(|tombstone| tombstone.id == id),
        )));
    }
    // A server with another executable must start from a snapshot, instead of replaying old commands with its own code.
    membership.formats.compact_log_for(&id).await;
    let added = match autopilot.admit(id.clone(), address.clone(), Some(observed.generation)).await {
        Err(AddServerError::Removed { tombstone }) if observed.is_excluded_by(&tombstone) => {
            return Ok(Outcome::Excluded(exclusion_reason(&id, Some(&tombstone))));
        }
        Err(AddServerError::Removed { tombstone }) => {
            // The current holder of the address takes precedence.
            if let Some(other) = membership.cluster.raft.configuration().configuration.server_at(&address) {
                return Err(format!("its address is in use by server {}", other.id));
            }
            tracing::debug!(%id, removed = %tombstone.why, "a removed server is reachable again");
            autopilot.add_server(id.clone(), address.clone()).await
        }
        added => added,
    };
    builds::update_all_same_build(&membership.replica);
    added.map_err(|error| error.to_string())?;
    if removed_generation.is_some_and(|removed| removed > observed.generation) {
        // Generation 0 clears the exclusion, so that later generations need not wait for gossip to settle.
        membership.replica.control.exclude_server(id.as_str(), 0).await.map_err(|error| error.to_string())?;
    }
    Ok(Outcome::Member)
}

/// Explains why a server that an operator removed is excluded, and how to readmit it.
fn exclusion_reason(id: &ServerId, tombstone: Option<&Tombstone>) -> String {
    let by = tombstone.map_or_else(String::new, |tombstone| format!(" by {}", tombstone.by));
    format!(
        "it was removed{by} on request; to let it rejoin, restart it or run: autopilot operator autopilot readmit {id}"
    )
}

#[cfg(test)]
mod tests {
    use autopilot::overrides::Actor;
    use autopilot::{NodeStatus, Term, Time};

    use super::*;

    fn tombstone(by: &'static str, why: Reason, incarnation: Option<u64>) -> Tombstone {
        let (id, by) = (ServerId::from("n3"), Actor::named(by));
        Tombstone { id, incarnation, by, why, at: Time::ZERO, term: Term(1), index: None }
    }

    fn observed(generation: u64, seconds: u64) -> ObservedGeneration {
        ObservedGeneration { generation, age: Duration::from_secs(seconds) }
    }

    #[test]
    fn repeated_failure_is_reported_once_and_backs_off() {
        let mut admission = Admission::default();
        let other_cluster = "it belongs to another cluster";
        assert!(admission.record_failure("n4", 1, other_cluster));
        for seconds in [4, 8, 10, 10] {
            assert!(
                !admission.record_failure("n4", 1, other_cluster),
                "the same failure is not reported again"
            );
            let failure = admission.active_backoff("n4", 1).expect("a running backoff");
            assert_eq!(
                (failure.backoff, failure.reason.as_str()),
                (Duration::from_secs(seconds), other_cluster)
            );
        }
        assert!(admission.active_backoff("n4", 2).is_none(), "a restart resets the backoff");
        assert!(
            admission.record_failure("n4", 1, "the leader is not ready"),
            "a different failure is reported"
        );
        assert_eq!(admission.failures["n4"].backoff, BACKOFF_INITIAL);
    }

    #[test]
    fn automatically_removed_server_is_readmitted() {
        let failed = Reason::Failed { status: NodeStatus::Failed };
        for tombstone in [
            tombstone("autopilot", failed.clone(), Some(7)),
            tombstone("autopilot", Reason::Stale, None),
            tombstone("alice", failed, Some(7)),
            tombstone(ACTOR, Reason::Requested, Some(7)),
        ] {
            assert!(!observed(7, 0).is_excluded_by(&tombstone), "{tombstone:?}");
        }
    }

    #[test]
    fn operator_removal_lasts_until_restart() {
        let tombstone = tombstone("alice", Reason::Requested, Some(7));
        assert!(observed(7, 999).is_excluded_by(&tombstone));
        assert!(!observed(8, 0).is_excluded_by(&tombstone), "a later generation is admitted");
        let without_generation = Tombstone { incarnation: None, ..tombstone };
        assert!(
            observed(8, 999).is_excluded_by(&without_generation),
            "without a generation, a restart cannot be detected"
        );
    }

    #[test]
    fn lower_generation_is_admitted_once_gossip_settles() {
        let tombstone = tombstone("alice", Reason::Requested, Some(7));
        assert!(
            observed(6, 0).is_excluded_by(&tombstone),
            "gossip may not have delivered the removed generation yet"
        );
        assert!(!observed(6, 999).is_excluded_by(&tombstone));
    }
}
