//! Operator overrides: `operator autopilot
//! cordon|uncordon|drain|pause|resume|maintenance|orders|safe-to-stop|tombstones|readmit`.

use std::io::Write;
use std::time::{Duration, Instant};

use autopilot_operator::api::Reason;
use autopilot_operator::api::autopilot::{Given, Orders, Removed, Stop};
use autopilot_operator::duration::{self, GoDuration};
use clap::Args;

use crate::cli::access::AccessArgs;
use crate::cli::args::{AskArgs, FormatArgs, http_client};
use crate::cli::client::{Client, Method, Request, RequestError};
use crate::cli::outcome::{Format, Outcome, VerbError};
use crate::cli::render::{Palette, Table, clean, json};

/// Polling interval of `drain`.
const LOOK: Duration = Duration::from_millis(250);
/// Request timeout of `drain`. Longer than a server waits for a leader.
const PATIENCE: Duration = Duration::from_secs(10);

/// The author and reason of an override. Both are stored with it and reported in events.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct OrderArgs {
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
    order: OrderArgs,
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
    order: OrderArgs,
    #[command(flatten)]
    ask: AskArgs,
}

/// `safe-to-stop`.
#[derive(Debug, Clone, Args)]
pub(crate) struct StopArgs {
    /// Server id or name
    server: String,
    #[command(flatten)]
    ask: AskArgs,
}

fn request(method: Method, what: &str, server: Option<&str>, order: &OrderArgs) -> Request {
    Request::new(method, format!("/operator/autopilot/{what}"))
        .parameter("server", server)
        .parameter("by", Some(&order.by).filter(|by| !by.is_empty()))
        .parameter("why", Some(&order.why).filter(|why| !why.is_empty()))
}

pub(super) fn cordon(
    client: &Client,
    server: &str,
    order: &OrderArgs,
    format: Format,
) -> Result<Outcome, VerbError> {
    let body = client.expect(&request(Method::Put, "cordon", Some(server), order))?;
    Ok(Outcome::answer(format, &body, format!("Cordoned: {}", clean(server))))
}

/// Cancels both the drain and the cordon.
pub(super) fn uncordon(
    client: &Client,
    server: &str,
    order: &OrderArgs,
    format: Format,
) -> Result<Outcome, VerbError> {
    let undrained = client.expect(&request(Method::Delete, "drain", Some(server), order))?;
    // The id may have been known only through the drain that was just cancelled.
    let body = match client.expect(&request(Method::Delete, "cordon", Some(server), order)) {
        Err(RequestError::Refused { status: 404, .. }) => undrained,
        uncordoned => uncordoned?,
    };
    Ok(Outcome::answer(format, &body, format!("Uncordoned: {}", clean(server))))
}

pub(super) fn pause(
    client: &Client,
    lasts: &str,
    order: &OrderArgs,
    format: Format,
) -> Result<Outcome, VerbError> {
    let body = client.expect(&request(Method::Put, "pause", None, order).parameter("for", Some(lasts)))?;
    let line = format!("Paused for {lasts}; resume earlier with: operator autopilot resume");
    Ok(Outcome::answer(format, &body, line))
}

pub(super) fn resume(client: &Client, order: &OrderArgs, format: Format) -> Result<Outcome, VerbError> {
    let body = client.expect(&request(Method::Delete, "pause", None, order))?;
    Ok(Outcome::answer(format, &body, "Resumed"))
}

pub(super) fn maintenance(args: &MaintenanceArgs) -> Result<Outcome, VerbError> {
    let client = args.ask.client()?;
    let server = args.server.as_deref();
    let whom = clean(server.unwrap_or("the whole cluster"));
    if args.end {
        let body = client.expect(&request(Method::Delete, "maintenance", server, &args.order))?;
        return Ok(Outcome::answer(args.ask.format(), &body, format!("Maintenance of {whom} cancelled")));
    }
    let request = request(Method::Put, "maintenance", server, &args.order)
        .parameter("for", Some(&args.lasts))
        .parameter("in", Some(&args.starts_in));
    let body = client.expect(&request)?;
    let line = format!("Maintenance of {whom} in {}, for {}", args.starts_in, args.lasts);
    Ok(Outcome::answer(args.ask.format(), &body, line))
}

pub(super) fn orders(client: &Client, format: Format) -> Result<Outcome, VerbError> {
    let request = Request::new(Method::Get, "/operator/autopilot/orders");
    let body = client.expect(&request)?;
    let orders: Orders = client.read(&request, &body)?;
    Ok(match format {
        Format::Json => Outcome::text(json(&body)),
        Format::Pretty => Outcome::text(orders_text(&orders)),
    })
}

fn orders_text(orders: &Orders) -> String {
    let mut lines = Vec::new();
    let short = |left: GoDuration| duration::short(left.0);
    if let Some(pause) = &orders.paused {
        lines.push(format!("Paused for {} more{}", short(pause.left), given(&pause.given)));
    }
    for (word, list) in [("Cordoned", &orders.cordoned), ("Drained", &orders.drained)] {
        lines.extend(list.iter().map(|order| format!("{word}: {}{}", order.server, given(&order.given))));
    }
    for window in &orders.maintenance {
        let whom = window.server.as_deref().unwrap_or("the whole cluster");
        let when = match window.starts_in.0.is_zero() {
            true => format!("for {} more", short(window.left)),
            false => format!("starts in {}, ends in {}", short(window.starts_in), short(window.left)),
        };
        lines.push(format!("Maintenance of {whom} {when}{}", given(&window.given)));
    }
    for leaving in &orders.leaving {
        let left = short(leaving.left);
        lines.push(format!("Approved to stop: {}, counted as down for {left} more", leaving.server));
    }
    if lines.is_empty() {
        lines.push("No operator overrides".to_owned());
    }
    lines.iter().map(|line| clean(line) + "\n").collect()
}

fn given(order: &Given) -> String {
    let why = if order.why.is_empty() { String::new() } else { format!(": {}", order.why) };
    format!(", by {} at {}{why}", order.by, order.since)
}

fn ask_stop(client: &Client, server: &str, by: &OrderArgs) -> Result<(Stop, Vec<u8>), RequestError> {
    let request = request(Method::Put, "safe-to-stop", Some(server), by);
    let answer = client.send(&request)?;
    // The API returns 409 if stopping is unsafe, with the same body.
    if !matches!(answer.status, 200 | 409) {
        return Err(client.refused(&request, &answer));
    }
    Ok((client.read(&request, &answer.body)?, answer.body))
}

/// Exits with 0 if the server may be stopped and with 1 if not.
pub(super) fn safe_to_stop(args: &StopArgs) -> Result<Outcome, VerbError> {
    let (answer, body) = ask_stop(&args.ask.client()?, &args.server, &OrderArgs::default())?;
    let text = match args.ask.format() {
        Format::Json => json(&body),
        Format::Pretty if answer.safe => {
            let tolerance = answer.failure_tolerance;
            format!("Safe: {} may be stopped; failure tolerance will be {tolerance}\n", clean(&answer.server))
        }
        Format::Pretty => {
            let reasons: String = answer.reasons.iter().map(|reason| sentence(reason) + "\n").collect();
            format!("Not safe: {} must not be stopped now\n{reasons}", clean(&answer.server))
        }
    };
    Ok(Outcome::text(text).with_code(u8::from(!answer.safe)))
}

pub(crate) fn sentence(reason: &Reason) -> String {
    format!("   {} [{}]", clean(reason.sentence()), clean(&reason.code))
}

pub(super) fn drain(args: &DrainArgs) -> Result<Outcome, VerbError> {
    let client = http_client(args.http_addr.as_deref(), PATIENCE, &args.access)?;
    drain_at(&client, args, &mut std::io::stdout().lock())
}

/// Starts the drain, prints what blocks it, and returns when the server may be stopped.
fn drain_at(client: &Client, args: &DrainArgs, progress: &mut dyn Write) -> Result<Outcome, VerbError> {
    let deadline = Instant::now() + args.timeout;
    let name = clean(&args.server);
    let format = args.format.format;
    let body = client.expect(&request(Method::Put, "drain", Some(&args.server), &args.order))?;
    if args.no_wait {
        return Ok(Outcome::answer(format, &body, format!("Draining: {name}")));
    }
    // Keep waiting even if standard output is closed.
    let mut tell = |text: &str| match format {
        Format::Pretty => drop(writeln!(progress, "{text}").and_then(|()| progress.flush())),
        Format::Json => {}
    };
    tell(&format!("Draining: {name}"));
    let mut told = String::new();
    loop {
        let waiting = match ask_stop(client, &args.server, &args.order) {
            Ok((Stop { safe: true, failure_tolerance, .. }, body)) => {
                let line =
                    format!("Drained: {name} may be stopped; failure tolerance will be {failure_tolerance}");
                return Ok(Outcome::answer(format, &body, line));
            }
            Ok((answer, _)) => answer.reasons.iter().map(sentence).collect::<Vec<_>>().join("\n"),
            Err(error @ RequestError::Refused { status: 400..500, .. }) => return Err(error.into()),
            // A leadership transfer is in progress.
            Err(error) => format!("   {error}"),
        };
        if waiting != told {
            tell(&waiting);
            told.clone_from(&waiting);
        }
        if Instant::now() >= deadline {
            let waiting = waiting.trim().replace('\n', ",");
            return Err(VerbError::NotDrained { server: name, after: args.timeout, waiting });
        }
        std::thread::sleep(LOOK);
    }
}

pub(super) fn tombstones(client: &Client, format: Format, palette: Palette) -> Result<Outcome, VerbError> {
    let request = Request::new(Method::Get, "/operator/autopilot/tombstones");
    let body = client.expect(&request)?;
    let stones: Vec<Removed> = client.read(&request, &body)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&body)));
    }
    if stones.is_empty() {
        return Ok(Outcome::line("No removed servers"));
    }
    let mut table = Table::new(&["ID", "Removed", "By", "Reason"]);
    for stone in &stones {
        table.row([
            (&stone.id).into(),
            (&stone.since).into(),
            (&stone.by).into(),
            stone.reason.sentence().into(),
        ]);
    }
    Ok(Outcome::text(table.text(palette)))
}

pub(super) fn readmit(
    client: &Client,
    server: &str,
    order: &OrderArgs,
    format: Format,
) -> Result<Outcome, VerbError> {
    let body = client.expect(&request(Method::Delete, "tombstones", Some(server), order))?;
    Ok(Outcome::answer(format, &body, format!("Readmitted: {}", clean(server))))
}

#[cfg(test)]
#[path = "orders_tests.rs"]
mod tests;
