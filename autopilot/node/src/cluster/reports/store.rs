//! The reports that a server has collected as the leader, and the round trips for its own report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use autopilot::health::{Enforcement, MemberReport};
use parking_lot::Mutex;
use raft::ServerId;

use super::report::{Report, TIMEOUT};

/// One server's round trips to the others; `None` for a member that it cannot reach.
pub(crate) type RoundTrips = BTreeMap<ServerId, Option<Duration>>;

#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// Makes the leader poll at once.
    pub(crate) poll_now: tokio::sync::Notify,
    /// Includes this server. Empty unless it leads.
    members: Mutex<BTreeMap<ServerId, Polled>>,
    pub(crate) round_trips: Mutex<RoundTrips>,
    /// The servers that may be promoted soon, and when the leader named them.
    pub(super) candidates: Mutex<Option<(Instant, Vec<ServerId>)>>,
    /// Whether all responding members run this build, so that they need not be asked if they can decode a command.
    pub(crate) all_same_build: AtomicBool,
    /// The lowest revision among the reports, and whether all members have reported.
    pub(crate) lowest_revision: Mutex<Option<(u32, bool)>>,
    pub(super) outdated: Mutex<Vec<ServerId>>,
}

/// The result of the latest poll of a member.
#[derive(Debug)]
struct Polled {
    /// The gossip generation of the process that was polled.
    generation: u64,
    /// `None` if it did not respond.
    report: Option<Arc<Report>>,
    for_autopilot: MemberReport,
    /// When it last said that it is stopping.
    told_stop_at: Option<Instant>,
}

impl Reports {
    /// An empty list changes nothing, because other servers than the leader ask for reports too.
    pub(crate) fn name_candidates(&self, ids: Vec<ServerId>) {
        if !ids.is_empty() {
            *self.candidates.lock() = Some((Instant::now(), ids));
        }
    }

    pub(super) fn is_candidate(&self, id: &ServerId) -> bool {
        self.candidates.lock().as_ref().is_some_and(|(at, ids)| at.elapsed() < TIMEOUT && ids.contains(id))
    }

    pub(crate) fn record(&self, generation: u64, report: Report) {
        let (mut members, id, mut for_autopilot) =
            (self.members.lock(), report.id.clone(), report.for_autopilot());
        let told_stop_at =
            members.get(&id).filter(|it| it.generation == generation).and_then(|it| it.told_stop_at);
        // The member may have written this report before it began to stop.
        for_autopilot.is_stopping |= told_stop_at.is_some_and(|at| at.elapsed() < TIMEOUT);
        members
            .insert(id, Polled { generation, report: Some(Arc::new(report)), for_autopilot, told_stop_at });
    }

    /// Records that the member did not respond. If it could not serve, that holds until it restarts or reports
    /// otherwise. `security` is what its refusal reveals.
    pub(crate) fn record_failure(
        &self,
        id: ServerId,
        generation: u64,
        security: BTreeMap<String, Enforcement>,
    ) {
        let (mut members, mut for_autopilot) = (self.members.lock(), MemberReport::default());
        if let Some(previous) = members.remove(&id).filter(|it| it.generation == generation) {
            let MemberReport { not_ready, is_stopping, low_disk_space, .. } = previous.for_autopilot;
            for_autopilot.is_stopping = is_stopping;
            for_autopilot.not_ready = not_ready;
            for_autopilot.low_disk_space = low_disk_space;
        }
        for_autopilot.security = security;
        members.insert(id, Polled { generation, report: None, for_autopilot, told_stop_at: None });
    }

    /// Records that this process of a member has begun to stop.
    pub(crate) fn record_stop(&self, id: &ServerId, generation: u64) {
        let mut members = self.members.lock();
        let previous = members.remove(id).filter(|it| it.generation == generation);
        let (report, mut for_autopilot) =
            previous.map(|it| (it.report, it.for_autopilot)).unwrap_or_default();
        for_autopilot.is_stopping = true;
        let told_stop_at = Some(Instant::now());
        members.insert(id.clone(), Polled { generation, report, for_autopilot, told_stop_at });
    }

    pub(crate) fn retain(&self, is_member: impl Fn(&ServerId) -> bool) {
        self.members.lock().retain(|id, _| is_member(id));
    }

    /// Returns the member's report, if it responded to the latest poll.
    pub(crate) fn get(&self, id: &ServerId) -> Option<Arc<Report>> {
        self.members.lock().get(id)?.report.clone()
    }

    /// Returns the index that the member is known to have applied. `None` if it cannot say, because its report lacks
    /// it or it has other security settings.
    pub(crate) fn applied_index(&self, id: &ServerId) -> Option<u64> {
        match self.members.lock().get(id) {
            Some(Polled { report: Some(report), .. }) => report.applied_index,
            Some(polled) if !polled.for_autopilot.security.is_empty() => None,
            _ => Some(0),
        }
    }

    /// Returns whether the latest poll of the member failed.
    pub(crate) fn is_silent(&self, id: &ServerId) -> bool {
        self.members.lock().get(id).is_some_and(|polled| polled.report.is_none())
    }

    /// Returns whether this process of the member has been polled.
    pub(crate) fn has_polled(&self, id: &ServerId, generation: u64) -> bool {
        self.members.lock().get(id).is_some_and(|polled| polled.generation == generation)
    }

    /// Returns what `select` finds in the reports of the members that responded to the latest poll.
    pub(crate) fn select<T>(&self, select: impl Fn(&Report) -> Option<T>) -> Vec<T> {
        self.members.lock().values().filter_map(|polled| select(polled.report.as_ref()?)).collect()
    }

    pub(crate) fn for_autopilot(&self) -> BTreeMap<ServerId, MemberReport> {
        self.members.lock().iter().map(|(id, polled)| (id.clone(), polled.for_autopilot.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::reports::backup_status::BackupStatus;
    use crate::cluster::reports::report::Problems;

    #[test]
    fn silent_member_stays_not_ready_until_it_restarts() {
        let (reports, id) = (Reports::default(), ServerId::from("n2"));
        let mut member = MemberReport::not_ready("it hangs");
        member.round_trips.insert("n3".into(), Some(Duration::ZERO));
        reports
            .record(1, Report::new(id.clone(), "n2", member, BackupStatus::default(), Problems::default()));

        reports.record_failure(id.clone(), 1, BTreeMap::new());
        assert!(reports.get(&id).is_none());
        assert_eq!(reports.for_autopilot()[&id], MemberReport::not_ready("it hangs"));

        reports.record_failure(id.clone(), 2, BTreeMap::new());
        assert_eq!(reports.for_autopilot()[&id], MemberReport::default());
    }

    #[test]
    fn stop_is_kept_before_the_first_poll_and_against_an_earlier_report() {
        let (reports, id) = (Reports::default(), ServerId::from("n2"));
        let report = || {
            Report::new(
                id.clone(),
                "n2",
                MemberReport::default(),
                BackupStatus::default(),
                Problems::default(),
            )
        };
        let is_stopping = || reports.for_autopilot().get(&id).is_some_and(|it| it.is_stopping);
        reports.record_stop(&id, 1);
        assert!(is_stopping());
        // A time in the future has not elapsed, however slowly the test runs.
        reports.members.lock().get_mut(&id).unwrap().told_stop_at = Some(Instant::now() + TIMEOUT * 1_000);
        reports.record(1, report());
        assert!(is_stopping());
        reports.record(2, report());
        assert!(!is_stopping(), "it has restarted");
    }
}
