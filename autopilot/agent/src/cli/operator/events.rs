//! `operator autopilot events`: prints or follows the event log.

use std::io::Write;
use std::time::Duration;

use autopilot_operator::Names;
use autopilot_operator::api::autopilot::Event;
use autopilot_operator::internals::date_of_unix_ms;
use clap::Args;
use serde_json::Value;

use crate::cli::args::CommonArgs;
use crate::cli::client::{Client, Method, Request, RequestError};
use crate::cli::names;
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::cli::render::{json, sanitize};

/// Wait time of one blocking query. Shorter than the client timeout.
const QUERY_WAIT: Duration = Duration::from_secs(10);
/// Retry delay while following.
const RETRY_DELAY: Duration = Duration::from_millis(500);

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
    common: CommonArgs,
}

fn request(args: &EventsArgs, last_index: u64, wait: Option<Duration>) -> Request {
    Request::new(Method::Get, "/agent/autopilot/events")
        .flag("audit", args.audit)
        .parameter("index", Some(last_index))
        .parameter("wait", wait.map(|wait| format!("{}ms", wait.as_millis())))
}

pub(super) fn events(args: &EventsArgs) -> Result<Outcome, CommandError> {
    let client = args.common.client()?;
    let request = request(args, 0, None);
    let body = client.fetch(&request)?;
    if args.follow {
        return follow(&client, args, &request, &body, &mut std::io::stdout().lock());
    }
    Ok(match args.common.format() {
        Format::Json => Outcome::text(json(&body)),
        Format::Pretty => {
            let events: Vec<Event> = client.decode(&request, &body)?;
            let names = names::fetch(&client);
            let lines = events.iter().map(|event| line(event, &names) + "\n");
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
) -> Result<Outcome, CommandError> {
    let wait = QUERY_WAIT.min(args.common.timeout() / 2);
    let mut last_index = 0;
    let mut body = body.to_vec();
    if args.common.format() == Format::Pretty && writeln!(out, "{}", heading()).is_err() {
        return Ok(Outcome::default());
    }
    loop {
        // An event may be about a server that has just joined.
        let mut names = None;
        for value in client.decode::<Vec<Value>>(request, &body)? {
            let event: Event = serde_json::from_value(value.clone())
                .map_err(|error| client.malformed(request, &error.to_string()))?;
            last_index = event.index.max(last_index);
            let text = match args.common.format() {
                Format::Json => value.to_string(),
                Format::Pretty => line(&event, names.get_or_insert_with(|| names::fetch(client))),
            };
            if writeln!(out, "{text}").and_then(|()| out.flush()).is_err() {
                return Ok(Outcome::default());
            }
        }
        body = loop {
            match client.fetch(&self::request(args, last_index, Some(wait))) {
                Ok(body) => break body,
                Err(error @ RequestError::Refused { status: 400..500, .. }) => return Err(error.into()),
                // An election or a restart is in progress. The next response includes the missed events.
                Err(_) => std::thread::sleep(RETRY_DELAY),
            }
        };
    }
}

const COLUMN_WIDTHS: [usize; 4] = [20, 12, 16, 12];

fn heading() -> String {
    row(["Time", "By", "What", "Server", "Why"].map(str::to_owned))
}

fn line(event: &Event, names: &Names) -> String {
    row([
        date_of_unix_ms(event.time_unix_ms).unwrap_or_else(|| "-".to_owned()),
        sanitize(&event.by),
        sanitize(&event.kind),
        sanitize(names.of(&event.server)),
        format!("{} [{}]", sanitize(&event.text), sanitize(&event.reason)),
    ])
}

/// Uses fixed column widths, because later rows are not known yet.
fn row([time, actor, kind, server, reason]: [String; 5]) -> String {
    let [time_width, actor_width, kind_width, server_width] = COLUMN_WIDTHS;
    format!("{time:time_width$}  {actor:actor_width$}  {kind:kind_width$}  {server:server_width$}  {reason}")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::cli::fake_server::FakeServer;
    use crate::tests::args;

    fn event(index: u64, kind: &str) -> String {
        format!(
            r#"[{{"Index":{index},"TimeUnixMs":1767323045000,"Kind":"{kind}","Server":"id-1","By":"operator",
            "Reason":"requested","Text":"on request"}}]"#
        )
    }

    #[test]
    fn events_print_actor_and_reason() {
        let fake = FakeServer::start(|_| (200, event(7, "removed")));
        let outcome = events(&args(&["--audit", "--http-addr", &fake.address()])).expect("a response");
        assert_eq!(
            String::from_utf8(outcome.out).expect("valid UTF-8"),
            "\
Time                  By            What              Server        Why
2026-01-02T03:04:05Z  operator      removed           id-1          on request [requested]
"
        );
        assert_eq!(
            fake.requests(),
            ["GET /v1/agent/autopilot/events?audit&index=0", "GET /v1/agent/members"]
        );
    }

    /// An output that fails with a broken pipe after the given number of lines.
    struct ClosingPipe(usize, Vec<u8>);

    impl Write for ClosingPipe {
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
    fn follow_resumes_after_errors() {
        let calls = AtomicUsize::new(0);
        let fake = FakeServer::start(move |_| match calls.fetch_add(1, Ordering::Relaxed) {
            0 => (500, "No cluster leader".into()),
            1 => (200, "[]".into()),
            _ => (200, event(9, "promoted")),
        });
        let args: EventsArgs = args(&["--follow", "--format", "json", "--timeout", "2s"]);
        let first = request(&args, 0, None);
        let mut out = ClosingPipe(2, Vec::new());
        follow(&fake.client(), &args, &first, event(7, "added").as_bytes(), &mut out)
            .expect("ends when the output closes");
        let text = String::from_utf8(out.1).expect("valid UTF-8");
        let indexes: Vec<u64> = text
            .lines()
            .map(|line| serde_json::from_str::<Event>(line).expect("a line of JSON").index)
            .collect();
        assert_eq!(indexes, [7, 9]);
        let requests = fake.requests();
        assert_eq!(
            requests[..3],
            ["GET /v1/agent/autopilot/events?index=7&wait=1000ms"; 3].map(str::to_owned)
        );
    }
}
