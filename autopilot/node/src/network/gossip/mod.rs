//! Membership and failure detection by gossip over UDP.
//!
//! One task owns the socket and the clock and drives the SWIM state machine ([foca]). It publishes the member list on a
//! watch channel and takes requests from a bounded queue. Members are keyed by Raft server id, and the latest
//! generation of an id wins. [foca] only tracks up and down, so a member's identity records whether it failed or left
//! gracefully.

mod address_book;
mod announce;
mod cluster;
mod driver;
mod encryption;
mod forgotten;
mod identity;
pub(crate) mod labels;
mod member;
pub(crate) mod peer_file;
mod swim;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft::ClusterId;
use thiserror::Error;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot, watch};

pub use identity::{DATAGRAM_BYTES_MAX, IDENTITY_BYTES_MAX, Identity, Profile};
pub use member::{Liveness, MemberList, MemberView};

pub(crate) use cluster::{ClusterMismatch, RELATED_MAX, RelatedServer};
use driver::Driver;
pub(crate) use encryption::{Key, KeyError, Keyring, PlaintextMode};
use peer_file::KnownPeer;
use swim::{Gossip, Request, Subscriptions};

use autopilot_operator::internals::unix_ms;
use futures_util::FutureExt as _;

use crate::network::address::bind_advice;
use crate::network::discovery::{Discovery, Found};
use crate::network::partition::Partition;

/// Capacity of the gossip task's request queue.
const REQUESTS_MAX: usize = 64;
/// Initial delay before join addresses are resolved again; doubles each time.
const RESOLVE_DELAY: Duration = Duration::from_secs(1);
const RESOLVE_DELAY_MAX: Duration = Duration::from_secs(60);
/// How long a join waits for a response.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// An error starting gossip. Nothing was changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum GossipError {
    /// The port cannot be bound.
    #[error(
        "cannot open the gossip port {address} (UDP): {cause}; {}", bind_advice(.cause, "gossip_addr")
    )]
    Bind {
        /// The bind address.
        address: SocketAddr,
        /// The I/O error. Included in the message, so not exposed as a source.
        cause: std::io::Error,
    },
    /// The identity does not fit into a datagram.
    #[error(
        "node_id, node_name, zone, datacenter, cluster_name and meta together take {size} bytes, the limit is {IDENTITY_BYTES_MAX}; shorten them"
    )]
    TooLarge {
        /// The encoded size in bytes.
        size: usize,
    },
    /// The generation number cannot be persisted.
    #[error("cannot write {path}: {cause}")]
    Life {
        /// The generation file.
        path: String,
        /// The I/O error. Included in the message, so not exposed as a source.
        cause: std::io::Error,
    },
}

/// An error joining a cluster. Retrying is safe.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinError {
    /// The address cannot be resolved.
    #[error("cannot resolve {address:?}: {reason}")]
    Unresolvable {
        /// The address as given.
        address: String,
        /// The resolver's error.
        reason: String,
    },
    /// The target is this server's own address.
    #[error("{address} is this server's own gossip address; name another server")]
    Own {
        /// The resolved address.
        address: SocketAddr,
    },
    /// No server responded in time.
    #[error("no server responded at {address} within {} s; check that it is the gossip address (UDP) of a running \
         server of the same application in datacenter {datacenter}, with the same cluster key, gossip keys and cluster_name", JOIN_TIMEOUT.as_secs())]
    NoAnswer {
        /// The target address.
        address: SocketAddr,
        /// The datacenter of this server.
        datacenter: String,
    },
    /// The target belongs to another cluster. Retries fail while both servers keep their data.
    #[error("{}", ClusterMismatch { remote: *.theirs, local: *.own })]
    OtherCluster {
        /// The target's cluster.
        theirs: ClusterId,
        /// The cluster of this server.
        own: ClusterId,
    },
    /// The request queue is full.
    #[error("too many pending requests; retry later")]
    Overloaded,
    /// Gossip has stopped.
    #[error("this server is shutting down")]
    Stopped,
}

/// Handle to the gossip task. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Members {
    requests: mpsc::Sender<Request>,
    published: Subscriptions,
    pub(crate) discovery: Arc<Discovery>,
    /// The resolved join addresses; `None` until a name resolves.
    joins: watch::Receiver<Option<Vec<SocketAddr>>>,
    keyring: watch::Sender<Keyring>,
    address: SocketAddr,
    id: Arc<str>,
    datacenter: Arc<str>,
}

/// A bound socket that is not gossiping yet, so its port can go into the profile.
#[derive(Debug)]
pub struct GossipSocket {
    socket: UdpSocket,
    advertised: SocketAddr,
    keyring: Keyring,
    partition: Arc<Partition>,
}

/// Returns a new random gossip key in base64, or `None` if the system RNG fails.
#[must_use]
pub fn generate_key() -> Option<String> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new()).ok()?;
    Some(Key::from_bytes(random.expose()).to_string())
}

impl GossipSocket {
    /// Binds the UDP port.
    ///
    /// # Errors
    /// [`GossipError::Bind`].
    pub async fn bind(address: SocketAddr, advertise: Option<IpAddr>) -> Result<Self, GossipError> {
        let failed = |cause| GossipError::Bind { address, cause };
        let socket = UdpSocket::bind(address).await.map_err(failed)?;
        let mut advertised = socket.local_addr().map_err(failed)?;
        if let Some(ip) = advertise {
            advertised.set_ip(ip);
        }
        Ok(Self { socket, advertised, keyring: Keyring::default(), partition: Arc::default() })
    }

    pub(crate) fn with_keyring(self, keyring: Keyring) -> Self {
        Self { keyring, ..self }
    }

    pub(crate) fn with_partition(self, partition: Arc<Partition>) -> Self {
        Self { partition, ..self }
    }

    /// Returns the advertised address.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.advertised
    }
}

/// State persisted by this server's previous runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PersistedState<'a> {
    /// The cluster that its Raft state belongs to.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) generation_file: &'a Path,
    pub(crate) peers_path: Option<&'a Path>,
}

impl Members {
    /// Starts gossiping. `generation_file` stores the last generation number, so that the generation increases even if
    /// the clock is set back. The task runs until [`Members::leave`] or [`Members::stop`].
    ///
    /// Unresolvable names in `join` are retried, because an existing member must be able to start without them.
    ///
    /// # Errors
    /// See [`GossipError`].
    pub async fn start(
        socket: GossipSocket,
        profile: Profile,
        join: &[String],
        generation_file: &Path,
    ) -> Result<Self, GossipError> {
        Self::start_with_state(
            socket,
            profile,
            Arc::new(Discovery::new(join)),
            PersistedState { cluster: None, generation_file, peers_path: None },
        )
        .await
    }

    /// Like [`Members::start`], with the state of previous runs.
    pub(crate) async fn start_with_state(
        socket: GossipSocket,
        profile: Profile,
        discovery: Arc<Discovery>,
        persisted: PersistedState<'_>,
    ) -> Result<Self, GossipError> {
        let generation = next_generation(persisted.generation_file)?;
        let id: Arc<str> = profile.id.as_str().into();
        let datacenter: Arc<str> = profile.datacenter.as_str().into();
        let mut identity =
            Identity { address: socket.advertised, life: generation, version: 0, left: false, profile };
        labels::drop_format_if_oversized(&mut identity);
        let size = identity.size();
        if size > IDENTITY_BYTES_MAX {
            return Err(GossipError::TooLarge { size });
        }
        let address = socket.advertised;
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let peers = persisted.peers_path.map_or_else(Vec::new, peer_file::load);
        let gossip = Gossip::new(Instant::now(), identity, persisted.cluster, peers);
        let published = gossip.published();
        let (keyring, keys) = watch::channel(socket.keyring);
        let mut driver = Driver::new(socket.socket, keys, socket.partition, gossip);
        if let Some(file) = persisted.peers_path {
            driver.persist_peers(file.to_owned());
        }
        let list = published.list.clone();
        tokio::spawn(driver.run(queue).boxed());
        let (resolved, joins) = watch::channel(discovery.is_empty().then(Vec::new));
        let names = JoinResolver { discovery: Arc::clone(&discovery), own: address, resolved, list };
        tokio::spawn(names.run(requests.downgrade()).boxed());
        Ok(Self { requests, published, discovery, joins, keyring, address, id, datacenter })
    }

    /// Returns all known members, including this server.
    #[must_use]
    pub fn list(&self) -> MemberList {
        Arc::clone(&self.published.list.borrow())
    }

    /// Subscribes to the member list.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<MemberList> {
        self.published.list.clone()
    }

    /// Returns the member with this Raft server id.
    #[must_use]
    pub fn member(&self, id: &str) -> Option<MemberView> {
        self.published.list.borrow().iter().find(|member| member.profile.id == id).cloned()
    }

    /// Returns the cluster id advertised by the member with this Raft server id.
    #[must_use]
    pub fn cluster_of(&self, id: &str) -> Option<ClusterId> {
        self.published.clusters.borrow().get(id).copied().flatten()
    }

    /// Returns the last known HTTP address for this Raft id and address, even if gossip no longer lists the server.
    pub(crate) fn last_known_http(&self, id: &str, raft: &str) -> Option<SocketAddr> {
        self.known_peer(id).filter(|peer| peer.raft.is_some_and(|address| address.to_string() == raft))?.http
    }

    /// Returns the last known addresses of this Raft server, possibly from a previous run.
    pub(crate) fn known_peer(&self, id: &str) -> Option<KnownPeer> {
        self.published.peers.borrow().iter().find(|peer| peer.id == id).cloned()
    }

    pub(crate) fn known_peers(&self) -> Vec<KnownPeer> {
        self.published.peers.borrow().to_vec()
    }

    /// Shows this server to whichever is at that address, without drawing it into the cluster.
    pub(crate) fn reconnect(&self, address: SocketAddr) {
        // The caller retries if the request is lost.
        let _ = self.request(Request::Reconnect(address));
    }

    /// Returns the related servers that have been heard since the last call, by id.
    pub(crate) fn take_related(&self) -> std::collections::BTreeMap<String, RelatedServer> {
        std::mem::take(&mut self.published.related.lock())
    }

    /// Watches for another live member with this server's id.
    pub(crate) fn duplicate(&self) -> watch::Receiver<Option<MemberView>> {
        self.published.duplicate.clone()
    }

    /// Returns the name of this Raft server, even if it has been unreachable since this server started.
    pub(crate) fn name(&self, id: &str) -> Option<String> {
        let member = self.member(id).map(|member| member.profile.name);
        member.or_else(|| Some(self.known_peer(id)?.name))
    }

    /// Returns whether a join target is alive, or there are no targets.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        let joins = self.joins.borrow();
        let list = self.list();
        let mut alive = list.iter().filter(|member| member.liveness == Liveness::Alive);
        joins.as_ref().is_some_and(|joins| {
            joins.is_empty()
                || alive.any(|member| member.gossip != self.address && joins.contains(&member.gossip))
        })
    }

    /// Returns this server's id.
    #[must_use]
    pub fn own_id(&self) -> &str {
        &self.id
    }

    /// Returns the advertised gossip address.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Joins the cluster of the server at `address` (`host:port`) and returns once that server responds.
    ///
    /// Cancel safe: a cancelled join may still succeed.
    ///
    /// # Errors
    /// See [`JoinError`].
    pub async fn join(&self, address: &str) -> Result<SocketAddr, JoinError> {
        let unresolvable = |reason| JoinError::Unresolvable { address: address.to_owned(), reason };
        let target = resolve(address, self.address).await.map_err(unresolvable)?[0];
        if target == self.address {
            return Err(JoinError::Own { address: target });
        }
        let (refused, refusal) = oneshot::channel();
        self.request(Request::Announce { to: target, refused })?;
        let mut list = self.watch();
        let responded = list.wait_for(|list| {
            list.iter().any(|member| member.gossip == target && member.liveness == Liveness::Alive)
        });
        let refused = async {
            match refusal.await {
                Ok(mismatch) => mismatch,
                // No refusal will arrive; the member list shows the outcome.
                Err(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            responded = responded => responded.map(|_| target).map_err(|_| JoinError::Stopped),
            ClusterMismatch { remote, local } = refused => Err(JoinError::OtherCluster { theirs: remote, own: local }),
            () = tokio::time::sleep(JOIN_TIMEOUT) => Err(self.timeout_error(target)),
        }
    }

    fn timeout_error(&self, address: SocketAddr) -> JoinError {
        JoinError::NoAnswer { address, datacenter: self.datacenter.as_ref().to_owned() }
    }

    /// Advertises that this server belongs to a bootstrapped cluster.
    pub fn set_bootstrapped(&self) {
        // A lost request only delays the flag: the caller retries until the list shows it.
        let _ = self.request(Request::Bootstrapped);
    }

    /// Passes this server's cluster id and the Raft membership to gossip.
    pub(crate) async fn follow_raft(&self, cluster: Option<ClusterId>, servers: Vec<(String, SocketAddr)>) {
        // An error means that gossip has stopped.
        let _ = self.requests.send(Request::FollowRaft { cluster, servers }).await;
    }

    /// Probes a server ahead of its turn, to learn its HTTP address from the response.
    pub(crate) fn find(&self, id: &str) {
        // The caller retries if the request is lost.
        let _ = self.request(Request::Find(id.to_owned()));
    }

    pub(crate) fn keyring(&self) -> Keyring {
        self.keyring.borrow().clone()
    }

    /// Replaces the encryption keys and returns whether they changed.
    pub(crate) fn set_keyring(&self, keyring: Keyring) -> bool {
        let changed = *self.keyring.borrow() != keyring;
        self.keyring.send_replace(keyring);
        changed
    }

    /// Marks a failed member as left on all servers. It rejoins if it announces itself again.
    ///
    /// Returns whether the member exists and had failed.
    pub fn force_leave(&self, id: &str) -> bool {
        let failed = self.member(id).is_some_and(|member| member.liveness == Liveness::Failed);
        failed && self.mark_left(id, false)
    }

    /// Marks any member that is down as left. With `forget`, all servers prune it once Raft has removed it.
    pub(crate) fn mark_left(&self, id: &str, forget: bool) -> bool {
        let is_down = self.member(id).is_some_and(|member| member.liveness != Liveness::Alive);
        is_down && self.request(Request::ForceLeave { id: id.to_owned(), forget }).is_ok()
    }

    /// Announces a graceful leave and stops gossiping.
    pub async fn leave(&self) {
        self.stop_task(true).await;
    }

    /// Stops gossiping silently, like a crash; peers will mark this server as failed.
    pub async fn stop(&self) {
        self.stop_task(false).await;
    }

    async fn stop_task(&self, leave: bool) {
        let (done, ended) = oneshot::channel();
        if self.requests.send(Request::Stop { leave, done }).await.is_ok() {
            // A request that is sent while the task ends can stay in the closed queue, and `done` is never dropped.
            tokio::select! {
                _ = ended => {}
                () = self.requests.closed() => {}
            }
        }
    }

    fn request(&self, request: Request) -> Result<(), JoinError> {
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => JoinError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => JoinError::Stopped,
        })
    }
}

/// The names to join, which may not resolve at first and may change address later.
struct JoinResolver {
    discovery: Arc<Discovery>,
    own: SocketAddr,
    resolved: watch::Sender<Option<Vec<SocketAddr>>>,
    list: watch::Receiver<MemberList>,
}

impl JoinResolver {
    /// Sends the resolved addresses to the gossip task, repeating with backoff while no peer is alive.
    async fn run(mut self, requests: mpsc::WeakSender<Request>) {
        let mut delay = RESOLVE_DELAY;
        while !self.discovery.is_empty() {
            let (targets, all_resolved) = self.resolve().await;
            if all_resolved || !targets.is_empty() {
                self.resolved.send_replace(Some(targets.clone()));
            }
            // An error means that gossip has stopped.
            let Some(requests) = requests.upgrade() else { return };
            if requests.send(Request::Join(targets)).await.is_err() {
                return;
            }
            drop(requests);
            tokio::time::sleep(delay).await;
            delay = (delay * 2).min(RESOLVE_DELAY_MAX);
            // Any live peer reports the other members and their address changes.
            let own = self.own;
            let is_alone = |list: &MemberList| {
                list.iter().all(|member| member.gossip == own || member.liveness != Liveness::Alive)
            };
            if self.list.wait_for(is_alone).await.is_err() {
                return;
            }
        }
    }

    /// Returns the resolved addresses and whether every name resolved.
    async fn resolve(&self) -> (Vec<SocketAddr>, bool) {
        let mut targets = Vec::new();
        let Found { addresses: names, is_complete: mut resolved } = self.discovery.lookup().await;
        for name in &names {
            match resolve(name, self.own).await {
                Ok(addresses) => targets.extend(addresses),
                Err(reason) => {
                    resolved = false;
                    tracing::warn!(address = %name, %reason, "cannot resolve a join address; will retry");
                }
            }
        }
        targets.retain(|target| *target != self.own);
        (targets, resolved)
    }
}

/// Resolves a name to at least one address, keeping only those in the address family of `own`.
async fn resolve(address: &str, own: SocketAddr) -> Result<Vec<SocketAddr>, String> {
    let mut addresses: Vec<SocketAddr> =
        tokio::net::lookup_host(address).await.map_err(|error| error.to_string())?.collect();
    if addresses.is_empty() {
        return Err("the name has no address".to_owned());
    }
    addresses.retain(|address| address.is_ipv4() == own.is_ipv4());
    if addresses.is_empty() {
        let family = if own.is_ipv4() { "IPv4" } else { "IPv6" };
        return Err(format!("it has no {family} address, and this server gossips over {family}"));
    }
    Ok(addresses)
}

/// Persists and returns a generation above all earlier ones, even if the clock was set back.
fn next_generation(file: &Path) -> Result<u64, GossipError> {
    let previous = std::fs::read_to_string(file).ok().and_then(|text| text.trim().parse::<u64>().ok());
    let generation = previous.map_or(0, |number| number.saturating_add(1)).max(unix_ms());
    let temporary = file.with_extension("new");
    let written = crate::system::files::remove_if_shared(&temporary)
        .and_then(|()| std::fs::write(&temporary, format!("{generation}\n")))
        .and_then(|()| std::fs::rename(&temporary, file));
    match written {
        Ok(()) => Ok(generation),
        // Start anyway: freeing space by deleting data needs a running server, and the clock still raises the next
        // generation.
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
            tracing::warn!(path = %file.display(), %error, "the disk is full; starting anyway");
            Ok(generation)
        }
        Err(cause) => Err(GossipError::Life { path: file.display().to_string(), cause }),
    }
}

#[cfg(test)]
mod tests;
