//! Connects to other servers over TCP, with TLS if this server has certificates or a cluster key.
//!
//! Connections are pooled by server id as well as address, so that a request never reaches another server that took
//! over the address. The URL therefore contains both. With a cluster key it has the key's id instead, so that no request
//! uses a connection that the removal of an old key will close.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use raft::internals::current_keys;
use raft::transport::tls::{Revocable, server_ids};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tower_service::Service;

use crate::network::security::Security;
use crate::network::security::certificates::Certificates;

/// The idle time before TCP keepalive starts, and how long it probes.
const KEEPALIVE: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The target of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    /// The expected server id; `None` accepts any.
    pub(crate) id: Option<String>,
    pub(crate) http: SocketAddr,
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.id.as_deref().unwrap_or("the server"), self.http)
    }
}

/// Returns a peer's base URL. Its user part holds the server id in hex, and is never sent.
pub(super) fn base_url(peer: &Peer, tls: bool) -> String {
    match &peer.id {
        _ if !tls => format!("http://{}", peer.http),
        Some(id) => format!("https://{}@{}", hex::encode(id), peer.http),
        None => format!("https://{}", peer.http),
    }
}

pub(super) fn base_url_with_key(peer: &Peer, key_id: &str) -> String {
    format!("https://{key_id}@{}", peer.http)
}

/// Returns the expected server id in a URL.
fn server_id_in(url: &Uri) -> Option<String> {
    let digits = url.authority()?.as_str().split_once('@')?.0;
    String::from_utf8(hex::decode(digits).ok()?).ok()
}

#[derive(Clone, Debug)]
pub(super) struct Connector {
    tcp: HttpConnector,
    security: Arc<Security>,
}

type ConnectFuture = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

impl Connector {
    pub(super) fn new(security: Arc<Security>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_nodelay(true);
        // A machine that loses power closes no connections, so a blocking query would miss changes.
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_keepalive_interval(Some(KEEPALIVE / 5));
        tcp.set_keepalive_retries(Some(5));
        Self { tcp, security }
    }

    async fn dial(mut self, url: Uri) -> io::Result<Stream> {
        let plain = self.tcp.call(url.clone()).await.map_err(io::Error::other)?.into_inner();
        if url.scheme_str() != Some("https") {
            return Ok(Stream::plain(plain));
        }
        let certificates = self.security.certificates.as_ref();
        let handshake = async {
            match certificates {
                Some(certificates) => secure(plain, certificates, server_id_in(&url)).await,
                None => current_keys(&self.security.keyring).connect(plain).await,
            }
        };
        match tokio::time::timeout(CONNECT_TIMEOUT, handshake)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
        {
            Ok(stream) => Ok(Stream(TokioIo::new(Either::Right(Box::new(stream))))),
            Err(_) if certificates.is_some_and(|it| it.current().config.optional) => {
                Ok(Stream::plain(self.tcp.call(url).await.map_err(io::Error::other)?.into_inner()))
            }
            Err(error) => {
                let to = url.host().unwrap_or_default();
                tracing::warn!(to, port = url.port_u16(), %error, "TLS handshake with a peer failed");
                Err(error)
            }
        }
    }
}

async fn secure(
    plain: TcpStream,
    certificates: &Certificates,
    expected_id: Option<String>,
) -> io::Result<Revocable<TlsStream<TcpStream>>> {
    let current = certificates.current();
    let connector = TlsConnector::from(Arc::clone(&current.mutual.client));
    let stream = connector.connect(current.config.name.clone(), plain).await?;
    if let Some(expected_id) = expected_id {
        let ids = server_ids(stream.get_ref().1.peer_certificates())?;
        if !ids.iter().any(|id| id.as_str() == expected_id) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("expected server {expected_id}, but the certificate belongs to another server"),
            ));
        }
    }
    let revocation =
        certificates.revocation(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec());
    Ok(Revocable::new(stream, revocation))
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = io::Error;
    type Future = ConnectFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_ready(context).map_err(io::Error::other)
    }

    fn call(&mut self, url: Uri) -> ConnectFuture {
        Box::pin(self.clone().dial(url))
    }
}

#[derive(Debug)]
pub(super) struct Stream(TokioIo<Either<TcpStream, Box<Revocable<TlsStream<TcpStream>>>>>);

impl Stream {
    fn plain(stream: TcpStream) -> Self {
        Self(TokioIo::new(Either::Left(stream)))
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl Write for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_carries_the_expected_server_id() {
        let http = "10.0.0.1:8500".parse().expect("an address");
        for id in [Some("N1/ü @:%"), Some("n1"), None] {
            let peer = Peer { id: id.map(str::to_owned), http };
            let url: Uri = base_url(&peer, true).parse().expect("a URL");
            assert_eq!(
                (server_id_in(&url).as_deref(), url.host(), url.port_u16()),
                (id, Some("10.0.0.1"), Some(8500))
            );
            assert_eq!(base_url(&peer, false), "http://10.0.0.1:8500");
        }
    }
}
