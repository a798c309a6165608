//! Requests to a server.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft::transport::tls::crypto_provider;
use serde_json::Value;
use ureq::http::Request;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

/// An HTTP response of any status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The whole body, as text.
    pub body: String,
    /// `x-consul-index`, or 0. For an existing key, this is the index of its last change.
    pub index: u64,
    /// Whether the server guarantees that nothing was changed.
    pub not_applied: bool,
    /// Whether the server reports the outcome as unknown.
    pub outcome_unknown: bool,
    /// `retry-after`, in seconds.
    pub retry_after: Option<u64>,
    /// `x-autopilot-read-by`: how a read was served.
    pub read_by: Option<String>,
}

impl Response {
    /// Parses the body as JSON, or returns null if it is invalid.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }

    /// Returns the body if the status is 200.
    ///
    /// # Errors
    /// The status and body of any other response.
    pub fn ok(self) -> Result<String, String> {
        if self.status == 200 { Ok(self.body) } else { Err(format!("{}: {}", self.status, self.body.trim())) }
    }
}

/// A client's credentials for a secured server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The PEM file of the CA that signed the servers' certificates. If set, requests use HTTPS.
    pub ca: Option<PathBuf>,
    /// The token to send with every request.
    pub token: Option<String>,
    /// Additional headers.
    pub headers: Vec<(&'static str, String)>,
}

/// Sends one request on a new connection.
///
/// # Errors
/// If the connection is refused or lost, or no response arrives within ten seconds. The request may have been applied.
pub fn request(method: &str, url: &str, body: &[u8]) -> Result<Response, String> {
    request_with(&Access::default(), method, url, body)
}

/// Like [`request`], with credentials.
///
/// # Errors
/// As [`request`], or if the CA file is unreadable or did not sign the server's certificate.
pub fn request_with(access: &Access, method: &str, url: &str, body: &[u8]) -> Result<Response, String> {
    Client::new(access, Duration::from_secs(10))?.request(method, url, body)
}

/// A client that reuses its connections. It never sends a request twice.
#[derive(Clone, Debug)]
pub struct Client {
    agent: ureq::Agent,
    access: Access,
}

impl Client {
    /// Creates a client whose requests fail after `timeout`.
    ///
    /// # Errors
    /// If the CA file is unreadable.
    pub fn new(access: &Access, timeout: Duration) -> Result<Self, String> {
        // Without optimization, zeroing the default buffers of each connection dominates the CPU time of a test.
        let config = ureq::Agent::config_builder()
            .input_buffer_size(16 << 10)
            .output_buffer_size(16 << 10)
            .timeout_global(Some(timeout))
            .http_status_as_error(false)
            .proxy(None)
            .allow_non_standard_methods(true);
        let config = match &access.ca {
            Some(ca) => config.tls_config(tls_config(ca)?),
            None => config,
        };
        Ok(Self { agent: config.build().into(), access: access.clone() })
    }

    /// Sends a request and reads the response.
    ///
    /// # Errors
    /// As [`request`].
    pub fn request(&self, method: &str, url: &str, body: &[u8]) -> Result<Response, String> {
        read(self.send(method, url, body).map_err(|error| error.to_string())?)
    }

    /// Sends a request, and leaves the body of the response to the caller.
    ///
    /// # Errors
    /// As [`request`].
    pub fn send(
        &self,
        method: &str,
        url: &str,
        body: &[u8],
    ) -> Result<ureq::http::Response<ureq::Body>, ureq::Error> {
        let request = Request::builder().method(method).uri(url);
        let token = self.access.token.iter().map(|token| ("x-consul-token", token));
        let headers = self.access.headers.iter().map(|(name, value)| (*name, value));
        let request =
            token.chain(headers).fold(request, |request, (name, value)| request.header(name, value));
        if body.is_empty() && matches!(method, "GET" | "DELETE" | "HEAD") {
            self.agent.run(request.body(())?)
        } else {
            self.agent.run(request.body(body)?)
        }
    }
}

fn tls_config(ca: &Path) -> Result<TlsConfig, String> {
    let pem = std::fs::read(ca).map_err(|error| format!("{}: {error}", ca.display()))?;
    let certificates = parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    let roots = RootCerts::new_with_certs(&certificates.collect::<Vec<_>>());
    let provider = crypto_provider();
    Ok(TlsConfig::builder().root_certs(roots).unversioned_rustls_crypto_provider(provider).build())
}

fn read(mut response: ureq::http::Response<ureq::Body>) -> Result<Response, String> {
    let status = response.status().as_u16();
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let index = header("x-consul-index").and_then(|text| text.parse().ok()).unwrap_or(0);
    let not_applied = header("x-autopilot-not-applied").is_some();
    let outcome_unknown = header("x-autopilot-outcome") == Some("unknown");
    let retry_after = header("retry-after").and_then(|text| text.parse().ok());
    let read_by = header("x-autopilot-read-by").map(str::to_owned);
    let body = response.body_mut().read_to_vec().map_err(|error| error.to_string())?;
    let body = String::from_utf8_lossy(&body).into_owned();
    Ok(Response { status, body, index, not_applied, outcome_unknown, retry_after, read_by })
}

/// Sends a GET.
///
/// # Errors
/// As [`request`].
pub fn get(url: &str) -> Result<Response, String> {
    request("GET", url, b"")
}

/// Sends a PUT.
///
/// # Errors
/// As [`request`].
pub fn put(url: &str, body: &[u8]) -> Result<Response, String> {
    request("PUT", url, body)
}

/// Sends a GET and returns the open connection, without reading the response.
///
/// # Errors
/// If connecting or writing fails.
pub fn send_get(server: &str, path: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())?;
    Ok(stream)
}

/// Reads a chunked list of keys until it or the connection ends. Returns whether it was complete, and the bytes read.
pub fn read_list(stream: &mut TcpStream) -> (bool, usize) {
    let (mut size, mut tail, mut buffer) = (0, Vec::new(), vec![0; 1 << 16]);
    loop {
        match stream.read(&mut buffer) {
            Ok(read) if read > 0 => {
                size += read;
                tail.extend_from_slice(&buffer[..read]);
                tail.drain(..tail.len().saturating_sub(8));
                if tail.ends_with(b"]\r\n0\r\n\r\n") {
                    return (true, size);
                }
            }
            _ => return (false, size),
        }
    }
}
