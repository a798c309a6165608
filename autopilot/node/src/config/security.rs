//! The cluster key, `[tls]`, `[[token]]` and `[limits]`: authentication, authorization and rate limits.

use std::path::{Path, PathBuf};

use raft::transport::tls::ClusterKey;
use raft::transport::tls::rustls::pki_types::ServerName;
use raft_files::Kind;
use raft_files::redact;
use serde::Deserialize;
use toml::Spanned;
use toml::de::DeTable;

use super::error::ConfigError;
use crate::network::gossip::PlaintextMode;
use crate::network::security::Security;
use crate::network::security::certificates::{
    SERVER_NAME, Section, SettingError, TlsConfig, reject_world_accessible,
};
use crate::network::security::cluster_key::KeyConfig;
use crate::network::security::limits::LimitsConfig;
use crate::network::security::tokens::{ANONYMOUS, Hash, Permissions, Secret, Token, Tokens};

/// Maximum bytes in a token name, which is recorded as the author of every change.
const NAME_BYTES_MAX: usize = 64;

/// The validated security settings. The default allows all access.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecurityConfig {
    pub(crate) cluster_key: Option<KeyConfig>,
    pub(crate) tls: Option<TlsConfig>,
    /// Lifts the refusals of an open server.
    pub(crate) insecure: bool,
    /// Further names by which clients reach this server.
    pub(crate) http_names: Vec<String>,
    pub(crate) tokens: Tokens,
    pub(crate) limits: LimitsConfig,
}

impl SecurityConfig {
    /// Checks that a server that requires tokens can authenticate itself to its peers.
    pub(crate) fn check_server_identity(&self, has_peers: bool) -> Result<(), ConfigError> {
        let dials_with_key = self.cluster_key.as_ref().is_some_and(|key| key.plain != PlaintextMode::Send);
        let has_identity = dials_with_key || self.tls.is_some() || self.tokens.server_token.is_some();
        if has_peers && self.tokens.is_enabled() && !has_identity {
            let message = match self.cluster_key {
                Some(_) => {
                    "servers with tokens must authenticate each other, which they do not while cluster_key_plain is \"send\"; add the tokens in a later step"
                }
                None => {
                    "servers with tokens must authenticate each other, or they cannot bootstrap or leave; configure cluster_key_file or [tls], or add a server token with: autopilot token new servers --servers"
                }
            };
            return invalid("token", message.to_owned());
        }
        Ok(())
    }

    /// Returns the active settings, without a cluster key or certificates yet.
    pub(crate) fn without_tls(&self) -> Security {
        let mut security = Security::new(self.tokens.clone(), self.limits);
        security.hosts = (!self.insecure).then(|| self.http_names.clone());
        security
    }
}

/// The keys and flags that say who may reach a port without TLS or a token.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct ExposureArgs {
    /// Listen beyond loopback without TLS and tokens, which gives full access to every process that reaches the ports
    /// [default: false]
    #[cfg_attr(
        feature = "cli",
        arg(
            long,
            num_args = 0..=1,
            default_missing_value = "true",
            value_name = "BOOL",
            value_parser = clap::builder::BoolishValueParser::new(),
            hide_possible_values = true
        )
    )]
    pub(super) insecure: Option<bool>,
    /// Comma-separated DNS names or addresses by which clients reach this server, such as a load balancer's
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME", value_delimiter = ','))]
    pub(super) http_names: Option<Vec<String>>,
}

/// The flags for the cluster key. They name a file, because any local user can read a command line.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct KeyArgs {
    /// File with the key that all servers share, from "autopilot key new"; enables TLS and gossip encryption
    #[cfg_attr(feature = "cli", arg(long, value_name = "FILE"))]
    cluster_key_file: Option<PathBuf>,
    /// How a server with a cluster key treats plaintext. Change only while securing a running cluster [default: refuse]
    #[cfg_attr(feature = "cli", arg(long, value_enum))]
    cluster_key_plain: Option<PlaintextMode>,
}

/// The flags for `[tls]`. Tokens have no flags, which any local user could read.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct TlsArgs {
    /// Server certificate (PEM), as from "autopilot tls init"; enables TLS [default: plain TCP]
    #[cfg_attr(feature = "cli", arg(long, value_name = "FILE"))]
    tls_cert: Option<PathBuf>,
    /// Private key (PEM) of the server certificate
    #[cfg_attr(feature = "cli", arg(long, value_name = "FILE"))]
    tls_key: Option<PathBuf>,
    /// CA certificate (PEM) that signed all server certificates
    #[cfg_attr(feature = "cli", arg(long, value_name = "FILE"))]
    tls_ca: Option<PathBuf>,
    /// Name that all server certificates, and no others, contain [default: autopilot.internal]
    #[cfg_attr(feature = "cli", arg(long, value_name = "NAME"))]
    tls_name: Option<String>,
    /// Also accept plaintext connections, and fall back to plaintext for peers without TLS. Use only while migrating a
    /// cluster to TLS [default: false]
    #[cfg_attr(feature = "cli", arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL"))]
    tls_optional: Option<bool>,
    /// Require client certificates (mTLS) [default: false]
    #[cfg_attr(feature = "cli", arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL"))]
    tls_verify_clients: Option<bool>,
}

/// The sections as written in the file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SecuritySections {
    pub(super) cluster_key_file: Option<PathBuf>,
    cluster_key_plain: Option<PlaintextMode>,
    pub(super) insecure: Option<bool>,
    #[serde(deserialize_with = "names")]
    http_names: Option<Vec<String>>,
    tls: TlsSection,
    token: Vec<TokenEntry>,
    limits: LimitsSection,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct TlsSection {
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    ca: Option<PathBuf>,
    name: Option<String>,
    optional: Option<bool>,
    verify_clients: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct TokenEntry {
    name: String,
    hash: Option<String>,
    /// The token that `hash` replaces. Both are valid during a rotation.
    previous_hash: Option<String>,
    /// The file that holds the secret itself. Only the token with which servers authenticate each other has one.
    file: Option<PathBuf>,
    /// The key prefixes that the token may read.
    read: Vec<String>,
    /// The key prefixes that the token may write.
    write: Vec<String>,
    /// Whether the token may perform operator actions, such as membership changes.
    operate: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct LimitsSection {
    requests_per_second: Option<u32>,
    connections: Option<u32>,
}

impl From<SettingError> for ConfigError {
    fn from(SettingError { key, message }: SettingError) -> Self {
        Self::Value { key, message }
    }
}

fn invalid<T>(key: &'static str, message: String) -> Result<T, ConfigError> {
    Err(ConfigError::Value { key, message })
}

impl SecuritySections {
    pub(super) const KEYS: [&str; 7] =
        ["cluster_key_file", "cluster_key_plain", "insecure", "http_names", "tls", "token", "limits"];

    /// Removes and parses these sections from a file.
    pub(super) fn extract_from(file: &mut Spanned<DeTable<'_>>) -> Result<Self, toml::de::Error> {
        let extracted: DeTable<'_> =
            Self::KEYS.iter().filter_map(|key| file.get_mut().remove_entry(*key)).collect();
        Self::deserialize(toml::Deserializer::from(Spanned::new(file.span(), extracted)))
    }

    /// Applies settings from a source of higher priority over these. Its tokens replace those with the same name, and
    /// the others are added.
    pub(super) fn overridden_by(mut self, higher: Self) -> Self {
        self.token.retain(|token| higher.token.iter().all(|other| other.name != token.name));
        self.token.extend(higher.token);
        let (lower, tls) = (self.tls, higher.tls);
        let tls = TlsSection {
            cert: tls.cert.or(lower.cert),
            key: tls.key.or(lower.key),
            ca: tls.ca.or(lower.ca),
            name: tls.name.or(lower.name),
            optional: tls.optional.or(lower.optional),
            verify_clients: tls.verify_clients.or(lower.verify_clients),
        };
        let limits = LimitsSection {
            requests_per_second: higher.limits.requests_per_second.or(self.limits.requests_per_second),
            connections: higher.limits.connections.or(self.limits.connections),
        };
        Self {
            cluster_key_file: higher.cluster_key_file.or(self.cluster_key_file),
            cluster_key_plain: higher.cluster_key_plain.or(self.cluster_key_plain),
            insecure: higher.insecure.or(self.insecure),
            http_names: higher.http_names.or(self.http_names),
            tls,
            token: self.token,
            limits,
        }
    }

    pub(super) fn validate(self) -> Result<SecurityConfig, ConfigError> {
        let default = LimitsConfig::default();
        let limits = LimitsConfig {
            requests_per_second: self.limits.requests_per_second.unwrap_or(default.requests_per_second),
            connections: self.limits.connections.unwrap_or(default.connections),
        };
        let http_names = self.http_names.unwrap_or_default();
        let http_names: Vec<String> =
            http_names.iter().map(|name| name.trim().to_ascii_lowercase()).collect();
        if let Some(name) = http_names.iter().find(|name| ServerName::try_from(name.as_str()).is_err()) {
            let message =
                format!("{name:?} is neither a DNS name nor an IP address; write it without scheme and port");
            return Err(ConfigError::quoting("http_names", &message));
        }
        Ok(SecurityConfig {
            cluster_key: cluster_key(self.cluster_key_file, self.cluster_key_plain)?,
            tls: self.tls.validate()?,
            insecure: self.insecure.unwrap_or(false),
            http_names,
            tokens: tokens(self.token)?,
            limits,
        })
    }

    pub(super) fn from_flags(key: KeyArgs, exposure: ExposureArgs, tls: TlsArgs) -> Self {
        let KeyArgs { cluster_key_file, cluster_key_plain } = key;
        let ExposureArgs { insecure, http_names } = exposure;
        let tls = TlsSection {
            cert: tls.tls_cert,
            key: tls.tls_key,
            ca: tls.tls_ca,
            name: tls.tls_name,
            optional: tls.tls_optional,
            verify_clients: tls.tls_verify_clients,
        };
        Self { cluster_key_file, cluster_key_plain, insecure, http_names, tls, ..Self::default() }
    }
}

/// Parses a list of names, or a string with commas between them.
fn names<'de, D: serde::Deserializer<'de>>(texts: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of names such as [\"autopilot.example.com\"]")]
    enum Texts {
        One(String),
        Many(Vec<String>),
    }
    Ok(Some(match Texts::deserialize(texts)? {
        Texts::One(text) => text.split(',').map(str::to_owned).collect(),
        Texts::Many(texts) => texts,
    }))
}

fn cluster_key(
    file: Option<PathBuf>,
    plain: Option<PlaintextMode>,
) -> Result<Option<KeyConfig>, ConfigError> {
    match (file.map(ClusterKey::read_all), plain) {
        (None, None) => Ok(None),
        (None, Some(_)) => invalid("cluster_key_plain", "requires cluster_key_file".to_owned()),
        (Some(Ok(keys)), plain) => Ok(Some(KeyConfig { keys, plain: plain.unwrap_or_default() })),
        (Some(Err(error)), _) => invalid("cluster_key_file", error.to_string()),
    }
}

impl TlsSection {
    fn validate(self) -> Result<Option<TlsConfig>, ConfigError> {
        let Self { cert, key, ca, name, optional, verify_clients } = self;
        let (cert, key, ca) = match (cert, key, ca) {
            (Some(cert), Some(key), Some(ca)) => (cert, key, ca),
            (None, None, None) if name.is_none() && optional.is_none() && verify_clients.is_none() => {
                return Ok(None);
            }
            (cert, key, _) => {
                let missing = match (cert, key) {
                    (None, _) => "tls.cert",
                    (_, None) => "tls.key",
                    _ => "tls.ca",
                };
                let message = "is missing; TLS needs cert, key and ca on every server; \
                               create them with: autopilot tls init";
                return invalid(missing, message.to_owned());
            }
        };
        let name = name.unwrap_or_else(|| SERVER_NAME.to_owned());
        let Ok(name) = ServerName::try_from(name.clone()) else {
            let message = format!("{name:?} is neither a DNS name nor an IP address");
            return Err(ConfigError::quoting("tls.name", &message));
        };
        let (optional, verify_clients) = (optional.unwrap_or(false), verify_clients.unwrap_or(false));
        if optional && verify_clients {
            return invalid(
                "tls.verify_clients",
                "conflicts with tls.optional, which admits clients without TLS; set only one of them"
                    .to_owned(),
            );
        }
        Ok(Some(TlsConfig { section: Section::Tls, cert, key, ca, name, optional, verify_clients }))
    }
}

fn tokens(entries: Vec<TokenEntry>) -> Result<Tokens, ConfigError> {
    let mut tokens = Tokens::default();
    for entry in entries {
        let TokenEntry { name, hash, previous_hash, file, read, write, operate } = entry;
        let permissions = Permissions { read, write, operate, server: file.is_some() };
        // The name may be the token itself, put there by mistake.
        let shown = redact::text(&name);
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
            return invalid(
                "token.name",
                format!("{shown:?} must have 1 to {NAME_BYTES_MAX} bytes and no control characters"),
            );
        }
        if tokens.known.iter().any(|token| token.name == name)
            || (name == ANONYMOUS && tokens.anonymous.is_some())
        {
            return invalid("token.name", format!("duplicate token name {shown:?}; rename one of them"));
        }
        if previous_hash.is_some() && hash.is_none() {
            return invalid("token.previous_hash", format!("{shown:?} needs a hash too"));
        }
        if name == ANONYMOUS {
            if hash.is_some() || file.is_some() {
                return invalid(
                    "token.hash",
                    format!(
                        "{name:?} is reserved for requests without a token; rename the entry that has a hash"
                    ),
                );
            }
            tokens.anonymous = Some(permissions);
            continue;
        }
        let hash = match (hash, file) {
            (Some(hash), None) => parse_hash("token.hash", &shown, &hash)?,
            (None, Some(file)) if tokens.server_token.is_none() => {
                tokens.server_token.insert(read_token(&file)?).hash()
            }
            (None, None) => {
                return invalid(
                    "token.hash",
                    format!(
                        "is missing for {shown:?}; create a token and its hash with: autopilot token new"
                    ),
                );
            }
            (_, Some(_)) => {
                return invalid(
                    "token.file",
                    format!(
                        "{shown:?} needs a hash instead of a file; only the server token has a file, and it has no hash"
                    ),
                );
            }
        };
        let mut hashes = vec![("token.hash", hash)];
        if let Some(text) = previous_hash {
            let key = "token.previous_hash";
            let previous = parse_hash(key, &shown, &text)?;
            if previous == hash {
                return invalid(
                    key,
                    format!("equals the hash of {shown:?}; put the new token's hash into hash"),
                );
            }
            hashes.push((key, previous));
        }
        for (key, hash) in hashes {
            if tokens.known.iter().any(|token| token.hash == hash) {
                return invalid(
                    key,
                    format!("{shown:?} has the same hash as another token; remove one of them"),
                );
            }
            tokens.known.push(Token { name: name.clone(), hash, permissions: permissions.clone() });
        }
    }
    Ok(tokens)
}

fn parse_hash(key: &'static str, name: &str, text: &str) -> Result<Hash, ConfigError> {
    Hash::parse(text.trim()).ok_or_else(|| ConfigError::Value {
        key,
        message: format!(
            "the hash of {name:?} is not a SHA-256 in 64 hexadecimal digits; create a token and its hash with: \
             autopilot token new"
        ),
    })
}

/// Reads the token with which servers authenticate each other without certificates.
fn read_token(file: &Path) -> Result<Secret, ConfigError> {
    reject_world_accessible("token.file", file)?;
    let text = raft_files::read_text(file, Kind::Secret);
    let text = match &text {
        Ok(text) => text.trim(),
        Err(error) => {
            let file = redact::file(file, "token file");
            return invalid("token.file", format!("cannot read {}: {error}", file.display()));
        }
    };
    if text.len() < 32 || !text.chars().all(|c| c.is_ascii_graphic()) {
        return invalid(
            "token.file",
            format!("{} contains no valid token; create one with: autopilot token new", file.display()),
        );
    }
    Ok(Secret::new(text))
}
