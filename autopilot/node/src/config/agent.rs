//! The validated configuration of a server, which is called an agent as in Consul.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft::transport::tls::rustls::pki_types::ServerName;

use super::error::ConfigError;
use super::extra::ExtraFile;
use super::name::{NAME_BYTES_MAX, check_name};
use super::settings::{AgentArgs, AutopilotSection, LogLevel, RaftSection, Settings};

use crate::network::address::{self, GOSSIP_PORT, HTTP_PORT, RAFT_PORT};
use crate::network::security::certificates::{Section, TlsConfig};
use autopilot_operator::internals;
use autopilot_operator::settings::{AutopilotSettings, PromoterKind};

/// Maximum total bytes of metadata, which every gossip datagram carries.
const META_BYTES_MAX: usize = 256;
/// Maximum `bootstrap_expect`; a larger value is assumed to be a typo.
const BOOTSTRAP_EXPECT_MAX: u32 = 99;

/// TLS settings for Raft. Set all three files, or none for plain TCP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftTls {
    /// This server's certificate and any intermediate CAs, in PEM.
    pub cert: Option<PathBuf>,
    /// Its private key, in PEM.
    pub key: Option<PathBuf>,
    /// The CA certificate, in PEM. The CA must sign only the servers' certificates.
    pub ca: Option<PathBuf>,
    /// The name required in every server's certificate; `None` requires the dialled IP address.
    pub name: Option<String>,
    /// Whether each certificate must also carry its server's id, binding it to that server.
    pub ids: bool,
}

impl RaftTls {
    /// Returns the certificate, key and CA paths, or `None` for plain TCP.
    #[must_use]
    pub fn files(&self) -> Option<[&Path; 3]> {
        Some([self.cert.as_deref()?, self.key.as_deref()?, self.ca.as_deref()?])
    }

    fn overlay(&mut self, settings: &mut RaftSection) {
        self.cert = settings.tls_cert.take().or_else(|| self.cert.take());
        self.key = settings.tls_key.take().or_else(|| self.key.take());
        self.ca = settings.tls_ca.take().or_else(|| self.ca.take());
        self.name = settings.tls_name.take().or_else(|| self.name.take());
        self.ids = settings.tls_ids.unwrap_or(self.ids);
    }

    fn validate(&self) -> Result<(), ConfigError> {
        let files = [&self.cert, &self.key, &self.ca];
        let is_configured = self.ids || self.name.is_some() || files.iter().any(|file| file.is_some());
        let missing = [("raft.tls_cert", &self.cert), ("raft.tls_key", &self.key), ("raft.tls_ca", &self.ca)]
            .into_iter()
            .find(|(_, file)| file.is_none());
        match missing {
            Some((key, _)) if is_configured => invalid(
                key,
                "is missing; TLS for Raft needs tls_cert, tls_key and tls_ca, on every server".to_owned(),
            ),
            _ => self.server_name().map(|_| ()),
        }
    }

    /// Parses `name` as a TLS server name.
    pub(crate) fn server_name(&self) -> Result<Option<ServerName<'static>>, ConfigError> {
        let Some(name) = &self.name else { return Ok(None) };
        ServerName::try_from(name.clone()).map(Some).map_err(|_| {
            ConfigError::quoting(
                "raft.tls_name",
                &format!("{name:?} is neither a DNS name nor an IP address"),
            )
        })
    }
}

/// The validated configuration of one server.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The display name; 1 to 64 bytes without control characters.
    pub node_name: String,
    /// The permanent server id; `None` uses the one generated in the data directory at first start.
    pub node_id: Option<String>,
    /// The directory for the log, snapshots and identity.
    pub data_dir: PathBuf,
    /// The IP address advertised to peers instead of the bound one.
    pub advertise: Option<IpAddr>,
    /// The Raft listen address (TCP). Port 0 picks a free port.
    pub raft_addr: SocketAddr,
    /// The HTTP listen address. Port 0 picks a free port.
    pub http_addr: SocketAddr,
    /// The gossip listen address (UDP). Port 0 picks a free port.
    pub gossip_addr: SocketAddr,
    /// Bootstrap a cluster once this many servers see each other; 0 only joins.
    pub bootstrap_expect: u32,
    /// Gossip addresses to join, `host:port`, or `exec=` and a shell command that prints some.
    ///
    /// A command is repeated with pauses of 3 s to a minute. The log has the end of a failed run's standard error, and
    /// clients never see its output.
    ///
    /// A server also retries the peers that it has known and that did not leave gracefully, twice a second and 32 at a
    /// time. A retry admits only a server with the same id or name, not another one that now has the address. While the
    /// server reaches any peer, it forgets those that have been silent for 72 hours. If `known-servers.json` is missing or
    /// damaged, it tries the Raft members' hosts on its own gossip port number.
    pub join: Vec<String>,
    /// Failure domain; empty when there is none.
    pub zone: String,
    /// Whether this is a permanent non-voter.
    pub read_replica: bool,
    /// User-defined metadata.
    pub meta: BTreeMap<String, String>,
    /// Name of the datacenter.
    pub datacenter: String,
    /// The built-in promoter, which applies while the cluster has no policy.
    pub promoter: PromoterKind,
    /// The log verbosity.
    pub log_level: LogLevel,
    /// Seeds the replicated autopilot configuration.
    pub autopilot: AutopilotSettings,
    /// How often autopilot checks health.
    pub update_interval: Duration,
    /// How often autopilot reconciles membership.
    pub reconcile_interval: Duration,
    /// Raft tuning. Defaults to the library's values.
    pub raft: raft::Config,
    /// TLS for Raft.
    pub raft_tls: RaftTls,
}

impl Default for AgentConfig {
    fn default() -> Self {
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Self {
            node_name: host_name(),
            node_id: None,
            data_dir: PathBuf::from("autopilot-data"),
            advertise: None,
            raft_addr: local(RAFT_PORT),
            http_addr: local(HTTP_PORT),
            gossip_addr: local(GOSSIP_PORT),
            bootstrap_expect: 0,
            join: Vec::new(),
            zone: String::new(),
            read_replica: false,
            meta: BTreeMap::new(),
            datacenter: "dc1".to_owned(),
            promoter: PromoterKind::default(),
            log_level: LogLevel::default(),
            autopilot: AutopilotSettings::default(),
            update_interval: Duration::from_secs(2),
            reconcile_interval: Duration::from_secs(10),
            raft: raft::Config::default(),
            raft_tls: RaftTls::default(),
        }
    }
}

impl AgentConfig {
    /// Returns whether the settings imply other servers.
    pub(crate) fn expects_peers(&self) -> bool {
        self.bootstrap_expect > 1 || !self.join.is_empty()
    }

    /// Returns the TLS settings of `[raft]`, if there are any.
    pub(crate) fn raft_tls_config(&self) -> Result<Option<TlsConfig>, ConfigError> {
        let Some(files) = self.raft_tls.files() else { return Ok(None) };
        let [cert, key, ca] = files.map(Path::to_owned);
        let ip = self.advertise.unwrap_or_else(|| self.raft_addr.ip());
        let name = self.raft_tls.server_name()?.unwrap_or_else(|| ip.into());
        let section = Section::Raft { ids: self.raft_tls.ids };
        Ok(Some(TlsConfig { section, cert, key, ca, name, optional: false, verify_clients: false }))
    }

    /// Returns the defaults with these autopilot settings.
    ///
    /// # Errors
    /// A duration is out of bounds.
    pub fn with_autopilot(autopilot: AutopilotSection) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        config.overlay(Settings { autopilot, ..Settings::default() });
        config.validate_durations().map(|()| config)
    }

    /// Applies a file and the flags over it.
    pub(super) fn apply(
        &mut self,
        file: Settings,
        extra: &ExtraFile,
        args: &AgentArgs,
    ) -> Result<(), ConfigError> {
        // Apply `bind` first, so that explicit addresses from either source override it.
        if let Some(ip) = args.settings.bind.or(file.bind) {
            for address in [&mut self.raft_addr, &mut self.http_addr, &mut self.gossip_addr] {
                address.set_ip(ip);
            }
        }
        self.overlay(file);
        set(&mut self.autopilot.redundancy_zone_tag, extra.policy.redundancy_zone_tag.clone());
        set(&mut self.autopilot.disable_upgrade_migration, extra.policy.disable_upgrade_migration);
        set(&mut self.autopilot.upgrade_version_tag, extra.policy.upgrade_version_tag.clone());
        self.overlay(args.settings.clone());
        extra.policy.policy.validate().or_else(|message| invalid("autopilot", message))
    }

    /// Validates the result of all sources.
    pub(super) fn finish(self) -> Result<Self, ConfigError> {
        self.validate()?;
        self.autopilot.validate().or_else(|message| invalid("autopilot", message))?;
        check_new_data_dir(&self.data_dir)?;
        Ok(Self { join: self.targets()?, ..self })
    }

    /// Applies the values that `settings` sets, except `bind`.
    fn overlay(&mut self, mut settings: Settings) {
        set(&mut self.node_name, settings.node_name);
        self.node_id = settings.node_id.or_else(|| self.node_id.take());
        set(&mut self.data_dir, settings.data_dir);
        self.advertise = settings.advertise.or(self.advertise);
        set(&mut self.raft_addr, settings.raft_addr);
        set(&mut self.http_addr, settings.http_addr);
        set(&mut self.gossip_addr, settings.gossip_addr);
        set(&mut self.bootstrap_expect, settings.bootstrap_expect);
        set(&mut self.join, settings.join);
        set(&mut self.zone, settings.zone);
        set(&mut self.read_replica, settings.read_replica);
        self.meta.extend(settings.meta.into_iter().flatten());
        set(&mut self.datacenter, settings.datacenter);
        set(&mut self.promoter, settings.promoter);
        set(&mut self.log_level, settings.log_level);

        let autopilot = settings.autopilot;
        set(&mut self.autopilot.cleanup_dead_servers, autopilot.cleanup_dead_servers);
        set(&mut self.autopilot.last_contact_threshold, autopilot.last_contact_threshold.map(|s| s.0));
        set(&mut self.autopilot.max_trailing_logs, autopilot.max_trailing_logs);
        set(&mut self.autopilot.min_quorum, autopilot.min_quorum);
        set(&mut self.autopilot.server_stabilization_time, autopilot.server_stabilization_time.map(|s| s.0));
        set(&mut self.autopilot.health, autopilot.health);
        set(&mut self.autopilot.removal, autopilot.removal);
        set(&mut self.autopilot.changes, autopilot.changes);
        set(&mut self.update_interval, autopilot.update_interval.map(|s| s.0));
        set(&mut self.reconcile_interval, autopilot.reconcile_interval.map(|s| s.0));

        set(&mut self.raft.heartbeat_interval, settings.raft.heartbeat_interval.map(|s| s.0));
        set(&mut self.raft.election_timeout, settings.raft.election_timeout.map(|s| s.0));
        set(&mut self.raft.lease_reads, settings.raft.lease_reads);
        set(&mut self.raft.snapshot_threshold, settings.raft.snapshot_threshold);
        set(&mut self.raft.trailing_logs, settings.raft.trailing_logs);
        self.raft_tls.overlay(&mut settings.raft);
    }

    /// Validates a configuration built in code. [`AgentConfig::load`] already does this.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        check_name("node_name", &self.node_name)?;
        if let Some(id) = &self.node_id {
            check_name("node_id", id)?;
        }
        check_name("datacenter", &self.datacenter)?;
        if !self.zone.is_empty() {
            check_name("zone", &self.zone)?;
        }
        let mut meta_bytes = 0;
        for (key, value) in &self.meta {
            check_name("meta", key)?;
            if value.chars().any(char::is_control) {
                return invalid("meta", format!("the value of {key:?} has a control character"));
            }
            meta_bytes += key.len() + value.len();
        }
        if meta_bytes > META_BYTES_MAX {
            return invalid(
                "meta",
                format!("keys and values have {meta_bytes} bytes, the limit is {META_BYTES_MAX}"),
            );
        }
        if self.bootstrap_expect > BOOTSTRAP_EXPECT_MAX {
            return invalid("bootstrap_expect", format!("must be at most {BOOTSTRAP_EXPECT_MAX}"));
        }
        if self.read_replica && self.bootstrap_expect > 0 {
            let message = "a read replica cannot bootstrap a cluster; remove bootstrap_expect and use join";
            return invalid("read_replica", message.to_owned());
        }
        self.validate_addresses()?;
        self.raft_tls.validate()?;
        self.validate_durations()
    }

    /// Returns the join addresses as `host:port`, and the join commands unchanged.
    pub(crate) fn targets(&self) -> Result<Vec<String>, ConfigError> {
        let targets = self.join.iter().map(|text| match crate::network::discovery::command(text) {
            Some("") => Err(ConfigError::quoting("join", "exec= needs a command that prints addresses")),
            Some(_) => Ok(vec![text.clone()]),
            None => address::gossip(text).map_err(|(part, error)| {
                let message = format!("{part:?}: {error}; write HOST:PORT, such as 10.0.0.1:{GOSSIP_PORT}");
                ConfigError::quoting("join", &message)
            }),
        });
        Ok(targets.collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn validate_addresses(&self) -> Result<(), ConfigError> {
        if self.advertise.is_some_and(|ip| ip.is_unspecified() || ip.is_multicast()) {
            return invalid("advertise", "must be an address that the other servers can reach".to_owned());
        }
        for (key, address) in
            [("raft_addr", self.raft_addr), ("http_addr", self.http_addr), ("gossip_addr", self.gossip_addr)]
        {
            if address.ip().is_unspecified() && self.advertise.is_none() {
                return invalid(
                    key,
                    format!(
                        "{address} binds to all interfaces; set advertise to the address that other servers use"
                    ),
                );
            }
        }
        if self.advertise.is_some() && self.raft_addr.port() == 0 {
            return invalid("raft_addr", "port 0 cannot be advertised; choose a port".to_owned());
        }
        self.validate_reachability()?;
        if self.raft_addr == self.http_addr && self.raft_addr.port() != 0 {
            return invalid(
                "http_addr",
                format!("{} is also raft_addr; use different ports", self.http_addr),
            );
        }
        Ok(())
    }

    /// Checks that remote peers can reach all three ports; they need HTTP to forward requests.
    fn validate_reachability(&self) -> Result<(), ConfigError> {
        let ports =
            [("raft_addr", self.raft_addr), ("gossip_addr", self.gossip_addr), ("http_addr", self.http_addr)];
        // HTTP alone may be exposed, for remote clients.
        let routable = ports[..2].iter().find(|(_, address)| !address.ip().is_loopback());
        let loopback = ports.iter().find(|(_, address)| address.ip().is_loopback());
        if let (Some((other, routable)), Some((key, loopback))) = (routable, loopback) {
            return invalid(
                key,
                format!(
                    "{loopback} is loopback but {other} {routable} is not; peers need both, so set {key} or bind"
                ),
            );
        }
        let is_remote =
            |target: &String| target.parse().is_ok_and(|target: SocketAddr| !target.ip().is_loopback());
        match self.targets()?.into_iter().find(is_remote) {
            Some(target) if self.gossip_addr.ip().is_loopback() => invalid(
                "gossip_addr",
                format!(
                    "{} is loopback and cannot join {target}; set bind to an address that peers can reach",
                    self.gossip_addr
                ),
            ),
            _ => Ok(()),
        }
    }

    fn validate_durations(&self) -> Result<(), ConfigError> {
        let minimum = Duration::from_millis(10);
        for (key, value) in [
            ("autopilot.update_interval", self.update_interval),
            ("autopilot.reconcile_interval", self.reconcile_interval),
            ("autopilot.last_contact_threshold", self.autopilot.last_contact_threshold),
        ] {
            if value < minimum {
                return invalid(key, "must be at least 10ms".to_owned());
            }
        }
        self.autopilot.config().validate().or_else(|error| invalid("autopilot", error.to_string()))?;
        // `disk_stall_limit` has no configuration key, so name the setting that the user can change.
        let limit = self.raft.disk_stall_limit;
        if self.raft.election_timeout > limit {
            return invalid(
                "raft.election_timeout",
                format!("must be at most {limit:?}, the disk stall limit"),
            );
        }
        self.raft.validate().or_else(|error| invalid("raft", error.to_string()))
    }
}

fn set<T>(slot: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *slot = value;
    }
}

fn invalid(key: &'static str, message: String) -> Result<(), ConfigError> {
    Err(ConfigError::Value { key, message })
}

/// Rejects a new directory whose name has leftovers from a shell or environment file. An existing one is accepted.
fn check_new_data_dir(path: &Path) -> Result<(), ConfigError> {
    let Some(text) = path.to_str() else { return Ok(()) };
    let looks_unexpanded =
        text.starts_with('~') || internals::plain(text) != text || text.chars().any(char::is_control);
    if looks_unexpanded && !path.exists() {
        let text =
            format!("{text:?} does not exist and is not expanded; use the full path without ~ or quotes");
        return invalid("data_dir", text);
    }
    Ok(())
}

/// Returns the host name, trimmed to a valid node name, or `server` if there is none.
fn host_name() -> String {
    let read = |path: &str| std::fs::read_to_string(path).ok();
    let name = read("/proc/sys/kernel/hostname").or_else(|| read("/etc/hostname")).unwrap_or_default();
    let name: String = name.trim().chars().filter(|c| c.is_ascii_graphic()).take(NAME_BYTES_MAX).collect();
    if name.is_empty() { "server".to_owned() } else { name }
}

#[cfg(test)]
mod tests {
    use autopilot::config::{HealthPolicy, RemovalPolicy};
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[cfg_attr(feature = "cli", command(flatten))]
        args: AgentArgs,
    }

    fn load(file: &str, flags: &[&str]) -> Result<AgentConfig, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("agent.toml");
        std::fs::write(&path, file).expect("write the file");
        let path = path.to_str().expect("a UTF-8 path");
        let cli = Cli::try_parse_from(["agent", "--config", path].iter().chain(flags))
            .map_err(|error| error.to_string())?;
        AgentConfig::load(&cli.args).map_err(|error| error.to_string())
    }

    #[test]
    fn backup_settings_and_cluster_name_are_never_ignored() {
        let error = |dir| load(&format!("[backup]\ninterval = '1h'\ndir = '{dir}'"), &[]).unwrap_err();
        assert!(error("backups").contains("use Setup"));
        assert!(error("s3://bucket").contains("set backup.command"));
        assert!(error("~/backups").contains("write the full path"));
        assert!(load("cluster_name = 'a'", &[]).unwrap_err().contains("use Setup"));
    }

    #[test]
    fn flags_override_file_which_overrides_defaults() {
        let file = r#"
            node_name = "from-file"
            zone = "a"
            bootstrap_expect = 3
            join = ["127.0.0.1:8401"]
            [meta]
            rack = "7"
            [autopilot]
            min_quorum = 3
            server_stabilization_time = "1m30s"
            [raft]
            election_timeout = "1s"
            lease_reads = true
            tls_cert = "file.pem"
            tls_key = "key.pem"
            tls_name = "raft.example"
            tls_ids = true
        "#;
        let flags = [
            "--node-name",
            "from-flag",
            "--autopilot-min-quorum",
            "5",
            "--meta",
            "disk=ssd",
            "--http-addr",
            "127.0.0.1:0",
            "--raft-tls-cert",
            "flag.pem",
            "--raft-tls-ca",
            "ca.pem",
        ];
        let config = load(file, &flags).expect("valid");
        assert_eq!(config.node_name, "from-flag");
        assert_eq!(config.zone, "a");
        assert_eq!(config.bootstrap_expect, 3);
        assert_eq!(config.join, ["127.0.0.1:8401"]);
        assert_eq!(config.autopilot.min_quorum, 5);
        assert_eq!(config.autopilot.server_stabilization_time, Duration::from_secs(90));
        assert_eq!(config.autopilot.max_trailing_logs, 250, "the default");
        assert_eq!(config.raft.election_timeout, Duration::from_secs(1));
        assert!(config.raft.lease_reads && !AgentConfig::default().raft.lease_reads);
        assert_eq!(config.http_addr.port(), 0);
        assert_eq!(config.raft_addr.port(), 8300, "the default");
        let tls = RaftTls {
            cert: Some("flag.pem".into()),
            key: Some("key.pem".into()),
            ca: Some("ca.pem".into()),
            name: Some("raft.example".to_owned()),
            ids: true,
        };
        assert_eq!(config.raft_tls, tls);
        assert_eq!(config.meta.len(), 2, "metadata from the file and flags is merged: {:?}", config.meta);
    }

    #[test]
    fn group_tables_override_defaults() {
        let file =
            "[autopilot]\nremoval = { budget = 2, voter_after = \"1m\" }\n[autopilot.health]\nsamples = 5\n";
        let config = load(file, &[]).expect("valid");
        let removal = AutopilotSettings::removal_default();
        let voter_after = Some(Duration::from_secs(60));
        assert_eq!(config.autopilot.removal, RemovalPolicy { budget: 2, voter_after, ..removal });
        assert_eq!(config.autopilot.health, HealthPolicy { samples: 5, ..HealthPolicy::default() });
        check_error("[autopilot]\nremoval = { budgt = 2 }", &[], &["agent.toml:2", "budgt"]);
        check_error("[autopilot.health]\nsamples = 33", &[], &["health.samples", "from 1 to 32"]);
    }

    #[test]
    fn policy_is_parsed_alongside_other_groups() {
        let file = r#"
            [autopilot]
            min_quorum = 3
            redundancy_zone_tag = "zone"
            [autopilot.policy]
            target = 5
            leader = { preferred = ["zone=a"], settle = "1h" }
        "#;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("agent.toml");
        std::fs::write(&path, file).expect("write the file");
        let setup = crate::config::Setup::from_file(path).expect("valid");
        let (config, policy) = (setup.config.clone(), setup.resolve().policy);
        assert_eq!((config.autopilot.min_quorum, config.autopilot.redundancy_zone_tag.as_str()), (3, "zone"));
        assert_eq!((policy.target, policy.leader.settle.0), (Some(5), Duration::from_secs(3_600)));
        assert_eq!(policy.leader.preferred, ["zone=a"]);
        check_error(file, &[], &["autopilot.policy", "over HTTP"]);
        check_error("[autopilot.policy]\ntargt = 5", &[], &["agent.toml:2", "targt"]);
        check_error("[autopilot]\npolicy = { target = true }", &[], &["agent.toml:2", "policy", "boolean"]);
        check_error("[autopilot]\nredundancy_zone_tag = 7", &[], &["agent.toml:2", "redundancy_zone_tag"]);
        let long = format!("[autopilot.policy]\nspread = [\"{}\"]", "x".repeat(17_000));
        check_error(&long, &[], &["Policy has 17", "the limit is 16384"]);
    }

    #[test]
    fn durations_require_a_lowercase_unit() {
        let interval = "autopilot-update-interval";
        check_error("", &[&format!("--{interval}"), "30"], &[interval, "write 30s"]);
        check_error("", &[&format!("--{interval}=5M")], &[interval, "write 5m"]);
        for (group, key) in [("raft", "election_timeout"), ("autopilot", "update_interval")] {
            check_error(&format!("[{group}]\n{key} = 30"), &[], &["agent.toml:2", key, "write \"30s\""]);
            check_error(&format!("[{group}]\n{key} = \"30\""), &[], &["agent.toml:2", key, "write 30s"]);
            check_error(&format!("[{group}]\n{key} = \"5M\""), &[], &["agent.toml:2", key, "write 5m"]);
        }
        // One duration of each group.
        for (group, key) in [("health", "suspension"), ("removal", "voter_after"), ("changes", "window")] {
            check_error(&format!("[autopilot.{group}]\n{key} = 30"), &[], &[key, "write \"30s\""]);
            check_error(&format!("[autopilot.{group}]\n{key} = \"30\""), &[], &[key, "write 30s"]);
            check_error(&format!("[autopilot.{group}]\n{key} = \"5M\""), &[], &[key, "write 5m"]);
        }
    }

    #[test]
    fn explicit_address_overrides_bind() {
        let config = load("bind = \"10.1.1.1\"", &["--raft-addr", "10.2.2.2:9"]).expect("valid");
        assert_eq!(config.gossip_addr, "10.1.1.1:8301".parse().expect("address"));
        assert_eq!(config.http_addr, "10.1.1.1:8500".parse().expect("address"));
        assert_eq!(config.raft_addr, "10.2.2.2:9".parse().expect("address"));
        let config = load("raft_addr = \"10.2.2.2:9\"", &["--bind", "10.1.1.1"]).expect("valid");
        assert_eq!(config.raft_addr.to_string(), "10.2.2.2:9", "the explicit address in the file wins");
        assert_eq!(config.http_addr.to_string(), "10.1.1.1:8500");
    }

    fn check_error(file: &str, flags: &[&str], expected: &[&str]) {
        let error = load(file, flags).expect_err("an invalid configuration");
        for part in expected {
            assert!(error.contains(part), "{error:?} does not contain {part:?}");
        }
    }

    #[test]
    fn errors_name_file_line_and_key() {
        check_error("node_name = \"a\"\nnode_nam = \"b\"", &[], &["agent.toml:2", "node_nam"]);
        check_error(
            "[autopilot]\nlast_contact_threshold = \"10 parsecs\"",
            &[],
            &["agent.toml:2", "last_contact_threshold", "10 parsecs", "200ms"],
        );
        check_error("bootstrap_expect = \"three\"", &[], &["agent.toml:1", "bootstrap_expect"]);
        check_error("raft_addr = \"8300\"", &[], &["raft_addr"]);
        check_error("promoter = \"bold\"", &[], &["promoter", "bold"]);
        check_error("zone = ", &[], &["agent.toml:1"]);
        check_error("", &["--raft-election-timeout", "soon"], &["raft-election-timeout", "soon"]);
    }

    #[test]
    fn out_of_bounds_values_are_rejected_with_advice() {
        check_error("bind = \"0.0.0.0\"", &[], &["raft_addr", "advertise"]);
        check_error("join = [\"no!body\"]", &[], &["join", "no!body", "HOST:PORT"]);
        check_error("node_name = \"two words\"", &[], &["node_name"]);
        check_error("bootstrap_expect = 1000", &[], &["bootstrap_expect", "99"]);
        check_error("read_replica = true\nbootstrap_expect = 1", &[], &["read_replica"]);
        check_error("[raft]\nheartbeat_interval = \"1s\"", &[], &["raft", "election_timeout"]);
        check_error("[raft]\nelection_timeout = \"6s\"", &[], &["raft.election_timeout", "at most 5s"]);
        check_error("raft_addr = \"127.0.0.1:8500\"", &[], &["http_addr"]);
        check_error("[raft]\ntls_cert = \"c.pem\"\ntls_ca = \"ca.pem\"", &[], &["raft.tls_key", "tls_ca"]);
        check_error("", &["--raft-tls-name", "raft.example"], &["raft.tls_cert"]);
        check_error("[raft]\ntls_ids = true", &[], &["raft.tls_cert"]);
        let files = ["--raft-tls-cert", "c", "--raft-tls-key", "k", "--raft-tls-ca", "a"];
        check_error("[raft]\ntls_name = \"no name\"", &files, &["raft.tls_name", "no name"]);
        let long = format!("[meta]\nkey = \"{}\"", "x".repeat(300));
        check_error(&long, &[], &["meta", "256"]);
    }

    #[test]
    fn mixing_loopback_and_routable_ports_is_rejected() {
        let routable = ["--raft-addr", "10.0.0.1:8300", "--gossip-addr", "10.0.0.1:8301"];
        check_error("", &routable, &["http_addr: 127.0.0.1:8500", "raft_addr 10.0.0.1:8300", "bind"]);
        let all_interfaces = "raft_addr = \"0.0.0.0:8300\"\ngossip_addr = \"0.0.0.0:8301\"";
        check_error(all_interfaces, &["--advertise", "10.0.0.1"], &["http_addr", "bind"]);
        check_error("gossip_addr = \"10.0.0.1:8301\"", &[], &["raft_addr: 127.0.0.1:8300"]);
        check_error("join = [\"10.0.0.2:8301\"]", &[], &["gossip_addr", "10.0.0.2:8301", "bind"]);
        load("bind = \"10.0.0.1\"\njoin = [\"10.0.0.2:8301\"]", &[]).expect("all ports are routable");
        load("http_addr = \"10.0.0.1:8500\"", &[]).expect("only HTTP is routable, for remote clients");
    }

    #[test]
    fn addresses_are_parsed_leniently() {
        let bind_flags = ["--bind", "10.0.0.1"];
        let expected = ["10.0.0.2:8301", "10.0.0.3:8301"];
        for list in ["10.0.0.2,10.0.0.3", "10.0.0.2:8301 10.0.0.3:8301", "http://10.0.0.2:8301, 10.0.0.3\r"] {
            assert_eq!(load("", &[&bind_flags[..], &["--join", list]].concat()).expect(list).join, expected);
            let file = format!("join = {}", serde_json::Value::from(list));
            assert_eq!(load(&file, &bind_flags).expect(list).join, expected, "{file}");
        }
        let flags =
            ["--raft-addr", "localhost", "--http-addr", "http://127.0.0.1", "--gossip-addr=127.0.0.1:9\r"];
        let config = load("", &flags).expect("valid");
        assert_eq!(config.raft_addr.to_string(), "127.0.0.1:8300");
        assert_eq!(config.http_addr.to_string(), "127.0.0.1:8500");
        assert_eq!(config.gossip_addr.to_string(), "127.0.0.1:9");
        let config = load("bind = \"localhost\"\nhttp_addr = \"127.0.0.2\"", &[]).expect("valid");
        assert_eq!(
            (config.raft_addr.port(), config.http_addr.to_string().as_str()),
            (8300, "127.0.0.2:8500")
        );
    }

    #[test]
    fn invalid_addresses_are_rejected_at_startup() {
        check_error("", &["--join", "exec= "], &["join", "command"]);
        check_error("", &["--join", ""], &["join", "empty", "10.0.0.1:8301"]);
        check_error("", &["--join", "a:1,10.0.0.256"], &["join: \"10.0.0.256\"", "10.0.0.1:8301"]);
        check_error("", &["--join", "http://10.0.0.2:8500"], &["join", "8301"]);
        check_error("", &["--raft-addr", "server-1:8300"], &["raft-addr", "IP address", "127.0.0.1:8300"]);
        check_error("", &["--bind", "10.0.0.1:8300"], &["bind", "port"]);
        check_error("gossip_addr = \"8301\"", &[], &["agent.toml:1", "gossip_addr", "127.0.0.1:8301"]);
        check_error("advertise = \"server-1\"", &[], &["agent.toml:1", "advertise", "IP address"]);
    }

    #[test]
    fn unexpanded_data_dir_is_rejected_unless_it_exists() {
        for path in ["~/data", "/var/lib/data\r", "\"/var/lib/data\""] {
            check_error("", &["--data-dir", path], &["data_dir", &format!("{path:?}")]);
        }
        let existing = tempfile::Builder::new().suffix(" ").tempdir().expect("a temporary directory");
        load("", &["--data-dir", existing.path().to_str().expect("text")])
            .expect("an existing directory is accepted");
    }

    #[test]
    fn missing_file_error_names_the_path() {
        let args = AgentArgs { config: Some("/nowhere/agent.toml".into()), settings: Settings::default() };
        let error = AgentConfig::load(&args).expect_err("the file is missing").to_string();
        assert!(error.contains("/nowhere/agent.toml"), "{error}");
    }
}
