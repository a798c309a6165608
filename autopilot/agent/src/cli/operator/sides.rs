//! `operator raft keep` and `rejoin`: choose between two histories of a cluster, and move a server to the chosen one.

use std::io::{self, Write};

use autopilot_operator::api::repair::{KeepPlan, Rejoined};
use clap::Args;

use super::recover::is_confirmed;
use crate::cli::args::CommonArgs;
use crate::cli::client::{Method, Request};
use crate::cli::outcome::{CommandError, Outcome};

#[derive(Debug, Clone, Args)]
pub(crate) struct KeepArgs {
    /// Show what would happen and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    server: SideArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SideArgs {
    /// Name to record in the audit log
    #[arg(long, value_name = "NAME", default_value = "operator")]
    by: String,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn keep(KeepArgs { dry_run, yes, server }: &KeepArgs) -> Result<Outcome, CommandError> {
    let client = server.common.client()?;
    let format = server.common.format();
    let request = |method| Request::new(method, "/operator/raft/keep");
    let body = client.fetch(&request(Method::Get))?;
    let plan: KeepPlan = client.decode(&request(Method::Get), &body)?;
    let text = format!("The side of {} continues.\n{}", plan.node, plan.warnings.join("\n"));
    if *dry_run {
        return Ok(Outcome::from_response(format, &body, &text));
    }
    // Standard output holds only the result.
    let _ = writeln!(io::stderr(), "{text}\n");
    if !yes && !is_confirmed("keep this side") {
        return Err(CommandError::Aborted(
            "the choice was not confirmed, and nothing was changed; type yes, or pass --yes".to_owned(),
        ));
    }
    let client = server.common.client_for_restart()?;
    let body = client.fetch(&request(Method::Post).parameter("by", Some(&server.by)))?;
    Ok(Outcome::from_response(
        format,
        &body,
        "This side accepts writes. Run `autopilot operator raft rejoin` against each server of the other.",
    ))
}

pub(super) fn rejoin(SideArgs { by, common }: &SideArgs) -> Result<Outcome, CommandError> {
    let client = common.client_for_restart()?;
    let request = Request::new(Method::Post, "/operator/raft/rejoin").parameter("by", Some(by));
    let body = client.fetch(&request)?;
    let Rejoined { cluster, set_aside, admitted, .. } = client.decode(&request, &body)?;
    let pending = if admitted {
        ""
    } else {
        "\nThe leader has not admitted it yet; `operator autopilot health` says why."
    };
    let text = format!("Joined cluster {cluster}. The old data is in {set_aside}.{pending}");
    Ok(Outcome::from_response(common.format(), &body, &text))
}
