//! `operator raft verify`: compares the servers' states.

use autopilot_operator::api::repair::Verification;

use crate::cli::args::AskArgs;
use crate::cli::client::{Method, Request};
use crate::cli::outcome::{Format, Outcome, VerbError};
use crate::cli::render::{Palette, Table, json};

pub(super) fn run(ask: &AskArgs, palette: Palette) -> Result<Outcome, VerbError> {
    let client = ask.client()?;
    // The report must arrive in time even if a server hangs.
    let wait = format!("{}ms", (ask.timeout() / 2).as_millis());
    let request = Request::new(Method::Post, "/operator/raft/verify").parameter("wait", Some(wait));
    let body = client.expect(&request)?;
    let verification: Verification = client.read(&request, &body)?;
    let code = if verification.result.code == "agree" { 0 } else { 2 };
    if ask.format() == Format::Json {
        return Ok(Outcome::text(json(&body)).with_code(code));
    }
    let mut table = Table::new(&["Node", "Build", "Digest"]);
    for server in &verification.servers {
        let digest = match (server.diverged, server.error.as_str()) {
            (true, _) => format!("{} (diverged)", server.digest),
            (false, "") => server.digest.clone(),
            (false, error) => format!("none: {error}"),
        };
        table.row([(&server.node).into(), (&server.build).into(), digest.into()]);
    }
    let result = &verification.result;
    Ok(Outcome::text(format!("{}\n{} [{}]\n", table.text(palette), result.text, result.code)).with_code(code))
}
