//! Unvalidated settings from the configuration file and the command line.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use autopilot::config::{ChangePolicy, HealthPolicy, RemovalPolicy};
use autopilot_operator::duration::Span;
use autopilot_operator::settings::{AutopilotSettings, PromoterKind};
use raft_files::Kind;
use raft_files::redact;
use serde::de::IntoDeserializer;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::ConfigError;
use super::extra::ExtraFile;
use crate::network::address::{self, GOSSIP_PORT, HTTP_PORT, RAFT_PORT};
use crate::network::security::certificates::reject_world_accessible;

/// The log verbosity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Errors that need operator action.
    Error,
    /// Also warnings.
    Warn,
    /// Also state changes.
    #[default]
    Info,
    /// Also diagnostic details.
    Debug,
    /// Everything.
    Trace,
}

/// The arguments of `autopilot agent`.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub struct AgentArgs {
    /// Read settings from this TOML file; flags override it
    #[cfg_attr(feature = "cli", arg(long, value_name = "FILE"))]
    pub config: Option<PathBuf>,
    /// The settings that the file can also contain.
    #[cfg_attr(feature = "cli", command(flatten))]
    pub settings: Settings,
}

/// Settings from the file or the command line. An unset field falls back to the other source, then the default.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    /// Display name of this server [default: the host name]
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME"))]
    pub node_name: Option<String>,
    /// Permanent server id [default: generated once and stored in the data directory]
    #[cfg_attr(feature = "cli", arg(long, value_name = "ID"))]
    pub node_id: Option<String>,
    /// Directory for the log, snapshots and server id [default: autopilot-data]
    #[cfg_attr(feature = "cli", arg(long, value_name = "DIR"))]
    pub data_dir: Option<PathBuf>,
    /// Default IP address for the Raft, HTTP and gossip listeners [default: 127.0.0.1]
    #[cfg_attr(feature = "cli", arg(long, value_name = "IP", value_parser = ip))]
    #[serde(deserialize_with = "ip_text")]
    pub bind: Option<IpAddr>,
    /// IP address advertised to other servers; required when binding to all interfaces
    #[cfg_attr(feature = "cli", arg(long, value_name = "IP", value_parser = ip))]
    #[serde(deserialize_with = "ip_text")]
    pub advertise: Option<IpAddr>,
    /// Raft listen address (TCP); port 0 picks a free port [default: BIND:8300]
    #[cfg_attr(feature = "cli", arg(long, value_name = "IP:PORT", value_parser = raft_addr))]
    #[serde(deserialize_with = "raft_addr_text")]
    pub raft_addr: Option<SocketAddr>,
    /// HTTP listen address [default: BIND:8500]
    #[cfg_attr(feature = "cli", arg(long, value_name = "IP:PORT", value_parser = http_addr))]
    #[serde(deserialize_with = "http_addr_text")]
    pub http_addr: Option<SocketAddr>,
    /// Gossip listen address (UDP) [default: BIND:8301]
    #[cfg_attr(feature = "cli", arg(long, value_name = "IP:PORT", value_parser = gossip_addr))]
    #[serde(deserialize_with = "gossip_addr_text")]
    pub gossip_addr: Option<SocketAddr>,
    /// Bootstrap a cluster once this many servers with the same value see each other [default: 0, join only]
    #[cfg_attr(feature = "cli", arg(long, value_name = "N"))]
    pub bootstrap_expect: Option<u32>,
    /// Comma-separated gossip addresses of servers to join, or exec=COMMAND to print them; may be repeated
    #[cfg_attr(feature = "cli", arg(long, value_name = "HOST:PORT"))]
    #[serde(deserialize_with = "one_or_many")]
    pub join: Option<Vec<String>>,
    /// Failure domain of this server
    #[cfg_attr(feature = "cli", arg(long, value_name = "ZONE"))]
    pub zone: Option<String>,
    /// Stay a non-voter; requires ReadReplicas in the cluster's policy, or the read-replicas promoter
    #[cfg_attr(feature = "cli", arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL"))]
    pub read_replica: Option<bool>,
    /// Metadata of this server; may be repeated
    #[cfg_attr(feature = "cli", arg(long, value_name = "KEY=VALUE", value_parser = parse_pair))]
    #[serde(deserialize_with = "pairs_of_table")]
    pub meta: Option<Vec<(String, String)>>,
    /// Datacenter name; must be the same on all servers of a cluster [default: dc1]
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME"))]
    pub datacenter: Option<String>,
    /// Policy that proposes promotions [default: stable]
    #[cfg_attr(feature = "cli", arg(long, value_enum))]
    pub promoter: Option<PromoterKind>,
    /// Log level [default: info]
    #[cfg_attr(feature = "cli", arg(long, value_enum, ignore_case = true))]
    #[serde(deserialize_with = "log_level_text")]
    pub log_level: Option<LogLevel>,
    /// `[autopilot]`
    #[cfg_attr(feature = "cli", command(flatten))]
    pub autopilot: AutopilotSection,
    /// `[raft]`
    #[cfg_attr(feature = "cli", command(flatten))]
    pub raft: RaftSection,
}

/// `[autopilot]`: seeds the replicated configuration at bootstrap; later changes go through the API.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields, default)]
pub struct AutopilotSection {
    /// Remove failed servers automatically [default: true]
    #[cfg_attr(
        feature = "cli",
        arg(
            long = "autopilot-cleanup-dead-servers",
            value_name = "BOOL",
            id = "autopilot_cleanup_dead_servers"
        )
    )]
    pub cleanup_dead_servers: Option<bool>,
    /// Time without leader contact after which a server is unhealthy [default: 200ms]
    #[cfg_attr(
        feature = "cli",
        arg(
            long = "autopilot-last-contact-threshold",
            value_name = "DURATION",
            id = "autopilot_last_contact_threshold"
        )
    )]
    pub last_contact_threshold: Option<Span>,
    /// Maximum number of log entries by which a healthy server may trail the leader [default: 250]
    #[cfg_attr(
        feature = "cli",
        arg(long = "autopilot-max-trailing-logs", value_name = "N", id = "autopilot_max_trailing_logs")
    )]
    pub max_trailing_logs: Option<u64>,
    /// Minimum number of voters that autopilot keeps; non-voters do not count [default: 0]
    #[cfg_attr(
        feature = "cli",
        arg(long = "autopilot-min-quorum", value_name = "N", id = "autopilot_min_quorum")
    )]
    pub min_quorum: Option<u64>,
    /// Time a server must stay healthy before it is promoted to voter [default: 10s]
    #[cfg_attr(
        feature = "cli",
        arg(
            long = "autopilot-server-stabilization-time",
            value_name = "DURATION",
            id = "autopilot_server_stabilization_time"
        )
    )]
    pub server_stabilization_time: Option<Span>,
    /// Flap damping for health checks, as a table; omitted keys take their defaults
    #[cfg_attr(feature = "cli", arg(skip))]
    #[serde(deserialize_with = "health_table")]
    pub health: Option<HealthPolicy>,
    /// Safeguards for server removal, as a table; omitted keys take their defaults
    #[cfg_attr(feature = "cli", arg(skip))]
    #[serde(deserialize_with = "removal_table")]
    pub removal: Option<RemovalPolicy>,
    /// Rate limits for membership changes, as a table; omitted keys take their defaults
    #[cfg_attr(feature = "cli", arg(skip))]
    #[serde(deserialize_with = "changes_table")]
    pub changes: Option<ChangePolicy>,
    /// Interval between health checks [default: 2s]
    #[cfg_attr(
        feature = "cli",
        arg(long = "autopilot-update-interval", value_name = "DURATION", id = "autopilot_update_interval")
    )]
    pub update_interval: Option<Span>,
    /// Interval between membership reconciliations [default: 10s]
    #[cfg_attr(
        feature = "cli",
        arg(
            long = "autopilot-reconcile-interval",
            value_name = "DURATION",
            id = "autopilot_reconcile_interval"
        )
    )]
    pub reconcile_interval: Option<Span>,
}

/// `[raft]`: consensus tunables; the same on every server.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields, default)]
pub struct RaftSection {
    /// Interval between leader heartbeats [default: 50ms]
    #[cfg_attr(
        feature = "cli",
        arg(long = "raft-heartbeat-interval", value_name = "DURATION", id = "raft_heartbeat_interval")
    )]
    pub heartbeat_interval: Option<Span>,
    /// Time without leader contact after which a follower starts an election; at most 5s [default: 400ms]
    #[cfg_attr(
        feature = "cli",
        arg(long = "raft-election-timeout", value_name = "DURATION", id = "raft_election_timeout")
    )]
    pub election_timeout: Option<Span>,
    /// Serve default reads from the leader lease; they can be stale if a machine is paused [default: false]
    #[cfg_attr(
        feature = "cli",
        arg(long = "raft-lease-reads", value_name = "BOOL", id = "raft_lease_reads")
    )]
    pub lease_reads: Option<bool>,
    /// Log entries between snapshots [default: 16384, or more with many keys]
    #[cfg_attr(
        feature = "cli",
        arg(long = "raft-snapshot-threshold", value_name = "N", id = "raft_snapshot_threshold")
    )]
    pub snapshot_threshold: Option<u64>,
    /// Log entries kept after a snapshot [default: 10240]
    #[cfg_attr(
        feature = "cli",
        arg(long = "raft-trailing-logs", value_name = "N", id = "raft_trailing_logs")
    )]
    pub trailing_logs: Option<u64>,
    /// Server certificate (PEM) for Raft over TLS; requires --raft-tls-key and --raft-tls-ca [default: plain TCP]
    #[cfg_attr(feature = "cli", arg(long = "raft-tls-cert", value_name = "FILE", id = "raft_tls_cert"))]
    pub tls_cert: Option<PathBuf>,
    /// Private key (PEM) of the Raft certificate
    #[cfg_attr(feature = "cli", arg(long = "raft-tls-key", value_name = "FILE", id = "raft_tls_key"))]
    pub tls_key: Option<PathBuf>,
    /// CA certificate (PEM); the CA must sign only the servers' certificates
    #[cfg_attr(feature = "cli", arg(long = "raft-tls-ca", value_name = "FILE", id = "raft_tls_ca"))]
    pub tls_ca: Option<PathBuf>,
    /// Name required in every server's certificate [default: the IP address of the server]
    #[cfg_attr(feature = "cli", arg(long = "raft-tls-name", value_name = "NAME", id = "raft_tls_name"))]
    pub tls_name: Option<String>,
    /// Require the node id in each server's certificate, as a DNS name or the URI raft:ID [default: false]
    #[cfg_attr(feature = "cli", arg(long = "raft-tls-ids", value_name = "BOOL", id = "raft_tls_ids"))]
    pub tls_ids: Option<bool>,
}

pub(super) fn read_file(path: &Path) -> Result<(Settings, ExtraFile), ConfigError> {
    let text = raft_files::read_text(path, Kind::Settings).map_err(|cause| match cause.kind() {
        ErrorKind::FileTooLarge => ConfigError::TooLarge { path: path.to_owned() },
        _ => ConfigError::Unreadable { path: redact::file(path, "file"), cause },
    })?;
    let (settings, extra) = parse_file(path, &text)?;
    if extra.gossip.has_inline_keys() {
        reject_world_accessible("gossip.keys", path)?;
    }
    Ok((settings, extra))
}

/// Parses settings from a value by serializing it to TOML first.
pub(super) fn read_value(settings: &impl Serialize) -> Result<(Settings, ExtraFile), ConfigError> {
    let invalid = |message| ConfigError::Value { key: "settings", message };
    let text = toml::to_string(settings).map_err(|error| invalid(error.to_string()))?;
    parse_file(Path::new(""), &text).map_err(|error| match error {
        ConfigError::File { message, .. } => invalid(message),
        error => error,
    })
}

/// Parses the file, condensing a parser error into one line with the file, line number and key.
fn parse_file(path: &Path, text: &str) -> Result<(Settings, ExtraFile), ConfigError> {
    let file = DeTable::parse(text);
    let below_meta = file.as_ref().map(settings_below_meta).unwrap_or_default();
    let read = file.and_then(parse_table);
    let read =
        read.map(|(settings, extra)| (settings, ExtraFile { below_meta: below_meta.clone(), ..extra }));
    read.map_err(|error| {
        let start = error.span().map_or(0, |span| span.start).min(text.len());
        let line = text[..start].matches('\n').count();
        let key = text.lines().nth(line).and_then(|l| l.split_once('=')).map(|(key, _)| key.trim());
        // A line of base64 can contain `=` too; never print it as a key.
        let key = key.filter(|key| key.chars().all(|c| c.is_ascii_lowercase() || "_-.".contains(c)));
        let mut message = error.message().replace('\n', " ");
        ExtraFile::complete_expected_keys(&mut message);
        let message = match key {
            Some(key) if below_meta.iter().any(|misplaced| misplaced == key) => {
                format!("{key}: {message}; if it is meant as a setting, move it from [meta] to the top of the file")
            }
            Some(key) if !message.contains(key) => format!("{key}: {message}"),
            _ => message,
        };
        ConfigError::File { path: path.to_owned(), line: line + 1, message: redact::text(&message) }
    })
}

fn parse_table(mut file: Spanned<DeTable<'_>>) -> Result<(Settings, ExtraFile), toml::de::Error> {
    let extra = ExtraFile::extract_from(&mut file)?;
    Ok((Settings::deserialize(toml::Deserializer::from(file))?, extra))
}

/// Returns the keys of `[meta]` that would be valid settings. A line that is appended to a file joins its last table, and
/// this is the only one that takes any key.
fn settings_below_meta(file: &Spanned<DeTable<'_>>) -> Vec<String> {
    let Some(DeValue::Table(meta)) = file.get_ref().get("meta").map(Spanned::get_ref) else {
        return Vec::new();
    };
    let mut keys = Vec::new();
    for (key, value) in meta {
        let alone = [(key.clone(), value.clone())].into_iter().collect();
        if parse_table(Spanned::new(file.span(), alone)).is_ok() {
            keys.push(key.get_ref().to_string());
        }
    }
    keys
}

fn log_level_text<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Option<LogLevel>, D::Error> {
    let text = Option::<String>::deserialize(text)?;
    text.map(|text| LogLevel::deserialize(text.to_ascii_lowercase().into_deserializer())).transpose()
}

fn ip(text: &str) -> Result<IpAddr, String> {
    address::ip(text).map_err(|error| format!("{error}; write an IP address, such as 10.0.0.1"))
}

fn listen(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    let invalid = |error| format!("{error}; write IP:PORT, such as 127.0.0.1:{default_port}");
    address::listen(text, default_port).map_err(invalid)
}

fn raft_addr(text: &str) -> Result<SocketAddr, String> {
    listen(text, RAFT_PORT)
}

fn http_addr(text: &str) -> Result<SocketAddr, String> {
    listen(text, HTTP_PORT)
}

fn gossip_addr(text: &str) -> Result<SocketAddr, String> {
    listen(text, GOSSIP_PORT)
}

/// Parses a string from the file with the parser of the matching flag.
fn as_flag<'de, T, D>(text: D, read: fn(&str) -> Result<T, String>) -> Result<Option<T>, D::Error>
where
    D: serde::Deserializer<'de>,
{
    let text = String::deserialize(text)?;
    let invalid = |error| serde::de::Error::custom(format_args!("{text:?}: {error}"));
    read(&text).map(Some).map_err(invalid)
}

fn ip_text<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Option<IpAddr>, D::Error> {
    as_flag(text, ip)
}

fn raft_addr_text<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Option<SocketAddr>, D::Error> {
    as_flag(text, raft_addr)
}

fn http_addr_text<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Option<SocketAddr>, D::Error> {
    as_flag(text, http_addr)
}

fn gossip_addr_text<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Option<SocketAddr>, D::Error> {
    as_flag(text, gossip_addr)
}

/// Parses a string or a list of strings.
fn one_or_many<'de, D: serde::Deserializer<'de>>(texts: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of addresses such as [\"10.0.0.1:8301\"]")]
    enum Texts {
        One(String),
        Many(Vec<String>),
    }
    Ok(Some(match Texts::deserialize(texts)? {
        Texts::One(text) => vec![text],
        Texts::Many(texts) => texts,
    }))
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("{text:?} is not KEY=VALUE"))
}

fn pairs_of_table<'de, D>(deserializer: D) -> Result<Option<Vec<(String, String)>>, D::Error>
where
    D: serde::Deserializer<'de>,
{
    let table = BTreeMap::<String, String>::deserialize(deserializer)?;
    Ok(Some(table.into_iter().collect()))
}

fn health_table<'de, D: serde::Deserializer<'de>>(table: D) -> Result<Option<HealthPolicy>, D::Error> {
    overlay_table(AutopilotSettings::default().health, table).map(Some)
}

fn removal_table<'de, D: serde::Deserializer<'de>>(table: D) -> Result<Option<RemovalPolicy>, D::Error> {
    overlay_table(AutopilotSettings::default().removal, table).map(Some)
}

fn changes_table<'de, D: serde::Deserializer<'de>>(table: D) -> Result<Option<ChangePolicy>, D::Error> {
    overlay_table(AutopilotSettings::default().changes, table).map(Some)
}

/// Overrides the fields of `base` with the keys of a table.
fn overlay_table<'de, T, D>(base: T, table: D) -> Result<T, D::Error>
where
    T: Serialize + serde::de::DeserializeOwned,
    D: serde::Deserializer<'de>,
{
    use serde::de::Error;
    let Ok(Value::Object(mut keys)) = serde_json::to_value(base) else {
        unreachable!("a group of settings is an object in JSON")
    };
    for (key, value) in serde_json::Map::deserialize(table)? {
        // In these groups, every string or optional field is a duration.
        let value = match keys.get(&key) {
            Some(Value::String(_) | Value::Null) => {
                let Span(duration) =
                    Span::deserialize(value).map_err(|error| D::Error::custom(format!("{key}: {error}")))?;
                Value::String(format!("{}ns", duration.as_nanos()))
            }
            _ => value,
        };
        keys.insert(key, value);
    }
    serde_json::from_value(Value::Object(keys)).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_key_error_lists_all_keys_of_its_table() {
        for (text, key) in
            [("fast-repair = true", "`fast_repair`"), ("[tsl]", "`tls`"), ("[autopilot.polcy]", "`policy`")]
        {
            let error = parse_file(Path::new("agent.toml"), text).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
    }
}
