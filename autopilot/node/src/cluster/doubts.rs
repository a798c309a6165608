//! Asks the members about a result that is [in doubt](raft::internals::repair::Doubt), and responds to their questions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft::fence::Side;
use raft::internals::repair::{Decision, DoubtKind, Inquiry, MemberResult, Statement};
use raft::{LogIndex, Raft, Role, ServerId, Term};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::client::ClusterClient;
use crate::cluster::leaders::Leaders;
use crate::cluster::peer_client::cluster_of;
use crate::cluster::read::staleness;
use crate::cluster::replica::Replica;
use crate::cluster::reports::fetch::fetch;
use crate::cluster::reports::report::{Report, TIMEOUT};
use crate::cluster::silence::Silence;
use crate::cluster::status::Status;
use crate::machine::CommandIndex;
use crate::machine::doubts::{Answer, Question};
use crate::machine::migration::Stage;

const PATH: &str = "/v1/agent/result";
const ACCEPT_LOSS: &str = "/v1/operator/raft/accept-loss";
/// The pauses between the questions about one entry double, within these limits.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(1);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A shorter wait, as for a server that restarts, is not worth an operator's attention.
pub(super) const REPORT_DELAY: Duration = Duration::from_secs(3);
/// How long gossip may need to find the members after a start.
const SEARCH_TIME: Duration = Duration::from_secs(10);
const NAMED_REJECTIONS_MAX: usize = 512;
const IDLE_TERMS_MAX: usize = 1024;
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Nobody waits for a member that lacks the entry, and trails the leader by more than this.
const STALENESS_MAX: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Response {
    id: ServerId,
    result: MemberResult,
    details: Details,
}

#[derive(Serialize, Deserialize)]
struct Details {
    term: Term,
    build: u32,
    meter: Option<u32>,
    may_have_forgotten: bool,
    /// It has recorded no rejection from the entry up to this command, which it has applied.
    unrejected_through: CommandIndex,
    /// Its next rejections, so that a server which lags behind needs no round trip for each.
    rejections: Vec<CommandIndex>,
}

/// The rejections that a member has named in its last response.
struct Named {
    id: ServerId,
    rejections: Vec<CommandIndex>,
    /// They hold until this server's state is replaced, because another history may reuse the indexes.
    restored: LogIndex,
}

impl Response {
    fn statement(&self, question: &Question, own_build: u32) -> Statement {
        let details = &self.details;
        let mut statement = Statement::new(self.result, details.term);
        statement.may_have_forgotten = details.may_have_forgotten;
        statement.is_same_build = details.build == own_build;
        statement.has_entry_meter = details.meter == question.meter;
        statement
    }
}

/// Runs until the server stops.
pub(super) async fn run(replica: &Replica) {
    let leaders = Leaders::load(&replica.config.data_dir).await;
    let silence = Silence::default();
    tokio::join!(
        leaders.watch(&replica.raft),
        silence.watch(replica),
        decide_all(replica, &leaders, &silence)
    );
}

async fn decide_all(replica: &Replica, leaders: &Leaders, silence: &Silence) {
    let progress = &replica.progress;
    let mut changes = replica.raft.status_changes();
    let _ = tokio::time::timeout(SEARCH_TIME, changes.wait_for(|it| it.leader.is_some())).await;
    let mut pause = PAUSE_MIN;
    let mut waiting_since = None;
    let mut named = None;
    loop {
        let question = progress.doubts.next().await;
        let (inquiry, through) = inquire(replica, leaders, silence, &question, &mut named).await;
        let answer = match question.doubt.decide(&replica.cluster.id, &inquiry) {
            Decision::Stands => Answer::Stands { through },
            Decision::Block => Answer::Block {
                is_accepted: inquiry.statements.values().any(|it| it.result == MemberResult::Accepted),
            },
            decision => {
                if waiting_since.get_or_insert_with(Instant::now).elapsed() >= REPORT_DELAY {
                    let missing = if let Decision::Missing(ids) = &decision { Some(ids) } else { None };
                    report_wait(replica, question.index.log_index(), &question.reason, missing);
                }
                tokio::time::sleep(pause).await;
                pause = PAUSE_MAX.min(pause * 2);
                continue;
            }
        };
        progress.doubts.answer(question.index, answer);
        pause = PAUSE_MIN;
        waiting_since = None;
    }
}

/// Before the last server of a build stops, lets a member take what only this server has: a blocked member its state, and one of
/// release 0.1.6 its results.
pub(crate) async fn hand_over_results(Replica { application, cluster, halted, raft, .. }: &Replica) {
    if !application.is_typed() {
        return;
    }
    let metrics = raft.current_metrics();
    let last = if metrics.leader.is_some() { metrics.last.index } else { metrics.commit_index };
    let hand_over = async {
        loop {
            let others = metrics.configuration.all_servers().filter(|it| it.id != cluster.id);
            let live = others.filter(|it| cluster.live_peer(&it.id).is_some());
            let mut reports: FuturesUnordered<_> = live.map(|it| fetch(cluster, &it.id)).collect();
            let mut is_any_behind = false;
            while let Some(report) = reports.next().await {
                let Some(Report { member, applied_index, records_results, .. }) = report else { continue };
                let is_blocked = member.not_ready.as_deref() == Status::Blocked.cause();
                let has_all = applied_index.is_none_or(|at| at >= last.0) && !is_blocked;
                if member.build == Some(application.build_id) || has_all {
                    return;
                }
                is_any_behind |= !records_results || is_blocked;
            }
            if !is_any_behind {
                return;
            }
            tokio::time::sleep(PAUSE_MAX).await;
        }
    };
    if Status::of_data(&metrics) == Status::Serving {
        halted.run_until_cancelled(tokio::time::timeout(HAND_OVER_TIMEOUT, hand_over)).await;
    }
}

/// Fails if the state machine is held at a doubt. Work that needs it would wait too, and then run at an unknown time.
pub(crate) async fn check_not_waiting(
    Replica { application, progress, raft, .. }: &Replica,
) -> Result<(), String> {
    let metrics = raft.current_metrics();
    // A new leader may not have reached the doubt yet.
    let last = if metrics.role == Role::Leader { metrics.last.index } else { metrics.commit_index };
    let is_applying = || {
        let metrics = raft.current_metrics();
        metrics.applied_index < last && Status::of_data(&metrics) == Status::Serving
    };
    let deadline = Instant::now() + SEARCH_TIME + 2 * REPORT_DELAY;
    while application.is_typed() && is_applying() {
        if let Some(reason) = &*progress.awaited.lock() {
            return Err(format!("this server {reason}"));
        }
        if Instant::now() > deadline {
            let is_in_doubt = progress.open_index().is_some();
            let reason = "this server waits for the other servers' results for an entry";
            return if is_in_doubt { Err(reason.to_owned()) } else { Ok(()) };
        }
        tokio::time::sleep(PAUSE_MAX).await;
    }
    Ok(())
}

/// Returns the terms after this one that have no entry in the committed log, and never will.
async fn idle_terms(raft: &Raft, first: Term) -> BTreeSet<Term> {
    let Ok(Side { history, .. }) = raft.side().await else { return BTreeSet::new() };
    // A history has only the latest terms.
    if history.mark_of(first).is_none() {
        return BTreeSet::new();
    }
    let terms = (first.0..history.last().term.0).take(IDLE_TERMS_MAX).map(Term);
    terms.filter(|term| history.mark_of(*term).is_none()).collect()
}

/// Asks the members once. Also returns the command up to which none of them has recorded a rejection.
async fn inquire(
    replica: &Replica,
    leaders: &Leaders,
    silence: &Silence,
    question: &Question,
    named: &mut Option<Named>,
) -> (Inquiry, CommandIndex) {
    let Replica { application, cluster, progress, raft, .. } = replica;
    let Question { index, doubt, .. } = question;
    let metrics = raft.current_metrics();
    let mut inquiry = Inquiry::default();
    if let Some(Named { id, rejections, restored }) = named
        && *restored == metrics.restored_index
        && rejections.binary_search(index).is_ok()
    {
        inquiry.statements.insert(id.clone(), Statement::new(MemberResult::Rejected, metrics.term));
        return (inquiry, *index);
    }
    inquiry.configuration = raft.configuration().configuration;
    inquiry.leaders = leaders.get();
    inquiry.leaders.extend(metrics.leader.as_ref().map(|leader| (metrics.term, leader.id.clone())));
    if metrics.term > doubt.term {
        inquiry.idle_terms = idle_terms(raft, doubt.term).await;
    }
    inquiry.is_loss_accepted = index.log_index().0 <= progress.loss_accepted_through.load(Ordering::Acquire);
    let mut own = Statement::new(doubt.result(), metrics.term);
    own.may_have_forgotten = progress.runs.may_be_foreign(index.log_index());
    inquiry.statements.insert(cluster.id.clone(), own);

    // A server that is down must not cost each entry a timeout, unless the decision needs it.
    let is_needed = doubt.kind != DoubtKind::Acceptance && !inquiry.is_loss_accepted;
    let mut others = if is_needed { doubt.witnesses(&inquiry) } else { BTreeSet::new() };
    let members = inquiry.configuration.all_servers().map(|it| it.id.clone());
    others.extend(members.filter(|id| cluster.live_peer(id).is_some()));
    others.remove(&cluster.id);
    if doubt.kind == DoubtKind::Data {
        inquiry.silent = silence.silent(replica);
        let members = inquiry.configuration.all_servers().map(|it| it.id.clone());
        inquiry.silent.extend(members.filter(|id| !others.contains(id)));
        others.retain(|id| !inquiry.silent.contains(id));
    }
    let asked = Instant::now();
    let ask = async |id| {
        let response = ask(cluster, id, *index).await;
        silence.record(id, asked, response.is_some());
        response
    };
    let mut responses: FuturesUnordered<_> = others.iter().map(ask).collect();
    let mut ends = Vec::new();
    while let Some(response) = responses.next().await {
        let Some(response) = response else { continue };
        let statement = response.statement(question, application.build_id);
        let Details { unrejected_through, rejections, .. } = response.details;
        ends.extend((unrejected_through >= *index).then_some(unrejected_through));
        *named = Some(Named { id: response.id.clone(), rejections, restored: metrics.restored_index });
        inquiry.statements.insert(response.id, statement);
        if doubt.is_settled_by(&statement) {
            break;
        }
    }
    (inquiry, ends.into_iter().min().unwrap_or(*index))
}

/// Tells the operator if the wait may not end by itself.
pub(super) fn report_wait(
    Replica { cluster, progress, .. }: &Replica,
    index: LogIndex,
    reason: &str,
    missing: Option<&BTreeSet<ServerId>>,
) {
    let Some(ids) = missing else {
        *progress.awaited.lock() = None;
        return;
    };
    let names = ids.iter().map(|id| cluster.name(id)).collect::<Vec<_>>().join(", ");
    let text = format!(
        "cannot apply log index {index}: {reason}; clients may have got another result, which only the previous version on \
         {names} can tell; nothing is lost: start it there, or, to give that result up, run `autopilot operator raft \
         accept-loss --index {index}` against this server"
    );
    let mut awaited = progress.awaited.lock();
    // A recovery or an operator may have ended the wait meanwhile.
    let is_open = progress.open_index() == Some(index)
        && index.0 > progress.loss_accepted_through.load(Ordering::Acquire);
    if is_open && awaited.as_ref() != Some(&text) {
        tracing::warn!("this server {text}");
        *awaited = Some(text);
    }
}

async fn ask(cluster: &ClusterClient, id: &ServerId, index: CommandIndex) -> Option<Response> {
    let path = format!("{PATH}?at={index}");
    let body = cluster.peers.get_ok(cluster_of(&cluster.raft), &cluster.peer(id)?, &path, TIMEOUT).await?;
    serde_json::from_slice(&body).ok().filter(|it: &Response| it.id == *id)
}

/// Whether this server's state counts.
pub(super) fn is_able(Replica { progress, raft, .. }: &Replica) -> bool {
    let metrics = raft.current_metrics();
    Status::of_data(&metrics) == Status::Serving
        && !metrics.storage_failed
        && progress.blocked.lock().is_none()
}

/// Whether another member should wait for this one to apply the entry.
pub(super) fn is_coming(Replica { progress, raft, .. }: &Replica, index: LogIndex) -> bool {
    let is_migrating = progress.migrations.latest().is_some_and(|it| it.stage == Stage::Running);
    let is_near = raft.current_metrics().last.index >= index || staleness(raft) <= STALENESS_MAX;
    let is_stalled = progress.stall_reason.lock().is_some() || progress.awaited.lock().is_some();
    is_migrating || (is_near && !is_stalled)
}

fn respond(
    replica @ Replica { application, cluster, raft, progress, .. }: &Replica,
    index: CommandIndex,
) -> Response {
    // A rejection is recorded before the applied index moves, so that is read first.
    let metrics = raft.current_metrics();
    let is_applied = metrics.applied_index >= index.log_index();
    let is_able = is_able(replica);
    let result = match progress.doubts.result(index) {
        _ if !is_able => MemberResult::Unable,
        Some(result) => result,
        None if is_applied => MemberResult::Passed,
        None if is_coming(replica, index.log_index()) => MemberResult::Behind,
        None => MemberResult::Unable,
    };
    let unapplied = CommandIndex::first_in(metrics.applied_index.next());
    let rejections =
        if is_able { progress.doubts.rejections(index, NAMED_REJECTIONS_MAX) } else { Vec::new() };
    let end = rejections.first().map_or(unapplied, |next| unapplied.min(*next));
    let details = Details {
        term: metrics.term,
        build: application.build_id,
        meter: application.meter,
        may_have_forgotten: is_applied || progress.runs.may_be_foreign(index.log_index()),
        unrejected_through: if is_able { end.get().saturating_sub(1) } else { 0 }.into(),
        rejections,
    };
    Response { id: cluster.id.clone(), result, details }
}

/// Lets this server decide the doubts about the entries that it has now. A member's recorded result still counts.
fn accept_loss(Replica { config, progress, raft, .. }: &Replica, call: &Call) -> Result<Reply, ApiError> {
    let index =
        call.params.number("index")?.ok_or_else(|| ApiError::BadRequest("Missing index".to_owned()))?;
    let by = call.actor()?.to_string();
    let is_waiting = progress.awaited.lock().is_some();
    let awaited = progress.open_index().filter(|_| is_waiting).map(|it| it.0);
    if awaited != Some(index) {
        let state = awaited.map_or("for no missing result".to_owned(), |at| format!("at log index {at}"));
        return Err(ApiError::Conflict(format!("{} waits {state}; nothing was changed", config.node_name)));
    }
    let through = raft.current_metrics().last.index.0;
    tracing::warn!(by, "accepting the loss of the missing results for log indexes {index} to {through}");
    progress.loss_accepted_through.store(through, Ordering::Release);
    // The operator's next command must not be refused for this wait.
    *progress.awaited.lock() = None;
    Ok(Reply::json(call, &serde_json::json!({ "Through": through })))
}

pub(super) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    let result = async |replica: Arc<Replica>, call: Arc<Call>| {
        let index = call.params.number("at")?.ok_or_else(|| ApiError::BadRequest("Missing at".to_owned()))?;
        Ok(Reply::json(&call, &respond(&replica, index.into())))
    };
    let accept = async |replica: Arc<Replica>, call: Arc<Call>| accept_loss(&replica, &call);
    Routes::new(Arc::clone(replica))
        .route(Method::GET, PATH, Place::Local, Permission::Server, result)
        .route(Method::POST, ACCEPT_LOSS, Place::Local, Permission::Operate, accept)
        .finish()
}
