//! The flags of `watch etcd`. Those that say how to reach etcd are etcdctl's, with its variables.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use autopilot::Config;
use autopilot_etcd::{Options, Settings};
use autopilot_node::config::{AgentConfig, AutopilotSection};
use autopilot_operator::duration;
use autopilot_operator::typed::plain;
use clap::Args;

use crate::cli::args::FormatArgs;

/// How long a member may take for an answer at most: a look must leave time to keep the lock.
const TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// Hides an empty environment variable from the parser: etcdctl treats it as unset.
fn unless_empty(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name).is_none_or(|value| !value.is_empty()).then_some(name)
}

#[derive(Debug, Args)]
pub(crate) struct EtcdArgs {
    /// Client URLs of members, with commas between them; the others are found through them
    #[arg(
        long,
        value_name = "URL",
        env = unless_empty("ETCDCTL_ENDPOINTS"),
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    endpoints: Vec<String>,
    /// Promote learners, remove dead members and move leadership; without it nothing is written to etcd
    #[arg(long)]
    pub(super) act: bool,
    /// Look once and end, with 2 if the cluster is not healthy; one look is too little to act on
    #[arg(long, conflicts_with_all = ["act", "metrics_addr"])]
    pub(super) once: bool,
    #[command(flatten)]
    pub(super) format: FormatArgs,
    /// Beyond so many voters a learner waits, until a voter is dead [default: every learner is promoted]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    voters: Option<u8>,
    /// A member that is silent for so long is replaced and removed
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
    dead_after: Duration,
    /// Names or ids of the members that should lead, with commas between them
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    prefer_leader: Vec<String>,
    /// Serve figures for Prometheus here, at /metrics
    #[arg(long, value_name = "IP:PORT")]
    pub(super) metrics_addr: Option<SocketAddr>,
    /// Authority that signed the members' certificates, a PEM file; speaks HTTPS
    #[arg(long, alias = "ca-file", value_name = "FILE", env = unless_empty("ETCDCTL_CACERT"))]
    cacert: Option<PathBuf>,
    /// Own certificate, a PEM file
    #[arg(long, alias = "client-cert", value_name = "FILE", env = unless_empty("ETCDCTL_CERT"), requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// Private key of that, a PEM file
    #[arg(long, alias = "client-key", value_name = "FILE", env = unless_empty("ETCDCTL_KEY"), requires = "cert")]
    key: Option<PathBuf>,
    /// User with the role root
    #[arg(long, value_name = "NAME[:PASSWORD]", env = unless_empty("ETCDCTL_USER"), hide_env_values = true)]
    user: Option<String>,
    /// Its password; every user of this machine can read it here, and not in a file
    #[arg(long, env = unless_empty("ETCDCTL_PASSWORD"), hide_env_values = true, requires = "user")]
    password: Option<String>,
    /// File that holds its password
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    autopilot: AutopilotSection,
}

impl EtcdArgs {
    pub(super) fn settings(&self) -> anyhow::Result<Settings> {
        let agent = AgentConfig::with_autopilot(self.autopilot.clone())?;
        let mut settings = Settings::default();
        // The agent removes a dead voter sooner, since it can come back. A member of etcd cannot.
        settings.config = Config { removal: settings.config.removal, ..agent.autopilot.config() };
        let Config { removal, health, .. } = &mut settings.config;
        (removal.voter_after, removal.nonvoter_after) = (Some(self.dead_after), Some(self.dead_after));
        health.joining = health.joining.min(self.dead_after);
        settings.config.validate()?;
        let intervals = &mut settings.intervals;
        (intervals.update, intervals.query) = (agent.update_interval, agent.update_interval.max(TIMEOUT_MAX));
        intervals.reconcile = agent.reconcile_interval;
        settings.act_as = self.act.then(|| format!("process {} on {}", std::process::id(), agent.node_name));
        settings.voters = self.voters.map(usize::from);
        let leaders = self.prefer_leader.iter().map(|name| plain(name).to_owned());
        settings.leaders = leaders.filter(|name| !name.is_empty()).collect();
        Ok(settings)
    }

    pub(super) fn options(&self, settings: &Settings) -> anyhow::Result<Options> {
        let mut options = Options::new(self.endpoints.iter().map(|endpoint| plain(endpoint)));
        options.authority.clone_from(&self.cacert);
        options.identity = self.cert.clone().zip(self.key.clone());
        options.user = self.user.as_deref().map(|user| self.login(user)).transpose()?;
        options.timeout = (settings.intervals.query / 4).min(TIMEOUT_MAX);
        Ok(options)
    }

    fn login(&self, user: &str) -> anyhow::Result<(String, String)> {
        if let Some(file) = &self.password_file {
            let text =
                std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
            let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
            return Ok((user.to_owned(), password.to_owned()));
        }
        match self.password.as_deref().map(|password| (user, password)).or_else(|| user.split_once(':')) {
            Some((name, password)) => Ok((name.to_owned(), password.to_owned())),
            None => bail!("the user {user} has no password; give --password-file, or set ETCDCTL_PASSWORD"),
        }
    }
}
