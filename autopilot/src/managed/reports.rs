//! Collects the member reports: a state machine that hangs or lags, and a leader that its followers cannot call.
//!
//! The leader asks, because the second fault would stop a member from telling it. It also says how far any member has
//! applied. A member is late only for entries that another has finished, and keeps that time itself, so a new leader does not
//! start again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::core::Peer;
use raft::{Leadership, LeadershipWatch, Metrics, Raft, WeakRaft};
use raft_types::{LogIndex, ServerId};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::protocol::{Condition, LeaderCall, Question};
use super::requests::{Unanswered, ask};
use crate::model::duration_text::short;
use crate::model::{ApplyLag, MemberReport};

/// The pause between polls doubles from the first value to the second, because a new leader has no reports yet.
const PAUSE_MIN: Duration = Duration::from_millis(125);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Raft's own checks judge a member that has been silent for longer, and an older call to the leader says nothing.
const RECENT: Duration = Duration::from_secs(5);

/// A member's side.
#[derive(Default)]
pub(super) struct Reporter {
    lag: ApplyLag,
    /// The latest call to a leader, and when it ended.
    last_call: Arc<Mutex<Option<(Peer, LeaderCall, Instant)>>>,
    calling: JoinSet<()>,
}

impl Reporter {
    pub(super) fn condition(&mut self, raft: &Raft, leader: &Peer, applied_elsewhere: LogIndex) -> Condition {
        let (metrics, now) = (raft.current_metrics(), raft.now());
        let exceeded =
            |limit: &Duration| self.lag.exceeds(*limit, metrics.applied_index, applied_elsewhere, now);
        let not_ready = raft.apply_stall_limit().filter(exceeded).map(|limit| {
            format!(
                "for over {}, the state machine has not finished commands that others have applied",
                short(limit)
            )
        });

        while self.calling.try_join_next().is_some() {}
        if self.calling.is_empty() && leader.id != *raft.id() && metrics.leader.as_ref() == Some(leader) {
            let (raft, leader, last_call) = (raft.clone(), leader.clone(), self.last_call.clone());
            self.calling.spawn(async move {
                let call = call_leader(&raft, &leader).await;
                *last_call.lock() = Some((leader, call, Instant::now()));
            });
        }
        let last_call = self.last_call.lock().clone();
        let call = last_call
            .filter(|(to, _, at)| to == leader && at.elapsed() < RECENT * 2)
            .map(|(_, call, _)| call);
        Condition { applied: metrics.applied_index, not_ready, call }
    }
}

async fn call_leader(raft: &Raft, leader: &Peer) -> LeaderCall {
    let began = Instant::now();
    // The call may wait behind proposals on a busy connection. An identification has its own.
    let is_reachable = ask::<()>(raft, leader, &Question::Ping).await.is_ok()
        || matches!(raft.identify(leader.id.clone(), leader.address.clone()).await, Ok(true));
    if is_reachable { LeaderCall::Took(began.elapsed()) } else { LeaderCall::Failed }
}

/// The leader's side. Runs until the server has stopped.
pub(super) async fn collect(
    raft: WeakRaft,
    mut leadership: LeadershipWatch,
    reports: watch::Sender<BTreeMap<ServerId, MemberReport>>,
) {
    let mut next = leadership.next().await;
    while let Some(current) = next {
        tokio::select! {
            changed = leadership.next() => next = changed,
            () = poll(&raft, &reports), if matches!(current, Leadership::Leader { .. }) => return,
        }
        reports.send_replace(BTreeMap::new());
    }
}

/// The latest response of each member, with the start index of the process that gave it. `None` is from a plain `Raft`.
type Responses = BTreeMap<ServerId, (LogIndex, Option<Condition>)>;

async fn poll(raft: &WeakRaft, reports: &watch::Sender<BTreeMap<ServerId, MemberReport>>) {
    let (mut responses, mut pause) = (Responses::new(), PAUSE_MIN);
    while let Some(raft) = raft.upgrade() {
        let metrics = raft.current_metrics();
        let start_index = |id: &ServerId| match id == raft.id() {
            true => Some(metrics.start_index),
            false => metrics.peers.get(id)?.start_index,
        };
        responses.retain(|id, (started, _)| start_index(id) == Some(*started));
        let mut applied = metrics.applied_index;
        for condition in responses.values_mut().filter_map(|(_, it)| it.as_mut()) {
            applied = applied.max(condition.applied);
            // Unlike a hang, this lasts only while the member repeats it.
            condition.call = None;
        }

        let mut questions = JoinSet::new();
        for member in metrics.configuration.servers() {
            let Some(started) = start_index(&member.id) else { continue };
            if is_heard(&raft, &metrics, &member.id) && !matches!(responses.get(&member.id), Some((_, None)))
            {
                let (raft, member) =
                    (raft.clone(), Peer { id: member.id.clone(), address: member.address.clone() });
                questions.spawn(async move {
                    let response = ask(&raft, &member, &Question::Condition { applied }).await;
                    (member.id, started, response)
                });
            }
        }
        let leader = raft.id().clone();
        drop(raft);
        for (id, started, response) in questions.join_all().await {
            match response {
                Ok(condition) => _ = responses.insert(id, (started, Some(condition))),
                Err(Unanswered::Unsupported(_)) => _ = responses.insert(id, (started, None)),
                Err(Unanswered::Failed(_)) => {}
            }
        }
        reports.send_replace(member_reports(&leader, &responses));
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

fn is_heard(raft: &Raft, metrics: &Metrics, id: &ServerId) -> bool {
    let contact = metrics.peers.get(id).and_then(|peer| peer.last_contact);
    id == raft.id() || contact.is_some_and(|at| raft.now().since(at) < RECENT)
}

/// A cluster without a fault has no reports.
fn member_reports(leader: &ServerId, responses: &Responses) -> BTreeMap<ServerId, MemberReport> {
    let conditions = || responses.iter().filter_map(|(id, (_, condition))| Some((id, condition.as_ref()?)));
    let has_failed_call = conditions().any(|(_, it)| it.call == Some(LeaderCall::Failed));
    let mut reports = BTreeMap::new();
    for (id, condition) in conditions() {
        let mut report = MemberReport { not_ready: condition.not_ready.clone(), ..MemberReport::default() };
        match condition.call {
            Some(LeaderCall::Failed) => _ = report.round_trips.insert(leader.clone(), None),
            Some(LeaderCall::Took(time)) if has_failed_call => {
                report.round_trips.insert(leader.clone(), Some(time));
            }
            _ => {}
        }
        if report != MemberReport::default() {
            reports.insert(id.clone(), report);
        }
    }
    reports
}
