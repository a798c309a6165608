//! The Raft transport: TLS with this server's certificates or its cluster key, or plain TCP.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use raft::transport::tls::{MutualTls, TlsLayer};
use raft::transport::{Incoming, SendError, TcpLayer, TcpOptions, TcpTransport, Transport};
use raft::{ServerAddress, ServerId};
use tokio::sync::mpsc::WeakSender;

use crate::config::AgentConfig;
use crate::network::partition::Partition;
use crate::network::security::Security;
use crate::network::security::certificates::{Certificates, TlsConfig};

pub(super) async fn bind_raft(config: AgentConfig, security: Arc<Security>) -> io::Result<TcpTransport> {
    let advertise = config
        .advertise
        .map(|ip| ServerAddress::from(SocketAddr::new(ip, config.raft_addr.port()).to_string()));
    let options = TcpOptions { advertise, ..TcpOptions::default() };
    let layer = TcpLayer::bind(config.raft_addr).await?;
    if let Some(certificates) = security.raft_certificates.clone() {
        let layer = with_tls(layer, certificates);
        let layer = match config.raft_tls.server_name().map_err(io::Error::other)? {
            Some(name) => layer.with_name(name),
            None => layer,
        };
        let layer = if config.raft_tls.ids { layer.with_server_ids() } else { layer };
        TcpTransport::over(layer, options)
    } else if let Some(certificates) = security.certificates.clone() {
        let TlsConfig { name, optional, .. } = certificates.current().config.clone();
        let layer = with_tls(layer, certificates).with_name(name).with_server_ids();
        TcpTransport::over(if optional { layer.allow_plaintext() } else { layer }, options)
    } else {
        TcpTransport::over(security.keyring.layer(layer), options)
    }
}

fn with_tls(layer: TcpLayer, certificates: Arc<Certificates>) -> TlsLayer {
    let MutualTls { server, client } = certificates.current().mutual.clone();
    let renewed = Arc::clone(&certificates);
    TlsLayer::new(layer, server, client)
        .with_reload(move || renewed.current().mutual.clone())
        .revoked_by(move |peer| certificates.revocation(peer))
}

/// Lets the server keep a handle to the transport that Raft uses, to wait until its port is free.
pub(super) struct SharedTransport {
    inner: Arc<TcpTransport>,
    partition: Arc<Partition>,
    inbox: OnceLock<WeakSender<Incoming>>,
}

impl SharedTransport {
    pub(super) const fn new(inner: Arc<TcpTransport>, partition: Arc<Partition>) -> Self {
        Self { inner, partition, inbox: OnceLock::new() }
    }

    /// Fails a request to a server that a test has partitioned, and returns whether it did.
    fn fail_if_partitioned(&self, to: &ServerId, sequence: raft::core::Sequence) -> bool {
        let is_partitioned = self.partition.blocks(to.as_str());
        if is_partitioned && let Some(inbox) = self.inbox.get().and_then(WeakSender::upgrade) {
            let _ = inbox.try_send(Incoming::SendFailed {
                to: to.clone(),
                sequence,
                reason: SendError::TimedOut,
            });
        }
        is_partitioned
    }
}

impl Transport for SharedTransport {
    fn start(&self, local: raft::core::Peer, inbox: raft::transport::Inbox) {
        let _ = self.inbox.set(inbox.downgrade());
        self.inner.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.inner.local_address()
    }

    fn send(
        &self,
        to: &raft::core::Peer,
        sequence: raft::core::Sequence,
        request: raft::core::Request,
        expected_peer: raft::core::ExpectedPeer,
    ) {
        if !self.fail_if_partitioned(&to.id, sequence) {
            self.inner.send(to, sequence, request, expected_peer);
        }
    }

    fn send_snapshot(
        &self,
        to: &raft::core::Peer,
        sequence: raft::core::Sequence,
        request: raft::core::Request,
        expected_peer: raft::core::ExpectedPeer,
        state: raft::transport::SnapshotState,
        checksum: Option<u64>,
    ) {
        if !self.fail_if_partitioned(&to.id, sequence) {
            self.inner.send_snapshot(to, sequence, request, expected_peer, state, checksum);
        }
    }

    fn retain(&self, members: &[ServerId]) {
        self.inner.retain(members);
    }

    fn shutdown(&self) {
        self.inner.shutdown();
    }
}
