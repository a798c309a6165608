//! The command line of `lock`.

use std::time::Duration;

use autopilot_operator::duration;
use clap::Args;

use crate::cli::access::AccessArgs;

/// Arguments of `lock`.
#[derive(Debug, Clone, Args)]
pub(crate) struct LockArgs {
    /// Session TTL. The command is stopped if no renewal succeeds for 1.5 TTLs, and the lock is free after 2
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration::parse)]
    pub(super) ttl: Duration,
    /// Give up if the lock is not acquired in this time [default: wait forever]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(super) timeout: Option<Duration>,
    /// Name of the session
    #[arg(long, value_name = "NAME", default_value = "autopilot lock")]
    pub(super) name: String,
    /// The HTTP address of any server, as HOST:PORT or http://HOST:PORT
    /// [env: AUTOPILOT_HTTP_ADDR, then CONSUL_HTTP_ADDR] [default: http://127.0.0.1:8500]
    #[arg(long, value_name = "ADDRESS")]
    pub(super) http_addr: Option<String>,
    #[command(flatten)]
    pub(super) access: AccessArgs,
    /// The lock is the key PREFIX/.lock, as with consul lock
    pub(super) prefix: String,
    /// A program and its arguments, or one argument for the shell
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub(super) command: Vec<String>,
}
