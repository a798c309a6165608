//! Flags shared by subcommands: server address and output format.

use std::time::Duration;

use autopilot_operator::duration;
use clap::Args;

use super::access::{AccessArgs, env_var};
use super::client::{Client, RequestError};
use super::outcome::Format;

const TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);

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

    /// For a request that restarts the server on other data, which takes long with a large state or a slow disk.
    pub(crate) fn client_for_restart(&self) -> Result<Client, RequestError> {
        self.client.client_with(self.client.timeout.unwrap_or(RESTART_TIMEOUT))
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.client.timeout()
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
    /// Request timeout [default: 30s; 10m for recover, keep and rejoin]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    timeout: Option<Duration>,
    #[command(flatten)]
    access: AccessArgs,
}

impl ClientArgs {
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }

    pub(crate) fn client(&self) -> Result<Client, RequestError> {
        self.client_with(self.timeout())
    }

    fn client_with(&self, timeout: Duration) -> Result<Client, RequestError> {
        Ok(http_client(self.http_addr.as_deref(), timeout, &self.access)?.stale(self.stale))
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
