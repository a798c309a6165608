//! Mutual TLS from cluster keys, which can change while the server runs.
//!
//! Each connection rests on one key. The dialling server names its first key in the TLS server name, and the other responds
//! with a certificate from that key. So once all servers have a new first key, no new connection needs the old one, and
//! removing it interrupts no request.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::rustls::{self, RootCertStore, ServerConfig};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, client, server};
use tokio_util::sync::CancellationToken;

use super::cluster_key::{Authority, ClusterKey, KEYS_MAX, KeyError};
use super::handshake::{HANDSHAKE, handshake_error, linger};
use super::mutual::MutualTls;
use super::revocable::{Revocable, Revocation};
use crate::core::Peer;
use crate::transport::layer::{Accepted, ByteStream, Handshake, StreamLayer};

/// A key's id and this suffix are the server name.
const NAME_SUFFIX: &str = ".cluster-key.internal";

/// How a server with a key treats plaintext. To secure a running cluster, take all servers through `Send`, `Accept` and
/// `Refuse`, and finish each step on all of them before the next. Until the last, the cluster is open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Plaintext {
    /// Dials and accepts only TLS.
    #[default]
    Refuse,
    /// Dials with TLS, and accepts both.
    Accept,
    /// Dials without TLS, and accepts both.
    Send,
}

/// The [cluster keys](ClusterKey) of a server. It dials with the first, and accepts each. Clones share the keys.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use raft::transport::tls::Keyring;
/// use raft::transport::{TcpOptions, TcpTransport};
///
/// let keys = Keyring::read("cluster.key")?;
/// let transport = TcpTransport::bind_with_key("10.0.0.1:8300", &keys, TcpOptions::default()).await?;
/// # drop(transport);
/// # Ok(())
/// # }
/// ```
///
/// To rotate the key, take all servers through `[old, new]`, `[new, old]` and `[new]`, by restarts or with
/// [`Keyring::replace`]. Finish each step on all of them before the next.
#[derive(Clone, Debug)]
pub struct Keyring {
    /// Further names in this server's certificates.
    names: Arc<[String]>,
    state: Arc<RwLock<Arc<Keys>>>,
}

/// The keys at one moment.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    identities: Vec<Arc<Identity>>,
    plaintext: Plaintext,
    plaintext_refused: CancellationToken,
    /// Cancelled when this server begins to dial in another way.
    superseded: CancellationToken,
}

/// This server's certificate from one key.
#[derive(Debug)]
struct Identity {
    key: ClusterKey,
    id: String,
    name: ServerName<'static>,
    mutual: MutualTls,
    for_clients: Arc<ServerConfig>,
    removed: CancellationToken,
}

impl Keyring {
    /// Creates a keyring.
    ///
    /// # Errors
    /// [`KeyError::Count`], [`KeyError::Certificate`].
    pub fn new(keys: &[ClusterKey], plaintext: Plaintext) -> Result<Self, KeyError> {
        let keyring = Self::without_keys(Vec::new());
        keyring.replace(keys, plaintext)?;
        Ok(keyring)
    }

    /// Reads a file with one key on each line, and refuses plaintext. Blocks.
    ///
    /// # Errors
    /// As [`ClusterKey::read_all`], and [`KeyError::Certificate`].
    pub fn read(path: impl AsRef<Path>) -> Result<Self, KeyError> {
        Self::new(&ClusterKey::read_all(path)?, Plaintext::Refuse)
    }

    /// Changes the keys. It closes the connections that rest on a removed key, and those without TLS if that is now refused.
    ///
    /// # Errors
    /// [`KeyError::Count`] and [`KeyError::Certificate`], and [`KeyError::Reopening`] if plaintext was refused and would be
    /// accepted. Nothing was changed.
    pub fn replace(&self, keys: &[ClusterKey], plaintext: Plaintext) -> Result<(), KeyError> {
        if !(1..=KEYS_MAX).contains(&keys.len()) {
            return Err(KeyError::Count);
        }
        let known = self.current().identities.clone();
        let mut issued = Vec::new();
        for key in keys {
            issued.push(match known.iter().chain(&issued).find(|it| it.key == *key) {
                Some(known) => Arc::clone(known),
                None => Arc::new(Identity::new(key, &self.names).map_err(KeyError::Certificate)?),
            });
        }
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        if !state.accepts_plaintext() && plaintext != Plaintext::Refuse {
            return Err(KeyError::Reopening);
        }
        let state = Arc::make_mut(&mut state);
        let dialled_with = state.dialling_key().map(str::to_owned);
        let before = std::mem::replace(&mut state.identities, issued);
        state.plaintext = plaintext;
        for identity in before {
            if !state.identities.iter().any(|kept| Arc::ptr_eq(kept, &identity)) {
                identity.removed.cancel();
            }
        }
        if plaintext == Plaintext::Refuse {
            state.plaintext_refused.cancel();
        }
        if state.dialling_key() != dialled_with.as_deref() {
            std::mem::take(&mut state.superseded).cancel();
        }
        Ok(())
    }

    /// Secures another layer, for [`TcpTransport::over`](crate::transport::TcpTransport::over).
    pub fn layer<L: StreamLayer>(&self, inner: L) -> impl StreamLayer + use<L> {
        KeyLayer { inner, keyring: self.clone() }
    }

    /// Creates a keyring that uses plaintext until it gets a key. Its certificates also have these names, for clients.
    pub(crate) fn without_keys(names: Vec<String>) -> Self {
        Self { names: names.into(), state: Arc::default() }
    }

    pub(crate) fn current(&self) -> Arc<Keys> {
        Arc::clone(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Identity {
    fn new(key: &ClusterKey, names: &[String]) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let (id, authority) = (key.id(), Authority::of(key));
        let name = format!("{id}{NAME_SUFFIX}");
        let (certificate, private_key) = authority.issue([names, std::slice::from_ref(&name)].concat())?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.certificate().into())?;
        let mutual = MutualTls::new(vec![certificate], private_key, roots.clone())?;
        let for_clients = mutual.for_clients(Arc::new(roots), false)?;
        let removed = CancellationToken::new();
        Ok(Self { key: key.clone(), id, name: name.try_into()?, mutual, for_clients, removed })
    }
}

impl Keys {
    /// Returns how plaintext is treated, or `None` without a key.
    #[must_use]
    pub fn plaintext(&self) -> Option<Plaintext> {
        (!self.identities.is_empty()).then_some(self.plaintext)
    }

    /// Returns the ids of the keys.
    #[must_use]
    pub fn ids(&self) -> Vec<&str> {
        self.identities.iter().map(|it| it.id.as_str()).collect()
    }

    /// Returns the id of the key with which this server dials, or `None` if it dials without TLS.
    #[must_use]
    pub fn dialling_key(&self) -> Option<&str> {
        self.identities.first().filter(|_| self.plaintext != Plaintext::Send).map(|it| it.id.as_str())
    }

    /// Returns whether the server is open to a peer without a key.
    #[must_use]
    pub fn accepts_plaintext(&self) -> bool {
        self.plaintext() != Some(Plaintext::Refuse)
    }

    /// Completes once plaintext is refused.
    pub fn plaintext_revocation(&self) -> Revocation {
        revocation(&self.plaintext_refused)
    }

    /// Performs the handshake of a server that dials. It sends nothing else to a peer without its first key.
    ///
    /// # Errors
    /// The handshake failed, or there is no key.
    pub async fn connect<S>(&self, stream: S) -> io::Result<Revocable<client::TlsStream<S>>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let identity = self.identities.first().ok_or_else(|| refusal("this server has no cluster key"))?;
        let connector = TlsConnector::from(Arc::clone(&identity.mutual.client));
        match connector.connect(identity.name.clone(), stream).await {
            Ok(stream) => Ok(Revocable::new(stream, revocation(&identity.removed))),
            Err(error) if matches!(cause(&error), Some(rustls::Error::InvalidCertificate(_))) => {
                Err(refusal(&format!("the peer does not have this server's cluster key, {}", identity.id)))
            }
            Err(error) => {
                let error = handshake_error(&error);
                Err(io::Error::new(error.kind(), format!("{error}; check that it has the cluster key")))
            }
        }
    }

    /// Performs the handshake on a port that clients use too. The revocation is `None` for a client, which has no key.
    ///
    /// # Errors
    /// The handshake failed, or there is no key.
    pub async fn accept_client<S>(&self, stream: S) -> io::Result<(server::TlsStream<S>, Option<Revocation>)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (stream, identity) = self.accept(stream, |identity| &identity.for_clients).await?;
        let is_server = stream.get_ref().1.peer_certificates().is_some();
        Ok((stream, is_server.then(|| revocation(&identity.removed))))
    }

    async fn accept<S>(
        &self,
        stream: S,
        config: fn(&Identity) -> &Arc<ServerConfig>,
    ) -> io::Result<(server::TlsStream<S>, &Identity)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let first = self.identities.first().ok_or_else(|| refusal("this server has no cluster key"))?;
        let mut acceptor = LazyConfigAcceptor::new(Acceptor::default(), stream);
        let start = match (&mut acceptor).await {
            Ok(start) => start,
            Err(error) => {
                if let Some(stream) = acceptor.take_io() {
                    linger(stream).await;
                }
                return Err(match cause(&error) {
                    Some(rustls::Error::InvalidMessage(_)) => refusal("the peer has no cluster key"),
                    _ => handshake_error(&error),
                });
            }
        };
        let hello = start.client_hello();
        let named = hello.server_name().and_then(|name| name.strip_suffix(NAME_SUFFIX)).map(str::to_owned);
        // A peer with an unknown key gets the first certificate too, from which it learns that the keys differ.
        let known = self.identities.iter().find(|it| Some(&it.id) == named.as_ref());
        let identity = known.map_or(&**first, |it| it);
        match start.into_stream(Arc::clone(config(identity))).into_fallible().await {
            Ok(stream) => Ok((stream, identity)),
            Err((error, stream)) => {
                linger(stream).await;
                Err(match named.filter(|_| known.is_none()) {
                    Some(id) => {
                        let own = self.ids().join(", ");
                        refusal(&format!("the peer has the cluster key {id}, and this server has {own}"))
                    }
                    None => handshake_error(&error),
                })
            }
        }
    }

    async fn open(&self, mut stream: ByteStream) -> io::Result<ByteStream> {
        if self.identities.is_empty() || (self.accepts_plaintext() && stream.peek().await? != HANDSHAKE) {
            return Ok(self.until_plaintext_is_refused(stream));
        }
        let (stream, identity) = self.accept(stream, |identity| &identity.mutual.server).await?;
        Ok(ByteStream::new(Revocable::new(stream, revocation(&identity.removed))))
    }

    /// Wraps each half, so that they need no lock.
    fn until_plaintext_is_refused(&self, stream: ByteStream) -> ByteStream {
        let (read, write) = stream.into_split();
        ByteStream::from_halves(
            Box::new(Revocable::new(read, self.plaintext_revocation())),
            Box::new(Revocable::new(write, self.plaintext_revocation())),
        )
    }
}

/// Every read and write polls it, so each connection has its own token, and they share no lock.
fn revocation(token: &CancellationToken) -> Revocation {
    Box::pin(token.child_token().cancelled_owned())
}

fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

fn refusal(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("no TLS connection: {reason}"))
}

struct KeyLayer<L> {
    inner: L,
    keyring: Keyring,
}

impl<L: StreamLayer> StreamLayer for KeyLayer<L> {
    fn bound_address(&self) -> SocketAddr {
        self.inner.bound_address()
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let Accepted { from, opening } = self.inner.accept().await?;
            let keys = self.keyring.current();
            Ok(Accepted { from, opening: Box::pin(async move { keys.open(opening.await?).await }) })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        let (dialling, keys) = (self.inner.dial(to), self.keyring.current());
        Box::pin(async move {
            let stream = match keys.dialling_key() {
                Some(_) => ByteStream::new(keys.connect(dialling.await?).await?),
                None => keys.until_plaintext_is_refused(dialling.await?),
            };
            Ok(stream.superseded_at(keys.superseded.clone()))
        })
    }

    fn close(&self) {
        self.inner.close();
    }
}

/// Returns a keyring that has no keys yet, for a server with these names.
#[must_use]
pub fn keyring_without_keys(names: Vec<String>) -> Keyring {
    Keyring::without_keys(names)
}

/// Returns the keys in force.
#[must_use]
pub fn current_keys(keyring: &Keyring) -> Arc<Keys> {
    keyring.current()
}
