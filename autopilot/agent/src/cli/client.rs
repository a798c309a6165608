//! The blocking HTTP client of all subcommands, with timeouts, a response size limit and actionable errors.

use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

use autopilot_node::internals::address::{Address, HTTP_PORT};
use autopilot_node::internals::headers::TOKEN;
use autopilot_node::internals::security::Secret;
use autopilot_operator::http::params::encode;
use autopilot_operator::internals;
use raft::transport::tls::rustls::{self, CertificateError};
use raft_files::redact;
use serde::de::DeserializeOwned;
use ureq::tls::TlsConfig;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};

use super::access::{Credentials, FileError};
use super::refusal::{NoLeader, Refusal};
use super::render::{sanitize, truncate};

/// Response size limit. Fits a listing of the whole store, but keeps a faulty server from exhausting memory.
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

/// Connect timeout. A reachable host accepts almost immediately.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Most characters of an error body shown on one line.
const ERROR_BODY_CHARS_MAX: usize = 1000;

/// Why a request failed.
///
/// Reads are always safe to retry. Each variant says whether a write may have been applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The address is invalid. Nothing was sent.
    #[error("{address:?} is not an HTTP address: {problem}; write HOST:PORT or http://HOST:PORT")]
    Address {
        /// The address as the user entered it, without credentials.
        address: String,
        problem: String,
    },
    /// The environment selects a namespace or partition. Nothing was sent.
    #[error(
        "CONSUL_{name} or AUTOPILOT_{name} is {value:?}, but namespaces and partitions are not supported; unset it"
    )]
    Scope {
        /// The variable, without its prefix.
        name: &'static str,
        value: String,
    },
    /// A token, certificate or key file is unusable. Nothing was sent.
    #[error(transparent)]
    File(#[from] FileError),
    /// The TLS handshake failed. Nothing was sent.
    #[error("TLS handshake with {base_url} failed: {reason}; {hint}")]
    Tls { base_url: String, reason: String, hint: &'static str },
    /// The connection failed. Nothing changed; retry when the server is running.
    #[error(
        "cannot reach {base_url}: {reason}; is the server running there? \
         Start one with \"autopilot agent\", or set another address with --http-addr"
    )]
    Unreachable { base_url: String, reason: String },
    /// The request timed out. A write may have been applied: read before retrying.
    #[error(
        "{base_url} did not respond within {after:?}; a change may still have been made, so check before you retry"
    )]
    TimedOut { base_url: String, after: Duration },
    /// The connection broke or the response is not HTTP. A write may have been applied: read before retrying.
    #[error(
        "request to {base_url} failed: {reason}; a change may still have been made, so check before you retry"
    )]
    Broken { base_url: String, reason: String },
    /// The cluster has no leader. Nothing changed; retry.
    #[error(
        "{base_url} has no cluster leader; {}",
        .detail.as_deref().unwrap_or("retry shortly, or use --stale for a command that can read its local state")
    )]
    NoLeader {
        base_url: String,
        /// The server's explanation, if any.
        detail: Option<String>,
    },
    /// The server refused. Codes below 500 mean that nothing changed.
    #[error("{base_url} refused {endpoint}: {status} {body}")]
    Refused {
        base_url: String,
        /// Method and path.
        endpoint: String,
        status: u16,
        kind: Refusal,
        body: String,
    },
    /// The response does not match the API. A write may have been applied.
    #[error("unexpected response from {base_url} to {endpoint} ({problem}); is this an autopilot server?")]
    Malformed {
        base_url: String,
        /// Method and path.
        endpoint: String,
        problem: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Get,
    Put,
    Post,
    Delete,
}

impl Method {
    fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Put => "PUT",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }
}

/// A request before it is sent.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    method: Method,
    path: String,
    query: Vec<(&'static str, Option<String>)>,
    body: Vec<u8>,
}

impl Request {
    /// A request for a path below `/v1`, which must be encoded already: see [`encode`].
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), query: Vec::new(), body: Vec::new() }
    }

    /// Adds a parameter without a value.
    pub(crate) fn flag(mut self, name: &'static str, enabled: bool) -> Self {
        if enabled {
            self.query.push((name, None));
        }
        self
    }

    /// Adds a parameter with a value, if there is one.
    pub(crate) fn parameter(mut self, name: &'static str, value: Option<impl ToString>) -> Self {
        if let Some(value) = value {
            self.query.push((name, Some(value.to_string())));
        }
        self
    }

    pub(crate) fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    fn method_and_path(&self) -> String {
        format!("{} /v1{}", self.method.name(), self.path)
    }

    fn url(&self, base_url: &str) -> String {
        let mut url = format!("{base_url}/v1{}", self.path);
        for (position, (name, value)) in self.query.iter().enumerate() {
            url.push(if position == 0 { '?' } else { '&' });
            url.push_str(name);
            if let Some(value) = value {
                url.push('=');
                url.push_str(&encode(value));
            }
        }
        url
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
    retry_after: Option<Duration>,
    /// How many voters a leave has left.
    pub(crate) voters: Option<u64>,
}

/// An HTTP client for one server.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    agent: ureq::Agent,
    base_url: String,
    credentials: Credentials,
    stale: bool,
    timeout: Duration,
}

impl Client {
    /// Creates a client for the server at `address`, with a per-request `timeout`.
    ///
    /// # Errors
    ///
    /// [`RequestError::Address`] for an address that is not plain HTTP.
    pub(crate) fn new(address: &str, timeout: Duration) -> Result<Self, RequestError> {
        Self::with_credentials(address, timeout, Credentials::default())
    }

    /// Like [`Client::new`], with TLS and token settings.
    ///
    /// # Errors
    ///
    /// As [`Client::new`].
    pub(crate) fn with_credentials(
        address: &str,
        timeout: Duration,
        credentials: Credentials,
    ) -> Result<Self, RequestError> {
        let tls = credentials.tls();
        let base_url = normalize_address(address, tls.is_some())?;
        let agent = build_agent(&base_url, timeout, tls);
        Ok(Self { agent, base_url, credentials, stale: false, timeout })
    }

    /// Returns a client with the same settings for another server.
    ///
    /// # Errors
    ///
    /// As [`Client::new`].
    pub(crate) fn with_address(&self, address: &str) -> Result<Self, RequestError> {
        Self::with_credentials(address, self.timeout, self.credentials.clone())
    }

    /// Returns a client for requests that may take hours. The caller must detect a stall.
    pub(crate) fn patient(&self) -> Result<Self, RequestError> {
        Self::with_credentials(&self.base_url, Duration::from_secs(24 * 3600), self.credentials.clone())
    }

    /// A long command can outlive its certificates.
    fn agent(&self) -> ureq::Agent {
        match self.credentials.changed_tls() {
            Some(tls) => build_agent(&self.base_url, self.timeout, Some(tls)),
            None => self.agent.clone(),
        }
    }

    /// Returns `SCHEME://HOST:PORT`.
    pub(crate) fn base_url(&self) -> &str {
        &self.base_url
    }

    /// Returns the request URL, with the TLS server name, if any, in place of the host.
    fn url(&self, request: &Request) -> String {
        match (&self.credentials.server_name, self.base_url.strip_prefix("https://")) {
            (Some(name), Some(address)) => {
                let port = address.rsplit_once(':').map_or("", |(_, port)| port);
                request.url(&format!("https://{name}:{port}"))
            }
            _ => request.url(&self.base_url),
        }
    }

    /// Whether reads may be answered by a server that is not the leader.
    pub(crate) fn stale(mut self, stale: bool) -> Self {
        self.stale = stale;
        self
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// # Errors
    ///
    /// Fails only if there is no response.
    pub(crate) fn send(&self, request: &Request) -> Result<Response, RequestError> {
        let token = self.credentials.token();
        let response = self.send_with(request, token.as_ref())?;
        // A long command can outlive its token. A request that gets 403 has changed nothing, so it may be repeated.
        if response.status == 403
            && let Some(rotated) = self.credentials.replace_token(token.as_ref())
        {
            return self.send_with(request, Some(&rotated));
        }
        Ok(response)
    }

    fn send_with(&self, request: &Request, token: Option<&Secret>) -> Result<Response, RequestError> {
        let mut request = request.clone();
        if self.stale && request.method == Method::Get {
            request = request.flag("stale", true);
        }
        let mut builder =
            ureq::http::Request::builder().method(request.method.name()).uri(self.url(&request));
        if let Some(token) = token {
            builder = builder.header(TOKEN, token.reveal());
        }
        let malformed = |error: ureq::http::Error| self.transport_error(error.into());
        let result = match request.method {
            Method::Get | Method::Delete => self.agent().run(builder.body(()).map_err(malformed)?),
            Method::Put | Method::Post => {
                self.agent().run(builder.body(request.body.as_slice()).map_err(malformed)?)
            }
        };
        let mut response = result.map_err(|error| self.transport_error(error))?;
        let body = response
            .body_mut()
            .with_config()
            .limit(RESPONSE_BYTES_MAX)
            .read_to_vec()
            .map_err(|error| self.transport_error(error))?;
        let number =
            |name| response.headers().get(name).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        let retry_after = number("retry-after").map(|seconds| Duration::from_secs(seconds.max(1)));
        Ok(Response {
            status: response.status().as_u16(),
            body,
            retry_after,
            voters: number("x-autopilot-voters"),
        })
    }

    /// Sends a request with streamed request and response bodies, and returns the response body on success. Only
    /// connecting has a timeout: the caller must detect a stalled transfer.
    ///
    /// # Errors
    ///
    /// Fails if there is no response or the status is not 200.
    pub(crate) fn stream(
        &self,
        request: &Request,
        body: Option<(Option<u64>, Box<dyn Read>)>,
    ) -> Result<impl Read + use<>, RequestError> {
        let url = self.url(request);
        let token = self.credentials.token();
        let token = token.as_ref().map(|token| token.reveal());
        let result = match body {
            None => {
                let get = self.agent().get(url).config().timeout_global(None).build();
                token.into_iter().fold(get, |get, token| get.header(TOKEN, token)).call()
            }
            Some((size, body)) => {
                let put = self.agent().put(url).config().timeout_global(None).build();
                let put = token.into_iter().fold(put, |put, token| put.header(TOKEN, token));
                let put = size.into_iter().fold(put, |put, size| put.header("Content-Length", size));
                put.send(ureq::SendBody::from_owned_reader(body))
            }
        };
        let mut response = result.map_err(|error| self.transport_error(error))?;
        let status = response.status().as_u16();
        if status == 200 {
            return Ok(response.into_body().into_reader());
        }
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        let body = body.map_err(|error| self.transport_error(error))?;
        Err(self.refused(request, &Response { status, body, retry_after: None, voters: None }))
    }

    pub(crate) fn timed_out(&self, after: Duration) -> RequestError {
        RequestError::TimedOut { base_url: self.base_url.clone(), after }
    }

    pub(crate) const fn is_stale(&self) -> bool {
        self.stale
    }

    /// Sends a request and returns the body of a successful response.
    ///
    /// # Errors
    ///
    /// Fails if there is no response or the status is not 200.
    pub(crate) fn fetch(&self, request: &Request) -> Result<Vec<u8>, RequestError> {
        let response = self.send(request)?;
        if response.status == 200 { Ok(response.body) } else { Err(self.refused(request, &response)) }
    }

    /// Like [`Client::fetch`], but repeats a request that is refused with `Retry-After`, until the timeout.
    pub(crate) fn fetch_when_admitted(&self, request: &Request) -> Result<Vec<u8>, RequestError> {
        let started = Instant::now();
        loop {
            let response = self.send(request)?;
            match response.retry_after {
                _ if response.status == 200 => return Ok(response.body),
                Some(wait) if wait <= self.timeout.saturating_sub(started.elapsed()) => {
                    std::thread::sleep(wait);
                }
                _ => return Err(self.refused(request, &response)),
            }
        }
    }

    /// Sends a request and decodes the response as JSON.
    ///
    /// # Errors
    ///
    /// Like [`Client::fetch`], and also if the response cannot be decoded.
    pub(crate) fn json<T: DeserializeOwned>(&self, request: &Request) -> Result<T, RequestError> {
        let body = self.fetch(request)?;
        self.decode(request, &body)
    }

    /// Decodes a response body as JSON.
    ///
    /// # Errors
    ///
    /// [`RequestError::Malformed`] if decoding fails.
    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        request: &Request,
        body: &[u8],
    ) -> Result<T, RequestError> {
        serde_json::from_slice(body).map_err(|error| self.malformed(request, &error.to_string()))
    }

    pub(crate) fn malformed(&self, request: &Request, problem: &str) -> RequestError {
        RequestError::Malformed {
            base_url: self.base_url.clone(),
            endpoint: request.method_and_path(),
            problem: problem.to_owned(),
        }
    }

    /// Builds the error for an unsuccessful status.
    pub(crate) fn refused(&self, request: &Request, response: &Response) -> RequestError {
        let text = String::from_utf8_lossy(&response.body);
        let text = sanitize(text.trim());
        if let Some(NoLeader { detail }) = NoLeader::of(response.status, &text) {
            return RequestError::NoLeader { base_url: self.base_url.clone(), detail };
        }
        let body = truncate(&text, ERROR_BODY_CHARS_MAX);
        RequestError::Refused {
            base_url: self.base_url.clone(),
            endpoint: request.method_and_path(),
            status: response.status,
            kind: Refusal::of(response.status, &body),
            body,
        }
    }

    fn transport_error(&self, error: ureq::Error) -> RequestError {
        let base_url = self.base_url.clone();
        match error {
            // Nothing was sent.
            ureq::Error::Timeout(ureq::Timeout::Resolve | ureq::Timeout::Connect) => {
                RequestError::Unreachable { base_url, reason: "connection timed out".to_owned() }
            }
            ureq::Error::Timeout(_) => RequestError::TimedOut { base_url, after: self.timeout },
            ureq::Error::HostNotFound => {
                RequestError::Unreachable { base_url, reason: "the host name does not resolve".to_owned() }
            }
            ureq::Error::ConnectionFailed => {
                RequestError::Unreachable { base_url, reason: "connection failed".to_owned() }
            }
            ureq::Error::Io(error) if error.kind() == ErrorKind::ConnectionRefused => {
                RequestError::Unreachable { base_url, reason: "connection refused".to_owned() }
            }
            ureq::Error::Io(error)
                if matches!(error.kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) =>
            {
                RequestError::Unreachable { base_url, reason: error.to_string() }
            }
            ureq::Error::Io(error) if is_tls_error(&error) => tls_error(base_url, &error),
            other => RequestError::Broken { base_url, reason: other.to_string() },
        }
    }
}

fn build_agent(base_url: &str, timeout: Duration, tls: Option<TlsConfig>) -> ureq::Agent {
    let config = ureq::Agent::config_builder()
        .timeout_global(Some(timeout))
        // Shorter than the global timeout, so that the two can be told apart.
        .timeout_connect(Some(CONNECT_TIMEOUT.min(timeout / 2)))
        .http_status_as_error(false)
        // A web proxy from the environment would otherwise receive requests for 127.0.0.1.
        .proxy(None)
        .max_redirects(0)
        .max_redirects_will_error(false)
        // A pooled connection to a server that was killed since would fail the next request.
        .max_idle_connections(0);
    match tls {
        Some(tls) => ureq::Agent::with_parts(
            config.tls_config(tls).build(),
            DefaultConnector::default(),
            FixedResolver { base_url: base_url.to_owned(), inner: DefaultResolver::default() },
        ),
        None => config.build().into(),
    }
}

/// Whether the TLS handshake failed, so that no request was sent.
fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>())
}

fn tls_error(base_url: String, error: &io::Error) -> RequestError {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let hint = match inner {
        Some(rustls::Error::InvalidMessage(_)) => {
            "the server does not seem to use TLS: prefix its address with http://"
        }
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => "use an address that is in the server's certificate, or set --tls-server-name",
        Some(rustls::Error::AlertReceived(_)) => {
            "the server may require a client certificate: set --client-cert and --client-key"
        }
        _ => "pass the CA of the server's certificate with --ca-file",
    };
    RequestError::Tls { base_url, reason: error.to_string(), hint }
}

/// Resolves the server's real address, regardless of the TLS server name in the URL.
#[derive(Debug)]
struct FixedResolver {
    base_url: String,
    inner: DefaultResolver,
}

impl Resolver for FixedResolver {
    fn resolve(
        &self,
        _: &ureq::http::Uri,
        config: &ureq::config::Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let address = self.base_url.parse().map_err(ureq::http::Error::from)?;
        self.inner.resolve(&address, config, timeout)
    }
}

/// Normalizes an address to `SCHEME://HOST:PORT`. The scheme defaults to https if TLS is configured.
fn normalize_address(text: &str, tls: bool) -> Result<String, RequestError> {
    // A URL may hold a password or a token.
    let shown = redact::text(text.rsplit('@').next().unwrap_or_default());
    let invalid =
        |problem: String| RequestError::Address { address: shown.clone(), problem: redact::text(&problem) };
    // Go programs, including Consul, treat an address without a host as localhost.
    let port = internals::plain(text).strip_prefix(':').and_then(|port| port.parse::<u16>().ok());
    let localhost = port.map(|port| format!("127.0.0.1:{port}"));
    let address = Address::parse(localhost.as_deref().unwrap_or(text), HTTP_PORT);
    let address = address.map_err(|error| invalid(error.to_string()))?;
    let (scheme, default_port) = match address.scheme.as_deref() {
        None if tls => ("https", HTTP_PORT),
        None => ("http", HTTP_PORT),
        // A URL without a port uses the scheme's default port, where a proxy may listen.
        Some("http") => ("http", 80),
        Some("https") if tls => ("https", 443),
        Some("https") => {
            return Err(invalid("https requires a CA certificate: set --ca-file".to_owned()));
        }
        Some(_) => return Err(invalid("the scheme is neither http nor https".to_owned())),
    };
    let url = format!("{scheme}://{}", address.with_port(default_port));
    if url.parse::<ureq::http::Uri>().is_err() {
        return Err(invalid("the host is malformed".to_owned()));
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::super::fake_server::FakeServer;
    use super::*;

    #[test]
    fn addresses_are_normalized_or_rejected() {
        for (input, expected) in [
            ("127.0.0.1:8500", "http://127.0.0.1:8500"),
            ("http://localhost:8500/", "http://localhost:8500"),
            ("http://[::1]:8500", "http://[::1]:8500"),
            ("HTTP://10.0.0.2:8500", "http://10.0.0.2:8500"),
            ("10.0.0.2", "http://10.0.0.2:8500"),
            ("http://autopilot.example", "http://autopilot.example:80"),
            ("::1", "http://[::1]:8500"),
            (":8501", "http://127.0.0.1:8501"),
            ("\"127.0.0.1:8500\"\r", "http://127.0.0.1:8500"),
        ] {
            assert_eq!(normalize_address(input, false).expect("a valid address"), expected);
        }
        for bad in [
            "",
            "https://h:1",
            "unix:///tmp/s",
            "h:1/v1",
            "user@h:1",
            "h:port",
            "a b:1",
            "h:99999",
            "8500",
            "a:1,b:1",
        ] {
            let error = normalize_address(bad, false).expect_err(bad).to_string();
            assert!(error.contains("is not an HTTP address"), "{bad}: {error}");
        }
    }

    #[test]
    fn unreachable_error_names_the_address() {
        let address = autopilot_node::internals::support::unused_address().to_string();
        let client = Client::new(&address, Duration::from_secs(60)).expect("a client");
        let error = client.send(&Request::new(Method::Get, "/status/leader")).expect_err("port is closed");
        assert!(matches!(error, RequestError::Unreachable { .. }), "{error:?}");
        assert!(error.to_string().contains(&address) && error.to_string().contains("--http-addr"), "{error}");
    }

    #[test]
    fn unresponsive_server_times_out() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        // On a busy machine, a short timeout can expire before the connection is made.
        let times_out = [100, 2_000, 60_000].into_iter().any(|millis| {
            let client = Client::new(&address, Duration::from_millis(millis)).expect("a client");
            matches!(
                client.send(&Request::new(Method::Get, "/status/leader")),
                Err(RequestError::TimedOut { .. })
            )
        });
        assert!(times_out);
    }

    #[test]
    fn connect_timeout_is_reported_as_unreachable() {
        let client = Client::new("10.0.0.1:8500", Duration::from_secs(5)).expect("a client");
        for phase in [ureq::Timeout::Resolve, ureq::Timeout::Connect] {
            let error = client.transport_error(ureq::Error::Timeout(phase));
            assert!(matches!(error, RequestError::Unreachable { .. }), "{error:?}");
        }
        let after_send = client.transport_error(ureq::Error::Timeout(ureq::Timeout::Global));
        assert!(matches!(after_send, RequestError::TimedOut { .. }), "{after_send:?}");
        let connect = client.agent.config().timeouts().connect;
        assert!(connect.is_some_and(|connect| connect < client.timeout), "{connect:?}");
    }

    #[test]
    fn errors_include_the_server_message() {
        let fake = FakeServer::start(|request| match request.target.as_str() {
            "/v1/a" => (500, "No cluster leader".into()),
            "/v1/why" => (500, "No cluster leader: start n2".into()),
            _ => (400, "Invalid wait time\u{1b}".into()),
        });
        let client = fake.client();
        let no_leader = client.fetch(&Request::new(Method::Get, "/a")).expect_err("status 500");
        assert!(matches!(no_leader, RequestError::NoLeader { .. }), "{no_leader:?}");
        let with_detail =
            client.fetch(&Request::new(Method::Get, "/why")).expect_err("status 500").to_string();
        assert!(with_detail.ends_with("; start n2"), "{with_detail}");
        let refused = client.fetch(&Request::new(Method::Get, "/b")).expect_err("status 400").to_string();
        assert!(refused.ends_with("refused GET /v1/b: 400 Invalid wait time\u{fffd}"), "{refused}");
    }
}
