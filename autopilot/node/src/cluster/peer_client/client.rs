//! A connection pool for requests to other servers.

use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, Request, Response, StatusCode, request};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::TokioExecutor;
use raft::internals::current_keys;
use raft::{ClusterId, Raft};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_util::context::TokioContext;

use super::connector::{Connector, Peer, base_url, base_url_with_key};
use crate::machine::work;
use crate::network::headers::{CLUSTER, INTERNAL, SERVER_TOKEN};
use crate::network::partition::Partition;
use crate::network::security::Security;

/// The idle timeout of a pooled connection. It is shorter than the peer's, because the peer could otherwise close a
/// connection just as the next request is sent on it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A relayed response that its client does not read holds several buffers of this size.
const BUFFER_BYTES: usize = 32 << 10;
const SMALL_BYTES_MAX: usize = 16 * 1024;
const JSON_BYTES_MAX: usize = 1 << 20;
/// The timeout and interval of the liveness probes that run during a slow request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub(crate) struct PeerClient {
    client: Client<Connector, Body>,
    pub(super) security: Arc<Security>,
    /// Drives the pooled connections, whichever runtime opens them.
    runtime: Handle,
    partition: Arc<Partition>,
}

impl PeerClient {
    /// Creates a client on the current runtime.
    pub(crate) fn new(security: Arc<Security>, partition: Arc<Partition>) -> Self {
        let client = Client::builder(TokioExecutor::new())
            .http1_max_buf_size(BUFFER_BYTES)
            .pool_max_idle_per_host(16)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(Connector::new(Arc::clone(&security)));
        Self { client, security, runtime: Handle::current(), partition }
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.verifies_ids() || current_keys(&self.security.keyring).dialling_key().is_some()
    }

    /// Whether only the server with the expected id can respond.
    pub(crate) fn verifies_ids(&self) -> bool {
        self.security.certificates.is_some()
    }

    /// Whether a request would show the server's token to any stranger at the address.
    pub(crate) fn exposes_token(&self) -> bool {
        !self.uses_tls() && self.security.tokens().server_token.is_some()
    }

    pub(crate) fn is_partitioned(&self, peer: &Peer) -> bool {
        peer.id.as_ref().is_some_and(|id| self.partition.blocks(id))
    }

    /// Starts a request to a server for a path and query.
    pub(crate) fn request(&self, method: Method, to: &Peer, path: &str) -> request::Builder {
        let base = match current_keys(&self.security.keyring).dialling_key() {
            Some(key_id) => base_url_with_key(to, key_id),
            None => base_url(to, self.verifies_ids()),
        };
        let request = Request::builder().method(method).uri(format!("{base}{path}"));
        match &self.security.tokens().server_token {
            Some(token) => request.header(SERVER_TOKEN, token.reveal()),
            None => request,
        }
    }

    pub(crate) async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, Error> {
        TokioContext::new(self.client.request(request), self.runtime.clone()).await
    }

    /// Returns the body of a small, timely 200 response, unless the server is in a cluster other than `cluster`.
    pub(crate) async fn get_ok(
        &self,
        cluster: Option<ClusterId>,
        to: &Peer,
        path: &str,
        timeout: Duration,
    ) -> Option<Bytes> {
        let (status, body) = self.get(cluster, to, path, timeout).await?;
        (status == StatusCode::OK).then_some(body)
    }

    /// Like [`PeerClient::get_ok`], but returns a response of any status.
    pub(crate) async fn get(
        &self,
        cluster: Option<ClusterId>,
        to: &Peer,
        path: &str,
        timeout: Duration,
    ) -> Option<(StatusCode, Bytes)> {
        if self.is_partitioned(to) {
            return None;
        }
        self.exchange(
            with_cluster_header(self.request(Method::GET, to, path).header(INTERNAL, 1), cluster),
            timeout,
        )
        .await
    }

    /// Returns how far the long operations of a server have got.
    pub(crate) async fn work_of(&self, peer: &Peer) -> Option<work::Status> {
        let body = self.get_ok(None, peer, &format!("{}?stale", work::PATH), PROBE_TIMEOUT).await?;
        serde_json::from_slice(&body).ok()
    }

    /// Returns whether a request of at least this size reaches the server, even if it is rejected. Waits without a limit.
    pub(crate) async fn ping(&self, to: &Peer, bytes: usize) -> bool {
        let request = self
            .request(Method::GET, to, "/livez")
            .header(INTERNAL, 1)
            .header("x-padding", "0".repeat(bytes));
        let Ok(request) = request.body(Body::empty()) else { return false };
        match self.send(request).await {
            Ok(response) => {
                // Only then does the connection return to the pool.
                let _ = Limited::new(response.into_body(), SMALL_BYTES_MAX).collect().await;
                true
            }
            // The kernel also accepts connections for a process that answers no TLS handshake.
            Err(error) if is_timeout(&error) => false,
            // Its security settings may differ.
            Err(_) => TcpStream::connect(to.http).await.is_ok(),
        }
    }

    /// Sends a request on this server's own behalf whose response may take minutes, and waits for as long as the server
    /// responds to probes. Any status but 200 is an error.
    pub(crate) async fn send_slow(
        &self,
        cluster: Option<ClusterId>,
        to: &Peer,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Incoming, String> {
        let no_response = || format!("{} does not respond", to.http);
        let request = with_cluster_header(self.request(method, to, path).header(INTERNAL, 1), cluster)
            .body(Body::from(body));
        let exchange = async {
            let response =
                self.send(request.map_err(|error| error.to_string())?).await.map_err(|_| no_response())?;
            let (parts, body) = response.into_parts();
            if parts.status == StatusCode::OK {
                return Ok(body);
            }
            let text =
                Limited::new(body, SMALL_BYTES_MAX).collect().await.map_err(|_| no_response())?.to_bytes();
            Err(match parts.status {
                StatusCode::NOT_FOUND => format!("{} runs an earlier version", to.http),
                _ => format!("{} responds: {}", to.http, String::from_utf8_lossy(&text)),
            })
        };
        let probes = async {
            while self.get(None, to, "/livez", PROBE_TIMEOUT).await.is_some() {
                tokio::time::sleep(PROBE_TIMEOUT).await;
            }
        };
        tokio::select! {
            response = exchange, if !self.is_partitioned(to) => response,
            () = probes => Err(no_response()),
        }
    }

    /// Like [`PeerClient::send_slow`], with JSON in both directions.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        cluster: Option<ClusterId>,
        to: &Peer,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, String> {
        let body = if method == Method::GET {
            Vec::new()
        } else {
            serde_json::to_vec(body).expect("serializable as JSON")
        };
        let response =
            Limited::new(self.send_slow(cluster, to, method, path, body).await?, JSON_BYTES_MAX).collect();
        let response = tokio::time::timeout(PROBE_TIMEOUT, response).await.ok().and_then(Result::ok);
        let value = response.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
        value.ok_or_else(|| format!("{} sent an incomplete response", to.http))
    }

    /// Sends a request over plain HTTP, and therefore without credentials.
    pub(crate) async fn get_without_tls(
        &self,
        to: &Peer,
        path: &str,
        timeout: Duration,
    ) -> Option<(StatusCode, Bytes)> {
        self.exchange(Request::get(format!("{}{path}", base_url(to, false))), timeout).await
    }

    async fn exchange(&self, request: request::Builder, timeout: Duration) -> Option<(StatusCode, Bytes)> {
        let exchange = async {
            let (parts, body) = self.send(request.body(Body::empty()).ok()?).await.ok()?.into_parts();
            Some((parts.status, Limited::new(body, SMALL_BYTES_MAX).collect().await.ok()?.to_bytes()))
        };
        tokio::time::timeout(timeout, exchange).await.ok().flatten()
    }
}

fn is_timeout(error: &Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::TimedOut)
}

pub(crate) fn with_cluster_header(request: request::Builder, cluster: Option<ClusterId>) -> request::Builder {
    match cluster {
        Some(cluster) => request.header(CLUSTER, cluster.to_string()),
        None => request,
    }
}

/// Returns the id of this server's cluster; `None` before it has joined one.
pub(crate) fn cluster_of(raft: &Raft) -> Option<ClusterId> {
    raft.current_metrics().configuration.cluster()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::network::security::ca;
    use crate::network::security::certificates::{Certificates, Section, TlsConfig};

    #[tokio::test]
    async fn rejected_tls_handshake_reaches_the_server_but_an_unanswered_one_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let issued = ca::make(dir.path(), &["n1".parse().unwrap()], &[], 1).unwrap();
        let [cert, key] = issued.files[0].clone();
        let config = TlsConfig {
            section: Section::Tls,
            cert,
            key,
            ca: issued.authority,
            name: "localhost".try_into().unwrap(),
            optional: false,
            verify_clients: true,
        };
        let mut security = Security::default();
        security.certificates = Some(Certificates::load(config, None).unwrap());
        let client = PeerClient::new(Arc::new(security), Arc::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = Peer { id: None, http: listener.local_addr().unwrap() };

        let (is_reached, ()) = tokio::join!(client.ping(&peer, 0), async { drop(listener.accept().await) });
        assert!(is_reached);
        assert!(!client.ping(&peer, 0).await);
    }
}
