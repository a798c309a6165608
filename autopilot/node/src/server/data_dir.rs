//! Opens the data directory.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft::ServerId;
use raft::storage::DataDirectory;
use raft::transport::tls::rustls::pki_types::ServerName;
use raft::transport::tls::{KeyError, MutualTls};

use super::error::StartError;
use crate::config::application::Application;
use crate::config::{ConfigError, ServerConfig};
use crate::network::discovery::Discovery;
use crate::network::security::Security;
use crate::network::security::certificates::{Certificates, LOCALHOST, SERVER_NAME};
use crate::system::disk::volume;

/// Opens the data directory and binds it to the application and the server id, once the certificate matches that id.
pub(super) fn open(
    settings @ ServerConfig { base: config, security, .. }: &ServerConfig,
    application: &Application,
    discovery: &Discovery,
) -> Result<(DataDirectory, ServerId, Arc<Security>), StartError> {
    let failed = |cause| StartError::DataDir { path: config.data_dir.clone(), cause };
    volume::release_reserve_if_full(&config.data_dir);
    let mut directory = DataDirectory::open(&config.data_dir).map_err(failed)?;
    let unusable = |cause| StartError::State { path: config.data_dir.clone(), cause };
    let owner = Application::owner(&config.data_dir, directory.server_id().is_some()).map_err(unusable)?;
    if let Some(owner) = owner.clone().filter(|owner| *owner != application.name) {
        return Err(StartError::OtherApplication {
            path: config.data_dir.clone(),
            owner,
            own: application.name.clone(),
        });
    }
    let id = match (&config.node_id, directory.server_id()) {
        (Some(configured), _) => ServerId::from(configured.as_str()),
        (None, Some(stored)) => stored,
        (None, None) => {
            ServerId::from(uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string())
        }
    };
    match security.check_server_identity(config.expects_peers() || !discovery.is_empty()) {
        // A server with tokens must be able to authenticate to its peers. An upgrade must not stop an existing member,
        // so the error is only logged for one.
        Err(error) if directory.server_id().is_some() => tracing::error!("{error}"),
        checked => checked?,
    }
    if let Some([cert, key, ca]) = config.raft_tls.files()
        // A named pipe delivers its contents only once, and they are needed below.
        && ![cert, key, ca].iter().any(|file| raft_files::is_stream(file))
    {
        MutualTls::from_pem_files(cert, key, ca).map_err(StartError::Tls)?;
    }
    let mut active = security.without_tls();
    active.raft_certificates =
        config.raft_tls_config()?.map(|tls| Certificates::load(tls, id.clone())).transpose()?;
    active.certificates = security.tls.clone().map(|tls| Certificates::load(tls, id.clone())).transpose()?;
    active.keyring = raft::internals::keyring_without_keys(names_for_clients(settings));
    if let Some(key) = &security.cluster_key {
        let unusable =
            |error: KeyError| ConfigError::Value { key: "cluster_key_file", message: error.to_string() };
        active.keyring.replace(&key.keys, key.plaintext()).map_err(unusable)?;
    }
    if owner.is_none() {
        application.claim(&config.data_dir).map_err(unusable)?;
    }
    directory.bind_id(&id).map_err(failed)?;
    Ok((directory, id, Arc::new(active)))
}

/// Returns the names and addresses for which clients can verify a certificate from the cluster key.
fn names_for_clients(ServerConfig { base: config, security, .. }: &ServerConfig) -> Vec<String> {
    let mut names = BTreeSet::from([SERVER_NAME, LOCALHOST, "127.0.0.1", "::1"].map(str::to_owned));
    let addresses = [config.http_addr.ip()].into_iter().chain(config.advertise);
    names.extend(addresses.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
    names.extend(security.http_names.iter().cloned());
    // By default it is the host's name, but it may be any text.
    if ServerName::try_from(config.node_name.as_str()).is_ok() {
        names.insert(config.node_name.to_ascii_lowercase());
    }
    names.into_iter().collect()
}
