//! `members`: lists the gossip members.
//!
//! The columns and tags are Consul's: `vsn` is the protocol version, `ap` the admin partition, `expect` the value of
//! `--bootstrap-expect`, and `bootstrap` is set once the cluster has formed.

use std::cmp::Reverse;

use autopilot_operator::api::Member;
use clap::Args;

use super::render::{Cell, Palette, Style, Table, json};
use crate::cli::args::CommonArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Format, Outcome};

/// Arguments of `members`.
#[derive(Debug, Clone, Args)]
pub(crate) struct MembersArgs {
    /// Show all tags instead of the default columns
    #[arg(long)]
    detailed: bool,
    /// Show only servers in these states: alive, leaving, left or failed, separated by |
    #[arg(long, value_name = "STATES", value_parser = states)]
    status: Option<States>,
    #[command(flatten)]
    common: CommonArgs,
}

/// A set of gossip states.
#[derive(Debug, Clone, PartialEq, Eq)]
struct States(Vec<String>);

/// Parses `alive|failed`. Ignores `^` and `$`, because Consul takes a regular expression here.
fn states(text: &str) -> Result<States, String> {
    let names = text.trim_start_matches('^').trim_end_matches('$').split('|').map(str::trim);
    names
        .map(|name| match name {
            "alive" | "leaving" | "left" | "failed" | "none" => Ok(name.to_owned()),
            other => {
                Err(format!("{other:?} is not a state; use alive, leaving, left or failed, separated by |"))
            }
        })
        .collect::<Result<_, _>>()
        .map(States)
}

pub(crate) fn run(args: &MembersArgs, palette: Palette) -> Result<Outcome, CommandError> {
    list(&args.common.client()?, args, palette)
}

fn list(client: &Client, args: &MembersArgs, palette: Palette) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/agent/members");
    let body = client.fetch(&request)?;
    let mut members: Vec<Member> = client.decode(&request, &body)?;
    let note = single_server_note(&members);
    if let Some(States(states)) = &args.status {
        members.retain(|member| states.iter().any(|name| name == member.status_name()));
    }
    if members.is_empty() {
        let stderr = Some("no server matches".to_owned());
        return Ok(Outcome { stderr, ..Outcome::default() }.with_code(2));
    }
    members.sort_by_cached_key(|member| (Reverse(kind(member) == "server"), member.name.clone()));
    Ok(match args.common.format() {
        // The filter also applies to JSON output, so remove the same members from the raw response.
        Format::Json => Outcome::text(json(&filtered(&body, args.status.as_ref(), &members))),
        Format::Pretty if args.detailed => {
            Outcome::text(detailed_table(&members).text(palette)).with_note(note)
        }
        Format::Pretty => Outcome::text(default_table(&members).text(palette)).with_note(note),
    })
}

/// Returns a hint if the server bootstrapped a single-server cluster, which may be a mistake.
pub(super) fn single_server_note(members: &[Member]) -> Option<String> {
    let [member] = members else { return None };
    let is_one = |name| member.tags.get(name).is_some_and(|value| value == "1");
    (is_one("expect") && is_one("bootstrap")).then(|| {
        format!(
            "Note: {} is a single-server cluster (--bootstrap-expect 1); to add servers, \
             start them without that flag, with a new data directory and --join {}",
            member.name,
            address(member)
        )
    })
}

fn filtered(body: &[u8], status: Option<&States>, members: &[Member]) -> Vec<u8> {
    let Ok(serde_json::Value::Array(mut all)) = serde_json::from_slice(body) else { return body.to_vec() };
    if status.is_some() {
        all.retain(|value| {
            serde_json::from_value::<Member>(value.clone()).is_ok_and(|member| members.contains(&member))
        });
    }
    serde_json::Value::Array(all).to_string().into_bytes()
}

fn default_table(members: &[Member]) -> Table {
    let mut table =
        Table::new(&["Node", "Address", "Status", "Type", "Build", "Protocol", "DC", "Partition", "Segment"]);
    for member in members {
        let tag = |name: &str| member.tags.get(name).map_or("", String::as_str);
        let build = tag("build");
        table.row([
            (&member.name).into(),
            address(member).into(),
            status(member),
            kind(member).into(),
            build.split_once(':').map_or(build, |(version, _)| version).into(),
            if tag("vsn").is_empty() { member.protocol_cur.to_string().into() } else { tag("vsn").into() },
            tag("dc").into(),
            or(tag("ap"), "default").into(),
            or(tag("segment"), if kind(member) == "server" { "<all>" } else { "<default>" }).into(),
        ]);
    }
    table
}

fn detailed_table(members: &[Member]) -> Table {
    let mut table = Table::new(&["Node", "Address", "Status", "Tags"]);
    for member in members {
        let tags: Vec<String> = member.tags.iter().map(|(name, value)| format!("{name}={value}")).collect();
        table.row([(&member.name).into(), address(member).into(), status(member), tags.join(",").into()]);
    }
    table
}

fn address(member: &Member) -> String {
    if member.addr.contains(':') && !member.addr.starts_with('[') {
        format!("[{}]:{}", member.addr, member.port)
    } else {
        format!("{}:{}", member.addr, member.port)
    }
}

fn kind(member: &Member) -> &'static str {
    match member.tags.get("role").map(String::as_str) {
        Some("consul" | "server") => "server",
        Some("node") => "client",
        _ => "unknown",
    }
}

fn status(member: &Member) -> Cell {
    let style = match member.status_name() {
        "alive" => Style::Good,
        "failed" => Style::Bad,
        _ => Style::Warning,
    };
    Cell::styled(member.status_name(), style)
}

fn or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

#[cfg(test)]
mod tests {
    use super::super::fake_server::FakeServer;
    use super::*;
    use crate::tests::{args, try_args};

    const BODY: &str = r#"[
        {"Name":"n2","Addr":"127.0.0.1","Port":8302,"Status":4,"Tags":{"role":"consul","dc":"dc1","build":"0.1.0:abc","vsn":"2"}},
        {"Name":"n1","Addr":"::1","Port":8301,"Status":1,"Tags":{"role":"consul","dc":"dc1","build":"0.1.0","vsn":"2"}}]"#;

    fn check(line: &[&str]) -> Outcome {
        let fake = FakeServer::start(|_| (200, BODY.into()));
        list(&fake.client(), &args::<MembersArgs>(line), Palette::PLAIN).expect("a response")
    }

    #[test]
    fn table_has_consuls_columns() {
        assert_eq!(
            String::from_utf8(check(&[]).out).expect("valid UTF-8"),
            "\
Node  Address         Status  Type    Build  Protocol  DC   Partition  Segment
n1    [::1]:8301      alive   server  0.1.0  2         dc1  default    <all>
n2    127.0.0.1:8302  failed  server  0.1.0  2         dc1  default    <all>
"
        );
    }

    #[test]
    fn detailed_shows_tags() {
        let text = String::from_utf8(check(&["--detailed"]).out).expect("valid UTF-8");
        assert!(
            text.contains("n1    [::1]:8301      alive   build=0.1.0,dc=dc1,role=consul,vsn=2\n"),
            "{text}"
        );
    }

    #[test]
    fn status_filters_table_and_json() {
        let text = String::from_utf8(check(&["--status", "^failed$"]).out).expect("valid UTF-8");
        assert!(text.contains("n2 ") && !text.contains("n1 "), "{text}");
        let json = check(&["--status", "failed", "--format", "json"]).out;
        let json: Vec<Member> = serde_json::from_slice(&json).expect("valid JSON");
        assert_eq!(json.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(), ["n2"]);
    }

    #[test]
    fn single_server_cluster_gets_a_note() {
        let body = r#"[{"Name":"n1","Addr":"10.0.0.1","Port":8301,"Status":1,"Tags":{"role":"consul","expect":"1","bootstrap":"1"}}]"#;
        let members: Vec<Member> = serde_json::from_str(body).expect("valid JSON");
        let note = single_server_note(&members).expect("a note");
        assert!(
            note.starts_with("Note: n1 is a single-server cluster") && note.ends_with("--join 10.0.0.1:8301"),
            "{note}"
        );
        assert_eq!(single_server_note(&[members[0].clone(), members[0].clone()]), None);
        assert_eq!(check(&[]).stderr, None);
    }

    #[test]
    fn no_match_exits_with_2() {
        let outcome = check(&["--status", "left"]);
        assert_eq!((outcome.code, outcome.stderr.as_deref()), (2, Some("no server matches")));
    }

    #[test]
    fn unknown_states_are_usage_errors() {
        let error = try_args::<MembersArgs>(&["--status", "dead"]).expect_err("not a state");
        assert!(error.to_string().contains("\"dead\" is not a state"), "{error}");
    }
}
