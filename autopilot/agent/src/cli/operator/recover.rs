//! `operator raft recover`: shows the plan for a recovery from quorum loss, and runs it once it is confirmed.

use std::io::{self, Write};

use autopilot_operator::api::repair::RecoveryPlan;
use clap::Args;

use crate::cli::args::CommonArgs;
use crate::cli::client::{Method, Request};
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::cli::render::{Palette, Table, json};

#[derive(Debug, Clone, Args)]
pub(crate) struct RecoverArgs {
    /// Names or ids of the servers that are permanently lost; by default, all members that do not respond
    #[arg(long, value_name = "SERVER", value_delimiter = ',')]
    lost: Vec<String>,
    /// Show the plan and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Run the plan without asking
    #[arg(long)]
    yes: bool,
    /// Name to record in the audit log
    #[arg(long, value_name = "NAME", default_value = "operator")]
    by: String,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &RecoverArgs, palette: Palette) -> Result<Outcome, CommandError> {
    let client = args.common.client()?;
    let format = args.common.format();
    let request = |method| {
        let request = Request::new(method, "/operator/raft/recover");
        args.lost.iter().fold(request, |request, server| request.parameter("lost", Some(server)))
    };
    let body = client.fetch(&request(Method::Get))?;
    let plan: RecoveryPlan = client.decode(&request(Method::Get), &body)?;
    let text = describe(&plan, palette);
    if args.dry_run {
        return Ok(Outcome::text(if format == Format::Json { json(&body) } else { text }));
    }
    // Standard output holds only the result.
    let _ = writeln!(io::stderr(), "{text}");
    if !args.yes && !is_confirmed("recover") {
        return Err(CommandError::Aborted(
            "the recovery was not confirmed, and nothing was changed; type yes, or pass --yes".to_owned(),
        ));
    }
    let client = args.common.client_for_restart()?;
    let body = client
        .fetch(&request(Method::Post).parameter("plan", Some(&plan.id)).parameter("by", Some(&args.by)))?;
    Ok(Outcome::from_response(
        format,
        &body,
        "Recovered the cluster; it accepts writes. Add servers to restore its failure tolerance.",
    ))
}

pub(super) fn is_confirmed(action: &str) -> bool {
    let _ = write!(io::stderr(), "Type yes to {action}: ");
    let mut input = String::new();
    io::stdin().read_line(&mut input).is_ok() && input.trim() == "yes"
}

fn describe(plan: &RecoveryPlan, palette: Palette) -> String {
    let mut table = Table::new(&["Node", "Address", "Last Index", "Last Term", "Plan"]);
    for server in &plan.survivors {
        let is_recovered = plan.resumes && server.last_index == 0;
        let action = match (is_recovered, server.id == plan.source) {
            (true, _) => "is recovered",
            (false, true) => "keep its log",
            (false, false) => "replace its log",
        };
        let number = |number: u64| if is_recovered { "-".to_owned() } else { number.to_string() };
        let action = format!("{action}; {}", if server.voter { "voter" } else { "non-voter" });
        table.row([
            (&server.node).into(),
            (&server.address).into(),
            number(server.last_index).into(),
            number(server.last_term).into(),
            action.into(),
        ]);
    }
    for server in &plan.lost {
        table.row([
            (&server.node).into(),
            (&server.address).into(),
            "unknown".into(),
            "unknown".into(),
            "lost; remove".into(),
        ]);
    }
    format!("{}\n{}\n", table.text(palette), plan.warnings.join("\n"))
}
