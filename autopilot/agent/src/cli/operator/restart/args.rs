//! The command line of `rolling-restart`.

use std::time::Duration;

use autopilot_operator::duration;
use clap::Args;

use crate::cli::access::AccessArgs;

/// `rolling-restart`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestartArgs {
    /// Shell command that restarts one server. It gets the variables `AUTOPILOT_SERVER_ID`, `_NAME`, `_HOST`,
    /// `_ENDPOINT` and `_VOTER`, and no terminal input
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new(), required_unless_present = "dry_run")]
    pub(super) exec: Option<String>,
    /// The command restarts nothing, as with etcdctl defrag: wait only until the server is healthy
    #[arg(long)]
    pub(super) no_restart: bool,
    /// Ids or names of servers to leave out, separated by commas; use it to resume
    #[arg(long, value_name = "SERVER", value_delimiter = ',')]
    pub(super) skip: Vec<String>,
    /// Show the order of the servers, and run nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Time limit for each server: for the approval, the command and the recovery together
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
    pub(super) timeout: Duration,
    /// Name to record in the audit log
    #[arg(long, value_name = "NAME", default_value = "operator")]
    pub(super) by: String,
    /// The HTTP address of any server, as HOST:PORT or http://HOST:PORT
    /// [env: AUTOPILOT_HTTP_ADDR, then CONSUL_HTTP_ADDR] [default: http://127.0.0.1:8500]
    #[arg(long, value_name = "ADDRESS")]
    pub(super) http_addr: Option<String>,
    #[command(flatten)]
    pub(super) access: AccessArgs,
}
