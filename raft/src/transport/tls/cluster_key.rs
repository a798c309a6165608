//! The secret that all servers of a cluster share, and what is derived from it.
//!
//! HKDF-SHA256 (RFC 5869) turns the secret into the key of a CA, so every server has the same CA and issues its own
//! certificate. The CA's key is P-256, because browsers verify no Ed25519 certificate. Its signatures are deterministic
//! (RFC 6979), so its certificate is the same everywhere. No certificate expires: a process that has one has the secret too.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use p256::ecdsa::signature::Signer;
use p256::ecdsa::{DerSignature, SigningKey};
use raft_files::Kind;
use raft_files::redact;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SignatureAlgorithm, date_time_ymd,
};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::SystemRandom;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

const KEY_BYTES: usize = 32;
/// A rotation needs two.
pub(super) const KEYS_MAX: usize = 8;

/// A random secret that lets the servers of a cluster authenticate each other, and encrypts their traffic.
///
/// Give the same key to every server, and to nothing else: its holder can act as any server. Its text is 32 bytes in
/// base64, as from `openssl rand -base64 32`. `Debug` shows only its [id](ClusterKey::id).
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey([u8; KEY_BYTES]);

impl ClusterKey {
    /// Generates a key.
    ///
    /// # Errors
    /// The system's random number generator failed. A retry is safe.
    pub fn generate() -> io::Result<Self> {
        let random = ring::rand::generate(&SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("the system's random number generator failed"))?;
        Ok(Self(random.expose()))
    }

    /// Reads a file with one key on each line, apart from comments that begin with `#`. Blocks.
    ///
    /// # Errors
    /// [`KeyError::File`], if the file is unreadable, accessible to all users, or holds anything but 1 to 8 keys.
    pub fn read_all(path: impl AsRef<Path>) -> Result<Vec<Self>, KeyError> {
        let path = path.as_ref();
        let unusable = |problem: String| KeyError::File { path: redact::file(path, "key file"), problem };
        raft_files::check_private(path).map_err(|error| unusable(error.to_string()))?;
        let text = raft_files::read_text(path, Kind::Secret).map_err(|error| unusable(error.to_string()))?;
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            if !line.trim().is_empty() && !line.trim().starts_with('#') {
                keys.push(line.parse().map_err(|error| unusable(format!("line {number}: {error}")))?);
            }
        }
        if !(1..=KEYS_MAX).contains(&keys.len()) {
            return Err(unusable(KeyError::Count.to_string()));
        }
        Ok(keys)
    }

    /// Returns the key's text, to be stored.
    #[must_use]
    pub fn reveal(&self) -> String {
        BASE64_STANDARD.encode(self.0)
    }

    /// Returns the name of this key in logs and certificates. It is not secret.
    #[must_use]
    pub fn id(&self) -> String {
        let [a, b, c, d, e, f, ..] = self.derive("id");
        format!("{:012x}", u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
    }

    /// Derives an independent secret for one purpose, such as the encryption of another protocol.
    #[must_use]
    #[allow(clippy::missing_panics_doc, reason = "the length is fixed")]
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let mut derived = [0; 32];
        let extracted = Salt::new(HKDF_SHA256, b"raft cluster key 1").extract(&self.0);
        let purpose = [purpose.as_bytes()];
        let expanded = extracted.expand(&purpose, HKDF_SHA256);
        expanded.and_then(|output| output.fill(&mut derived)).expect("the length of one hash");
        derived
    }

    /// Returns the CA certificate in PEM. It is public: clients verify the servers with it.
    #[must_use]
    pub fn certificate(&self) -> String {
        Authority::of(self).certificate().pem()
    }
}

impl FromStr for ClusterKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let bytes = BASE64_STANDARD.decode(text.trim()).map_err(|_| KeyError::Malformed)?;
        bytes.try_into().map(Self).map_err(|_| KeyError::Malformed)
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({})", self.id())
    }
}

/// Why cluster keys cannot be used. Nothing was changed, and the error holds no key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The text is not a key. A password is refused too, because it could be guessed from one handshake.
    #[error("a cluster key is 32 random bytes in base64, as from: openssl rand -base64 32")]
    Malformed,
    /// There is no key, or there are too many.
    #[error("there must be 1 to {KEYS_MAX} cluster keys")]
    Count,
    /// A keyring that refuses plaintext would accept it again. If that is intended, restart the server.
    #[error("a running server that refuses plaintext does not accept it again")]
    Reopening,
    /// The file of keys cannot be used.
    #[error("cannot use {}: {problem}", path.display())]
    File {
        /// The file, or a placeholder if the value may be a key instead of a path.
        path: PathBuf,
        /// The cause and the remedy.
        problem: String,
    },
    /// The installed crypto provider lacks P-256, or the random number generator failed.
    #[error("cannot make a certificate from the cluster key: {0}")]
    Certificate(Box<dyn std::error::Error + Send + Sync>),
}

/// The CA of a key.
pub(super) struct Authority {
    params: CertificateParams,
    key: AuthorityKey,
}

impl Authority {
    pub(super) fn of(key: &ClusterKey) -> Self {
        let mut params = params(format!("cluster key {}", key.id()));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // One in 2^32 candidates is outside the group. RFC 9180 derives its key pairs in the same way.
        let secret = (0_u32..)
            .find_map(|attempt| SigningKey::from_slice(&key.derive(&format!("ca {attempt}"))).ok())
            .expect("nearly every candidate is a key");
        let public = secret.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        Self { params, key: AuthorityKey { secret, public } }
    }

    pub(super) fn certificate(&self) -> Certificate {
        self.params.self_signed(&self.key).expect("the parameters are fixed")
    }

    /// Issues a certificate for both sides of a connection, with a new private key.
    pub(super) fn issue(
        &self,
        names: Vec<String>,
    ) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error> {
        let mut params = params("server".to_owned());
        params.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.params, &self.key))?;
        Ok((certificate.into(), PrivateKeyDer::Pkcs8(key.serialize_der().into())))
    }
}

fn params(name: String) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    // A wrong clock must not split the cluster.
    (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 12, 31));
    params.use_authority_key_identifier_extension = true;
    params
}

/// ring cannot compute the public key of a given secret.
struct AuthorityKey {
    secret: SigningKey,
    public: Vec<u8>,
}

impl rcgen::PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: DerSignature = self.secret.sign(message);
        Ok(signature.as_bytes().to_vec())
    }
}
