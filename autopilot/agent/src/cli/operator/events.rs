//! `operator autopilot events`: prints or follows the event log.

use std::io::Write;
use std::time::Duration;

use autopilot_operator::api::autopilot::Event;
use autopilot_operator::clock::date_of_unix_ms;
use clap::Args;
use serde_json::Value;

use crate::cli::args::AskArgs;
use crate::cli::client::{Client, Method, Request, RequestError};
use crate::cli::outcome::{Format, Outcome, VerbError};
use crate::cli::render::{clean, json};

/// Wait time of one blocking query. Shorter than the client timeout.
const WAIT: Duration = Duration::from_secs(10);
/// Retry delay while following.
const PAUSE: Duration = Duration::from_millis(500);

/// `events`.
#[derive(Debug, Clone, Args)]
pub(crate) struct EventsArgs {
    /// Stream new events, across leader changes, until interrupted
    #[arg(long)]
    follow: bool,
    /// Show only the audit log: changes, attempts and operator overrides, with their author
    #[arg(long)]
    audit: bool,
    #[command(flatten)]
    ask: AskArgs,
}

fn request(args: &EventsArgs, after: u64, wait: Option<Duration>) -> Request {
    Request::new(Method::Get, "/agent/autopilot/events")
        .flag("audit", args.audit)
        .parameter("index", Some(after))
        .parameter("wait", wait.map(|wait| format!("{}ms", wait.as_millis())))
}

pub(super) fn events(args: &EventsArgs) -> Result<Outcome, VerbError> {
    let client = args.ask.client()?;
    let request = request(args, 0, None);
    let body = client.expect(&request)?;
    if args.follow {
        return follow(&client, args, &request, &body, &mut std::io::stdout().lock());
    }
    Ok(match args.ask.format() {
        Format::Json => Outcome::text(json(&body)),
        Format::Pretty => {
            let events: Vec<Event> = client.read(&request, &body)?;
            let lines = events.iter().map(|event| line(event) + "\n");
            Outcome::text(heading() + "\n" + &lines.collect::<String>())
        }
    })
}

/// Prints past events, then new ones, until the output is closed.
fn follow(
    client: &Client,
    args: &EventsArgs,
    request: &Request,
    body: &[u8],
    out: &mut dyn Write,
) -> Result<Outcome, VerbError> {
    let wait = WAIT.min(args.ask.timeout() / 2);
    let mut after = 0;
    let mut body = body.to_vec();
    if args.ask.format() == Format::Pretty && writeln!(out, "{}", heading()).is_err() {
        return Ok(Outcome::default());
    }
    loop {
        for value in client.read::<Vec<Value>>(request, &body)? {
            let event: Event = serde_json::from_value(value.clone())
                .map_err(|error| client.malformed(request, &error.to_string()))?;
            after = event.index.max(after);
            let text = match args.ask.format() {
                Format::Json => value.to_string(),
                Format::Pretty => line(&event),
            };
            if writeln!(out, "{text}").and_then(|()| out.flush()).is_err() {
                return Ok(Outcome::default());
            }
        }
        body = loop {
            match client.expect(&self::request(args, after, Some(wait))) {
                Ok(body) => break body,
                Err(error @ RequestError::Refused { status: 400..500, .. }) => return Err(error.into()),
                // An election or a restart is in progress. The next response includes the missed events.
                Err(_) => std::thread::sleep(PAUSE),
            }
        };
    }
}

const COLUMNS: [usize; 4] = [20, 12, 16, 12];

fn heading() -> String {
    row(["Time", "By", "What", "Server", "Why"].map(str::to_owned))
}

fn line(event: &Event) -> String {
    row([
        date_of_unix_ms(event.time_unix_ms).unwrap_or_else(|| "-".to_owned()),
        clean(&event.by),
        clean(&event.kind),
        clean(&event.server),
        format!("{} [{}]", clean(&event.text), clean(&event.reason)),
    ])
}

/// Uses fixed column widths, because later rows are not known yet.
fn row([time, by, what, server, why]: [String; 5]) -> String {
    let [a, b, c, d] = COLUMNS;
    format!("{time:a$}  {by:b$}  {what:c$}  {server:d$}  {why}")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use clap::Parser;

    use super::*;
    use crate::cli::fake::Fake;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: EventsArgs,
    }

    fn args(line: &[&str]) -> EventsArgs {
        Line::try_parse_from([&["events"], line].concat()).expect("good flags").args
    }

    fn event(index: u64, what: &str) -> String {
        format!(
            r#"[{{"Index":{index},"TimeUnixMs":1767323045000,"Kind":"{what}","Server":"id-1","By":"operator",
            "Reason":"requested","Text":"on request"}}]"#
        )
    }

    #[test]
    fn events_are_lines_with_who_and_why() {
        let fake = Fake::start(|_| (200, event(7, "removed")));
        let outcome = events(&args(&["--audit", "--http-addr", &fake.address()])).expect("an answer");
        assert_eq!(
            String::from_utf8(outcome.out).expect("text"),
            "\
Time                  By            What              Server        Why
2026-01-02T03:04:05Z  operator      removed           id-1          on request [requested]
"
        );
        assert_eq!(fake.requests(), ["GET /v1/agent/autopilot/events?audit&index=0"]);
    }

    /// A reader that goes away after some lines.
    struct Lines(usize, Vec<u8>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            if self.1.iter().filter(|byte| **byte == b'\n').count() >= self.0 {
                return Err(std::io::ErrorKind::BrokenPipe.into());
            }
            self.1.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn following_goes_on_after_the_last_event_and_through_failures() {
        let asked = AtomicUsize::new(0);
        let fake = Fake::start(move |_| match asked.fetch_add(1, Ordering::Relaxed) {
            0 => (500, "No cluster leader".into()),
            1 => (200, "[]".into()),
            _ => (200, event(9, "promoted")),
        });
        let args = args(&["--follow", "--format", "json", "--timeout", "2s"]);
        let first = request(&args, 0, None);
        let mut out = Lines(2, Vec::new());
        follow(&fake.client(), &args, &first, event(7, "added").as_bytes(), &mut out).expect("the end");
        let text = String::from_utf8(out.1).expect("text");
        let indexes: Vec<u64> = text
            .lines()
            .map(|line| serde_json::from_str::<Event>(line).expect("a line of JSON").index)
            .collect();
        assert_eq!(indexes, [7, 9]);
        let asked = fake.requests();
        assert_eq!(asked[..3], ["GET /v1/agent/autopilot/events?index=7&wait=1000ms"; 3].map(str::to_owned));
    }
}
