//! One running server's repair state.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ClusterId, EntryId, LogIndex, ServerId, Time};
use serde::{Deserialize, Serialize};

use super::builds::Builds;
use super::sources::{Failure, Sources};
use super::verdict::Verdict;

/// The limit on rebuilds per day and executable.
const REBUILDS_MAX: usize = 3;
/// Periodic digests pause commands for at most one part in this many.
const TIME_PER_DIGEST_PAUSE: u32 = 500;
/// They run in the background for at most one part in this many.
const TIME_PER_DIGEST_SCAN: u32 = 50;
/// A server that keeps getting blocked copies the state for at most one part in this many.
const TIME_PER_COPY: u32 = 10;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// The part of the state that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Record {
    /// Set during a quarantine.
    pub diverged: Option<Verdict>,
    /// The build and the Unix time in milliseconds of each recent rebuild.
    rebuilds: Vec<(u32, u64)>,
    /// The index at which the state was copied, until a verification confirms it.
    copied: Option<LogIndex>,
    /// The newest snapshot that `copied` accounts for.
    snapshot: EntryId,
    /// This server's cluster, and the recovered one that has replaced it.
    pub superseded: Option<(ClusterId, ClusterId)>,
    /// The build of the last start. Releases before 0.1.6 drop this field and the next.
    build: Option<u32>,
    builds: Builds,
}

impl Record {
    /// Call it before a stopped server gets another server's snapshot.
    pub fn forget_origin(&mut self) {
        self.snapshot = EntryId::default();
    }
}

/// What a server observes.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub now: Time,
    pub unix_ms: u64,
    pub snapshot: EntryId,
    /// See [`RaftCore::restored_index`](crate::core::RaftCore::restored_index).
    pub restored: LogIndex,
    pub superseded: Option<(ClusterId, ClusterId)>,
    /// How long the last digest kept the state machine from applying commands.
    pub digest_pause: Duration,
    /// How long it then ran in the background.
    pub digest_scan: Duration,
    /// The other members, if this server is [blocked](super::Blocked).
    pub blocked: Option<Vec<ServerId>>,
    /// The members' reports; `None` unless this server leads.
    pub members: Option<BTreeMap<ServerId, MemberCondition>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberCondition {
    /// Changes when the member restarts.
    pub process: u64,
    pub is_quarantined: bool,
    pub is_copy: bool,
    /// Whether it keeps failing to read its state.
    pub is_unreadable: bool,
}

/// The driver performs these in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Quarantine(bool),
    Store(Record),
    /// Collect the digests, deliver the verdicts of their [`Comparison`](super::Comparison), and call
    /// [`Repair::verified`].
    Verify,
    TransferLeadership,
    /// Replace the state with that of `source`, and call [`Repair::rebuilt`].
    Rebuild {
        source: ServerId,
        patience: Duration,
    },
    Report(Change),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Quarantined(Verdict),
    Released(LogIndex),
    /// The rebuild makes no progress, for this reason.
    Stalled(String),
}

/// Decides when the replicas are verified, and when this server is quarantined and rebuilt.
#[derive(Clone, Debug)]
pub struct Repair {
    /// The time between two verifications. All other delays are fractions of it.
    interval: Duration,
    record: Record,
    stored: Record,
    view: View,
    verify_at: Time,
    is_verifying: bool,
    rebuild: Rebuild,
    /// The earliest time at which a blocked follower copies the state again.
    copy_at: Time,
}

#[derive(Clone, Debug, Default)]
struct Rebuild {
    /// The source of the attempt in progress.
    running: Option<ServerId>,
    started: Time,
    /// Whether that attempt is for a verdict, and not only for a blocked state machine.
    has_verdict: bool,
    sources: Sources,
    /// When a quarantined leader next tries to transfer leadership; `None` before its first attempt.
    transfer_at: Option<Time>,
    retry_at: Time,
    pause: Duration,
    obstacle: Option<String>,
}

impl Repair {
    /// Continues from the stored record. If that has a verdict, quarantine the server before it serves requests.
    #[must_use]
    pub fn new(interval: Duration, stored: Record, snapshot: EntryId) -> Self {
        // The server may have stopped before it could record where this snapshot came from.
        let copied = (snapshot > stored.snapshot).then_some(snapshot.index).or(stored.copied);
        Self {
            interval,
            record: Record { copied, ..stored.clone() },
            stored,
            view: View::default(),
            verify_at: Time::NEVER,
            is_verifying: false,
            rebuild: Rebuild::default(),
            copy_at: Time::ZERO,
        }
    }

    /// Records the build of this process. `has_data` says whether the server has run before.
    pub fn started(&mut self, build: u32, has_data: bool) {
        let previous = self.record.build.replace(build);
        self.record.builds.has_changed |= previous.map_or(has_data, |previous| previous != build);
    }

    #[must_use]
    pub const fn builds(&self) -> &Builds {
        &self.record.builds
    }

    fn build(&self) -> u32 {
        self.record.build.unwrap_or_default()
    }

    /// Returns the cause of the quarantine, if there is one, and why the rebuild makes no progress.
    #[must_use]
    pub fn quarantine(&self) -> Option<(&Verdict, Option<&str>)> {
        Some((self.record.diverged.as_ref()?, self.rebuild.obstacle.as_deref()))
    }

    /// Returns [`Digest::is_copy`](crate::digest::Digest::is_copy). `restored` may be newer than the last view.
    #[must_use]
    pub fn is_copy(&self, restored: LogIndex) -> bool {
        self.record.copied.is_some() || restored != self.view.restored
    }

    /// Call it regularly, and before and after each other method.
    pub fn observe(&mut self, view: View, effects: &mut Vec<Effect>) {
        if view.restored != self.view.restored {
            self.record.copied = Some(view.restored);
        }
        self.record.snapshot = view.snapshot;
        self.record.superseded = view.superseded;
        let previous = std::mem::replace(&mut self.view, view);
        self.release_restored_leader(effects);
        self.store(effects);
        effects.extend(self.schedule_verification(&previous));
        if self.transfer_leadership(effects) || self.view.blocked.is_some() {
            effects.extend(self.start_rebuild());
        }
    }

    /// The restore of a backup replaces the state that was judged. The others then need the leader's snapshot before they
    /// could lead or be its source, and it sends none during a quarantine.
    fn release_restored_leader(&mut self, effects: &mut Vec<Effect>) {
        let restored = self.view.restored;
        let is_replaced = self.record.diverged.as_ref().is_some_and(|verdict| verdict.index <= restored);
        if is_replaced && self.view.members.is_some() && self.rebuild.running.is_none() {
            self.release(effects);
            self.store(effects);
            effects.push(Effect::Report(Change::Released(restored)));
        }
    }

    fn store(&mut self, effects: &mut Vec<Effect>) {
        if self.record != self.stored {
            self.stored = self.record.clone();
            effects.push(Effect::Store(self.record.clone()));
        }
    }

    /// Has a quarantined leader transfer leadership, repeatedly. Returns whether a rebuild may start, which a leader tries
    /// after each failed transfer: the other voters may need a snapshot, and it sends none until it is rebuilt.
    fn transfer_leadership(&mut self, effects: &mut Vec<Effect>) -> bool {
        if (self.record.diverged.is_none() && self.view.blocked.is_none()) || self.view.members.is_none() {
            self.rebuild.transfer_at = None;
            return true;
        }
        if self.rebuild.transfer_at > Some(self.view.now) {
            return false;
        }
        effects.push(Effect::TransferLeadership);
        self.rebuild.transfer_at.replace(self.view.now + self.interval / 60).is_some()
    }

    fn schedule_verification(&mut self, previous: &View) -> Option<Effect> {
        let Some(members) = &self.view.members else {
            self.verify_at = Time::NEVER;
            return None;
        };
        // A restart may have been an upgrade. A copy cannot outvote anything until it is confirmed, so that is urgent.
        if previous.members.as_ref() != Some(members) {
            let is_urgent = members.values().any(|member| member.is_copy || member.is_unreadable);
            let fraction = if is_urgent { 60 } else { 10 };
            self.verify_at = self.verify_at.min(self.view.now + self.interval / fraction);
        }
        (!self.is_verifying && self.view.now >= self.verify_at).then(|| {
            self.is_verifying = true;
            self.verify_at = Time::NEVER;
            Effect::Verify
        })
    }

    pub fn verified(&mut self, succeeded: bool) {
        let delay = match succeeded {
            true => self
                .interval
                .max(self.view.digest_pause.saturating_mul(TIME_PER_DIGEST_PAUSE))
                .max(self.view.digest_scan.saturating_mul(TIME_PER_DIGEST_SCAN)),
            false => self.interval / 10,
        };
        self.is_verifying = false;
        self.verify_at = self.verify_at.min(self.view.now + delay);
    }

    /// Acts on the leader's verdict. `digest` is this server's own at that index. Returns false if the verdict is out of
    /// date, because the state has been replaced since.
    pub fn judged(&mut self, verdict: Verdict, digest: Option<u64>, effects: &mut Vec<Effect>) -> bool {
        if digest != Some(verdict.digest) || verdict.index <= self.view.restored {
            return false;
        }
        if verdict.sources.is_empty() {
            self.record.copied = None;
            if verdict.agreed.contains(&self.build().into()) {
                self.record.builds = Builds { has_changed: false, agreed: verdict.agreed };
            }
            if self.rebuild.running.is_none() && self.release(effects) {
                self.store(effects);
                effects.push(Effect::Report(Change::Released(verdict.index)));
            }
            return true;
        }
        if self.record.diverged.replace(verdict.clone()).is_none() {
            effects.push(Effect::Quarantine(true));
            // The report may prompt a restart, which must find the quarantine.
            self.store(effects);
            effects.push(Effect::Report(Change::Quarantined(verdict)));
        }
        true
    }

    fn start_rebuild(&mut self) -> Option<Effect> {
        let view = &self.view;
        let sources = match &self.record.diverged {
            Some(verdict) => &verdict.sources,
            None => view.blocked.as_ref().filter(|_| view.now >= self.copy_at || view.members.is_some())?,
        };
        if self.rebuild.running.is_some() || view.now < self.rebuild.retry_at {
            return None;
        }
        self.rebuild.started = view.now;
        self.rebuild.has_verdict = self.record.diverged.is_some();
        let own = self.build();
        self.record.rebuilds.retain(|(build, at)| *build == own && view.unix_ms.abs_diff(*at) < DAY_MS);
        if self.rebuild.has_verdict && self.record.rebuilds.len() >= REBUILDS_MAX {
            return self.postpone(format!(
                "it diverged again after {REBUILDS_MAX} rebuilds in a day, so apply is probably not deterministic, or the \
                 machine's memory is faulty: start a fixed version, or replace the server"
            ));
        }
        let (source, patience) = self.rebuild.sources.next(sources)?;
        self.rebuild.running = Some(source.clone());
        Some(Effect::Rebuild { source: source.clone(), patience })
    }

    pub fn rebuilt(&mut self, result: Result<(), Failure>, effects: &mut Vec<Effect>) {
        let Some(source) = self.rebuild.running.take() else { return };
        if let Err(failure) = result {
            self.rebuild.sources.failed(&source, &failure);
            return effects
                .extend(self.postpone(format!("its rebuild failed, and is retried: {}", failure.text)));
        }
        if self.rebuild.has_verdict {
            self.record.rebuilds.push((self.build(), self.view.unix_ms));
            self.release(effects);
        } else {
            let took = self.view.now.since(std::mem::take(&mut self.rebuild).started);
            self.copy_at = self.view.now + took.saturating_mul(TIME_PER_COPY - 1);
        }
    }

    /// A recovery has made this server's state the cluster's.
    pub fn recovered(&mut self, effects: &mut Vec<Effect>) {
        self.release(effects);
    }

    fn postpone(&mut self, mut obstacle: String) -> Option<Effect> {
        if self.view.members.is_some() && self.view.blocked.is_none() {
            obstacle += "; no voter can take over its leadership: start any servers that are down, or if they are lost, stop \
                         this server and recover the cluster";
        }
        let rebuild = &mut self.rebuild;
        let interval = self.interval;
        // Writes may wait for a blocked server.
        let pause_max = interval / if self.view.blocked.is_some() { 600 } else { 10 };
        rebuild.pause = (rebuild.pause * 2).clamp(interval / 1200, pause_max);
        rebuild.retry_at = self.view.now + rebuild.pause;
        let is_new = rebuild.obstacle.replace(obstacle.clone()).as_ref() != Some(&obstacle);
        is_new.then_some(Effect::Report(Change::Stalled(obstacle)))
    }

    /// Returns whether there was a quarantine.
    fn release(&mut self, effects: &mut Vec<Effect>) -> bool {
        self.rebuild = Rebuild::default();
        self.record.diverged.take().inspect(|_| effects.push(Effect::Quarantine(false))).is_some()
    }
}
