//! Connects to a name, whose name server may be slow, and whose addresses may not all respond.
#![allow(clippy::disallowed_methods, reason = "a lookup runs in a task, so that it outlives its dial")]

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::seq::SliceRandom;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::core::Peer;

/// How long a dial waits for a new lookup, if there is an earlier result.
const LOOKUP_WAIT: Duration = Duration::from_millis(100);
/// How long an address has before the next is tried beside it, as in RFC 8305.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// Far more than a cluster has members. Beyond it, the results are forgotten.
const NAMES_MAX: usize = 4096;

/// Opens TCP connections, for a [`StreamLayer`](super::StreamLayer). Cheap to clone.
///
/// Every dial looks its name up again, so that a server may move. A lookup outlives a dial that gives up, and the last result
/// serves while it is slow or fails. Every address of the name is tried.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    names: Arc<Mutex<BTreeMap<String, watch::Sender<Lookup>>>>,
}

#[derive(Debug, Default)]
struct Lookup {
    is_running: bool,
    /// The last result that was not an error.
    addresses: Vec<SocketAddr>,
    error: Option<(io::ErrorKind, String)>,
    /// The dials since the last that succeeded. Each begins at another address.
    failed_dials: usize,
}

impl Connector {
    /// Connects to the server's address, and disables Nagle's algorithm. Cancel safe.
    ///
    /// # Errors
    /// The name has never been resolved, or each of its addresses has failed.
    pub async fn connect(&self, to: &Peer) -> io::Result<TcpStream> {
        let stream = match to.address.as_str().parse::<SocketAddr>() {
            Ok(address) => TcpStream::connect(address).await?,
            Err(_) => {
                self.connect_to_name(to, |name| async { Ok(lookup_host(name).await?.collect()) }).await?
            }
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn connect_to_name<F>(&self, to: &Peer, look_up: impl FnOnce(String) -> F) -> io::Result<TcpStream>
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        let lookup = self.begin_lookup(to.address.as_str(), look_up);
        let mut changes = lookup.subscribe();
        let limit = if changes.borrow().addresses.is_empty() { Duration::MAX } else { LOOKUP_WAIT };
        let _ = timeout(limit, changes.wait_for(|it| !it.is_running)).await;

        let (mut addresses, mut error) = (Vec::new(), None);
        lookup.send_modify(|it| {
            (addresses, error) = (it.addresses.clone(), it.error.clone());
            // A dial may time out before it gets to the last address.
            let first = it.failed_dials.checked_rem(addresses.len()).unwrap_or(0);
            addresses.rotate_left(first);
            it.failed_dials += 1;
        });
        if let Some((kind, text)) = error.filter(|_| addresses.is_empty()) {
            return Err(io::Error::new(kind, text));
        }
        // The name may stand for several servers, of which the first that accepts cannot help.
        if to.id.as_str().is_empty() {
            addresses.shuffle(&mut rand::rng());
        }
        let stream = connect_to_any(addresses).await?;
        lookup.send_modify(|it| it.failed_dials = 0);
        Ok(stream)
    }

    /// Starts a lookup, unless one is running for this name.
    fn begin_lookup<F>(&self, name: &str, look_up: impl FnOnce(String) -> F) -> watch::Sender<Lookup>
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() >= NAMES_MAX {
            names.retain(|_, lookup| lookup.borrow().is_running);
        }
        let lookup = names.entry(name.to_owned()).or_default().clone();
        if lookup.send_if_modified(|it| !std::mem::replace(&mut it.is_running, true)) {
            let (result, lookup) = (look_up(name.to_owned()), lookup.clone());
            tokio::spawn(async move {
                let result = result.await;
                lookup.send_modify(|it| {
                    it.is_running = false;
                    it.error = result.as_ref().err().map(|error| (error.kind(), error.to_string()));
                    if let Ok(addresses) = result {
                        it.addresses = addresses;
                    }
                });
            });
        }
        lookup
    }
}

async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let (mut addresses, mut attempts) = (addresses.into_iter(), JoinSet::new());
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        tokio::select! {
            ended = attempts.join_next() => match ended {
                Some(Ok(Ok(stream))) => return Ok(stream),
                Some(Ok(Err(failed))) => error = failed,
                Some(Err(_)) | None => return Err(error),
            },
            () = sleep(NEXT_ADDRESS_AFTER), if addresses.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::net::{TcpListener, TcpSocket};
    use tokio::sync::oneshot;

    use super::*;

    async fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn lookup_outlives_its_dial_and_its_result_serves_while_the_next_fails() {
        let (connector, to, (_listener, address)) =
            (Connector::default(), Peer::new("a", "a:1"), listener().await);
        let (respond, response) = oneshot::channel();
        let slow = connector.connect_to_name(&to, |_| async { Ok(response.await.unwrap()) });
        timeout(Duration::from_millis(10), slow).await.unwrap_err();
        respond.send(vec![address]).unwrap();

        let not_needed = connector.connect_to_name(&to, |_| pending()).await;
        let failing = connector.connect_to_name(&to, |_| ready(Err(io::Error::other("no response")))).await;
        let silent = connector.connect_to_name(&to, |_| pending()).await;
        for stream in [not_needed, failing, silent] {
            assert_eq!(stream.unwrap().peer_addr().unwrap(), address);
        }
        let unknown = Peer::new("b", "b:1");
        let error =
            connector.connect_to_name(&unknown, |_| ready(Err(io::Error::other("no such name")))).await;
        assert_eq!(error.unwrap_err().to_string(), "no such name");
    }

    #[tokio::test]
    async fn every_address_is_tried() {
        let (_listener, open) = listener().await;
        let not_listening = TcpSocket::new_v4().unwrap();
        not_listening.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let closed = not_listening.local_addr().unwrap();
        assert_eq!(connect_to_any(vec![closed, closed, open]).await.unwrap().peer_addr().unwrap(), open);
        assert_eq!(connect_to_any(vec![closed]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
