//! Connections in memory for the TCP transport. A closed port refuses new connections, and its server can still dial.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use raft::core::Peer;
use raft::transport::{Accepted, ByteStream, Handshake, StreamLayer, TcpOptions, TcpTransport};
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

#[derive(Clone, Default)]
pub(super) struct Ports(Arc<Mutex<BTreeMap<String, Port>>>);

#[derive(Default)]
struct Port {
    backlog: Option<mpsc::UnboundedSender<DuplexStream>>,
    is_closed: bool,
    error: Option<fn() -> io::Error>,
    /// If this is a name: the addresses to which it leads in turn.
    aliases: Vec<String>,
    connections: JoinSet<()>,
}

impl Ports {
    pub(super) fn transport(&self, address: &str) -> TcpTransport {
        let (sender, backlog) = mpsc::unbounded_channel();
        self.0.lock().entry(address.to_owned()).or_default().backlog = Some(sender);
        let options = TcpOptions { advertise: Some(address.into()), ..TcpOptions::default() };
        TcpTransport::over(Layer { ports: self.clone(), backlog: backlog.into() }, options).unwrap()
    }

    pub(super) fn add_name(&self, name: &str, addresses: &[&str]) {
        self.0.lock().entry(name.to_owned()).or_default().aliases =
            addresses.iter().map(|it| (*it).to_owned()).collect();
    }

    pub(super) fn fail_with(&self, address: &str, error: fn() -> io::Error) {
        self.0.lock().entry(address.to_owned()).or_default().error = Some(error);
    }

    pub(super) fn set_closed(&self, address: &str, is_closed: bool) {
        self.0.lock().entry(address.to_owned()).or_default().is_closed = is_closed;
    }

    /// Closes the port, and the connections that it has accepted.
    pub(super) fn block(&self, address: &str) {
        self.set_closed(address, true);
        self.0.lock().get_mut(address).unwrap().connections.abort_all();
    }
}

struct Layer {
    ports: Ports,
    backlog: tokio::sync::Mutex<mpsc::UnboundedReceiver<DuplexStream>>,
}

fn opened(stream: DuplexStream) -> Handshake {
    Box::pin(async { Ok(ByteStream::new(stream)) })
}

impl StreamLayer for Layer {
    fn bound_address(&self) -> SocketAddr {
        ([127, 0, 0, 1], 1).into()
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let Some(stream) = self.backlog.lock().await.recv().await else {
                return std::future::pending().await;
            };
            Ok(Accepted { from: self.bound_address(), opening: opened(stream) })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        let mut ports = self.ports.0.lock();
        let aliases = &mut ports.entry(to.address.to_string()).or_default().aliases;
        let address = aliases.first().cloned().unwrap_or_else(|| to.address.to_string());
        let turn = aliases.len().min(1);
        aliases.rotate_left(turn);
        let port = ports.entry(address).or_default();
        let (dialled, mut near) = duplex(1 << 16);
        let (accepted, mut far) = duplex(1 << 16);
        match &port.backlog {
            Some(backlog) if !port.is_closed && backlog.send(accepted).is_ok() => {
                port.connections.spawn(async move { drop(copy_bidirectional(&mut near, &mut far).await) });
                opened(dialled)
            }
            _ => Box::pin(std::future::ready(Err(port
                .error
                .map_or(io::ErrorKind::ConnectionRefused.into(), |it| it())))),
        }
    }

    fn close(&self) {}
}
