//! Negotiates the format that the cluster uses.
//! A server stops at a command that it cannot decode. So an application uses a new format only once every member
//! supports it, and from then on no server without that support can join. For a typed state machine, the leader puts
//! the format into force with a log entry. A member that reports no build id is too old to read that entry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raft::{ProposeError, ServerId};
use tokio::time::Instant;

use super::Membership;
use crate::control::ControlCommand;
use crate::machine::typed::INITIAL_STATE;
use crate::reports::fetch::fetch;
use autopilot::health::MemberReport;

/// How long the first commands of a cluster wait for an initial voter that does not respond.
const INITIAL_VOTERS_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The other members by name, each with its report if it responds.
type Reports = Vec<(String, Option<MemberReport>)>;

/// Returns the name and id of every other member.
fn others(membership: &Membership) -> Vec<(String, ServerId)> {
    let configuration = membership.raft.configuration().configuration;
    let ids = configuration.all_servers().map(|server| server.id.clone()).filter(|id| *id != membership.id);
    ids.map(|id| (membership.name(&id), id)).collect()
}

async fn fetch_reports(membership: &Membership, members: Vec<(String, ServerId)>) -> Reports {
    join_all(members.into_iter().map(async |(name, id)| (name, fetch_report(membership, &id).await))).await
}

async fn fetch_report(membership: &Membership, id: &ServerId) -> Option<MemberReport> {
    fetch(membership, id).await.map(|report| report.member)
}

async fn fetch_all_reports(membership: &Membership) -> Reports {
    fetch_reports(membership, others(membership)).await
}

fn last_reports(membership: &Membership) -> Reports {
    let report = |id| membership.reports.get(&id).map(|report| report.member.clone());
    others(membership).into_iter().map(|(name, id)| (name, report(id))).collect()
}

/// Tells the operator what to do about each member whose report is missing or does not satisfy `suffices`.
fn upgrade_hint(reports: &Reports, suffices: impl Fn(&MemberReport) -> bool) -> Option<String> {
    let hints = reports.iter().filter_map(|(name, status)| match status {
        Some(status) if suffices(status) => None,
        Some(_) => Some(format!("upgrade {name}")),
        None => Some(format!("start or remove {name}, whose version is unknown")),
    });
    Some(hints.collect::<Vec<_>>().join("; ")).filter(|hints| !hints.is_empty())
}

/// Returns why this format cannot be used yet, as a hint for the operator;
/// `None` if every other member supports it.
pub(crate) async fn incompatibility(membership: &Membership, format: u32) -> Option<String> {
    if format == 0 {
        return None;
    }
    let unconfirmed = others(membership).into_iter().filter(|(_, id)| advertised(membership, id) < format);
    upgrade_hint(&fetch_reports(membership, unconfirmed.collect()).await, |status| status.format >= format)
}

/// The format that a member advertised when gossip last saw it, even in an earlier run of this server; 0 if unknown.
fn advertised(membership: &Membership, id: &ServerId) -> u32 {
    membership.members.known_peer(id.as_str()).and_then(|peer| peer.format).unwrap_or(0)
}

/// The highest format that every member is known to support, without asking any.
pub(crate) fn highest_advertised(membership: &Membership) -> u32 {
    others(membership)
        .iter()
        .map(|(_, id)| advertised(membership, id))
        .fold(membership.application.format, u32::min)
}

/// Like [`incompatibility`], for a snapshot of a typed state that holds this format.
pub(crate) async fn restore_incompatibility(membership: &Membership, format: u32) -> Option<String> {
    if format > membership.application.format {
        return Some(format!("upgrade every server to a version with format {format}"));
    }
    upgrade_hint(&fetch_all_reports(membership).await, |status| {
        status.build.is_some() && status.format >= format
    })
}

/// Returns why a server cannot join, if it is not known to read this cluster's data.
pub(crate) async fn refusal(membership: &Membership, id: &ServerId) -> Option<&'static str> {
    // If a log entry has set the format, the server must be able to read that entry.
    let (format, has_format_entry) =
        (membership.control.store.format_in_use(), membership.control.state().format.is_some());
    if format == 0 && !has_format_entry {
        return None;
    }
    match fetch_report(membership, id).await {
        Some(status) if status.format >= format && (status.build.is_some() || !has_format_entry) => None,
        Some(_) => Some("its version cannot read this cluster's data; upgrade it"),
        None => Some("its version is unknown, because its HTTP port does not respond"),
    }
}

/// Snapshots and compacts the log before a server with a different executable joins. That server then starts from the
/// snapshot, and does not replay old commands with its own, possibly different, code.
pub(super) async fn compact_log_for(membership: &Membership, id: &ServerId) {
    let Membership { application, members, statuses, .. } = membership;
    let Some(member) = members.member(id.as_str()).filter(|_| application.is_typed()) else { return };
    // Try once per generation: a server that cannot be added must not cause a snapshot at each attempt.
    let is_first_attempt = {
        let mut compacted_for = statuses.compacted_for.lock();
        compacted_for.retain(|id, _| members.member(id.as_str()).is_some());
        compacted_for.insert(id.clone(), member.generation()) != Some(member.generation())
    };
    if is_first_attempt
        && fetch_report(membership, id).await.and_then(|it| it.build) != Some(application.build_id)
    {
        snapshot_and_compact(membership).await;
    }
}

async fn snapshot_and_compact(membership: &Membership) {
    // A failed snapshot is reported elsewhere, and must not prevent a replacement from joining.
    let _ = membership.raft.snapshot().await;
    membership.raft.compact_log().await;
}

/// The highest format that all members support; `None` if one of them is too old to read the entry that sets it.
fn common_format(membership: &Membership, reports: &Reports) -> Option<u32> {
    reports.iter().try_fold(membership.application.format, |format, (_, status)| match status {
        Some(status) => status.build.map(|_| format.min(status.format)),
        None => Some(0),
    })
}

/// Stores the initial state of a new cluster, and raises the format as far as all members support it.
pub(super) async fn advance(membership: &Membership) {
    let Membership { application, progress, statuses, .. } = membership;
    if !application.is_typed() {
        return;
    }
    if !statuses.initial_state_proposed.load(Ordering::Acquire) {
        if let Err(error) = initialize(membership).await {
            return tracing::debug!(%error, "the initial state is not stored yet");
        }
        statuses.initial_state_proposed.store(true, Ordering::Release);
    }
    let is_higher = |format: &u32| *format > progress.format();
    let known = last_reports(membership);
    // A member may have been rolled back since its last report.
    if common_format(membership, &known).is_some_and(|format| is_higher(&format))
        && let Some(format) =
            common_format(membership, &fetch_all_reports(membership).await).filter(is_higher)
        && membership.control.propose(&ControlCommand::RaiseFormat(format)).await.is_ok()
    {
        tracing::info!("format {format} is in force");
    }
    let (own, in_force) = (application.format, progress.format());
    let hint = upgrade_hint(&known, |status| status.build.is_some() && status.format >= own)
        .filter(|_| own > in_force);
    *statuses.pending_format_warning.lock() = hint.map(|hint| {
        format!("format {in_force} stays in force until every server supports format {own}: {hint}")
    });
}

/// Replicates the first format and the application's initial state, unless the cluster already has a state.
async fn initialize(membership: &Membership) -> Result<(), String> {
    let is_initialized = || membership.progress.is_initialized.load(Ordering::Acquire);
    if !is_initialized() {
        // An earlier leader's entries may not be applied yet.
        membership.raft.barrier().await.map_err(|error| error.to_string())?;
    }
    let Some(initial) = membership.initial_state.clone().filter(|_| !is_initialized()) else { return Ok(()) };
    let (deadline, mut reports) =
        (Instant::now() + INITIAL_VOTERS_TIMEOUT, fetch_all_reports(membership).await);
    while reports.iter().any(|(_, status)| status.is_none()) && Instant::now() < deadline {
        tokio::time::sleep(RETRY_INTERVAL).await;
        reports = fetch_all_reports(membership).await;
    }
    let Some(format) = common_format(membership, &reports) else { return Ok(()) };
    membership
        .control
        .propose(&ControlCommand::RaiseFormat(format))
        .await
        .map_err(|error| error.to_string())?;
    match membership.raft.propose_with(initial, Bytes::from_static(INITIAL_STATE)).await {
        Ok(_) => {}
        Err(ProposeError::TooLarge { .. }) => snapshot_and_compact(membership).await,
        Err(error) => return Err(error.to_string()),
    }
    Ok(())
}
