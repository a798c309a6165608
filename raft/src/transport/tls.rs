//! Mutual TLS (mTLS) for the Raft transport, with rustls.
//!
//! The short way is one secret that all servers share: see [`Keyring`]. Certificates from a CA can also give each server its
//! own identity. They go into a [`TlsLayer`], which wraps another [`StreamLayer`]:
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use raft::transport::tls::{MutualTls, TlsLayer};
//! use raft::transport::{TcpLayer, TcpOptions, TcpTransport};
//!
//! let tls = MutualTls::from_pem_files("server.pem", "server-key.pem", "ca.pem")?;
//! let layer = TlsLayer::new(TcpLayer::bind("10.0.0.1:8300").await?, tls.server, tls.client);
//! let transport = TcpTransport::over(layer, TcpOptions::default())?;
//! # drop(transport);
//! # Ok(())
//! # }
//! ```
//!
//! With mutual TLS, any holder of a server certificate from the CA can act as any server, as with
//! hashicorp/raft. If each certificate contains its server's ID, [`TlsLayer::with_server_ids`] enforces that
//! identity. Otherwise the CA must sign certificates only for this cluster's servers, unless a fixed name
//! ([`TlsLayer::with_name`]) distinguishes them.
//!
//! Without IDs, one stolen key could vote for every server. They are optional because the certificates of existing clusters
//! lack them. The layer authenticates the IDs and the transport compares them, so neither needs to know both TLS and the
//! protocol.
//!
//! Connections close without a TLS `close_notify`. This is safe because every message is self-delimiting.

mod cluster_key;
mod handshake;
pub(crate) mod keyring;
mod mutual;
mod revocable;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use raft_types::ServerId;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use self::handshake::{HANDSHAKE, handshake_error, linger};
use self::rustls::client::verify_server_name;
use self::rustls::pki_types::{CertificateDer, ServerName};
use self::rustls::server::ParsedCertificate;
use self::rustls::{ClientConfig, ServerConfig};
use super::convert::format_ids;
use super::layer::{Accepted, ByteStream, Handshake, StreamLayer};
use crate::core::Peer;

pub use cluster_key::{ClusterKey, KeyError};
pub use keyring::{Keyring, Plaintext};
pub use mutual::{MutualTls, TlsError, crypto_provider, read_ca_certificates, read_certificates, read_key};
pub use revocable::{Revocable, Revocation};
pub use tokio_rustls::rustls;

/// The prefix of a URI SAN that contains a server ID.
const ID_SCHEME: &str = "raft:";

/// Returns the TLS configuration for the next connection.
type ConfigProvider = dyn Fn() -> MutualTls + Send + Sync;
type RevocationWatcher = dyn Fn(Vec<CertificateDer<'static>>) -> Revocation + Send + Sync;
type NameResolver = dyn Fn(&Peer) -> io::Result<ServerName<'static>> + Send + Sync;

/// Which name a server's certificate must carry.
#[derive(Clone)]
enum ExpectedName {
    Fixed(ServerName<'static>),
    PerPeer(Arc<NameResolver>),
}

impl ExpectedName {
    fn of(&self, peer: &Peer) -> io::Result<ServerName<'static>> {
        match self {
            Self::Fixed(name) => Ok(name.clone()),
            Self::PerPeer(name_of) => name_of(peer),
        }
    }
}

/// TLS over another layer, usually `TcpLayer`.
///
/// A dialled peer must present a certificate that the client configuration accepts and that is valid for the
/// expected name: by default the host of the dialled address, an IP address or DNS name. The server
/// configuration decides whether client certificates are required; [`MutualTls`] requires them.
///
/// The handshake timeout is `TcpOptions::connect_timeout` for outbound connections and
/// `TcpOptions::io_timeout` for inbound ones.
#[derive(Clone)]
pub struct TlsLayer {
    inner: Arc<dyn StreamLayer>,
    current: Arc<ConfigProvider>,
    revoke: Option<Arc<RevocationWatcher>>,
    names: ExpectedName,
    /// Whether certificates must carry the ids of their servers.
    requires_ids: bool,
    /// Whether plaintext connections are also allowed.
    allows_plaintext: bool,
}

impl TlsLayer {
    /// Wraps `inner` in TLS, using the given rustls configurations.
    pub fn new(inner: impl StreamLayer, server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> Self {
        let config = MutualTls { server, client };
        Self {
            inner: Arc::new(inner),
            current: Arc::new(move || config.clone()),
            revoke: None,
            names: ExpectedName::PerPeer(Arc::new(dialled_host)),
            requires_ids: false,
            allows_plaintext: false,
        }
    }

    /// Calls `current` for the configuration of each new connection, so that certificates can be rotated
    /// without a restart. It must not block or panic.
    #[must_use]
    pub fn with_reload(mut self, current: impl Fn() -> MutualTls + Send + Sync + 'static) -> Self {
        self.current = Arc::new(current);
        self
    }

    /// Closes open connections whose peer is no longer trusted. After each handshake `revoke` gets the peer's
    /// certificate chain, and the connection fails once the returned future completes.
    #[must_use]
    pub fn revoked_by(
        mut self,
        revoke: impl Fn(Vec<CertificateDer<'static>>) -> Revocation + Send + Sync + 'static,
    ) -> Self {
        self.revoke = Some(Arc::new(revoke));
        self
    }

    fn wrap_stream(&self, stream: TlsStream<ByteStream>) -> ByteStream {
        let Some(revoke) = &self.revoke else { return ByteStream::new(stream) };
        let revocation = revoke(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec());
        ByteStream::new(Revocable::new(stream, revocation))
    }

    /// Allows plaintext as well as TLS. Use only while migrating a cluster to TLS.
    ///
    /// Plaintext connections are accepted, and dialling falls back to plaintext if TLS fails, so peers are
    /// not authenticated.
    #[must_use]
    pub const fn allow_plaintext(mut self) -> Self {
        self.allows_plaintext = true;
        self
    }

    /// Requires each certificate to contain its server's ID, as a DNS name or as the URI `raft:ID`. A dialled
    /// peer must be the intended server, and an inbound peer may send requests only under its own ID.
    /// Anything else is rejected before it has any effect.
    ///
    /// This check is in addition to server name verification. If servers change addresses, verify a name that
    /// does not depend on the address: see [`TlsLayer::with_name`] and [`TlsLayer::with_names`]. A name
    /// shared by all certificates also counts as an ID, so no server may use it as its ID.
    #[must_use]
    pub fn with_server_ids(mut self) -> Self {
        self.requires_ids = true;
        self
    }

    /// Requires every server's certificate to be valid for this name, whatever its address. Client
    /// certificates are checked too, so other certificates from the same CA are rejected.
    #[must_use]
    pub fn with_name(mut self, name: ServerName<'static>) -> Self {
        self.names = ExpectedName::Fixed(name);
        self
    }

    /// Derives the expected name from the peer, for example from its ID. That is empty if this server knows only the
    /// address, as when it joins. An error fails the dial. The function must not block or panic.
    #[must_use]
    pub fn with_names(
        mut self,
        name_of: impl Fn(&Peer) -> io::Result<ServerName<'static>> + Send + Sync + 'static,
    ) -> Self {
        self.names = ExpectedName::PerPeer(Arc::new(name_of));
        self
    }

    /// Performs the server side of the handshake.
    async fn open(self, inner: Handshake) -> io::Result<ByteStream> {
        let mut plain = inner.await?;
        if self.allows_plaintext {
            let first = plain.peek().await?;
            if first != HANDSHAKE {
                return Ok(plain);
            }
        }
        let acceptor = TlsAcceptor::from((self.current)().server);
        let stream = match acceptor.accept(plain).into_fallible().await {
            Ok(stream) => stream,
            Err((error, plain)) => {
                linger(plain).await;
                return Err(handshake_error(&error));
            }
        };
        if let ExpectedName::Fixed(name) = &self.names {
            check_name(stream.get_ref().1.peer_certificates(), name)?;
        }
        if !self.requires_ids {
            return Ok(self.wrap_stream(stream.into()));
        }
        let authenticated = server_ids(stream.get_ref().1.peer_certificates())?;
        Ok(self.wrap_stream(stream.into()).with_authenticated_ids(authenticated))
    }

    /// Dials a peer and performs the client side of the handshake.
    async fn connect(&self, to: &Peer) -> io::Result<ByteStream> {
        let name = self.names.of(to)?;
        let plain = self.inner.dial(to).await?;
        let connector = TlsConnector::from((self.current)().client);
        let stream = connector.connect(name, plain).await.map_err(|error| handshake_error(&error))?;
        // A server that joins knows only addresses, and any server that the CA has certified will do.
        if self.requires_ids && !to.id.as_str().is_empty() {
            check_id(&server_ids(stream.get_ref().1.peer_certificates())?, &to.id)?;
        }
        Ok(self.wrap_stream(stream.into()))
    }
}

impl fmt::Debug for TlsLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsLayer").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl StreamLayer for TlsLayer {
    fn bound_address(&self) -> SocketAddr {
        self.inner.bound_address()
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let Accepted { from, opening: handshake } = self.inner.accept().await?;
            Ok(Accepted { from, opening: Box::pin(self.clone().open(handshake)) })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        let (layer, to) = (self.clone(), to.clone());
        Box::pin(async move {
            match layer.connect(&to).await {
                Err(error) if layer.allows_plaintext => {
                    // Dial first, so that a server that is down causes no warning.
                    let plain = layer.inner.dial(&to).await?;
                    tracing::warn!(to = %to.id, %error, "TLS connection failed; falling back to plaintext");
                    Ok(plain)
                }
                connected => connected,
            }
        })
    }

    fn close(&self) {
        self.inner.close();
    }
}

/// The host in the address that is dialled.
fn dialled_host(peer: &Peer) -> io::Result<ServerName<'static>> {
    let address = peer.address.as_str();
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(host.to_owned()).map_err(|_| {
        let text = format!("{host:?} is not a valid TLS server name");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })
}

/// Verifies that the peer's certificate is valid for `name`.
fn check_name(chain: Option<&[CertificateDer<'_>]>, name: &ServerName<'_>) -> io::Result<()> {
    // The rustls configuration has already decided whether a certificate is required.
    let Some(certificate) = chain.and_then(<[_]>::first) else { return Ok(()) };
    let checked =
        ParsedCertificate::try_from(certificate).and_then(|parsed| verify_server_name(&parsed, name));
    checked.map_err(|error| {
        let text = format!("no TLS connection: the certificate lacks the required server name: {error}");
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

/// Returns the server IDs in the first (leaf) certificate of a peer's chain; see
/// [`TlsLayer::with_server_ids`]. Names are taken literally, so wildcards are not expanded.
///
/// # Errors
/// The certificate cannot be parsed.
pub fn server_ids(chain: Option<&[CertificateDer<'_>]>) -> io::Result<Vec<ServerId>> {
    let Some(certificate) = chain.and_then(<[_]>::first) else { return Ok(Vec::new()) };
    let parsed = webpki::EndEntityCert::try_from(certificate)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("bad certificate: {error}")))?;
    let uris = parsed.valid_uri_names().filter_map(|uri| uri.strip_prefix(ID_SCHEME));
    Ok(parsed.valid_dns_names().chain(uris).map(ServerId::from).collect())
}

/// Verifies that the dialled peer is the intended server.
fn check_id(authenticated: &[ServerId], expected: &ServerId) -> io::Result<()> {
    if authenticated.contains(expected) {
        return Ok(());
    }
    let text = format!(
        "no TLS connection: expected {expected}, but the certificate is for {}",
        format_ids(authenticated)
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_without_a_certificate_needs_no_name_and_has_no_id() {
        check_name(None, &"cluster".try_into().unwrap()).unwrap();
        assert!(server_ids(None).unwrap().is_empty());
    }

    #[test]
    fn default_server_name_is_the_dialled_host() {
        let name = |address: &str| {
            dialled_host(&Peer { id: "n".into(), address: address.into() })
                .map(|name| name.to_str().into_owned())
                .map_err(|error| error.to_string())
        };
        assert_eq!(name("10.0.0.1:8300").as_deref(), Ok("10.0.0.1"));
        assert_eq!(name("[::1]:8300").as_deref(), Ok("::1"));
        assert_eq!(name("node.example:8300").as_deref(), Ok("node.example"));
        assert_eq!(name("node.example").as_deref(), Ok("node.example"));
        assert!(name("no name:8300").is_err_and(|error| error.contains("\"no name\"")));
    }
}
