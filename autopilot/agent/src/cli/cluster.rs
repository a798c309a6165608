//! The `join`, `leave` and `force-leave` subcommands.

use autopilot_node::internals::address;
use autopilot_operator::Names;
use autopilot_operator::api::autopilot::Stop;
use autopilot_operator::http::params::encode;
use clap::Args;

use super::names;
use super::operator::overrides::reason_line;
use super::render::{json, sanitize};
use crate::cli::args::CommonArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Format, Outcome};

/// Arguments of `join`.
#[derive(Debug, Clone, Args)]
pub(crate) struct JoinArgs {
    /// Gossip addresses of existing cluster members, as HOST:PORT or HOST
    #[arg(required = true, value_name = "ADDRESS")]
    addresses: Vec<String>,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `leave`.
#[derive(Debug, Clone, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if the remaining servers lose their quorum
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) fn join(args: &JoinArgs) -> Result<Outcome, CommandError> {
    join_via(&args.common.client()?, &args.addresses, args.common.format())
}

/// One reachable address is enough, since gossip finds the other servers. Returns the first error only if every address
/// fails.
fn join_via(client: &Client, addresses: &[String], format: Format) -> Result<Outcome, CommandError> {
    let targets = addresses.iter().map(|text| address::gossip(text));
    let targets = targets
        .collect::<Result<Vec<_>, _>>()
        .map_err(|(address, problem)| CommandError::Gossip { address, problem })?;
    let mut joined = 0;
    let mut first_error = None;
    for target in targets.concat() {
        let request = Request::new(Method::Put, format!("/agent/join/{}", encode(&target)));
        match client.fetch(&request) {
            Ok(_) => joined += 1,
            Err(error) => {
                first_error.get_or_insert(error);
            }
        }
    }
    match first_error {
        Some(error) if joined == 0 => Err(error.into()),
        first_error => Ok(Outcome {
            stderr: first_error.map(|error| format!("Warning: {error}")),
            ..Outcome::from_response(
                format,
                joined.to_string().as_bytes(),
                format!("Successfully joined cluster by contacting {joined} nodes."),
            )
        }),
    }
}

pub(crate) fn leave(args: &LeaveArgs) -> Result<Outcome, CommandError> {
    leave_via(&args.common.client()?, args.force, args.common.format())
}

/// Exits with 0 once the server has left, and with 1 if leaving is unsafe.
fn leave_via(client: &Client, force: bool, format: Format) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Put, "/agent/leave").flag("force", force);
    let response = client.send(&request)?;
    match response.status {
        200 => {
            let remain = match response.voters {
                Some(1) => Some("one voter remains"),
                Some(2) => Some("two voters remain"),
                _ => None,
            };
            let stderr = remain.map(|it| {
                format!(
                    "Warning: only {it}, so the cluster tolerates no failure; add servers until three vote"
                )
            });
            Ok(Outcome {
                stderr,
                ..Outcome::from_response(format, &response.body, "Graceful leave complete")
            })
        }
        409 => {
            let check = client.decode(&request, &response.body)?;
            let text = match format {
                Format::Json => json(&response.body),
                Format::Pretty => refusal_text(&check, &names::fetch(client)),
            };
            Ok(Outcome::text(text).with_code(1))
        }
        _ => Err(client.refused(&request, &response).into()),
    }
}

/// Arguments of `force-leave`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ForceLeaveArgs {
    /// Server name or id
    node: String,
    /// Remove the server from the member list instead of showing it as left
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) fn force_leave(args: &ForceLeaveArgs) -> Result<Outcome, CommandError> {
    force_leave_via(&args.common.client()?, &args.node, args.prune, args.common.format())
}

fn force_leave_via(
    client: &Client,
    node: &str,
    prune: bool,
    format: Format,
) -> Result<Outcome, CommandError> {
    let path = format!("/agent/force-leave/{}", encode(node));
    let body = client.fetch(&Request::new(Method::Put, path).flag("prune", prune))?;
    let result = if prune { "is marked as left and pruned" } else { "is marked as left" };
    Ok(Outcome::from_response(format, &body, format!("{} {result}", sanitize(node))))
}

/// Explains a refused leave, from the response of the safe-to-stop check.
fn refusal_text(check: &Stop, names: &Names) -> String {
    let reasons: String =
        check.reasons.iter().map(|reason| sanitize(&names.in_text(&reason_line(reason))) + "\n").collect();
    let server = sanitize(names.of(&check.server));
    format!("Not left: the cluster needs {server}, which keeps running\n{reasons}")
}

#[cfg(test)]
mod tests {
    use super::super::fake_server::FakeServer;
    use super::*;

    fn join(addresses: &[&str]) -> (Result<Outcome, CommandError>, Vec<String>) {
        let fake = FakeServer::start(|request| {
            if request.target.ends_with("bad%3A1") { (500, "no route".into()) } else { (200, String::new()) }
        });
        let addresses: Vec<String> = addresses.iter().map(|address| (*address).to_owned()).collect();
        (join_via(&fake.client(), &addresses, Format::Pretty), fake.requests())
    }

    #[test]
    fn join_normalizes_and_validates_addresses() {
        let (outcome, requests) = join(&["10.0.0.2,HTTP://[::1]:2"]);
        assert_eq!(
            outcome.expect("joined"),
            Outcome::line("Successfully joined cluster by contacting 2 nodes.")
        );
        assert_eq!(requests, ["PUT /v1/agent/join/10.0.0.2%3A8301", "PUT /v1/agent/join/%5B%3A%3A1%5D%3A2"]);
        let (outcome, requests) = join(&["a:1", "10.0.0.256"]);
        let error = outcome.expect_err("a mistyped address").to_string();
        assert!(error.starts_with("\"10.0.0.256\" is not a gossip address"), "{error}");
        assert!(requests.is_empty());
    }

    #[test]
    fn join_needs_one_reachable_address() {
        let outcome = join(&["bad:1", "a:1"]).0.expect("join through the second address");
        assert!(outcome.stderr.expect("a warning").contains("no route"));
    }

    #[test]
    fn refused_leave_prints_reasons() {
        const UNSAFE: &str = r#"{"Server":"id-2","Safe":false,"FailureTolerance":0,"Reasons":[
            {"Code":"quorum-after","Text":"would leave 1 healthy voter, quorum is 2"}]}"#;
        let fake = FakeServer::start(|request| match request.target.as_str() {
            "/v1/agent/leave" => (409, UNSAFE.into()),
            _ => (200, String::new()),
        });
        let refused = leave_via(&fake.client(), false, Format::Pretty).expect("a response");
        let text = "Not left: the cluster needs id-2, which keeps running\n   \
                    would leave 1 healthy voter, quorum is 2 [quorum-after]\n";
        assert_eq!(refused, Outcome::text(text).with_code(1));
        let left = leave_via(&fake.client(), true, Format::Pretty).expect("a response");
        assert_eq!(left, Outcome::line("Graceful leave complete"));
        assert_eq!(
            fake.requests(),
            ["PUT /v1/agent/leave", "GET /v1/agent/members", "PUT /v1/agent/leave?force"]
        );
    }

    #[test]
    fn force_leave_encodes_slash_in_name() {
        let fake = FakeServer::start(|_| (200, String::new()));
        let leave = |prune| force_leave_via(&fake.client(), "a/b", prune, Format::Pretty);
        assert_eq!(leave(false).expect("a response"), Outcome::line("a/b is marked as left"));
        assert_eq!(leave(true).expect("a response"), Outcome::line("a/b is marked as left and pruned"));
        let path = "PUT /v1/agent/force-leave/a%2Fb";
        assert_eq!(fake.requests(), [path.to_owned(), format!("{path}?prune")]);
    }

    #[test]
    fn join_fails_without_reachable_address() {
        let error = join(&["bad:1"]).0.expect_err("no reachable address").to_string();
        assert!(error.ends_with("500 no route"), "{error}");
    }
}
