//! Flags shared by subcommands: server address and output format.

use std::time::Duration;

use autopilot_operator::duration;
use clap::Args;

use super::access::{AccessArgs, env_var};
use super::client::{Client, RequestError};
use super::outcome::Format;

/// Flags of a subcommand that sends requests to a server.
#[derive(Debug, Clone, Args)]
pub(crate) struct CommonArgs {
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    client: ClientArgs,
}

impl CommonArgs {
    pub(crate) const fn format(&self) -> Format {
        self.format.format
    }

    pub(crate) fn client(&self) -> Result<Client, RequestError> {
        self.client.client()
    }

    pub(crate) const fn timeout(&self) -> Duration {
        self.client.timeout
    }
}

/// `--format`.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct FormatArgs {
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Pretty)]
    pub(crate) format: Format,
}

/// Where to send requests.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Client options")]
pub(crate) struct ClientArgs {
    /// The HTTP address of any server, as HOST:PORT or http://HOST:PORT
    /// [env: AUTOPILOT_HTTP_ADDR, then CONSUL_HTTP_ADDR] [default: http://127.0.0.1:8500]
    #[arg(long, value_name = "ADDRESS")]
    http_addr: Option<String>,
    /// Allow stale reads from the server's local state, even without a leader
    #[arg(long)]
    stale: bool,
    /// Request timeout
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    access: AccessArgs,
}

impl ClientArgs {
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn client(&self) -> Result<Client, RequestError> {
        Ok(http_client(self.http_addr.as_deref(), self.timeout, &self.access)?.stale(self.stale))
    }
}

/// Builds a client for the given address, falling back to the environment and then the default.
pub(crate) fn http_client(
    address: Option<&str>,
    timeout: Duration,
    access: &AccessArgs,
) -> Result<Client, RequestError> {
    // Consul's namespaces and admin partitions are not supported.
    for name in ["NAMESPACE", "PARTITION"] {
        if let Some(value) = env_var(name).filter(|value| value != "default") {
            return Err(RequestError::Scope { name, value });
        }
    }
    let address = address.map(str::to_owned).or_else(|| env_var("HTTP_ADDR"));
    Client::with_credentials(address.as_deref().unwrap_or("127.0.0.1:8500"), timeout, access.credentials()?)
}
