//! TLS and mutual TLS (mTLS) for the Raft transport, as a rustls-based [`StreamLayer`] that wraps another
//! layer.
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

mod revocable;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use raft_types::input::pem::Problem;
use raft_types::input::{self, Kind};
use raft_types::{ServerId, redact};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use self::rustls::client::danger::HandshakeSignatureValid;
use self::rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use self::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use self::rustls::pki_types::pem::{self, PemObject};
use self::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use self::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use self::rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use self::rustls::version::TLS13;
use self::rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme,
};
use super::convert::format_ids;
use super::layer::{Accepted, ByteStream, Handshake, StreamLayer};
use crate::core::Peer;

pub use crate::compat::deprecated::tls::*;

pub use revocable::{Revocable, Revocation};
pub use tokio_rustls::rustls;

/// Returns the crypto provider that this crate uses: the one the program has
/// [installed](CryptoProvider::install_default), or else ring.
///
/// rustls deprecates its ring provider, which lacks post-quantum key exchange, and recommends aws-lc-rs. That large C library
/// would slow every first build, so ring remains the default, and traffic recorded today is not protected against future
/// quantum computers. For that protection, install aws-lc-rs as the default provider.
#[must_use]
#[allow(deprecated, reason = "ring stays the default, as explained above")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    let installed = CryptoProvider::get_default().cloned();
    installed.unwrap_or_else(|| Arc::new(rustls::crypto::ring::default_provider()))
}

/// Byte and time limits for draining a connection after a failed handshake. Closing it with unread data would
/// reset it, and the peer would miss the TLS alert.
const LINGER_BYTES: u64 = 64 << 10;
const LINGER: Duration = Duration::from_secs(1);
/// The prefix of a URI SAN that contains a server ID.
const ID_SCHEME: &str = "raft:";
/// The first byte of a TLS handshake. No Raft request starts with it.
const HANDSHAKE: u8 = 0x16;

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

/// Drains the connection so that the peer can read the TLS alert.
async fn linger(mut plain: ByteStream) {
    let reading = async {
        plain.shutdown().await?;
        tokio::io::copy(&mut (&mut plain).take(LINGER_BYTES), &mut tokio::io::sink()).await
    };
    // Best effort: the data, errors and a timeout are all ignored.
    let _ = timeout(LINGER, reading).await;
}

/// Wraps a handshake error, adding a hint at the likely cause.
fn handshake_error(error: &io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let hint = match (inner, error.kind()) {
        (Some(rustls::Error::InvalidMessage(_)), _) => "; the other side does not seem to speak TLS",
        (None, io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            "; closed by the other side, which may not speak TLS"
        }
        _ => "",
    };
    io::Error::new(error.kind(), format!("no TLS connection: {error}{hint}"))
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

/// Rejects client-only certificates, because the CA may also sign certificates for API clients.
#[derive(Debug)]
struct PeerCertVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for PeerCertVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.inner.verify_client_cert(certificate, intermediates, now)?;
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Server and client configurations for mutual TLS between servers. Uses TLS 1.3 and the [`crypto_provider`],
/// and disables session resumption so that every connection is fully verified.
///
/// One certificate is used in both directions. If it has an extended key usage, that must include both server
/// and client authentication; client-only certificates are rejected. Certificate revocation lists need a
/// custom configuration: see [`TlsLayer::new`].
#[doc(alias = "mtls")]
#[derive(Clone, Debug)]
pub struct MutualTls {
    /// The configuration for inbound connections. Requires a server certificate signed by the CA.
    pub server: Arc<ServerConfig>,
    /// The configuration for outbound connections.
    pub client: Arc<ClientConfig>,
}

impl MutualTls {
    /// Builds the configurations from a certificate chain (leaf first, then intermediates), its private key
    /// and the trusted CAs.
    ///
    /// # Errors
    /// [`TlsError::Unusable`], [`TlsError::Authorities`].
    pub fn new(
        certificates: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        ca_certificates: RootCertStore,
    ) -> Result<Self, TlsError> {
        let provider = crypto_provider();
        let roots = Arc::new(ca_certificates);
        let verifier = PeerCertVerifier {
            inner: WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()?,
            roots: Arc::clone(&roots),
            algorithms: provider.signature_verification_algorithms,
        };
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_single_cert(certificates.clone(), key.clone_key())?;
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates, key)?;
        client.resumption = Resumption::disabled();
        Ok(Self { server: Arc::new(server), client: Arc::new(client) })
    }

    /// Like [`MutualTls::new`], from PEM files of up to 16 MiB. The files are read once; to rotate
    /// certificates without a restart, see [`TlsLayer::with_reload`].
    ///
    /// # Errors
    /// See [`TlsError`]. Nothing was changed.
    pub fn from_pem_files(
        certificates: impl AsRef<Path>,
        key: impl AsRef<Path>,
        ca_certificates: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        let chain = read_certificates(certificates)?;
        Self::new(chain, read_key(key)?, read_ca_certificates(ca_certificates)?)
    }
}

/// Reads the private key from a PEM file of up to 16 MiB.
///
/// # Errors
/// [`TlsError::Unreadable`], [`TlsError::NoKey`], [`TlsError::EncryptedKey`], [`TlsError::UnsupportedKey`].
pub fn read_key(path: impl AsRef<Path>) -> Result<PrivateKeyDer<'static>, TlsError> {
    let path = path.as_ref();
    let none = |cause| TlsError::NoKey { path: path.to_owned(), cause: without_input(cause) };
    let text = input::pem::key(&read(path, "key file")?).map_err(|problem| match problem {
        Problem::Encrypted => TlsError::EncryptedKey { path: path.to_owned() },
        problem => none(pem_error(problem)),
    })?;
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(none)?;
    match crypto_provider().key_provider.load_private_key(key.clone_key()) {
        Ok(_) => Ok(key),
        Err(_) => Err(TlsError::UnsupportedKey { path: path.to_owned() }),
    }
}

/// Reads trusted CA certificates from a PEM file of up to 16 MiB.
///
/// # Errors
/// As [`read_certificates`]; [`TlsError::Unusable`].
pub fn read_ca_certificates(path: impl AsRef<Path>) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        roots.add(certificate)?;
    }
    Ok(roots)
}

/// Removes the input that the PEM parser quotes. In a file without line breaks, that is the whole key.
fn without_input(error: pem::Error) -> pem::Error {
    match error {
        pem::Error::MissingSectionEnd { .. } => pem::Error::MissingSectionEnd { end_marker: Vec::new() },
        pem::Error::IllegalSectionStart { .. } => pem::Error::IllegalSectionStart { line: Vec::new() },
        pem::Error::Base64Decode(_) => pem::Error::Base64Decode("the file is damaged".to_owned()),
        error => error,
    }
}

fn pem_error(problem: Problem) -> pem::Error {
    match problem {
        Problem::Missing => pem::Error::NoItemsFound,
        problem => pem::Error::Io(io::Error::new(io::ErrorKind::InvalidData, problem.to_string())),
    }
}

fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::NoItemsFound => Problem::Missing.to_string(),
        pem::Error::Io(error) => error.to_string(),
        error => error.to_string(),
    }
}

fn read(path: &Path, kind: &str) -> Result<Vec<u8>, TlsError> {
    let bytes = input::read(path, Kind::Pem)
        .map_err(|cause| TlsError::Unreadable { path: redact::file(path, kind), cause })?;
    if let Some(warning) = input::pem::warning(path, &bytes) {
        tracing::warn!("{warning}");
    }
    Ok(bytes)
}

/// Reads the certificates from a PEM file of up to 16 MiB. There must be at least one.
///
/// # Errors
/// [`TlsError::Unreadable`], [`TlsError::NoCertificate`].
pub fn read_certificates(path: impl AsRef<Path>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let path = path.as_ref();
    let none = |cause| TlsError::NoCertificate { path: path.to_owned(), cause: without_input(cause) };
    let bytes = read(path, "certificate file")?;
    let text = input::pem::certificates(&bytes).map_err(pem_error).map_err(none)?;
    CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(none)
}

/// An error loading certificates or keys. Nothing was started; the files need to be fixed. It never holds
/// the contents of a file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read or exceeds 16 MiB.
    #[error("cannot read {}: {cause}", path.display())]
    Unreadable {
        /// The PEM file that could not be read, or a placeholder if the value may be a key instead of a path.
        path: PathBuf,
        /// The cause. It is part of the message, so it is not also returned as the error's source.
        cause: io::Error,
    },
    /// A file contains no valid certificate.
    #[error("no certificate in {}: {}", path.display(), describe(cause))]
    NoCertificate {
        /// The file that should hold the certificate.
        path: PathBuf,
        /// The cause, included in the message.
        cause: pem::Error,
    },
    /// A file contains no valid private key.
    #[error("no private key in {}: {}", path.display(), describe(cause))]
    NoKey {
        /// The file that should hold the key.
        path: PathBuf,
        /// The cause, included in the message.
        cause: pem::Error,
    },
    /// The private key is protected by a passphrase.
    #[error("the key in {0} is encrypted; decrypt it with: openssl pkey -in {0} -out plain-key.pem", path.display())]
    EncryptedKey {
        /// The file that holds the key.
        path: PathBuf,
    },
    /// The [`crypto_provider`] cannot sign with this key.
    #[error(
        "the key in {} is damaged or of an unsupported type, such as P-521; issue the certificate for a P-256, P-384, Ed25519 or RSA (2048 to 4096 bits) key",
        path.display()
    )]
    UnsupportedKey {
        /// The file that holds the key.
        path: PathBuf,
    },
    /// The certificate and key do not match, or are of an unsupported type.
    #[error("certificate or key cannot be used: {0}")]
    Unusable(#[from] rustls::Error),
    /// There is no CA certificate, so no peer could be verified.
    #[doc(alias = "ca")]
    #[error("the CA certificates cannot be used: {0}")]
    Authorities(#[from] VerifierBuilderError),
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
