//! Operator overrides: `operator autopilot
//! cordon|uncordon|drain|pause|resume|maintenance|orders|safe-to-stop|tombstones|readmit`.

use std::io::Write;
use std::time::{Duration, Instant};

use autopilot_operator::Names;
use autopilot_operator::api::Reason;
use autopilot_operator::api::autopilot::{Given, Orders, Removed, Stop};
use autopilot_operator::duration::{self, GoDuration};
use clap::Args;

use crate::cli::access::AccessArgs;
use crate::cli::args::{CommonArgs, FormatArgs, http_client};
use crate::cli::client::{Client, Method, Request, RequestError};
use crate::cli::names;
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::cli::render::{Palette, Table, json, sanitize};

/// Polling interval of `drain`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For how many polls `drain` is silent about the signs of a leadership transfer, which look like errors.
const QUIET_POLLS: usize = 20;
/// Request timeout of `drain`. Longer than a server waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The author and reason of an override. Both are stored with it and reported in events.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct AuditArgs {
    /// Reason to record in the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    why: String,
    /// Name to record in the audit log
    #[arg(long, value_name = "NAME", default_value = "operator")]
    by: String,
}

/// `drain`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DrainArgs {
    /// Server id or name
    server: String,
    #[command(flatten)]
    audit: AuditArgs,
    /// Start the drain and return immediately
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    format: FormatArgs,
    /// The HTTP address of any server, as HOST:PORT or http://HOST:PORT
    /// [env: AUTOPILOT_HTTP_ADDR, then CONSUL_HTTP_ADDR] [default: http://127.0.0.1:8500]
    #[arg(long, value_name = "ADDRESS")]
    http_addr: Option<String>,
    /// How long to wait for the drain to finish
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    access: AccessArgs,
}

/// `maintenance`.
#[derive(Debug, Clone, Args)]
pub(crate) struct MaintenanceArgs {
    /// Server id or name; the whole cluster if omitted
    server: Option<String>,
    /// Duration of the window, at most 365 days
    #[arg(long = "for", value_name = "DURATION", default_value = "30m", value_parser = duration::checked)]
    lasts: String,
    /// Delay until the window starts
    #[arg(long = "in", value_name = "DURATION", default_value = "0s", value_parser = duration::checked)]
    starts_in: String,
    /// Cancel all maintenance windows of the server or cluster instead
    #[arg(long, conflicts_with_all = ["lasts", "starts_in", "why"])]
    end: bool,
    #[command(flatten)]
    audit: AuditArgs,
    #[command(flatten)]
    common: CommonArgs,
}

/// `safe-to-stop`.
#[derive(Debug, Clone, Args)]
pub(crate) struct StopArgs {
    /// Server id or name
    server: String,
    #[command(flatten)]
    common: CommonArgs,
}

fn request(method: Method, endpoint: &str, server: Option<&str>, audit: &AuditArgs) -> Request {
    Request::new(method, format!("/operator/autopilot/{endpoint}"))
        .parameter("server", server)
        .parameter("by", Some(&audit.by).filter(|by| !by.is_empty()))
        .parameter("why", Some(&audit.why).filter(|why| !why.is_empty()))
}

pub(super) fn cordon(
    client: &Client,
    server: &str,
    audit: &AuditArgs,
    format: Format,
) -> Result<Outcome, CommandError> {
    let body = client.fetch(&request(Method::Put, "cordon", Some(server), audit))?;
    Ok(Outcome::from_response(format, &body, format!("Cordoned: {}", sanitize(server))))
}

/// Cancels both the drain and the cordon.
pub(super) fn uncordon(
    client: &Client,
    server: &str,
    audit: &AuditArgs,
    format: Format,
) -> Result<Outcome, CommandError> {
    let undrained = client.fetch(&request(Method::Delete, "drain", Some(server), audit))?;
    // The id may have been known only through the drain that was just cancelled.
    let body = match client.fetch(&request(Method::Delete, "cordon", Some(server), audit)) {
        Err(RequestError::Refused { status: 404, .. }) => undrained,
        uncordoned => uncordoned?,
    };
    Ok(Outcome::from_response(format, &body, format!("Uncordoned: {}", sanitize(server))))
}

pub(super) fn pause(
    client: &Client,
    duration: &str,
    audit: &AuditArgs,
    format: Format,
) -> Result<Outcome, CommandError> {
    let body = client.fetch(&request(Method::Put, "pause", None, audit).parameter("for", Some(duration)))?;
    let line = format!("Paused for {duration}; resume earlier with: operator autopilot resume");
    Ok(Outcome::from_response(format, &body, line))
}

pub(super) fn resume(client: &Client, audit: &AuditArgs, format: Format) -> Result<Outcome, CommandError> {
    let body = client.fetch(&request(Method::Delete, "pause", None, audit))?;
    Ok(Outcome::from_response(format, &body, "Resumed"))
}

pub(super) fn maintenance(args: &MaintenanceArgs) -> Result<Outcome, CommandError> {
    let client = args.common.client()?;
    let server = args.server.as_deref();
    let target = sanitize(server.unwrap_or("the whole cluster"));
    if args.end {
        let request = request(Method::Delete, "maintenance", server, &args.audit);
        let body = client.fetch(&request)?;
        let mut text = format!("Maintenance of {target} cancelled");
        let names = names::fetch(&client);
        for window in client.decode::<Orders>(&request, &body)?.maintenance {
            text += &format!(
                "; that of {} remains",
                sanitize(window.server.as_deref().map_or("the whole cluster", |id| names.of(id)))
            );
        }
        return Ok(Outcome::from_response(args.common.format(), &body, text));
    }
    let request = request(Method::Put, "maintenance", server, &args.audit)
        .parameter("for", Some(&args.lasts))
        .parameter("in", Some(&args.starts_in));
    let body = client.fetch(&request)?;
    let line = format!("Maintenance of {target} in {}, for {}", args.starts_in, args.lasts);
    Ok(Outcome::from_response(args.common.format(), &body, line))
}

pub(super) fn list(client: &Client, format: Format) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/operator/autopilot/orders");
    let body = client.fetch(&request)?;
    let overrides: Orders = client.decode(&request, &body)?;
    Ok(match format {
        Format::Json => Outcome::text(json(&body)),
        Format::Pretty => Outcome::text(overrides_text(&overrides, &names::fetch(client))),
    })
}

fn overrides_text(overrides: &Orders, names: &Names) -> String {
    let mut lines = Vec::new();
    let short = |time: GoDuration| duration::short(time.0);
    if let Some(pause) = &overrides.paused {
        lines.push(format!("Paused for {} more{}", short(pause.left), attribution(&pause.given)));
    }
    for (label, list) in [("Cordoned", &overrides.cordoned), ("Drained", &overrides.drained)] {
        lines.extend(
            list.iter()
                .map(|entry| format!("{label}: {}{}", names.of(&entry.server), attribution(&entry.given))),
        );
    }
    for window in &overrides.maintenance {
        let target = window.server.as_deref().map_or("the whole cluster", |id| names.of(id));
        let when = match window.starts_in.0.is_zero() {
            true => format!("for {} more", short(window.left)),
            false => format!("starts in {}, ends in {}", short(window.starts_in), short(window.left)),
        };
        lines.push(format!("Maintenance of {target} {when}{}", attribution(&window.given)));
    }
    for approval in &overrides.leaving {
        let remaining = short(approval.left);
        lines.push(format!(
            "Approved to stop: {}, counted as down for {remaining} more",
            names.of(&approval.server)
        ));
    }
    if lines.is_empty() {
        lines.push("No operator overrides".to_owned());
    }
    lines.iter().map(|line| sanitize(line) + "\n").collect()
}

fn attribution(source: &Given) -> String {
    let why = if source.why.is_empty() { String::new() } else { format!(": {}", source.why) };
    format!(", by {} at {}{why}", source.by, source.since)
}

fn request_stop_approval(
    client: &Client,
    server: &str,
    audit: &AuditArgs,
) -> Result<(Stop, Vec<u8>), RequestError> {
    let request = request(Method::Put, "safe-to-stop", Some(server), audit);
    let response = client.send(&request)?;
    // The API returns 409 if stopping is unsafe, with the same body.
    if !matches!(response.status, 200 | 409) {
        return Err(client.refused(&request, &response));
    }
    Ok((client.decode(&request, &response.body)?, response.body))
}

/// Exits with 0 if the server may be stopped and with 1 if not.
pub(super) fn safe_to_stop(args: &StopArgs) -> Result<Outcome, CommandError> {
    let client = args.common.client()?;
    let (check, body) = request_stop_approval(&client, &args.server, &AuditArgs::default())?;
    let name = || sanitize(names::fetch(&client).of(&check.server));
    let text = match args.common.format() {
        Format::Json => json(&body),
        Format::Pretty if check.safe => {
            format!(
                "Safe: {} may be stopped; failure tolerance will be {}\n",
                name(),
                check.failure_tolerance
            )
        }
        Format::Pretty => {
            let reasons: String = check.reasons.iter().map(|reason| reason_line(reason) + "\n").collect();
            format!("Not safe: {} must not be stopped now\n{reasons}", name())
        }
    };
    Ok(Outcome::text(text).with_code(u8::from(!check.safe)))
}

/// Formats a reason as an indented line with its code.
pub(crate) fn reason_line(reason: &Reason) -> String {
    format!("   {} [{}]", sanitize(reason.sentence()), sanitize(&reason.code))
}

pub(super) fn drain(args: &DrainArgs) -> Result<Outcome, CommandError> {
    let client = http_client(args.http_addr.as_deref(), REQUEST_TIMEOUT, &args.access)?;
    drain_via(&client, args, &mut std::io::stdout().lock())
}

/// Starts the drain, prints what blocks it, and returns when the server may be stopped.
fn drain_via(client: &Client, args: &DrainArgs, progress: &mut dyn Write) -> Result<Outcome, CommandError> {
    let deadline = Instant::now() + args.timeout;
    let name = sanitize(&args.server);
    let format = args.format.format;
    let body = client.fetch(&request(Method::Put, "drain", Some(&args.server), &args.audit))?;
    if args.no_wait {
        return Ok(Outcome::from_response(format, &body, format!("Draining: {name}")));
    }
    // Keep waiting even if standard output is closed.
    let mut report = |text: &str| match format {
        Format::Pretty => drop(writeln!(progress, "{text}").and_then(|()| progress.flush())),
        Format::Json => {}
    };
    report(&format!("Draining: {name}"));
    let mut last_reported = String::new();
    let mut transfer_polls = 0;
    loop {
        let (waiting, is_transfer) = match request_stop_approval(client, &args.server, &args.audit) {
            Ok((Stop { safe: true, failure_tolerance, .. }, body)) => {
                let line =
                    format!("Drained: {name} may be stopped; failure tolerance will be {failure_tolerance}");
                return Ok(Outcome::from_response(format, &body, line));
            }
            Ok((Stop { reasons, .. }, _)) => (
                reasons.iter().map(reason_line).collect::<Vec<_>>().join("\n"),
                reasons.iter().any(|reason| reason.code == autopilot::Reason::IsLeader.code()),
            ),
            Err(error @ RequestError::Refused { status: 400..500, .. }) => return Err(error.into()),
            Err(error) => (format!("   {error}"), true),
        };
        transfer_polls = if is_transfer { transfer_polls + 1 } else { 0 };
        // A countdown is no news.
        let without_numbers = waiting.replace(|it: char| it.is_ascii_digit(), "");
        if without_numbers != last_reported && (!is_transfer || transfer_polls > QUIET_POLLS) {
            report(&waiting);
            last_reported = without_numbers;
        }
        if Instant::now() >= deadline {
            let waiting = waiting.trim().replace('\n', ",");
            return Err(CommandError::NotDrained { server: name, after: args.timeout, waiting });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub(super) fn tombstones(client: &Client, format: Format, palette: Palette) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/operator/autopilot/tombstones");
    let body = client.fetch(&request)?;
    let tombstones: Vec<Removed> = client.decode(&request, &body)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&body)));
    }
    if tombstones.is_empty() {
        return Ok(Outcome::line("No removed servers"));
    }
    let mut table = Table::new(&["ID", "Name", "Removed", "By", "Reason"]);
    let names = names::fetch(client);
    for tombstone in &tombstones {
        table.row([
            (&tombstone.id).into(),
            names.get(&tombstone.id).unwrap_or("-").into(),
            (&tombstone.since).into(),
            (&tombstone.by).into(),
            tombstone.reason.sentence().into(),
        ]);
    }
    Ok(Outcome::text(table.text(palette)))
}

pub(super) fn readmit(
    client: &Client,
    server: &str,
    audit: &AuditArgs,
    format: Format,
) -> Result<Outcome, CommandError> {
    let body = client.fetch(&request(Method::Delete, "tombstones", Some(server), audit))?;
    Ok(Outcome::from_response(format, &body, format!("Readmitted: {}", sanitize(server))))
}

#[cfg(test)]
#[path = "overrides_tests.rs"]
mod tests;
