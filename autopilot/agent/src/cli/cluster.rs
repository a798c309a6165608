//! The `join`, `leave`, `force-leave` and `reload` subcommands.

use autopilot_node::address;
use autopilot_operator::api::autopilot::Stop;
use autopilot_operator::http::params::encode;
use clap::Args;

use super::operator::orders::sentence;
use super::render::{clean, json};
use crate::cli::args::AskArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{Format, Outcome, VerbError};

/// Arguments of `join`.
#[derive(Debug, Clone, Args)]
pub(crate) struct JoinArgs {
    /// Gossip addresses of existing cluster members, as HOST:PORT or HOST
    #[arg(required = true, value_name = "ADDRESS")]
    addresses: Vec<String>,
    #[command(flatten)]
    ask: AskArgs,
}

/// Arguments of `leave`.
#[derive(Debug, Clone, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if the remaining servers lose their quorum
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    ask: AskArgs,
}

/// Runs `join`.
pub(crate) fn join(args: &JoinArgs) -> Result<Outcome, VerbError> {
    join_through(&args.ask.client()?, &args.addresses, args.ask.format())
}

/// One reachable address is enough, since gossip finds the other servers. Returns the first error only if every address
/// fails.
fn join_through(client: &Client, addresses: &[String], format: Format) -> Result<Outcome, VerbError> {
    let targets = addresses.iter().map(|text| address::gossip(text));
    let targets = targets
        .collect::<Result<Vec<_>, _>>()
        .map_err(|(address, problem)| VerbError::Gossip { address, problem })?;
    let mut joined = 0;
    let mut first_error = None;
    for target in targets.concat() {
        let request = Request::new(Method::Put, format!("/agent/join/{}", encode(&target, ":[]")));
        match client.expect(&request) {
            Ok(_) => joined += 1,
            Err(error) => {
                first_error.get_or_insert(error);
            }
        }
    }
    match first_error {
        Some(error) if joined == 0 => Err(error.into()),
        first_error => Ok(Outcome {
            complaint: first_error.map(|error| format!("Warning: {error}")),
            ..Outcome::answer(
                format,
                joined.to_string().as_bytes(),
                format!("Successfully joined cluster by contacting {joined} nodes."),
            )
        }),
    }
}

/// Runs `leave`.
pub(crate) fn leave(args: &LeaveArgs) -> Result<Outcome, VerbError> {
    leave_through(&args.ask.client()?, args.force, args.ask.format())
}

/// Exits with 0 once the server has left, and with 1 if it has to stay.
fn leave_through(client: &Client, force: bool, format: Format) -> Result<Outcome, VerbError> {
    let request = Request::new(Method::Put, "/agent/leave").flag("force", force);
    let answer = client.send(&request)?;
    match answer.status {
        200 => Ok(Outcome::answer(format, &answer.body, "Graceful leave complete")),
        409 => {
            let needed = client.read(&request, &answer.body)?;
            let text = match format {
                Format::Json => json(&answer.body),
                Format::Pretty => not_left(&needed),
            };
            Ok(Outcome::text(text).with_code(1))
        }
        _ => Err(client.refused(&request, &answer).into()),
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
    ask: AskArgs,
}

/// Runs `force-leave`.
pub(crate) fn force_leave(args: &ForceLeaveArgs) -> Result<Outcome, VerbError> {
    force_leave_through(&args.ask.client()?, &args.node, args.prune, args.ask.format())
}

fn force_leave_through(
    client: &Client,
    node: &str,
    prune: bool,
    format: Format,
) -> Result<Outcome, VerbError> {
    let path = format!("/agent/force-leave/{}", encode(node, ""));
    let body = client.expect(&Request::new(Method::Put, path).flag("prune", prune))?;
    let said = if prune { "is marked as left and pruned" } else { "is marked as left" };
    Ok(Outcome::answer(format, &body, format!("{} {said}", clean(node))))
}

/// Runs `reload`.
pub(crate) fn reload(ask: &AskArgs) -> Result<Outcome, VerbError> {
    let body = ask.client()?.expect(&Request::new(Method::Put, "/agent/reload"))?;
    Ok(Outcome::answer(ask.format(), &body, "Configuration reload triggered"))
}

fn not_left(needed: &Stop) -> String {
    let reasons: String = needed.reasons.iter().map(|reason| sentence(reason) + "\n").collect();
    let server = clean(&needed.server);
    format!("Not left: the cluster needs {server}, which keeps running\n{reasons}")
}

#[cfg(test)]
mod tests {
    use super::super::fake::Fake;
    use super::*;

    fn join(addresses: &[&str]) -> (Result<Outcome, VerbError>, Vec<String>) {
        let fake = Fake::start(|request| {
            if request.target.ends_with("bad:1") { (500, "no route".into()) } else { (200, String::new()) }
        });
        let addresses: Vec<String> = addresses.iter().map(|address| (*address).to_owned()).collect();
        (join_through(&fake.client(), &addresses, Format::Pretty), fake.requests())
    }

    #[test]
    fn every_address_is_tried() {
        let (outcome, requests) = join(&["a:1", "[::1]:2"]);
        assert_eq!(
            outcome.expect("joined"),
            Outcome::line("Successfully joined cluster by contacting 2 nodes.")
        );
        assert_eq!(requests, ["PUT /v1/agent/join/a:1", "PUT /v1/agent/join/[::1]:2"]);
    }

    #[test]
    fn addresses_are_completed_and_nothing_is_sent_if_one_is_none() {
        let (outcome, requests) = join(&["10.0.0.2,HTTP://a:1"]);
        outcome.expect("joined");
        assert_eq!(requests, ["PUT /v1/agent/join/10.0.0.2:8301", "PUT /v1/agent/join/a:1"]);
        let (outcome, requests) = join(&["a:1", "10.0.0.256"]);
        let error = outcome.expect_err("a mistyped address").to_string();
        assert!(error.starts_with("\"10.0.0.256\" is not a gossip address"), "{error}");
        assert!(requests.is_empty());
    }

    #[test]
    fn one_good_address_is_enough() {
        let outcome = join(&["bad:1", "a:1"]).0.expect("joined through the second");
        assert!(outcome.complaint.expect("a warning").contains("no route"));
    }

    #[test]
    fn a_server_that_has_to_stay_says_why() {
        const NEEDED: &str = r#"{"Server":"id-2","Safe":false,"FailureTolerance":0,"Reasons":[
            {"Code":"quorum-after","Text":"would leave 1 healthy voter, quorum is 2"}]}"#;
        let fake = Fake::start(|request| match request.target.as_str() {
            "/v1/agent/leave" => (409, NEEDED.into()),
            _ => (200, String::new()),
        });
        let stays = leave_through(&fake.client(), false, Format::Pretty).expect("an answer");
        let text = "Not left: the cluster needs id-2, which keeps running\n   \
                    would leave 1 healthy voter, quorum is 2 [quorum-after]\n";
        assert_eq!(stays, Outcome::text(text).with_code(1));
        let left = leave_through(&fake.client(), true, Format::Pretty).expect("an answer");
        assert_eq!(left, Outcome::line("Graceful leave complete"));
        assert_eq!(fake.requests(), ["PUT /v1/agent/leave", "PUT /v1/agent/leave?force"]);
    }

    #[test]
    fn a_name_with_a_slash_is_still_one_name() {
        let fake = Fake::start(|_| (200, String::new()));
        let leave = |prune| force_leave_through(&fake.client(), "a/b", prune, Format::Pretty);
        assert_eq!(leave(false).expect("an answer"), Outcome::line("a/b is marked as left"));
        assert_eq!(leave(true).expect("an answer"), Outcome::line("a/b is marked as left and pruned"));
        let path = "PUT /v1/agent/force-leave/a%2Fb";
        assert_eq!(fake.requests(), [path.to_owned(), format!("{path}?prune")]);
    }

    #[test]
    fn no_good_address_is_an_error() {
        let error = join(&["bad:1"]).0.expect_err("nobody to join").to_string();
        assert!(error.ends_with("500 no route"), "{error}");
    }
}
