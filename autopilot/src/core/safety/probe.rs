//! The write probe: proof that the servers on which a decision depends can persist an entry.
//!
//! Health checks describe the past, and in an idle cluster they say nothing about disks. The driver therefore writes a
//! no-op right before it acts, and records here which servers persist it.
//!
//! A failed probe is reported as [`Reason::Unproven`], with the servers that did not persist the entry. Voters with a
//! stop hold do not count towards a quorum.
//!
//! Autopilot probes, for at most the stall timeout:
//!
//! * before a vote or leadership moves, before `safe_to_stop` approves a voter, and whenever the gate must find out whether a
//!   server still responds;
//! * once per reconcile interval, clamped to 5 to 10 s, unless reconciliation or stall detection is disabled, or the engine
//!   objects (`Cluster::noop_is_disruptive`).
//!
//! Only an entry that was appended after the probe began counts. If the engine cannot tell where its log ends, the step waits,
//! or the request fails. On an engine without `Cluster::write_noop`, servers only have to hold the leader's whole log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Term, Time};

use super::safe_to_stop::{dependable_voters, safe_to_stop};
use crate::core::input::contact::{Contact, may_be_running};
use crate::model::{ClusterView, Overrides, Reason, ServerState, ServerStats, State, Step, StopResponse};

/// A probe: a no-op entry that shows which servers can persist. Any entry that was appended after the probe began
/// counts.
///
/// Call [`Probe::begin`], write a no-op, and pass views to [`Probe::observe`] until the decision is confirmed
/// or [`Config::stall_timeout`](crate::Config::stall_timeout) has passed.
#[derive(Clone, Debug)]
pub struct Probe {
    began: Time,
    term: Term,
    /// The end of the leader's log when the probe began.
    last: LogIndex,
    /// The index that a server must persist.
    target: LogIndex,
    /// When the leader's log was first seen to contain `target`.
    appended_at: Option<Time>,
    /// When each server was first seen to have persisted it.
    persisted: BTreeMap<ServerId, Time>,
    /// The servers that still lacked it after [`Probe::SLOW`].
    late: BTreeSet<ServerId>,
    /// Each server's durable index when the probe began, and its latest statistics.
    observed: BTreeMap<ServerId, (LogIndex, ServerStats)>,
    /// The servers that were receiving a snapshot at the last view.
    installing: BTreeSet<ServerId>,
    configuration_index: LogIndex,
    joint: bool,
    lost_leadership: bool,
    /// Whether a server that is reported as having left may be removed while it runs, as in hashicorp/raft-autopilot.
    pub(crate) trusts_leaves: bool,
    /// Whether it has ended without a result, because the engine writes no no-op and stalls are not detected.
    pub(crate) is_impossible: bool,
}

impl Probe {
    /// A server that needs longer than this to persist an entry is slow.
    pub const SLOW: Duration = Duration::from_secs(1);

    /// Begins a probe from a view that was taken before the no-op is written.
    #[must_use]
    pub fn begin(now: Time, view: &ClusterView) -> Self {
        Self {
            began: now,
            term: view.term,
            last: view.last.index,
            target: view.last.index.next(),
            appended_at: None,
            persisted: BTreeMap::new(),
            late: BTreeSet::new(),
            observed: view.stats.iter().map(|(id, stats)| (id.clone(), (stats.last_index, *stats))).collect(),
            installing: BTreeSet::new(),
            configuration_index: view.configuration_index,
            joint: view.configuration.is_joint(),
            lost_leadership: !view.is_leader,
            trusts_leaves: false,
            is_impossible: false,
        }
    }

    /// For a Raft implementation that cannot write a no-op: servers only have to persist the existing log.
    pub const fn without_noop(&mut self) {
        self.target = self.last;
    }

    /// Records a view. `now` is the time at which it was requested.
    pub fn observe(&mut self, now: Time, view: &ClusterView) {
        self.configuration_index = view.configuration_index;
        self.joint = view.configuration.is_joint();
        self.lost_leadership |= !view.is_leader || view.term != self.term;
        for (id, stats) in &view.stats {
            self.observed.entry(id.clone()).or_insert((stats.last_index, *stats)).1 = *stats;
        }
        self.installing.clone_from(&view.installing);
        if self.lost_leadership || view.last.index < self.target {
            return;
        }
        let overdue = now.since(*self.appended_at.get_or_insert(now)) > Self::SLOW;
        for id in view.configuration.servers().iter().map(|server| &server.id) {
            let leader_index = (*id == view.id).then_some(view.last.index);
            let Some(durable) = view.stats.get(id).map(|stats| stats.last_index).or(leader_index) else {
                continue;
            };
            if durable >= self.target {
                self.persisted.entry(id.clone()).or_insert(now);
            } else if overdue && !self.has_persisted(id) {
                self.late.insert(id.clone());
            }
        }
    }

    /// Returns when the probe began.
    #[must_use]
    pub const fn began(&self) -> Time {
        self.began
    }

    /// Returns whether the server has persisted the entry.
    #[must_use]
    pub fn has_persisted(&self, id: &ServerId) -> bool {
        self.persisted.contains_key(id)
    }

    /// Returns whether the probe wrote a no-op. Without one, persistence does not prove liveness, because a dead server
    /// may have the whole log too.
    pub(crate) fn wrote_noop(&self) -> bool {
        self.target > self.last
    }

    pub(crate) const fn has_lost_leadership(&self) -> bool {
        self.lost_leadership
    }

    /// Returns the time since the server's last response, if it is in contact.
    pub(crate) fn contact(&self, id: &ServerId) -> Option<Duration> {
        self.observed.get(id).filter(|(_, stats)| may_be_running(stats))?.1.last_contact
    }

    /// Returns whether the server has received entries or part of a snapshot during the probe.
    pub(crate) fn replicates(&self, id: &ServerId) -> bool {
        let advanced = self.observed.get(id).is_some_and(|(first, stats)| stats.last_index > *first);
        let installs = self.installing.contains(id) && self.contact(id).is_some();
        self.wrote_noop() && (self.has_persisted(id) || advanced || installs)
    }

    /// Returns an upper bound on how long each server needed to persist the no-op.
    pub(crate) fn durations(&self) -> impl Iterator<Item = (&ServerId, Duration)> {
        let appended_at = self.appended_at.filter(|_| self.wrote_noop());
        self.persisted.iter().filter_map(move |(id, at)| Some((id, at.since(appended_at?))))
    }

    /// Returns whether waiting longer is pointless: every server that responds to the leader and is not known
    /// to be stalled has persisted the entry, or leadership is lost.
    #[must_use]
    pub fn is_complete(&self, state: &State) -> bool {
        let is_expected = |it: &&ServerState| matches!(it.contact(), Contact::Responding | Contact::Late);
        self.lost_leadership
            || state.servers.values().filter(is_expected).all(|server| self.has_persisted(&server.id))
    }

    /// Returns whether the step depends on a quorum that persists the entry. Only the removal of a non-voter does not.
    #[must_use]
    pub const fn is_required(step: &Step) -> bool {
        !matches!(step, Step::Remove { class, .. } if !class.is_voter())
    }

    /// Checks that the server that gains a vote or leadership has persisted the entry, and that a quorum of
    /// the resulting configuration has. An atomic swap of two servers also needs a quorum of the current one.
    ///
    /// # Errors
    /// The reason why the step must not be taken now.
    pub fn confirm_step(&self, state: &State, overrides: &Overrides, step: &Step) -> Result<(), Reason> {
        if !Self::is_required(step) {
            return Ok(());
        }
        let is_transfer = matches!(step, Step::Transfer { .. });
        if self.lost_leadership || !is_transfer {
            self.still_applies(state)?;
        }
        let outgoing = step.demoted_or_removed();
        let mut after: Vec<_> = state.voters.iter().filter(|id| Some(*id) != outgoing).collect();
        if outgoing != Some(step.id()) {
            if !self.has_persisted(step.id()) {
                return Err(Reason::Unproven { servers: vec![step.id().clone()] });
            }
            if !is_transfer {
                after.push(step.id());
            }
        }
        let lacking_now = self.lacking(state.voters.iter());
        if matches!(step, Step::Swap { .. }) && lacking_now.len() * 2 >= state.voters.len() {
            return Err(Reason::Unproven { servers: lacking_now });
        }
        // If a vote is lost, the rest must also commit without the voters that were approved to stop.
        let persisted = after.iter().copied().filter(|id| outgoing.is_some() && self.has_persisted(id));
        let holds: Vec<_> = overrides.stop_holds(persisted, self.began).collect();
        let lacking = self.lacking(after.iter().copied());
        if (lacking.len() + holds.len()) * 2 < after.len() {
            return Ok(());
        }
        // While others may still persist the entry, the probe goes on.
        match holds.into_iter().next() {
            Some(hold) if lacking.is_empty() => Err(hold),
            _ => Err(Reason::Unproven { servers: lacking }),
        }
    }

    /// Like [`safe_to_stop`], but counts only voters that have persisted the entry. Also refuses if the stop would make
    /// commits depend on a slow disk.
    #[must_use]
    pub fn safe_to_stop(
        &self,
        state: &State,
        overrides: &Overrides,
        server: &ServerId,
        now: Time,
    ) -> StopResponse {
        let mut response = safe_to_stop(state, overrides, server, now);
        let Some(member) = state.server(server).filter(|_| response.safe) else { return response };
        let (mut confirmed, mut unproven, mut slow) = (0_usize, Vec::new(), Vec::new());
        for ServerState { id, .. } in dependable_voters(state, server) {
            if id == server || overrides.is_held(id, now) {
                continue;
            }
            if !self.has_persisted(id) {
                unproven.push(id.clone());
                continue;
            }
            confirmed += 1;
            if self.late.contains(id) {
                slow.push(id.clone());
            }
        }
        // If commits depend on a slow disk already, the stop does not make that worse.
        let fast = state.voters.iter().filter(|id| self.has_persisted(id) && !self.late.contains(*id));
        let has_fast_quorum = fast.count() >= state.quorum;
        response.reasons.extend(self.still_applies(state).err());
        if member.is_voter() && confirmed < state.quorum {
            response.reasons.push(Reason::Unproven { servers: unproven });
        } else if member.is_voter() && has_fast_quorum && confirmed - slow.len() < state.quorum {
            response.reasons.push(Reason::SlowDisk { servers: slow, limit: Self::SLOW });
        }
        response.failure_tolerance = confirmed.saturating_sub(state.quorum).min(state.failure_tolerance);
        response.safe = response.reasons.is_empty();
        response
    }

    /// Returns since when the server is known to lack the entry.
    pub(crate) fn lacking_since(&self, id: &ServerId) -> Option<Time> {
        self.appended_at.filter(|_| self.late.contains(id) && !self.has_persisted(id))
    }

    /// Returns whether the server is slow, or `None` if the observations do not show it.
    pub(crate) fn is_slow(&self, id: &ServerId) -> Option<bool> {
        let in_time = self.persisted.get(id)?.since(self.began) <= Self::SLOW;
        let late = self.late.contains(id);
        (in_time || late).then_some(late)
    }

    /// Checks that leader and configuration are still those of `state`.
    fn still_applies(&self, state: &State) -> Result<(), Reason> {
        let index = self.configuration_index;
        if self.lost_leadership {
            Err(Reason::NotLeader)
        } else if self.joint {
            Err(Reason::ChangeInProgress { index })
        } else if index != state.configuration_index {
            Err(Reason::Overtaken { index })
        } else {
            Ok(())
        }
    }

    fn lacking<'a>(&self, servers: impl Iterator<Item = &'a ServerId>) -> Vec<ServerId> {
        servers.filter(|id| !self.has_persisted(id)).cloned().collect()
    }
}
