//! The flags of `watch etcd`. Connection flags and environment variables match etcdctl.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use autopilot::Config;
use autopilot_etcd::{Options, Settings};
use autopilot_node::config::AgentConfig;
use autopilot_node::internals::{ApiArgs, AutopilotSection};
use autopilot_operator::duration;
use autopilot_operator::internals;
use clap::Args;

use super::zones::ZoneArgs;
use crate::cli::args::FormatArgs;

/// Upper limit for the request timeout: a poll must leave time to renew the etcd lock that elects the active process.
const TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// Hides an empty environment variable from the parser: etcdctl treats it as unset.
fn unless_empty(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name).is_none_or(|value| !value.is_empty()).then_some(name)
}

#[derive(Debug, Args)]
#[command(
    mut_arg("insecure", |flag| flag.env(unless_empty("AUTOPILOT_WATCH_INSECURE"))),
    mut_arg("http_names", |flag| flag.env(unless_empty("AUTOPILOT_WATCH_HTTP_NAMES")))
)]
pub(crate) struct EtcdArgs {
    /// Comma-separated client URLs; the other members are discovered through them
    #[arg(
        long,
        value_name = "URL",
        env = unless_empty("ETCDCTL_ENDPOINTS"),
        hide_env_values = true,
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    endpoints: Vec<String>,
    /// Promote learners, remove dead members and transfer leadership; otherwise nothing is written to etcd
    #[arg(long)]
    pub(super) act: bool,
    /// Check once and exit, with code 2 if the cluster is unhealthy; never acts
    #[arg(long, conflicts_with_all = ["act", "metrics_addr", "listen"])]
    pub(super) once: bool,
    #[command(flatten)]
    pub(super) format: FormatArgs,
    /// Target number of voters; further learners wait until a voter is dead [default: promote every learner]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    voters: Option<u8>,
    /// Number of members to ask for, including learners; lower it when the cluster shrinks [default: as many as it has had]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    wanted_servers: Option<u8>,
    /// Replace and remove a member that is unresponsive for this long
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
    dead_after: Duration,
    /// Comma-separated names or ids of the preferred leaders
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    prefer_leader: Vec<String>,
    /// Serve Prometheus metrics on this address, at /metrics
    #[arg(long, value_name = "IP:PORT")]
    pub(super) metrics_addr: Option<SocketAddr>,
    /// CA certificate (PEM) to verify the members with; enables HTTPS
    #[arg(long, alias = "ca-file", value_name = "FILE", env = unless_empty("ETCDCTL_CACERT"), hide_env_values = true)]
    cacert: Option<PathBuf>,
    /// Client certificate (PEM) for mTLS
    #[arg(long, alias = "client-cert", value_name = "FILE", env = unless_empty("ETCDCTL_CERT"), hide_env_values = true, requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// Private key (PEM) of the client certificate
    #[arg(long, alias = "client-key", value_name = "FILE", env = unless_empty("ETCDCTL_KEY"), hide_env_values = true, requires = "cert")]
    key: Option<PathBuf>,
    /// etcd user with the root role
    #[arg(long, value_name = "NAME[:PASSWORD]", env = unless_empty("ETCDCTL_USER"), hide_env_values = true)]
    user: Option<String>,
    /// Password of the user. Visible in the process list; prefer --password-file
    #[arg(long, env = unless_empty("ETCDCTL_PASSWORD"), hide_env_values = true, requires = "user")]
    password: Option<String>,
    /// File containing the user's password, which is read at each login
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) zones: ZoneArgs,
    #[command(flatten)]
    autopilot: AutopilotSection,
    /// Serve the operator API, the web UI and metrics on this address
    #[arg(long, value_name = "IP:PORT", help_heading = "API options")]
    pub(super) listen: Option<SocketAddr>,
    #[command(flatten, next_help_heading = "API options")]
    pub(super) api: ApiArgs,
}

impl EtcdArgs {
    pub(super) fn settings(&self) -> anyhow::Result<Settings> {
        let agent = AgentConfig::with_autopilot(self.autopilot.clone())?;
        let mut settings = Settings::default();
        // The agent removes dead voters sooner because they can rejoin. A removed etcd member cannot.
        settings.config = Config { removal: settings.config.removal, ..agent.autopilot.config() };
        let Config { removal, health, .. } = &mut settings.config;
        removal.voter_after = Some(self.dead_after);
        removal.nonvoter_after = Some(self.dead_after);
        // A new member's grace period for joining must not outlast `--dead-after`.
        health.joining = health.joining.min(self.dead_after);
        settings.config.validate()?;
        let intervals = &mut settings.intervals;
        intervals.update = agent.update_interval;
        intervals.query = agent.update_interval.max(TIMEOUT_MAX);
        intervals.reconcile = agent.reconcile_interval;
        let api = self.listen.map(|address| format!(" (API at {address})")).unwrap_or_default();
        settings.act_as =
            self.act.then(|| format!("process {} on {}{api}", std::process::id(), agent.node_name));
        settings.voters = self.voters.map(usize::from);
        settings.wanted_servers = self.wanted_servers.map(usize::from);
        let leaders = self.prefer_leader.iter().map(|name| internals::plain(name).to_owned());
        settings.leaders = leaders.filter(|name| !name.is_empty()).collect();
        Ok(settings)
    }

    pub(super) fn options(&self, settings: &Settings) -> anyhow::Result<Options> {
        let mut options = Options::new(self.endpoints.iter().map(|endpoint| internals::plain(endpoint)));
        options.authority.clone_from(&self.cacert);
        options.identity = self.cert.clone().zip(self.key.clone());
        options.user = self.user.as_deref().map(|user| self.login(user)).transpose()?;
        options.password_file.clone_from(&self.password_file);
        options.timeout = (settings.intervals.query / 4).min(TIMEOUT_MAX);
        Ok(options)
    }

    fn login(&self, user: &str) -> anyhow::Result<(String, String)> {
        if self.password_file.is_some() {
            return Ok((user.to_owned(), String::new()));
        }
        match self.password.as_deref().map(|password| (user, password)).or_else(|| user.split_once(':')) {
            Some((name, password)) => Ok((name.to_owned(), password.to_owned())),
            None => bail!(
                "the user {} has no password; pass --password-file, or set ETCDCTL_PASSWORD",
                raft_files::redact::text(user)
            ),
        }
    }
}
