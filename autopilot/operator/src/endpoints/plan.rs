//! `/v1/operator/autopilot`: explanations of a server's status, dry-run plans, and the journal of past rounds. Consul
//! has no equivalent.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use autopilot::error::{ApplyError, PruneError};
use autopilot::membership::Tombstone;
use autopilot::plan::{DryRunPlan, Explanation, Topic};
use autopilot::{ServerId, ServerState, Time};
use axum::http::StatusCode;

use super::Context;
use super::target;
use crate::api::Reason;
use crate::api::autopilot::{Explained, Fact, Pruned, RoundsPart};
use crate::api::capacity::{Capacity, PlanWithCapacity};
use crate::clock::date;
use crate::duration::GoDuration;
use crate::http::{ApiError, Call, Reply};
use crate::journal::{self, ClockReading};
use crate::names::Names;
use crate::notes;

/// Explains the status of one server, by id or name, or of all. For a removed server, gives the actor, time and reason.
pub(crate) async fn explain(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot()?;
    let state = autopilot.state();
    let requested = request.params.get("server").filter(|name| !name.is_empty());
    let selected =
        match requested.map(|requested| target::find(&context, Some(&autopilot), requested)).transpose() {
            // It may be a former member.
            Err(ApiError::NotFound(_)) => requested.map(ServerId::from),
            found => found?,
        };
    let servers = state.servers.values().filter(|server| selected.as_ref().is_none_or(|id| *id == server.id));
    let plan = autopilot.last_plan();
    let mut explained: Vec<Explained> = servers
        .filter_map(|server| Some((server, autopilot::internals::explain(&state, &plan, &server.id)?)))
        .map(|(server, explanation)| explanation_response(explanation, server, state.at))
        .collect();
    let names = target::names(&context);
    for fact in explained.iter_mut().flat_map(|server| &mut server.facts) {
        fact.text = names.in_text(&fact.text);
    }
    match selected {
        Some(id) if explained.is_empty() => {
            let tombstones = autopilot.tombstones().await?;
            let tombstone = tombstones.iter().find(|tombstone| tombstone.id == id);
            let tombstone = tombstone.ok_or_else(|| {
                ApiError::NotFound(format!(
                    "no current or former member has the id or name {:?}",
                    id.as_str()
                ))
            })?;
            Ok(Reply::json(&request, &[explain_removal(tombstone, &names, autopilot.now())]))
        }
        _ => Ok(Reply::json(&request, &explained)),
    }
}

fn explain_removal(tombstone: &Tombstone, names: &Names, now: Time) -> Explained {
    let removed_at = date(tombstone.at, now, true);
    let fact = Fact {
        topic: Topic::Removal.to_string(),
        code: tombstone.why.code().to_owned(),
        text: names.in_text(&format!("Removed by {} at {removed_at}: {}.", tombstone.by, tombstone.why)),
        earliest_in: None,
    };
    let id = tombstone.id.to_string();
    let name = names.get(&id).unwrap_or_default().to_owned();
    Explained { id, name, facts: vec![fact] }
}

fn explanation_response(explanation: Explanation, server: &ServerState, now: Time) -> Explained {
    let policy = server.details.get(NO_VOTE).map(|why| Fact {
        topic: Topic::Vote.to_string(),
        code: notes::NO_VOTE.to_owned(),
        text: to_sentence(why),
        earliest_in: None,
    });
    let facts = explanation.facts.into_iter().map(|fact| Fact {
        topic: fact.topic.to_string(),
        code: fact.reason.code().to_owned(),
        text: fact.text,
        earliest_in: fact.earliest.map(|at| GoDuration(at.since(now))),
    });
    Explained {
        id: explanation.server.to_string(),
        name: explanation.name.to_string(),
        facts: facts.chain(policy).collect(),
    }
}

fn to_sentence(phrase: &str) -> String {
    let mut chars = phrase.chars();
    chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).chain(['.']).collect()
}

/// The key in a server's `details` under which the promoter says why it is a non-voter.
const NO_VOTE: &str = "no-vote";

/// Returns the steps that autopilot would take next, and the machines that it needs. `?format=text` returns sentences,
/// which cannot be applied.
pub(crate) async fn plan(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let plan = context.autopilot()?.plan().await?;
    let plan = PlanWithCapacity { plan, capacity: context.capacity().filter(Capacity::lists_machines) };
    if request.params.get("format") == Some("text") {
        let text = target::names(&context).in_text(&plan.to_string());
        return Ok(Reply::new(StatusCode::OK, "text/plain; charset=utf-8", text));
    }
    Ok(Reply::json(&request, &plan))
}

/// Performs the steps of an approved plan that need no waiting.
pub(crate) async fn apply(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let plan: DryRunPlan = serde_json::from_slice(&request.body)
        .map_err(|error| ApiError::BadRequest(format!("invalid plan request: {error}")))?;
    match context.autopilot_for_write(&request)?.apply(plan).await {
        Ok(report) => Ok(Reply::json(&request, &report)),
        Err(ApplyError::Request(error)) => Err(error.into()),
        // Nothing was changed, and a retry fails again.
        Err(error) => Err(ApiError::Conflict(error.to_string())),
    }
}

/// Removes dead servers now, and reports which were removed or kept. `?force` skips each removal's last safety check.
pub(crate) async fn prune(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let autopilot = if request.params.flag("force") { autopilot.force() } else { autopilot };
    let report = autopilot.remove_dead_servers().await.map_err(|error| match error {
        PruneError::Request(error) => error.into(),
        error => ApiError::Failed(error.to_string()),
    })?;
    let removed = report.removed.iter().map(|server| server.id.to_string()).collect();
    let kept = report
        .kept
        .iter()
        .map(|server| (server.id.to_string(), Reason::new(server.reason.code(), &server.reason)));
    let mut body = Pruned { removed, kept: kept.collect() };
    target::names(&context).in_reasons(body.kept.values_mut());
    Ok(Reply::json(&request, &body))
}

/// Returns the latest rounds, one per line, oldest first: the time, all inputs, the `evidence` from reports and
/// measurements, and the chosen step.
pub(crate) async fn inputs(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let last = request.params.number("last")?.unwrap_or(RECORDS_DEFAULT);
    let autopilot = context.autopilot()?;
    let rounds = autopilot.recorded_rounds().await?;
    let clock = ClockReading::of(&autopilot);
    let skipped = rounds.len().saturating_sub(usize::try_from(last).unwrap_or(usize::MAX));
    // A large cluster yields tens of thousands of entries, too many for an async worker.
    let write = move || {
        let mut text = String::new();
        for round in rounds.iter().skip(skipped) {
            text.push_str(&clock.line(&round.record, round.settings.as_deref()));
            text.push('\n');
        }
        text
    };
    let text = tokio::task::spawn_blocking(write).await.expect("writing JSON does not panic");
    Ok(Reply::new(StatusCode::OK, "application/x-ndjson", text))
}

/// Lists this server's journal files, from all its terms as leader.
pub(crate) async fn journal_files(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let data_dir = context
        .journal
        .clone()
        .ok_or(ApiError::NotImplemented("this server does not record autopilot rounds"))?;
    let files = blocking_io(move || journal::list(&data_dir)).await.map_err(|error| read_error(&error))?;
    let body = files.iter().map(|file| RoundsPart {
        name: file.created_unix_ms.to_string(),
        begun_unix_ms: file.created_unix_ms,
        written_unix_ms: file.modified_unix_ms,
        bytes: file.bytes,
    });
    Ok(Reply::json(&request, &body.collect::<Vec<_>>()))
}

/// Returns one journal file: gzip, one round per line.
pub(crate) async fn journal_file(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let name = request.path_after("/v1/agent/autopilot/rounds/")?;
    let not_found = || ApiError::NotFound(format!("no recorded rounds named {name:?}"));
    let created_unix_ms = name.parse().map_err(|_| not_found())?;
    let data_dir = context
        .journal
        .clone()
        .ok_or(ApiError::NotImplemented("this server does not record autopilot rounds"))?;
    match blocking_io(move || journal::read(&data_dir, created_unix_ms)).await {
        Ok(bytes) => Ok(Reply::new(StatusCode::OK, "application/gzip", bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(not_found()),
        Err(error) => Err(read_error(&error)),
    }
}

fn read_error(error: &io::Error) -> ApiError {
    ApiError::Failed(format!("cannot read the recorded rounds: {error}"))
}

async fn blocking_io<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(read).await.expect("reading does not panic")
}

/// The default number of rounds returned: about ten minutes.
const RECORDS_DEFAULT: u64 = 300;
