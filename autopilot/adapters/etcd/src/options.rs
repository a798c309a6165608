//! Connection options: endpoints, TLS and authentication.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft_files::redact;
use raft_files::{Kind, pem};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{CertificateError, Error as TlsError};
use ureq::http::Uri;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

use crate::error::OptionsError;

/// Before OpenSSL 3.2, `openssl x509 -req` issues version 1 unless there is an extension. rustls rejects that.
const OLD_CERTIFICATE: &str = "only X.509 version 3 certificates are supported; issue it again with an extension: \
                               `openssl x509 -req -extfile <(echo extendedKeyUsage=clientAuth) ...`";

/// Connection options for etcd: endpoints, TLS and authentication. Start with [`Options::new`].
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// Client URLs of members, or `HOST:PORT`. The other members are discovered through them.
    pub endpoints: Vec<String>,
    /// The PEM file of the CA that signed the members' certificates. If set, only HTTPS is used.
    #[doc(alias = "CA")]
    pub authority: Option<PathBuf>,
    /// The client certificate and its key, as PEM files, for mutual TLS.
    #[doc(alias = "mTLS")]
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Name and password of a user with the role `root`.
    pub user: Option<(String, String)>,
    /// A file with the password, which is read at each login and overrides the one in `user`.
    pub password_file: Option<PathBuf>,
    /// The timeout for a read request to one member. Default: 400 ms. A hung member delays each poll by this
    /// much, so keep it below half of [`Intervals::query`](autopilot::config::Intervals::query).
    pub timeout: Duration,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

impl Options {
    /// Creates options for plain HTTP without authentication.
    pub fn new<T: Into<String>>(endpoints: impl IntoIterator<Item = T>) -> Self {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        Self {
            endpoints,
            authority: None,
            identity: None,
            user: None,
            password_file: None,
            timeout: Duration::from_millis(400),
        }
    }

    /// The endpoints as URLs.
    pub(crate) fn urls(&self) -> Result<Vec<String>, OptionsError> {
        let endpoints = self.endpoints.iter().filter(|endpoint| !endpoint.trim().is_empty());
        let urls: Vec<String> = endpoints.map(|endpoint| self.url(endpoint)).collect::<Result<_, _>>()?;
        if urls.is_empty() { Err(OptionsError::NoEndpoint) } else { Ok(urls) }
    }

    /// Normalizes an endpoint. With a CA, plain HTTP is rejected even if a member advertises it, so that the
    /// password is never sent unencrypted.
    pub(crate) fn url(&self, endpoint: &str) -> Result<String, OptionsError> {
        // Anything before an @ is a credential and must not appear in errors.
        let redacted = endpoint.rsplit('@').next().unwrap_or_default();
        let invalid = |problem| Err(OptionsError::Endpoint { endpoint: redact::text(redacted), problem });
        let malformed = "is not a URL like http://127.0.0.1:2379";
        if endpoint.contains('@') {
            return invalid("contains credentials; pass the user and password separately");
        }
        let scheme = if self.authority.is_some() { "https" } else { "http" };
        let text = endpoint.trim().trim_end_matches('/').to_ascii_lowercase();
        let (address, default_port) = match text.split_once("://") {
            None => (text.as_str(), ":2379"),
            Some((prefix, address)) if prefix == scheme => (address, ""),
            Some(("https", _)) => return invalid("uses HTTPS but no CA certificate is given"),
            Some(("http", _)) => return invalid("uses plain HTTP but a CA certificate is given"),
            Some(_) => return invalid(malformed),
        };
        match address.parse::<Uri>().ok().as_ref().and_then(Uri::authority) {
            Some(parsed) if parsed.host() == address => Ok(format!("{scheme}://{address}{default_port}")),
            Some(parsed) if parsed == address && parsed.port_u16().is_some() && !parsed.host().is_empty() => {
                Ok(format!("{scheme}://{address}"))
            }
            _ => invalid(malformed),
        }
    }

    /// Returns the user's name and current password. Blocks.
    pub(crate) fn credentials(&self) -> Result<Option<(String, String)>, OptionsError> {
        let (Some((name, _)), Some(file)) = (&self.user, &self.password_file) else {
            return Ok(self.user.clone());
        };
        let text = raft_files::read_text(file, Kind::Secret).map_err(|error| OptionsError::File {
            file: redact::password_file(file),
            problem: error.to_string(),
        })?;
        Ok(Some((name.clone(), text.trim_end_matches(['\r', '\n']).to_owned())))
    }

    /// Returns the contents of the TLS files, to detect a change.
    pub(crate) fn tls_files(&self) -> Vec<Option<Vec<u8>>> {
        let client_files = self.identity.iter().flat_map(|(certificate, key)| [certificate, key]);
        let files = self.authority.iter().chain(client_files).filter(|file| !raft_files::is_stream(file));
        files.map(|file| raft_files::read(file, Kind::Pem).ok()).collect()
    }

    pub(crate) fn tls(&self) -> Result<TlsConfig, OptionsError> {
        let ca_certs = self.authority.as_deref().map(certificates).transpose()?.unwrap_or_default();
        let client_cert = self.identity.as_ref().map(|(certificate, key)| match self.authority {
            Some(_) => identity(certificate, key),
            None => Err(unusable(certificate, &"a client certificate requires a CA certificate")),
        });
        let tls = TlsConfig::builder().root_certs(RootCerts::new_with_certs(&ca_certs));
        let tls = tls.unversioned_rustls_crypto_provider(crypto_provider());
        Ok(tls.client_cert(client_cert.transpose()?).build())
    }
}

/// The same choice as `raft::transport::tls::crypto_provider`; this crate does not depend on `raft`.
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange; docs/design/decisions.md says why it stays"
)]
fn crypto_provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()))
}

fn unusable(file: &Path, problem: &impl ToString) -> OptionsError {
    OptionsError::File { file: redact::file(file, "file"), problem: problem.to_string() }
}

/// Reads a PEM file. `kind` describes it in an error.
fn read(file: &Path, kind: &str) -> Result<String, OptionsError> {
    let text = raft_files::read_text(file, Kind::Pem)
        .map_err(|error| OptionsError::File { file: redact::file(file, kind), problem: error.to_string() })?;
    if let Some(warning) = pem::warning(file, &text) {
        // The watcher has no log.
        eprintln!("Warning: {warning}");
    }
    Ok(text)
}

fn certificates(file: &Path) -> Result<Vec<Certificate<'static>>, OptionsError> {
    let found = pem::certificates(&read(file, "certificate file")?)
        .map_err(|problem| unusable(file, &format!("no PEM certificate found: {problem}")))?;
    Ok(found.iter().map(|der| Certificate::from_der(der).to_owned()).collect())
}

fn identity(certificate: &Path, key: &Path) -> Result<ClientCert, OptionsError> {
    let chain = certificates(certificate)?;
    let text = read(key, "key file")?;
    let der =
        pem::key(&text).map_err(|problem| unusable(key, &format!("no PEM private key found: {problem}")))?;
    // The HTTP client takes a key only as PEM, and would check it only in its first request.
    let private_key =
        PrivateKey::from_pem(text.as_bytes()).map_err(|_| unusable(key, &pem::Problem::Malformed))?;
    CertifiedKey::from_der(vec![chain[0].der().to_vec().into()], der, &crypto_provider()).map_err(
        |error| match error {
            TlsError::InconsistentKeys(_) => {
                unusable(key, &format!("the key does not go with {}: {error}", certificate.display()))
            }
            TlsError::InvalidCertificate(CertificateError::Other(cause))
                if matches!(cause.0.downcast_ref(), Some(webpki::Error::UnsupportedCertVersion)) =>
            {
                unusable(certificate, &OLD_CERTIFICATE)
            }
            TlsError::InvalidCertificate(cause) => {
                unusable(certificate, &format!("invalid certificate: {cause}"))
            }
            _ => unusable(key, &error),
        },
    )?;
    Ok(ClientCert::new_with_certs(&chain, private_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_normalized_or_rejected() {
        let plain = Options::new([""]);
        assert!(matches!(plain.urls(), Err(OptionsError::NoEndpoint)));
        for (input, url) in [
            (" HTTP://Host:1/ ", "http://host:1"),
            ("host", "http://host:2379"),
            ("[::1]:7", "http://[::1]:7"),
            ("http://host", "http://host"),
        ] {
            assert_eq!(plain.url(input).expect(input), url);
        }
        for input in ["https://a:1", "unix://a:1", "a:99999", "a:1/v3", ":1", "a b", "root:secret@a:1"] {
            assert!(!plain.url(input).expect_err(input).to_string().contains("secret"));
        }
        let secure = Options { authority: Some("ca.pem".into()), ..plain };
        assert_eq!(secure.url("a:1").expect("a host"), "https://a:1");
        assert!(secure.url("http://a:1").is_err());
    }
}
