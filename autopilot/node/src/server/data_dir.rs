//! Opens the data directory.

use std::sync::Arc;

use raft::ServerId;
use raft::storage::DataDirectory;
use raft::transport::tls::MutualTls;

use super::error::StartError;
use crate::config::application::Application;
use crate::config::{AgentConfig, SecurityConfig};
use crate::network::discovery::Discovery;
use crate::network::security::Security;
use crate::network::security::certificates::Certificates;
use crate::system::disk::volume;

/// Opens the data directory and binds it to the application and the server id, once the certificate matches that id.
pub(super) fn open(
    config: &AgentConfig,
    application: &Application,
    security: SecurityConfig,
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
        && ![cert, key, ca].iter().any(|file| autopilot::input::is_stream(file))
    {
        MutualTls::from_pem_files(cert, key, ca).map_err(StartError::Tls)?;
    }
    let raft_certificates =
        config.raft_tls_config()?.map(|tls| Certificates::load(tls, id.clone())).transpose()?;
    let certificates = security.tls.map(|tls| Certificates::load(tls, id.clone())).transpose()?;
    if owner.is_none() {
        application.claim(&config.data_dir).map_err(unusable)?;
    }
    directory.bind_id(&id).map_err(failed)?;
    Ok((
        directory,
        id,
        Arc::new(Security::new(certificates, raft_certificates, security.tokens, security.limits)),
    ))
}
