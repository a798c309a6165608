//! `operator raft verify`: compares the digests of the servers' state machines.

use autopilot_operator::api::repair::Verification;

use crate::cli::args::CommonArgs;
use crate::cli::client::{Method, Request};
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::cli::progress::with_progress;
use crate::cli::render::{Palette, Table, json};

pub(super) fn run(
    common: &CommonArgs,
    keep: Option<&str>,
    palette: Palette,
) -> Result<Outcome, CommandError> {
    let client = common.client()?;
    // The report must arrive in time even if a server hangs.
    let wait = format!("{}ms", (common.timeout() / 2).as_millis());
    let request = Request::new(Method::Post, "/operator/raft/verify")
        .parameter("wait", Some(wait))
        .parameter("keep", keep);
    let patient = client.patient()?;
    let sent = request.clone();
    let timeout = common.timeout();
    let body = with_progress("verifying", Some(client.clone()), timeout, move |_| patient.fetch(&sent));
    let body = body.ok_or_else(|| client.timed_out(timeout))??;
    let verification: Verification = client.decode(&request, &body)?;
    let code = if verification.result.code == "agree" { 0 } else { 2 };
    if common.format() == Format::Json {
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
