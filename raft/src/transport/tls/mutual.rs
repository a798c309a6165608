//! The rustls configurations for mutual TLS, and the PEM files that they are read from.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_files::Kind;
use raft_files::pem::Problem;
use raft_files::redact;
use tokio_rustls::rustls;

use self::rustls::client::danger::HandshakeSignatureValid;
use self::rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use self::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use self::rustls::pki_types::pem;
use self::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use self::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use self::rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use self::rustls::version::TLS13;
use self::rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme,
};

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
/// custom configuration: see [`TlsLayer::new`](super::TlsLayer::new).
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
    /// certificates without a restart, see [`TlsLayer::with_reload`](super::TlsLayer::with_reload).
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

    /// Returns a configuration with the same certificate, for a port that clients use too.
    pub fn for_clients(
        &self,
        roots: Arc<RootCertStore>,
        requires_certificate: bool,
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let clients = WebPkiClientVerifier::builder_with_provider(roots, crypto_provider());
        let clients = if requires_certificate { clients } else { clients.allow_unauthenticated() };
        // TLS 1.2 too, which is all that many proxies offer to an upstream server.
        let config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients.build()?)
            .with_cert_resolver(Arc::clone(&self.server.cert_resolver));
        Ok(Arc::new(config))
    }
}

/// Reads the private key from a PEM file of up to 16 MiB.
///
/// # Errors
/// [`TlsError::Unreadable`], [`TlsError::NoKey`], [`TlsError::EncryptedKey`], [`TlsError::UnsupportedKey`].
pub fn read_key(path: impl AsRef<Path>) -> Result<PrivateKeyDer<'static>, TlsError> {
    let path = path.as_ref();
    let key = raft_files::pem::key(&read(path, "key file")?).map_err(|problem| match problem {
        Problem::Encrypted => TlsError::EncryptedKey { path: path.to_owned() },
        problem => TlsError::NoKey { path: path.to_owned(), cause: pem_error(problem) },
    })?;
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

fn read(path: &Path, kind: &str) -> Result<String, TlsError> {
    let text = raft_files::read_text(path, Kind::Pem)
        .map_err(|cause| TlsError::Unreadable { path: redact::file(path, kind), cause })?;
    if let Some(warning) = raft_files::pem::warning(path, &text) {
        tracing::warn!("{warning}");
    }
    Ok(text)
}

/// Reads the certificates from a PEM file of up to 16 MiB. There must be at least one.
///
/// # Errors
/// [`TlsError::Unreadable`], [`TlsError::NoCertificate`].
pub fn read_certificates(path: impl AsRef<Path>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let path = path.as_ref();
    raft_files::pem::certificates(&read(path, "certificate file")?)
        .map_err(|problem| TlsError::NoCertificate { path: path.to_owned(), cause: pem_error(problem) })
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
