//! Asks the members for their results of the entries that this server has applied tentatively, and responds to their
//! questions. [`raft::internals::repair::agreement`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::{Method, StatusCode};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use raft::internals::repair::agreement::{Hearing, Ruling, Stage, Tentative, Testimony, is_quorum};
use raft::{LogIndex, ServerId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::doubts::{self, PAUSE_MAX, PAUSE_MIN, REPORT_DELAY, is_able, is_coming, report_wait};
use super::peer_client::{Peer, cluster_of};
use super::replica::Replica;
use super::reports::fetch::fetch;
use super::reports::report::TIMEOUT;
use super::silence;
use super::status::Status;
use crate::machine::result_file::Slot;
use crate::machine::results::{Outcome, offset};
use crate::machine::settlement::OTHER_RESULT;

const PATH: &str = "/v1/agent/results";
/// The indexes that one response covers. It must stay small.
const SPAN: usize = 128;
/// How long a member delays its response for the first result.
const POLL_TIME: Duration = Duration::from_millis(100);
/// How long a proposal waits for a quorum to copy the state that has it, before it is repeated.
const COPY_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Serialize, Deserialize)]
struct Response {
    id: ServerId,
    build: u32,
    /// Whether its state counts, and whether it is about to apply the entries.
    is_able: bool,
    is_coming: bool,
    applied: LogIndex,
    /// The last entry with which it has gone on alone, if no quorum has that yet.
    alone: LogIndex,
    /// Both begin at the first index of the question.
    recorded: Vec<Slot>,
    tentative: Vec<Slot>,
}

enum Statement {
    Results(Response),
    /// It runs release 0.1.6.
    NoRecords,
    NoResponse,
}

impl Statement {
    /// `position` is that of the entry among the indexes of the question.
    fn testimony(&self, outcome: &Outcome, position: usize, own_build: u32) -> Option<Testimony> {
        let response = match self {
            Self::Results(response) => response,
            Self::NoRecords => return Some(Testimony { recorded: None, stage: Stage::Trusted }),
            Self::NoResponse => return None,
        };
        let result = |slots: &[Slot]| Some(slots.get(position)?.of(outcome.key)?.1);
        let stage = match result(&response.tentative) {
            _ if !response.is_able => Stage::Unable,
            _ if response.applied >= outcome.index => {
                Stage::Applied { is_alone: response.alone >= outcome.index }
            }
            Some(result) => {
                Stage::Tentative(Tentative { is_author: response.build == outcome.leader_build, result })
            }
            None if response.is_coming => Stage::Coming { is_same_build: response.build == own_build },
            None => Stage::Unable,
        };
        Some(Testimony { recorded: result(&response.recorded), stage })
    }
}

/// The requests to the members. One that outlasts its question is not cancelled, because that would close its connection.
struct Inquirer<'a> {
    replica: &'a Replica,
    requests: FuturesUnordered<BoxFuture<'a, (ServerId, LogIndex, Statement)>>,
    asked: BTreeSet<ServerId>,
    /// When each member was first asked in vain.
    failing: BTreeMap<ServerId, Instant>,
}

/// Gets the apply thread the members' results, and decides its doubts. Never resolves.
pub(crate) async fn run(replica: Arc<Replica>) {
    if !replica.application.is_typed() {
        return std::future::pending().await;
    }
    let replica = &*replica;
    let results = &replica.progress.results;
    let mut inquirer = Inquirer {
        replica,
        requests: FuturesUnordered::new(),
        asked: BTreeSet::new(),
        failing: BTreeMap::new(),
    };
    let decide_all = async {
        loop {
            tokio::select! {
                () = results.next() => inquirer.decide().await,
                _ = inquirer.next_statement() => {}
            }
        }
    };
    tokio::join!(decide_all, watch_copies(replica), doubts::run(replica));
}

impl<'a> Inquirer<'a> {
    async fn next_statement(&mut self) -> (ServerId, LogIndex, Statement) {
        let Some((id, from, statement)) = self.requests.next().await else {
            return std::future::pending().await;
        };
        self.asked.remove(&id);
        if matches!(statement, Statement::NoResponse) {
            self.failing.entry(id.clone()).or_insert_with(Instant::now);
        } else {
            self.failing.remove(&id);
        }
        (id, from, statement)
    }

    /// Returns once the first tentative result is decided.
    async fn decide(&mut self) {
        let (replica, began) = (self.replica, Instant::now());
        let results = &replica.progress.results;
        let outcomes = results.tentative(SPAN);
        let Some(first) = outcomes.first().map(|it| it.index) else { return };
        let outcomes = &outcomes[..outcomes.partition_point(|it| offset(first, it.index) < SPAN)];
        let span = offset(first, outcomes[outcomes.len() - 1].index) + 1;
        let mut statements = BTreeMap::new();
        let mut pauses = BTreeMap::<ServerId, Duration>::new();
        while results.open().is_some_and(|it| it.index == first) {
            let mut hearing = self.hearing(&statements, first);
            match rule(replica, outcomes, &statements, &mut hearing) {
                Ok(rulings) => return results.answer(first, rulings),
                Err(_) if began.elapsed() < REPORT_DELAY => {}
                Err(Ruling::Missing(ids)) => report_wait(replica, first, OTHER_RESULT, Some(&ids)),
                Err(_) => report_wait(replica, first, OTHER_RESULT, None),
            }
            for server in hearing.configuration.all_servers() {
                if server.id != replica.cluster.id && self.asked.insert(server.id.clone()) {
                    let pause = pauses.get(&server.id).copied();
                    self.requests.push(Self::request(replica, server.id.clone(), first, span, pause));
                }
            }
            if let Ok((id, from, statement)) = tokio::time::timeout(PAUSE_MAX, self.next_statement()).await
                && from == first
            {
                pauses.entry(id.clone()).and_modify(|it| *it = PAUSE_MAX.min(*it * 2)).or_insert(PAUSE_MIN);
                statements.insert(id, statement);
            }
        }
    }

    fn request(
        replica: &'a Replica,
        id: ServerId,
        first: LogIndex,
        span: usize,
        pause: Option<Duration>,
    ) -> BoxFuture<'a, (ServerId, LogIndex, Statement)> {
        async move {
            if let Some(pause) = pause {
                sleep(pause).await;
            }
            let statement = ask(replica, &id, first, span).await.unwrap_or(Statement::NoResponse);
            (id, first, statement)
        }
        .boxed()
    }

    /// Without the testimonies, which differ for each entry.
    fn hearing(&mut self, statements: &BTreeMap<ServerId, Statement>, first: LogIndex) -> Hearing {
        let Replica { cluster, progress, raft, .. } = self.replica;
        let configuration = raft.configuration().configuration;
        self.failing.retain(|id, _| configuration.server(id).is_some());
        let metrics = raft.current_metrics();
        let leader = metrics.leader.as_ref().map(|it| &it.id).filter(|id| **id != cluster.id);
        // Raft hears from the leader, so that is never silent.
        let is_awaited = |id: &ServerId| match statements.get(id) {
            Some(Statement::NoResponse) => {
                Some(id) == leader
                    || self.failing.get(id).is_none_or(|it| it.elapsed() < silence::limit(raft))
            }
            statement => statement.is_none() && *id != cluster.id,
        };
        let is_incomplete = configuration.all_servers().any(|it| is_awaited(&it.id));
        Hearing {
            is_incomplete,
            awaits_leader: leader
                .is_some_and(|id| configuration.server(id).is_some() && !statements.contains_key(id)),
            is_loss_accepted: first.0 <= progress.loss_accepted_through.load(Ordering::Acquire),
            configuration,
            testimonies: BTreeMap::new(),
        }
    }
}

/// Returns the rulings on the first entries, or why the first is not decided yet.
fn rule(
    Replica { application, cluster, raft, .. }: &Replica,
    outcomes: &[Outcome],
    statements: &BTreeMap<ServerId, Statement>,
    hearing: &mut Hearing,
) -> Result<Vec<Ruling>, Ruling> {
    // It serves nothing, and an operator needs a snapshot of it to move on.
    if Status::of_data(&raft.current_metrics()).awaits_choice() && !outcomes[0].claim.contradicts_record() {
        return Ok(vec![Ruling::Trusted]);
    }
    let mut rulings = Vec::new();
    // These members will copy the state, so their later results count for nothing.
    let mut overruled = BTreeSet::new();
    for outcome in outcomes {
        let position = offset(outcomes[0].index, outcome.index);
        for (id, statement) in statements {
            let Some(mut testimony) = statement.testimony(outcome, position, application.build_id) else {
                continue;
            };
            if overruled.contains(id) {
                testimony.stage = Stage::Unable;
            } else if matches!(testimony.stage, Stage::Tentative(it) if it.result != outcome.claim.own.result)
            {
                overruled.insert(id);
            }
            hearing.testimonies.insert(id.clone(), testimony);
        }
        match outcome.claim.rule(&cluster.id, hearing) {
            ruling @ (Ruling::Wait | Ruling::Missing(_)) if rulings.is_empty() => return Err(ruling),
            Ruling::Wait | Ruling::Missing(_) => break,
            ruling => rulings.push(ruling),
        }
    }
    Ok(rulings)
}

async fn ask(
    Replica { cluster, raft, .. }: &Replica,
    id: &ServerId,
    first: LogIndex,
    span: usize,
) -> Option<Statement> {
    // Gossip alone may be blocked.
    let leader = || {
        raft.current_metrics().leader.as_ref().filter(|it| it.id == *id)?;
        let last_known =
            || Some(Peer { id: Some(id.to_string()), http: cluster.members.known_peer(id.as_str())?.http? });
        cluster.peer(id).or_else(last_known)
    };
    let (peer, path) = (cluster.live_peer(id).or_else(leader)?, format!("{PATH}?from={first}&count={span}"));
    match cluster.peers.get(cluster_of(raft), &peer, &path, TIMEOUT).await? {
        (StatusCode::OK, body) => {
            serde_json::from_slice(&body).ok().filter(|it: &Response| it.id == *id).map(Statement::Results)
        }
        // An application's own routes get the unknown paths, so the status says nothing.
        _ => (!fetch(cluster, id).await?.records_results).then_some(Statement::NoRecords),
    }
}

fn describe(
    replica @ Replica { application, cluster, progress, raft, .. }: &Replica,
    first: LogIndex,
    span: usize,
) -> Response {
    // In this order, no result is missed while it is being recorded.
    let metrics = raft.current_metrics();
    let applied = metrics.applied_index.max(LogIndex(progress.index.load(Ordering::Acquire)));
    let open = progress.results.tentative(SPAN);
    let is_diverged = metrics.quarantined && progress.blocked.lock().is_none();
    let recorded = if is_diverged { Vec::new() } else { progress.results.slots(first, span) };
    let mut tentative = Vec::new();
    // If it is still unsure of an earlier entry, it may have to give up its state.
    for Outcome { index, key, claim, .. } in open.iter().filter(|_| open[0].index >= first) {
        if offset(first, *index) < span {
            tentative.resize(offset(first, *index), Slot::default());
            tentative.push(Slot::new(*key, application.build_id, claim.own.result));
        }
    }
    let (alone, copied) = *progress.results.alone.borrow();
    Response {
        id: cluster.id.clone(),
        build: application.build_id,
        is_able: is_able(replica),
        is_coming: is_coming(replica, first),
        applied,
        alone: if alone > copied { alone } else { LogIndex::ZERO },
        recorded,
        tentative,
    }
}

async fn respond(replica: Arc<Replica>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let (Some(first), Some(count)) =
        (call.params.number("from")?.map(LogIndex), call.params.number("count")?)
    else {
        return Err(ApiError::BadRequest("Missing from or count".to_owned()));
    };
    let (span, deadline) = (SPAN.min(usize::try_from(count).unwrap_or(SPAN)), Instant::now() + POLL_TIME);
    let progress = &replica.progress;
    loop {
        let (mut results, mut state) =
            (pin!(progress.results.changed.notified()), pin!(progress.changed.notified()));
        results.as_mut().enable();
        state.as_mut().enable();
        let response = describe(&replica, first, span);
        let has_news = response.applied >= first || !response.tentative.is_empty() || !response.is_able;
        if has_news || timeout_at(deadline, futures_util::future::select(results, state)).await.is_err() {
            return Ok(Reply::json(&call, &response));
        }
    }
}

pub(crate) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    let own =
        Routes::new(Arc::clone(replica)).route(Method::GET, PATH, Place::Local, Permission::Server, respond);
    [own.finish(), doubts::endpoints(replica)].concat()
}

/// Notes when a quorum has the entries with which this server has gone on alone.
async fn watch_copies(Replica { cluster, progress, raft, .. }: &Replica) {
    let mut changes = progress.results.alone.subscribe();
    while let Ok(target) = changes.wait_for(|(alone, copied)| alone > copied).await.map(|it| it.0) {
        let configuration = raft.configuration().configuration;
        let has_entry = async |id: &ServerId| {
            let report = fetch(cluster, id).await.filter(|it| !it.is_quarantined)?;
            (report.applied_index >= Some(target.0)).then_some(report.id)
        };
        let live =
            configuration.voters().filter(|it| it.id != cluster.id && cluster.live_peer(&it.id).is_some());
        let holders = Vec::from_iter(join_all(live.map(|it| has_entry(&it.id))).await.into_iter().flatten());
        if is_quorum(&configuration, |id| *id == cluster.id || holders.contains(id)) {
            progress.results.alone.send_modify(|(alone, copied)| *copied = target.min(*alone));
        } else {
            sleep(PAUSE_MAX).await;
        }
    }
}

/// Call it before a write is acknowledged. It fails unless a quorum has every result that this server has applied.
pub(crate) async fn wait_for_copies(replica: &Replica) -> Result<(), ApiError> {
    let results = &replica.progress.results;
    let (target, copied) = *results.alone.borrow();
    if target <= copied {
        return Ok(());
    }
    let mut changes = results.alone.subscribe();
    let is_copied = async { changes.wait_for(|(_, copied)| *copied >= target).await.is_ok() };
    match tokio::time::timeout(COPY_TIMEOUT, is_copied).await {
        Ok(true) => Ok(()),
        _ => Err(ApiError::OutcomeUnknown(
            "the command was applied, but it may yet be lost: too few voters have the leader's results, and one is copying its state"
                .to_owned(),
        )),
    }
}
