//! Client credentials for a secured server: the trusted CA, the token and the client certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use autopilot_node::internals::security::Secret;
use autopilot_operator::internals;
use clap::Args;
use parking_lot::Mutex;
use raft::transport::tls::crypto_provider;
use raft::transport::tls::rustls::sign::CertifiedKey;
use raft_files::redact;
use raft_files::{Kind, pem};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

/// TLS and token flags, with the same names and environment variables as in Consul.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Client options")]
pub(crate) struct AccessArgs {
    /// ACL token. Visible in the process list; prefer --token-file [env: AUTOPILOT_HTTP_TOKEN, then CONSUL_HTTP_TOKEN]
    #[arg(long, value_name = "TOKEN", value_parser = parse_secret, allow_hyphen_values = true, conflicts_with = "token_file")]
    token: Option<Secret>,
    /// File containing the ACL token [env: AUTOPILOT_HTTP_TOKEN_FILE, then CONSUL_HTTP_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// CA certificate (PEM) to verify the server with; enables HTTPS [env: AUTOPILOT_CACERT, then CONSUL_CACERT]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Client certificate (PEM) for mTLS [env: AUTOPILOT_CLIENT_CERT, then CONSUL_CLIENT_CERT]
    #[arg(long, value_name = "FILE")]
    client_cert: Option<PathBuf>,
    /// Private key (PEM) of the client certificate [env: AUTOPILOT_CLIENT_KEY, then CONSUL_CLIENT_KEY]
    #[arg(long, value_name = "FILE")]
    client_key: Option<PathBuf>,
    /// Name to verify in the server's certificate, if it differs from the address [env: AUTOPILOT_TLS_SERVER_NAME, then
    /// CONSUL_TLS_SERVER_NAME]
    #[arg(long, value_name = "NAME")]
    tls_server_name: Option<String>,
}

/// One in 64 generated tokens starts with a hyphen. A flag that follows a missing token must not be taken for one.
fn parse_secret(text: &str) -> Result<Secret, String> {
    let name = text.split('=').next().unwrap_or_default();
    if name.starts_with('-') && name.bytes().all(|byte| byte == b'-' || byte.is_ascii_lowercase()) {
        return Err("expected a token, but this looks like a flag".to_owned());
    }
    Ok(Secret::new(internals::plain(text)))
}

/// Credentials resolved from flags and environment variables.
#[derive(Debug, Clone, Default)]
pub(crate) struct Credentials {
    /// Shared by the clones, so that all clients of a command follow a rotation.
    token: Arc<Mutex<Option<Secret>>>,
    /// The token's file, if it can be read again.
    token_file: Option<PathBuf>,
    /// `None` for plain HTTP. Shared like the token.
    tls: Option<Arc<Mutex<Tls>>>,
    pub(super) server_name: Option<String>,
}

/// The TLS settings of a client, and their files.
#[derive(Debug)]
struct Tls {
    ca_file: PathBuf,
    /// The client's certificate and key.
    identity_files: Option<(PathBuf, PathBuf)>,
    /// The contents of the files when they were last loaded. `None` if they cannot be read again.
    contents: Option<Vec<Vec<u8>>>,
    config: TlsConfig,
    has_changed: bool,
}

impl Tls {
    fn load(ca_file: PathBuf, identity_files: Option<(PathBuf, PathBuf)>) -> Result<Self, FileError> {
        let contents = read_all(&ca_file, identity_files.as_ref());
        let identity = identity_files.as_ref().map(|(certificate, key)| load_client_cert(certificate, key));
        let identity = identity.transpose()?;
        let config = tls_config(&certificates(&ca_file)?, identity);
        Ok(Self { ca_file, identity_files, contents, config, has_changed: false })
    }

    /// Loads the files again if they have changed. Unusable ones may be in the middle of a change, so the settings then stay.
    fn refresh(&mut self) {
        let contents =
            self.contents.as_ref().and_then(|_| read_all(&self.ca_file, self.identity_files.as_ref()));
        if contents.is_some()
            && contents != self.contents
            && let Ok(loaded) = Self::load(self.ca_file.clone(), self.identity_files.clone())
        {
            *self = Self { contents, has_changed: true, ..loaded };
        }
    }
}

fn read_all(ca_file: &Path, identity_files: Option<&(PathBuf, PathBuf)>) -> Option<Vec<Vec<u8>>> {
    let mut files = vec![ca_file];
    files.extend(identity_files.into_iter().flat_map(|(certificate, key)| [&**certificate, key]));
    if files.iter().any(|file| !can_be_read_again(file)) {
        return None;
    }
    files.into_iter().map(|file| raft_files::read(file, Kind::Pem).ok().map(|bytes| bytes.to_vec())).collect()
}

fn can_be_read_again(file: &Path) -> bool {
    !raft_files::is_stream(file) && !raft_files::is_descriptor(file)
}

impl Credentials {
    /// Returns the TLS settings; `None` for plain HTTP.
    pub(super) fn tls(&self) -> Option<TlsConfig> {
        Some(self.tls.as_ref()?.lock().config.clone())
    }

    /// Returns the current TLS settings if their files have changed since the command began, as in a rotation of the CA.
    pub(super) fn changed_tls(&self) -> Option<TlsConfig> {
        let mut tls = self.tls.as_ref()?.lock();
        tls.refresh();
        tls.has_changed.then(|| tls.config.clone())
    }

    pub(super) fn token(&self) -> Option<Secret> {
        self.token.lock().clone()
    }

    /// Reads the token file again, and returns its token if that is not the refused one. An earlier read would fail where
    /// the file changes before the servers do.
    pub(super) fn replace_token(&self, refused: Option<&Secret>) -> Option<Secret> {
        let token = read_token(self.token_file.as_ref()?).ok().filter(|token| Some(token) != refused)?;
        *self.token.lock() = Some(token.clone());
        Some(token)
    }
}

/// Returns the value of `AUTOPILOT_<name>`, or of `CONSUL_<name>` if that is unset or empty.
pub(super) fn env_var(name: &str) -> Option<String> {
    let lookup = |program: &str| std::env::var(format!("{program}_{name}")).ok();
    ["AUTOPILOT", "CONSUL"]
        .into_iter()
        .filter_map(lookup)
        .map(|value| internals::plain(&value).to_owned())
        .find(|value| !value.is_empty())
}

impl AccessArgs {
    /// Loads the token, certificate and key files.
    ///
    /// # Errors
    /// A file is unusable. Nothing was sent.
    pub(crate) fn credentials(&self) -> Result<Credentials, FileError> {
        let file = |flag: &Option<PathBuf>, name| flag.clone().or_else(|| env_var(name).map(PathBuf::from));
        let (token, token_file) = match (&self.token, &self.token_file, env_var("HTTP_TOKEN")) {
            (Some(token), ..) => (Some(token.clone()), None),
            (None, None, Some(token)) => (Some(Secret::new(token)), None),
            (None, flag, _) => {
                let path = file(flag, "HTTP_TOKEN_FILE");
                (path.as_deref().map(read_token).transpose()?, path)
            }
        };
        let token_file = token_file.filter(|path| can_be_read_again(path));
        let ca_file = file(&self.ca_file, "CACERT");
        let identity_files =
            match (file(&self.client_cert, "CLIENT_CERT"), file(&self.client_key, "CLIENT_KEY")) {
                (Some(certificate), Some(key)) => Some((certificate, key)),
                (None, None) => None,
                (Some(file), None) | (None, Some(file)) => {
                    return Err(file_error(&file, "--client-cert and --client-key must be used together"));
                }
            };
        let tls = match (ca_file, identity_files) {
            (Some(ca_file), identity_files) => {
                Some(Arc::new(Mutex::new(Tls::load(ca_file, identity_files)?)))
            }
            // They are unused, but a mistake in them is still reported.
            (None, Some((certificate, key))) => load_client_cert(&certificate, &key).map(|_| None)?,
            (None, None) => None,
        };
        let server_name = self.tls_server_name.clone().or_else(|| env_var("TLS_SERVER_NAME"));
        Ok(Credentials { token: Arc::new(Mutex::new(token)), token_file, tls, server_name })
    }
}

fn tls_config(roots: &[Certificate<'static>], client_cert: Option<ClientCert>) -> TlsConfig {
    TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(roots))
        .client_cert(client_cert)
        .unversioned_rustls_crypto_provider(crypto_provider())
        .build()
}

/// A token, certificate or key file is unusable. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {problem}", .file.display())]
pub(crate) struct FileError {
    file: PathBuf,
    problem: String,
}

fn file_error(file: &Path, problem: &str) -> FileError {
    FileError { file: redact::file(file, "file"), problem: problem.to_owned() }
}

/// `kind` describes the file, in case its contents were given in place of its path.
fn unreadable(file: &Path, kind: &str, error: &std::io::Error) -> FileError {
    FileError { file: redact::file(file, kind), problem: error.to_string() }
}

fn read_token(file: &Path) -> Result<Secret, FileError> {
    let text =
        raft_files::read_text(file, Kind::Secret).map_err(|error| unreadable(file, "token file", &error))?;
    match internals::plain(&text) {
        "" => Err(file_error(file, "it is empty")),
        token if token.contains(['\n', '\r']) => {
            Err(file_error(file, "it has several lines, but should hold only the token"))
        }
        token => Ok(Secret::new(token)),
    }
}

fn read_pem(file: &Path, kind: &str) -> Result<String, FileError> {
    let text = raft_files::read_text(file, Kind::Pem).map_err(|error| unreadable(file, kind, &error))?;
    if let Some(warning) = pem::warning(file, &text) {
        eprintln!("Warning: {warning}");
    }
    Ok(text)
}

/// Reads the certificates in a PEM file, and fails if there is none.
fn certificates(file: &Path) -> Result<Vec<Certificate<'static>>, FileError> {
    let found = pem::certificates(&read_pem(file, "certificate file")?)
        .map_err(|problem| file_error(file, &format!("no PEM certificate: {problem}")))?;
    Ok(found.iter().map(|der| Certificate::from_der(der).to_owned()).collect())
}

fn load_client_cert(certificate: &Path, key: &Path) -> Result<ClientCert, FileError> {
    let chain = certificates(certificate)?;
    let text = read_pem(key, "key file")?;
    let der =
        pem::key(&text).map_err(|problem| file_error(key, &format!("no PEM private key: {problem}")))?;
    // The HTTP client takes a key only as PEM. It would notice a mismatch only in its first request, and not name the files.
    let private_key =
        PrivateKey::from_pem(text.as_bytes()).map_err(|_| file_error(key, "the key is damaged"))?;
    CertifiedKey::from_der(vec![chain[0].der().to_vec().into()], der, &crypto_provider()).map_err(
        |error| file_error(key, &format!("it does not work with {}: {error}", certificate.display())),
    )?;
    Ok(ClientCert::new_with_certs(&chain, private_key))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        access: AccessArgs,
    }

    #[test]
    fn token_may_start_with_hyphen_unless_it_is_a_flag() {
        let parse =
            |word| TestCli::try_parse_from(["kv", "--token", word]).ok().and_then(|cli| cli.access.token);
        for token in ["-Bq7_x", "--Bq7_x", "Bq7-x"] {
            assert_eq!(parse(token), Some(Secret::new(token)), "{token}");
        }
        for flag in ["--cas", "-h", "--ca-file=CA.pem", "--"] {
            assert_eq!(parse(flag), None, "{flag}");
        }
    }
}
