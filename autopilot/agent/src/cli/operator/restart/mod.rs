//! `operator autopilot rolling-restart`: decides the order in which to restart the servers, and reports the result.

mod args;
mod step;

use std::time::Duration;

use autopilot_operator::api::autopilot::{AutopilotState, ServerState};

pub(crate) use self::args::RestartArgs;
use self::step::{RollingRestart, name, state_request};
use crate::cli::args::http_client;
use crate::cli::failover::Failover;
use crate::cli::outcome::{CommandError, Outcome};
use crate::cli::render::sanitize;

/// Longer than a server waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Sorts the servers: unhealthy ones first, since the others must wait for them, then non-voters, followers and the
/// leader. Drops those that are no longer members.
fn restart_order(state: &AutopilotState, ids: &[String]) -> Vec<ServerState> {
    let mut servers: Vec<_> = ids.iter().filter_map(|id| state.servers.get(id)).cloned().collect();
    servers.sort_by_key(|server| {
        (server.id == state.leader, server.healthy, server.is_voter(), server.name.clone())
    });
    servers
}

/// Returns the ids of the servers to skip and of the others.
fn select(state: &AutopilotState, skip: &[String]) -> Result<(Vec<String>, Vec<String>), String> {
    let mut skipped = Vec::new();
    for selector in skip {
        let named = state.servers.values().filter(|server| server.name == *selector).collect::<Vec<_>>();
        match (state.servers.get(selector), named.as_slice()) {
            (Some(server), _) | (None, &[server]) => skipped.push(server.id.clone()),
            _ => return Err(format!("--skip {selector:?} is not the id or unique name of a member")),
        }
    }
    let pending: Vec<_> = state.servers.keys().filter(|id| !skipped.contains(id)).cloned().collect();
    if state.voters.len() < 3 && pending.iter().any(|id| state.voters.contains(id)) {
        return Err("with fewer than 3 voters, stopping one loses the quorum; add servers first".to_owned());
    }
    Ok((skipped, pending))
}

pub(super) fn run(args: &RestartArgs) -> Result<Outcome, CommandError> {
    let client = http_client(args.http_addr.as_deref(), REQUEST_TIMEOUT, &args.access)?;
    let mut state: AutopilotState = client.json(&state_request())?;
    let selected = select(&state, &args.skip);
    let (mut done, mut pending) =
        selected.map_err(|reason| CommandError::Aborted(format!("nothing was run: {reason}")))?;
    let total = pending.len();
    if args.dry_run {
        let lines = restart_order(&state, &pending).into_iter().zip(1..).map(|(server, number)| {
            let health = if server.healthy { "" } else { ", unhealthy" };
            let transfer = if server.id == state.leader { ", after a leadership transfer" } else { "" };
            format!("{number}. {} ({}{health}){transfer}\n", name(&server), sanitize(&server.status))
        });
        return Ok(Outcome::text(lines.chain(["Dry run: nothing was run\n".to_owned()]).collect::<String>()));
    }
    let mut rolling = RollingRestart::new(args, Failover::new(client))?;
    let mut finished = 0;
    // The order is decided again for each server, because leadership may move.
    while let Some(server) = restart_order(&state, &pending).into_iter().next() {
        let label = format!("[{}/{total}] {}", finished + 1, name(&server));
        if let Err(reason) = rolling.restart(&server, label) {
            let release_warning = rolling.release_all();
            let state = rolling.state().unwrap_or(state);
            let report = report(&state, &done, release_warning, rolling.cluster.fallback().as_deref());
            return Err(CommandError::Aborted(format!(
                "stopped at {}: {}\n{report}",
                name(&server),
                sanitize(&reason)
            )));
        }
        pending.retain(|id| *id != server.id);
        done.push(server.id);
        finished += 1;
        state = rolling.state().unwrap_or(state);
    }
    let release_warning = rolling.release_all();
    Ok(Outcome::line(format!("Done: {finished} of {total} servers")).with_note(release_warning))
}

/// Describes the last known state after a failure, and how to resume. `address` is the server that the client has
/// failed over to, if any.
fn report(
    state: &AutopilotState,
    done: &[String],
    release_warning: Option<String>,
    address: Option<&str>,
) -> String {
    let mut lines = vec![format!("Failure tolerance: {}", state.failure_tolerance)];
    lines.extend(state.servers.values().map(|server| {
        let health = server.reasons.first().map_or("healthy", |reason| reason.sentence());
        let progress = if done.contains(&server.id) { "done" } else { "not done" };
        format!("   {}: {progress}; {}, {}", name(server), sanitize(&server.status), sanitize(health))
    }));
    lines.extend(release_warning);
    let flags = [
        ("--skip", Some(done.join(",")).filter(|ids| !ids.is_empty())),
        ("--http-addr", address.map(str::to_owned)),
    ];
    let quoted = |(flag, value): (&str, Option<String>)| {
        Some(format!(" {flag} '{}'", sanitize(&value?).replace('\'', r"'\''")))
    };
    let flags: String = flags.into_iter().filter_map(quoted).collect();
    let with = if flags.is_empty() { "" } else { " with:" };
    lines.push(format!("To resume, fix the cause and run the command again{with}{flags}"));
    lines.join("\n")
}
