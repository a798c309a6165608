//! Carries Raft's connections as upgraded HTTP requests.

use std::{io, net::SocketAddr, pin::Pin};

use axum::http::header::{AUTHORIZATION, CONNECTION, HOST, UPGRADE};
use axum::http::{HeaderValue, StatusCode};
use axum::routing::{MethodRouter, get};
use axum::{body::Body, extract::Request};
use hyper::{client::conn::http1, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use raft::core::Peer;
use raft::transport::{Accepted, ByteStream, Connector, Handshake, StreamLayer};
use tokio::sync::{Mutex, mpsc};

pub(crate) struct Layer {
    bound: SocketAddr,
    authorization: HeaderValue,
    upgrades: Mutex<mpsc::Receiver<OnUpgrade>>,
    connector: Connector,
}

impl Layer {
    /// Returns the layer, and the route that feeds it.
    pub(crate) fn new(bound: SocketAddr, authorization: &HeaderValue) -> (Self, MethodRouter) {
        let (sender, upgrades) = mpsc::channel(64);
        let route = get(async move |request: Request| {
            let is_taken = sender.try_send(hyper::upgrade::on(request)).is_ok();
            let status =
                if is_taken { StatusCode::SWITCHING_PROTOCOLS } else { StatusCode::SERVICE_UNAVAILABLE };
            (status, [(CONNECTION, "upgrade"), (UPGRADE, "raft")])
        });
        (
            Self {
                bound,
                authorization: authorization.clone(),
                upgrades: upgrades.into(),
                connector: Connector::default(),
            },
            route,
        )
    }
}

async fn opened(upgrade: OnUpgrade) -> io::Result<ByteStream> {
    Ok(ByteStream::new(TokioIo::new(upgrade.await.map_err(io::Error::other)?)))
}

impl StreamLayer for Layer {
    fn bound_address(&self) -> SocketAddr {
        self.bound
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let Some(upgrade) = self.upgrades.lock().await.recv().await else {
                return std::future::pending().await;
            };
            Ok(Accepted { from: self.bound, opening: Box::pin(opened(upgrade)) })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        let (connector, to) = (self.connector.clone(), to.clone());
        let address = to.address.to_string();
        let request = Request::get("/raft").header(HOST, &address).header(AUTHORIZATION, &self.authorization);
        let request = request.header(CONNECTION, "upgrade").header(UPGRADE, "raft").body(Body::empty());
        Box::pin(async move {
            let stream = connector.connect(&to).await?;
            let (mut client, connection) =
                http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            tokio::spawn(connection.with_upgrades());
            let response =
                client.send_request(request.map_err(io::Error::other)?).await.map_err(io::Error::other)?;
            match response.status() {
                StatusCode::SWITCHING_PROTOCOLS => opened(hyper::upgrade::on(response)).await,
                StatusCode::UNAUTHORIZED => {
                    Err(io::Error::new(io::ErrorKind::PermissionDenied, "wrong secret"))
                }
                status => Err(io::Error::other(format!("HTTP status {status}"))),
            }
        })
    }

    fn close(&self) {}
}
