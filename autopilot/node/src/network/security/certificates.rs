//! Loads, checks and reloads this server's certificates.
//!
//! A certificate that peers would reject fails here, naming the file and the setting, instead of in their logs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use raft::ServerId;
use raft::transport::tls::rustls::client::verify_server_name;
use raft::transport::tls::rustls::pki_types::{CertificateDer, ServerName};
use raft::transport::tls::rustls::server::ParsedCertificate;
use raft::transport::tls::rustls::{self, RootCertStore, ServerConfig};
use raft::transport::tls::{MutualTls, Revocation, TlsError, read_certificates, read_key, server_ids};
use raft_files::Kind;
use ring::digest::{Context, SHA256};
use tokio::sync::watch;

use super::chain::{self, Usage};

/// The name shared by all server certificates, and only those.
pub(crate) const SERVER_NAME: &str = "autopilot.internal";
/// The name in server certificates for local clients.
pub(crate) const LOCALHOST: &str = "localhost";
/// How long before its expiry a certificate causes a warning.
pub(crate) const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);

/// The section of the configuration file that names the certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    /// `[tls]`, for all TCP ports.
    Tls,
    /// `[raft]`, for the Raft port only.
    Raft {
        /// Whether certificates must carry their server's id.
        ids: bool,
    },
}

impl Section {
    /// The names of the settings for certificate, key and CA.
    const fn setting_names(self) -> [&'static str; 3] {
        match self {
            Self::Tls => ["tls.cert", "tls.key", "tls.ca"],
            Self::Raft { .. } => ["raft.tls_cert", "raft.tls_key", "raft.tls_ca"],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TlsConfig {
    pub(crate) section: Section,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) ca: PathBuf,
    /// The name that peers expect in this server's certificate.
    pub(crate) name: ServerName<'static>,
    /// Whether plain connections are accepted too, and used where TLS fails.
    pub(crate) optional: bool,
    /// Whether clients need a certificate.
    pub(crate) verify_clients: bool,
}

impl TlsConfig {
    /// Hashes the three files. Blocks.
    pub(crate) fn fingerprint(&self) -> Vec<u8> {
        let mut hash = Context::new(&SHA256);
        for file in [&self.cert, &self.key, &self.ca] {
            // Loading reports a file that is unreadable or absurdly large.
            if !raft_files::is_stream(file) {
                hash.update(&raft_files::read(file, Kind::Pem).unwrap_or_default());
            }
        }
        hash.finish().as_ref().to_vec()
    }
}

/// Why certificates cannot be used. The current ones stay active.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {message}")]
pub(crate) struct SettingError {
    /// The setting's name.
    pub(crate) key: &'static str,
    /// The cause and the remedy.
    pub(crate) message: String,
}

/// Certificates that have passed all checks.
#[derive(Debug)]
pub(crate) struct LoadedCertificates {
    pub(crate) config: TlsConfig,
    pub(crate) fingerprint: Vec<u8>,
    /// Mutual TLS between servers.
    pub(crate) mutual: MutualTls,
    /// For the HTTP port.
    pub(crate) https: Arc<ServerConfig>,
    /// The earliest expiry in the chain, in seconds since 1970.
    pub(crate) expires: u64,
    chain: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
}

impl LoadedCertificates {
    /// Whether a peer that presented this chain may stay connected.
    fn trusts(&self, peer: &[CertificateDer<'_>]) -> bool {
        if peer.is_empty() {
            return !self.config.verify_clients;
        }
        [Usage::Server, Usage::Client]
            .into_iter()
            .any(|usage| chain::verify(peer, &self.roots, usage).is_ok())
    }
}

/// The certificates in use.
#[derive(Debug)]
pub(crate) struct Certificates {
    /// `None` for a process that is not a Raft server.
    id: Option<ServerId>,
    current: watch::Sender<Arc<LoadedCertificates>>,
    /// Why the files on disk are not the ones in use.
    pub(crate) rejected: Mutex<Option<SettingError>>,
}

impl Certificates {
    pub(crate) fn load(
        config: TlsConfig,
        id: impl Into<Option<ServerId>>,
    ) -> Result<Arc<Self>, SettingError> {
        let id = id.into();
        let current = watch::Sender::new(Arc::new(read(config, id.as_ref())?));
        Ok(Arc::new(Self { id, current, rejected: Mutex::default() }))
    }

    pub(crate) fn current(&self) -> Arc<LoadedCertificates> {
        Arc::clone(&self.current.borrow())
    }

    /// Reads and checks a replacement without using it; `None` if nothing changed. Blocks.
    ///
    /// `name` and `optional` change only at a restart.
    pub(crate) fn prepare(
        &self,
        requested: TlsConfig,
        has_peers: bool,
    ) -> Result<Option<LoadedCertificates>, SettingError> {
        let current = self.current();
        let TlsConfig { section, name, optional, .. } = current.config.clone();
        let config = TlsConfig { section, name, optional, ..requested };
        if config == current.config && config.fingerprint() == current.fingerprint {
            return Ok(None);
        }
        let loaded = read(config, self.id.as_ref())?;
        if has_peers && !current.trusts(&loaded.chain) {
            let message = format!(
                "the certificate in {} is from a CA that this server does not trust yet, so peers would reject it; \
                 first add the new CA to the CA file of every server, or restart this server",
                loaded.config.cert.display()
            );
            return Err(SettingError { key: section.setting_names()[0], message });
        }
        Ok(Some(loaded))
    }

    /// Activates these certificates for new connections and closes connections to peers no longer trusted.
    pub(crate) fn replace(&self, loaded: LoadedCertificates) {
        self.current.send_replace(Arc::new(loaded));
        *self.rejected.lock() = None;
    }

    /// Completes when a peer with this chain is no longer trusted.
    pub(crate) fn revocation(&self, peer: Vec<CertificateDer<'static>>) -> Revocation {
        let mut current = self.current.subscribe();
        Box::pin(async move {
            // The first check covers a reload during the handshake.
            while current.borrow_and_update().trusts(&peer) {
                if current.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        })
    }
}

/// Reads and checks the files. They are checked against the server's id only if that is known.
pub(crate) fn read(config: TlsConfig, id: Option<&ServerId>) -> Result<LoadedCertificates, SettingError> {
    let fingerprint = config.fingerprint();
    let TlsConfig { section, cert, key, ca, verify_clients, .. } = &config;
    let [cert_setting, key_setting, ca_setting] = section.setting_names();
    if *section == Section::Tls {
        reject_world_accessible(key_setting, key)?;
    }
    let chain = read_certificates(cert).map_err(|error| setting_error(cert_setting, &error))?;
    let private_key = read_key(key).map_err(|error| setting_error(key_setting, &error))?;
    let bundle = read_certificates(ca).map_err(|error| setting_error(ca_setting, &error))?;
    let mut roots = RootCertStore::empty();
    for certificate in &bundle {
        let unusable = |error| format!("a certificate in {} cannot be used: {error}", ca.display());
        roots.add(certificate.clone()).map_err(|error| setting_error(ca_setting, &unusable(error)))?;
    }
    let roots = Arc::new(roots);
    chain::check(&chain, &roots, &ca.display().to_string())
        .and_then(|()| check_names(&config, id, &chain))
        .map_err(|problem| {
        setting_error(cert_setting, &format!("the certificate in {} {problem}", cert.display()))
    })?;
    let mutual = MutualTls::new(chain.clone(), private_key, (*roots).clone()).map_err(|error| match error {
        TlsError::Unusable(rustls::Error::InconsistentKeys(_)) => {
            let (key, cert) = (key.display(), cert.display());
            setting_error(
                key_setting,
                &format!(
                    "the key in {key} does not match the certificate in {cert}; use the key and certificate of the \
                     same server"
                ),
            )
        }
        error => setting_error(cert_setting, &error),
    })?;
    let https = mutual.for_clients(Arc::clone(&roots), *verify_clients);
    let https = https.map_err(|error| setting_error(ca_setting, &error))?;
    let expires = chain::expiry(&chain, &bundle);
    Ok(LoadedCertificates { config, fingerprint, mutual, https, expires, chain, roots })
}

fn setting_error(key: &'static str, error: &dyn std::fmt::Display) -> SettingError {
    SettingError { key, message: error.to_string() }
}

/// Rejects a secret file that is accessible to all local users.
pub(crate) fn reject_world_accessible(key: &'static str, path: &Path) -> Result<(), SettingError> {
    raft_files::check_private(path).map_err(|error| setting_error(key, &error))
}

/// Checks that the certificate identifies this server to peers. The caller puts "the certificate in FILE" before the
/// error text.
fn check_names(
    config: &TlsConfig,
    id: Option<&ServerId>,
    chain: &[CertificateDer<'_>],
) -> Result<(), String> {
    let shared = config.name.to_str();
    let setting = if config.section == Section::Tls { "tls.name" } else { "raft.tls_name" };
    ParsedCertificate::try_from(&chain[0]).and_then(|leaf| verify_server_name(&leaf, &config.name)).map_err(|_| {
        format!(
            "does not contain the name {shared}, which peers expect; create it with: autopilot tls init, or set \
             another name with {setting}"
        )
    })?;
    let Some(id) = id.filter(|_| config.section != Section::Raft { ids: false }) else { return Ok(()) };
    let ids = server_ids(Some(chain)).map_err(|error| format!("cannot be used: {error}"))?;
    let names = ids.iter().map(ServerId::as_str).filter(|name| ![LOCALHOST, &shared].contains(name));
    let names: std::collections::BTreeSet<&str> = names.collect();
    if names.contains(id.as_str()) {
        return Ok(());
    }
    let names = names.into_iter().collect::<Vec<_>>().join(", ");
    Err(format!(
        "was issued for {names}, but this server has the id {id}; create its own with: autopilot tls init {id}. If \
         the server has no data yet, you can change node_id instead. If its data is a copy of another server's, do \
         neither: start it with an empty data directory"
    ))
}

/// Returns the time until an expiry in seconds since 1970.
pub(crate) fn time_until(expires: u64) -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_secs(expires).saturating_sub(now)
}

/// Returns the warning about an expiring certificate, with the remedy.
pub(crate) fn expiry_warning(name: &str, id: &str, expires: u64) -> String {
    format!(
        "the certificate of {name} expires on {}, or a CA in its chain does: replace the files, for example with \
         those from \"autopilot tls init {id}=ADDRESS\", run in the CA's directory",
        chain::date(expires)
    )
}
