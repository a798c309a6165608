//! Who is there: gossip over UDP behind a small handle.
//!
//! One task owns the socket and the clock. What it drives holds the SWIM state machine ([foca]); it publishes what it knows as a list
//! in a watch channel, and takes requests through a bounded queue. A member is known by its Raft server id; of several lives of
//! one id the latest counts. [foca] knows up and down only; whether a member failed or left on purpose rides in its
//! identity.

mod book;
mod cluster;
mod driver;
mod forgotten;
mod greetings;
mod identity;
mod member;
mod places;
mod seal;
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

pub(crate) use cluster::Apart;
use driver::Driver;
use places::Place;
pub(crate) use seal::{Key, KeyError, Keyring, Plain};
use swim::{Gossip, Published, Request};

use autopilot_operator::clock::unix_ms;

/// Requests that may wait for the gossip task.
const REQUESTS_MAX: usize = 64;
/// Pause before names to join are resolved again; it doubles each time.
const RESOLVE_PAUSE: Duration = Duration::from_secs(1);
/// The longest such pause.
const RESOLVE_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a join waits for the other side to answer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Why gossip did not start. Nothing was changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum GossipError {
    /// The port cannot be opened.
    #[error(
        "cannot open the gossip port {address} (UDP): {cause}; stop the other process or choose another gossip_addr"
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// What the system said. Part of the text, so not a source that would repeat it.
        cause: std::io::Error,
    },
    /// The identity does not fit into a datagram.
    #[error(
        "node_id, node_name, zone, datacenter and meta together take {size} bytes, the limit is {IDENTITY_BYTES_MAX}; shorten them"
    )]
    TooLarge {
        /// Their size in a datagram.
        size: usize,
    },
    /// The number of this life cannot be kept.
    #[error("cannot write {path}: {cause}")]
    Life {
        /// The file.
        path: String,
        /// What the system said. Part of the text, so not a source that would repeat it.
        cause: std::io::Error,
    },
}

/// Why a join failed. A retry is safe.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinError {
    /// The address cannot be resolved.
    #[error("cannot resolve {address:?}: {reason}")]
    Unresolvable {
        /// The address as given.
        address: String,
        /// What the resolver said.
        reason: String,
    },
    /// It is this server's own address.
    #[error("{address} is this server's own gossip address; name another server")]
    Own {
        /// The address.
        address: SocketAddr,
    },
    /// Nobody answers there.
    #[error("no server answered at {address} within {} s; check that it is the gossip address (UDP) of a running server of the same application in datacenter {datacenter}, with the same gossip keys", JOIN_TIMEOUT.as_secs())]
    NoAnswer {
        /// The address.
        address: SocketAddr,
        /// The datacenter of this server.
        datacenter: String,
    },
    /// Another cluster's server answers there. A retry fails as long as both keep their data.
    #[error("{}", Apart { theirs: *.theirs, own: *.own })]
    OtherCluster {
        /// Its cluster.
        theirs: ClusterId,
        /// The cluster of this server.
        own: ClusterId,
    },
    /// Too many requests wait.
    #[error("too many requests are waiting; retry after a pause")]
    Overloaded,
    /// Gossip has stopped.
    #[error("this server is shutting down")]
    Stopped,
}

/// Handle to the gossip task. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Members {
    requests: mpsc::Sender<Request>,
    published: Published,
    /// Whom it is to join; `None` while no name has an address yet.
    joins: watch::Receiver<Option<Vec<SocketAddr>>>,
    keyring: watch::Sender<Keyring>,
    address: SocketAddr,
    id: Arc<str>,
    datacenter: Arc<str>,
}

/// A bound socket that is not gossiping yet: its port may go into the profile.
#[derive(Debug)]
pub struct GossipSocket {
    socket: UdpSocket,
    advertised: SocketAddr,
    keyring: Keyring,
}

/// Returns a new random gossip key in base64; `None` if the system has no randomness.
#[must_use]
pub fn generate_key() -> Option<String> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new()).ok()?;
    Some(Key::of(random.expose()).to_string())
}

impl GossipSocket {
    /// Opens the port.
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
        Ok(Self { socket, advertised, keyring: Keyring::default() })
    }

    /// The same under these keys.
    pub(crate) fn with_keyring(self, keyring: Keyring) -> Self {
        Self { keyring, ..self }
    }

    /// What the others are told.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.advertised
    }
}

/// What a server knows from its earlier lives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Past<'a> {
    /// The cluster that its Raft state is of.
    pub(crate) cluster: Option<ClusterId>,
    /// Keeps the number of the last life.
    pub(crate) life_file: &'a Path,
    /// Keeps where the others were reached.
    pub(crate) places_file: Option<&'a Path>,
}

impl Members {
    /// Starts gossiping. `life_file` keeps the number of the last life, so that a clock set back does not make
    /// this server look older than its previous life. The task ends with [`Members::leave`] or [`Members::stop`].
    ///
    /// Names to join that cannot be resolved are tried again: a server that is a member already must come up without them.
    ///
    /// # Errors
    /// See [`GossipError`].
    pub async fn start(
        socket: GossipSocket,
        profile: Profile,
        join: &[String],
        life_file: &Path,
    ) -> Result<Self, GossipError> {
        Self::start_again(socket, profile, join, Past { cluster: None, life_file, places_file: None }).await
    }

    /// The same for a server that was part of a cluster before.
    ///
    /// # Errors
    /// See [`GossipError`].
    pub(crate) async fn start_again(
        socket: GossipSocket,
        profile: Profile,
        join: &[String],
        past: Past<'_>,
    ) -> Result<Self, GossipError> {
        let life = next_life(past.life_file)?;
        let id: Arc<str> = profile.id.as_str().into();
        let datacenter: Arc<str> = profile.datacenter.as_str().into();
        let identity = Identity { address: socket.advertised, life, version: 0, left: false, profile };
        let size = identity.size();
        if size > IDENTITY_BYTES_MAX {
            return Err(GossipError::TooLarge { size });
        }
        let address = socket.advertised;
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let places = past.places_file.map_or_else(Vec::new, places::load);
        let gossip = Gossip::new(Instant::now(), identity, past.cluster, places);
        let published = gossip.published();
        let (keyring, keys) = watch::channel(socket.keyring);
        let mut driver = Driver::new(socket.socket, keys, gossip);
        if let Some(file) = past.places_file {
            driver.keep_places(file.to_owned());
        }
        let list = published.list.clone();
        tokio::spawn(driver.run(queue));
        let (found, joins) = watch::channel(join.is_empty().then(Vec::new));
        let names = Joins { names: join.to_vec(), own: address, found, list };
        tokio::spawn(names.keep_resolved(requests.downgrade()));
        Ok(Self { requests, published, joins, keyring, address, id, datacenter })
    }

    /// Everyone known now, this server included.
    #[must_use]
    pub fn list(&self) -> MemberList {
        Arc::clone(&self.published.list.borrow())
    }

    /// Follows the list.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<MemberList> {
        self.published.list.clone()
    }

    /// The member with this Raft server id.
    #[must_use]
    pub fn member(&self, id: &str) -> Option<MemberView> {
        self.published.list.borrow().iter().find(|member| member.profile.id == id).cloned()
    }

    /// The cluster of which the member with this Raft server id says that it is.
    #[must_use]
    pub fn cluster_of(&self, id: &str) -> Option<ClusterId> {
        self.published.clusters.borrow().get(id).copied().flatten()
    }

    /// Whether the server with this Raft server id runs an earlier version, which cannot read every command of this one; `None` where
    /// gossip does not show it.
    pub(crate) fn runs_earlier_version(&self, id: &str) -> Option<bool> {
        self.member(id).map(|_| !self.published.clusters.borrow().contains_key(id))
    }

    /// Where HTTP was reached of the server that Raft knows by this id at this address, also if gossip does not show it now.
    pub(crate) fn http_once_of(&self, id: &str, raft: &str) -> Option<SocketAddr> {
        self.place(id).filter(|place| place.raft.is_some_and(|address| address.to_string() == raft))?.http
    }

    /// Where the server with this Raft server id was reached, now or in an earlier life of this one.
    pub(crate) fn place(&self, id: &str) -> Option<Place> {
        self.published.places.borrow().iter().find(|place| place.id == id).cloned()
    }

    /// Who seems to live elsewhere under the id of this server.
    pub(crate) fn twin(&self) -> watch::Receiver<Option<MemberView>> {
        self.published.twin.clone()
    }

    /// The name of the server with this Raft server id, also of one that has been silent since before this one started.
    pub(crate) fn name(&self, id: &str) -> Option<String> {
        let member = self.member(id).map(|member| member.profile.name);
        member.or_else(|| Some(self.place(id)?.name))
    }

    /// Whether one of those to join is there, or nobody is to be joined.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        let joins = self.joins.borrow();
        let list = self.list();
        let mut there = list.iter().filter(|member| member.liveness == Liveness::Alive);
        joins.as_ref().is_some_and(|joins| {
            joins.is_empty()
                || there.any(|member| member.gossip != self.address && joins.contains(&member.gossip))
        })
    }

    /// The id of this server.
    #[must_use]
    pub fn own_id(&self) -> &str {
        &self.id
    }

    /// Where this server's gossip is reached.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Joins the cluster of which the server at `address` (`host:port`) is a member; returns once it answered.
    ///
    /// Cancel safe: a join given up may still succeed.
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
        let answered = list.wait_for(|list| {
            list.iter().any(|member| member.gossip == target && member.liveness == Liveness::Alive)
        });
        let refused = async {
            match refusal.await {
                Ok(apart) => apart,
                // It is not told: the list will show what comes of it.
                Err(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            answered = answered => answered.map(|_| target).map_err(|_| JoinError::Stopped),
            Apart { theirs, own } = refused => Err(JoinError::OtherCluster { theirs, own }),
            () = tokio::time::sleep(JOIN_TIMEOUT) => Err(self.no_answer(target)),
        }
    }

    fn no_answer(&self, address: SocketAddr) -> JoinError {
        JoinError::NoAnswer { address, datacenter: self.datacenter.as_ref().to_owned() }
    }

    /// Tells the others that this server is part of a formed cluster.
    pub fn set_bootstrapped(&self) {
        // A lost request only delays the flag: the caller repeats it while the list does not show it.
        let _ = self.request(Request::Bootstrapped);
    }

    /// Tells gossip what Raft knows: of which cluster this server is, and who the members are.
    pub(crate) async fn follow_raft(&self, cluster: Option<ClusterId>, servers: Vec<(String, SocketAddr)>) {
        // An error means that gossip has ended.
        let _ = self.requests.send(Request::FollowRaft { cluster, servers }).await;
    }

    /// Looks for the gossip of a server that is needed, whose answer tells where its HTTP is.
    pub(crate) fn find(&self, id: &str) {
        // Whoever needs it asks again.
        let _ = self.request(Request::Find(id.to_owned()));
    }

    pub(crate) fn keyring(&self) -> Keyring {
        self.keyring.borrow().clone()
    }

    /// Seals and opens with these keys from now on. Tells whether they are others than before.
    pub(crate) fn set_keyring(&self, keyring: Keyring) -> bool {
        let changed = *self.keyring.borrow() != keyring;
        self.keyring.send_replace(keyring);
        changed
    }

    /// Declares that a member is gone for good: it is shown as left, everywhere. It is back when it says so itself.
    ///
    /// Returns whether there is such a member that does not live and has not left.
    pub fn force_leave(&self, id: &str) -> bool {
        let failed = self.member(id).is_some_and(|member| member.liveness == Liveness::Failed);
        failed && self.send_away(id, false)
    }

    /// The same for one that has left, too. With `forget` nobody shows it any more, as soon as Raft does not name it.
    pub(crate) fn send_away(&self, id: &str, forget: bool) -> bool {
        let gone = self.member(id).is_some_and(|member| member.liveness != Liveness::Alive);
        gone && self.request(Request::ForceLeave { id: id.to_owned(), forget }).is_ok()
    }

    /// Tells the others that this server goes on purpose, and stops gossiping.
    pub async fn leave(&self) {
        self.end(true).await;
    }

    /// Stops gossiping without a word, as a crash does; the others will see this server fail.
    pub async fn stop(&self) {
        self.end(false).await;
    }

    async fn end(&self, leave: bool) {
        let (done, ended) = oneshot::channel();
        if self.requests.send(Request::End { leave, done }).await.is_ok() {
            let _ = ended.await;
        }
    }

    fn request(&self, request: Request) -> Result<(), JoinError> {
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => JoinError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => JoinError::Stopped,
        })
    }
}

/// The names of those to join, which may be unknown for a while, and other addresses later.
struct Joins {
    names: Vec<String>,
    own: SocketAddr,
    found: watch::Sender<Option<Vec<SocketAddr>>>,
    list: watch::Receiver<MemberList>,
}

impl Joins {
    /// Tells the gossip task the addresses, again and again for as long as nobody is there, with growing pauses.
    async fn keep_resolved(mut self, requests: mpsc::WeakSender<Request>) {
        let mut pause = RESOLVE_PAUSE;
        while !self.names.is_empty() {
            let (targets, all) = self.resolve().await;
            if all || !targets.is_empty() {
                self.found.send_replace(Some(targets.clone()));
            }
            // An error means that gossip has ended.
            let Some(requests) = requests.upgrade() else { return };
            if requests.send(Request::Join(targets)).await.is_err() {
                return;
            }
            drop(requests);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RESOLVE_PAUSE_MAX);
            // Who is known tells of all others, and where they move.
            let own = self.own;
            let alone = |list: &MemberList| {
                list.iter().all(|member| member.gossip == own || member.liveness != Liveness::Alive)
            };
            if self.list.wait_for(alone).await.is_err() {
                return;
            }
        }
    }

    /// The addresses that are found, and whether each name has one.
    async fn resolve(&self) -> (Vec<SocketAddr>, bool) {
        let mut targets = Vec::new();
        let mut resolved = true;
        for name in &self.names {
            match resolve(name, self.own).await {
                Ok(found) => targets.extend(found),
                Err(reason) => {
                    resolved = false;
                    tracing::warn!(address = %name, %reason, "cannot resolve an address to join; will try again");
                }
            }
        }
        targets.retain(|target| *target != self.own);
        (targets, resolved)
    }
}

/// The addresses of a name, at least one; of those only the ones that a socket at `own` can reach.
async fn resolve(address: &str, own: SocketAddr) -> Result<Vec<SocketAddr>, String> {
    let mut found: Vec<SocketAddr> =
        tokio::net::lookup_host(address).await.map_err(|error| error.to_string())?.collect();
    if found.is_empty() {
        return Err("the name has no address".to_owned());
    }
    found.retain(|address| address.is_ipv4() == own.is_ipv4());
    if found.is_empty() {
        let family = if own.is_ipv4() { "IPv4" } else { "IPv6" };
        return Err(format!("it has no {family} address, and this server gossips over {family}"));
    }
    Ok(found)
}

/// Higher than in every earlier life, also when the clock was set back.
fn next_life(file: &Path) -> Result<u64, GossipError> {
    let before = std::fs::read_to_string(file).ok().and_then(|text| text.trim().parse::<u64>().ok());
    let life = before.map_or(0, |number| number.saturating_add(1)).max(unix_ms());
    let temporary = file.with_extension("new");
    let written =
        std::fs::write(&temporary, format!("{life}\n")).and_then(|()| std::fs::rename(&temporary, file));
    match written {
        Ok(()) => Ok(life),
        // Keys can only be deleted on a server that runs, and the clock gives the next life a higher number, too.
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
            tracing::warn!(path = %file.display(), %error, "the disk is full: starting all the same");
            Ok(life)
        }
        Err(cause) => Err(GossipError::Life { path: file.display().to_string(), cause }),
    }
}

#[cfg(test)]
mod tests;
