//! Requests to a server.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft::transport::tls::crypto_provider;
use serde_json::Value;
use ureq::http::{Request, Response};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

/// An answer of whatever status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: String,
    /// `x-consul-index`, or 0; for one key that is there, the index of its last change.
    pub index: u64,
    /// Whether it promises that nothing was changed.
    pub not_applied: bool,
    /// Whether it has the header for an unknown outcome.
    pub outcome_unknown: bool,
    /// In how many seconds to come back, if it says so.
    pub retry_after: Option<u64>,
}

impl Answer {
    /// The body as JSON; null if it is none.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }

    /// The body of a success.
    ///
    /// # Errors
    /// Status and body of anything else.
    pub fn ok(self) -> Result<String, String> {
        if self.status == 200 { Ok(self.body) } else { Err(format!("{}: {}", self.status, self.body.trim())) }
    }
}

/// What lets a client into a locked server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The authority that signed the certificates of the servers, a PEM file. With one, HTTPS is spoken.
    pub ca: Option<PathBuf>,
    /// The token.
    pub token: Option<String>,
    /// Headers beside that.
    pub headers: Vec<(&'static str, String)>,
}

/// Sends one request, on a connection of its own.
///
/// # Errors
/// No answer: refused, broken off or later than ten seconds. It may have been carried out.
pub fn request(method: &str, url: &str, body: &[u8]) -> Result<Answer, String> {
    request_with(&Access::default(), method, url, body)
}

/// The same to a server that may be locked.
///
/// # Errors
/// As [`request`]; an authority that cannot be read; a certificate that is not from it.
pub fn request_with(access: &Access, method: &str, url: &str, body: &[u8]) -> Result<Answer, String> {
    // Without optimization, zeroing the default buffers of each connection dominates the CPU time of a test.
    let config = ureq::Agent::config_builder()
        .input_buffer_size(16 << 10)
        .output_buffer_size(16 << 10)
        .timeout_global(Some(Duration::from_secs(10)))
        .http_status_as_error(false)
        .allow_non_standard_methods(true);
    let config = match &access.ca {
        Some(ca) => config.tls_config(trusting(ca)?),
        None => config,
    };
    let agent = ureq::Agent::new_with_config(config.build());
    let request = Request::builder().method(method).uri(url);
    let token = access.token.iter().map(|token| ("x-consul-token", token));
    let headers = access.headers.iter().map(|(name, value)| (*name, value));
    let request = token.chain(headers).fold(request, |request, (name, value)| request.header(name, value));
    let answered = if body.is_empty() && matches!(method, "GET" | "DELETE" | "HEAD") {
        request
            .body(())
            .map_err(|error| error.to_string())
            .and_then(|r| agent.run(r).map_err(|e| e.to_string()))
    } else {
        request
            .body(body)
            .map_err(|error| error.to_string())
            .and_then(|r| agent.run(r).map_err(|e| e.to_string()))
    };
    read(answered?)
}

fn trusting(ca: &Path) -> Result<TlsConfig, String> {
    let pem = std::fs::read(ca).map_err(|error| format!("{}: {error}", ca.display()))?;
    let found = parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    let roots = RootCerts::new_with_certs(&found.collect::<Vec<_>>());
    let provider = crypto_provider();
    Ok(TlsConfig::builder().root_certs(roots).unversioned_rustls_crypto_provider(provider).build())
}

fn read(mut response: Response<ureq::Body>) -> Result<Answer, String> {
    let status = response.status().as_u16();
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let index = header("x-consul-index").and_then(|text| text.parse().ok()).unwrap_or(0);
    let not_applied = header("x-autopilot-not-applied").is_some();
    let outcome_unknown = header("x-autopilot-outcome") == Some("unknown");
    let retry_after = header("retry-after").and_then(|text| text.parse().ok());
    let body = response.body_mut().read_to_vec().map_err(|error| error.to_string())?;
    let body = String::from_utf8_lossy(&body).into_owned();
    Ok(Answer { status, body, index, not_applied, outcome_unknown, retry_after })
}

/// A GET.
///
/// # Errors
/// As [`request`].
pub fn get(url: &str) -> Result<Answer, String> {
    request("GET", url, b"")
}

/// A PUT.
///
/// # Errors
/// As [`request`].
pub fn put(url: &str, body: &[u8]) -> Result<Answer, String> {
    request("PUT", url, body)
}

/// Sends a GET on a connection that stays open, and reads nothing yet.
///
/// # Errors
/// The server does not listen, or takes nothing.
pub fn begin(server: &str, path: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())?;
    Ok(stream)
}

/// Reads a list of keys until its end, or that of the connection. True for one that was sent to its end; and how many bytes came.
pub fn read_list(stream: &mut TcpStream) -> (bool, usize) {
    let (mut size, mut last, mut buffer) = (0, Vec::new(), vec![0; 1 << 16]);
    loop {
        match stream.read(&mut buffer) {
            Ok(read) if read > 0 => {
                size += read;
                last.extend_from_slice(&buffer[..read]);
                last.drain(..last.len().saturating_sub(8));
                if last.ends_with(b"]\r\n0\r\n\r\n") {
                    return (true, size);
                }
            }
            _ => return (false, size),
        }
    }
}
