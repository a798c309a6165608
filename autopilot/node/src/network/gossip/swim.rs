//! The gossip core: the SWIM state machine (the `foca` crate), its timers and the address book. It does no I/O and
//! reads no clock; the driver supplies datagrams and the time, and sends the output.

mod receive;
mod reconnect;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use foca::{Config, Foca, Member, Notification, PeriodicParams, Runtime, State, Timer};
use raft::ClusterId;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use tokio::sync::{oneshot, watch};

use super::address_book::AddressBook;
use super::announce::Announcer;
use super::cluster::{self, ClusterMismatch, ForeignPeers};
use super::encryption::PAYLOAD_BYTES_MAX;
use super::forgotten;
use super::identity::{DatagramCodec, Identity};
use super::labels;
use super::member::{Liveness, MemberList, MemberView};
use super::peer_file::KnownPeer;

/// How often to call [`Gossip::send_announcements`].
pub(super) const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);
/// Unanswered join attempts between warnings.
const ANNOUNCES_PER_WARNING: u32 = 10;
/// A member that is down is forgotten after this long (as in Serf).
const FORGET_AFTER: Duration = Duration::from_secs(72 * 60 * 60);
/// Limit on tracked members, including dead ones; one datagram may overshoot it. At the limit, datagrams from and
/// updates about unknown members are dropped, so that forged datagrams cannot exhaust memory.
const MEMBERS_MAX: usize = 4096;
/// Limit on concurrent pending joins.
const JOINING_MAX: usize = 64;

/// A request from the gossip task's handle.
#[derive(Debug)]
pub(super) enum Request {
    /// Announce this server to an address.
    Announce {
        to: SocketAddr,
        /// Notified if the target belongs to another cluster.
        refused: oneshot::Sender<ClusterMismatch>,
    },
    /// Replace the join addresses, and announce to them until a peer responds.
    Join(Vec<SocketAddr>),
    /// Advertise that this server belongs to a bootstrapped cluster.
    Bootstrapped,
    /// Apply the current Raft membership.
    FollowRaft {
        /// The cluster of this server.
        cluster: Option<ClusterId>,
        /// The ids and Raft addresses of all members, including this server.
        servers: Vec<(String, SocketAddr)>,
    },
    /// Probe a server whose HTTP address is needed but unknown.
    Find(String),
    /// Look for the server that was last at this address.
    Reconnect(SocketAddr),
    /// Mark a member that is down as left.
    ForceLeave {
        /// Its Raft server id.
        id: String,
        /// Whether to prune it from the list.
        forget: bool,
    },
    /// Stop the task.
    Stop {
        /// Whether to announce a leave.
        leave: bool,
        /// Notified when the task exits.
        done: oneshot::Sender<()>,
    },
}

/// The output of the state machine during one call.
#[derive(Default)]
struct Outbox {
    datagrams: VecDeque<(SocketAddr, Bytes)>,
    timers: Vec<(Duration, Timer<Identity>)>,
    changed: bool,
}

impl Runtime<Identity> for &mut Outbox {
    fn notify(&mut self, _: Notification<'_, Identity>) {
        // Changes are derived from the full state afterwards, so no case can be missed.
        self.changed = true;
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        // Do not contact a member that left gracefully.
        if to.left {
            return;
        }
        self.datagrams.push_back((to.address, Bytes::copy_from_slice(data)));
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        self.timers.push((after, event));
    }
}

/// The gossip state of one server.
pub(super) struct Gossip {
    foca: Foca<Identity, DatagramCodec, Xoshiro256PlusPlus, foca::NoCustomBroadcast>,
    outbox: Outbox,
    /// Timers by deadline, then by insertion order.
    timers: BTreeMap<(Instant, u64), Timer<Identity>>,
    timer_sequence: u64,
    /// The latest `RemoveDown` timer for each address; earlier ones are obsolete.
    removal_timers: BTreeMap<SocketAddr, (Instant, u64)>,
    /// The configured join addresses, which are retried for as long as no peer is alive.
    join_addresses: Vec<SocketAddr>,
    join_attempts: u32,
    /// The one-off joins (`Request::Announce`) in progress: each target, and the channel that reports its refusal.
    pending_joins: Vec<(SocketAddr, oneshot::Sender<ClusterMismatch>)>,
    /// This server's cluster, even if the id does not fit into its identity.
    cluster: Option<ClusterId>,
    foreign_peers: ForeignPeers,
    related: cluster::RelatedServers,
    /// The addresses for which a warning about an unexpected server has been logged.
    logged_addresses: BTreeSet<SocketAddr>,
    address_book: AddressBook,
    announcer: Announcer,
    /// The sending halves of [`Subscriptions`].
    member_list: watch::Sender<MemberList>,
    clusters: watch::Sender<Arc<Clusters>>,
    duplicate: watch::Sender<Option<MemberView>>,
    peers: watch::Sender<Arc<[KnownPeer]>>,
}

/// The cluster id that each member advertises, by server id.
pub(super) type Clusters = BTreeMap<String, Option<ClusterId>>;

/// The watch channels that the gossip task publishes.
#[derive(Clone, Debug)]
pub(super) struct Subscriptions {
    pub(super) related: cluster::RelatedServers,
    pub(super) list: watch::Receiver<MemberList>,
    pub(super) clusters: watch::Receiver<Arc<Clusters>>,
    pub(super) peers: watch::Receiver<Arc<[KnownPeer]>>,
    /// Another live member with this server's id.
    pub(super) duplicate: watch::Receiver<Option<MemberView>>,
}

impl Gossip {
    /// Creates the state, seeded with the peer addresses from a previous run.
    pub(super) fn new(
        now: Instant,
        mut identity: Identity,
        cluster: Option<ClusterId>,
        peers: Vec<KnownPeer>,
    ) -> Self {
        cluster::advertise(&mut identity, cluster);
        let list: MemberList = Arc::new([own_view(now, &identity)]);
        let (member_list, _) = watch::channel(list);
        let (clusters, _) = watch::channel(Arc::new(clusters_of([&identity])));
        let address_book = AddressBook::new(identity.address, &peers, FORGET_AFTER, now);
        let seed = identity.generation() ^ u64::from(identity.address.port());
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self {
            foca: Foca::new(identity, config(), rng, DatagramCodec),
            outbox: Outbox::default(),
            timers: BTreeMap::new(),
            timer_sequence: 0,
            removal_timers: BTreeMap::new(),
            join_addresses: Vec::new(),
            join_attempts: 0,
            pending_joins: Vec::new(),
            cluster,
            foreign_peers: ForeignPeers::default(),
            related: Arc::default(),
            logged_addresses: BTreeSet::new(),
            address_book,
            announcer: Announcer::default(),
            member_list,
            clusters,
            duplicate: watch::channel(None).0,
            peers: watch::channel(peers.into()).0,
        }
    }

    pub(super) fn published(&self) -> Subscriptions {
        Subscriptions {
            related: Arc::clone(&self.related),
            list: self.member_list.subscribe(),
            clusters: self.clusters.subscribe(),
            duplicate: self.duplicate.subscribe(),
            peers: self.peers.subscribe(),
        }
    }

    /// Subscribes to the peer addresses, to persist them.
    pub(super) fn watch_peers(&self) -> watch::Receiver<Arc<[KnownPeer]>> {
        self.peers.subscribe()
    }

    /// Pops the next outgoing datagram and its destination.
    pub(super) fn next_datagram(&mut self) -> Option<(SocketAddr, Bytes)> {
        self.outbox.datagrams.pop_front()
    }

    /// Returns the next deadline for [`Gossip::run_timers`]. It may have passed.
    pub(super) fn next_timer(&self) -> Option<Instant> {
        // Without updates, periodic gossip sends nothing.
        let has_work =
            |timer: &Timer<_>| !matches!(timer, Timer::PeriodicGossip(_)) || self.foca.updates_backlog() > 0;
        self.timers.iter().find(|(_, timer)| has_work(timer)).map(|((at, _), _)| *at)
    }

    pub(super) fn run_timers(&mut self, now: Instant) {
        while let Some(due) = self.timers.first_entry().filter(|entry| entry.key().0 <= now) {
            let (key, timer) = due.remove_entry();
            if let Timer::RemoveDown(id) = &timer
                && self.removal_timers.get(&id.address) == Some(&key)
            {
                self.removal_timers.remove(&id.address);
            }
            if self.is_refuted(&timer) {
                tracing::debug!("a gossip suspicion has ended before its timeout");
                continue;
            }
            if let Err(error) = self.foca.handle_timer(timer, &mut self.outbox) {
                tracing::debug!(%error, "gossip timer");
            }
        }
    }

    /// Returns whether the timer is for a suspicion that was refuted. foca would keep the member up but still notify
    /// it that it is down; the member would renew its identity and be unreachable until that had propagated.
    fn is_refuted(&self, timer: &Timer<Identity>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        let suspect = Member::new(member_id.clone(), *incarnation, State::Suspect);
        !self.foca.iter_membership_state().any(|member| *member == suspect)
    }

    /// Announces to silent peers, to members that may not know this server, and to the join addresses.
    pub(super) fn send_announcements(&mut self, now: Instant) {
        let (due, forgotten) = self.address_book.due(now);
        for address in due {
            self.reconnect(address);
        }
        if forgotten {
            self.peers.send_replace(self.address_book.peers().into());
        }
        let members = self.foca.iter_members().map(Member::id).filter(|member| !member.left);
        for member in self.announcer.due(now, self.foca.identity(), members) {
            self.announce(member);
        }
        self.announce_to_join_addresses();
    }

    /// Announces to the join addresses while there are no live peers.
    fn announce_to_join_addresses(&mut self) {
        if self.foca.num_members() > 0 || self.join_addresses.is_empty() {
            self.join_attempts = 0;
            return;
        }
        self.join_attempts += 1;
        // A server of another cluster may move to this one, so retry it occasionally.
        let (foreign_peers, silent): (Vec<SocketAddr>, Vec<SocketAddr>) =
            self.join_addresses.iter().partition(|address| self.foreign_peers.contains(**address));
        let is_periodic_retry = self.join_attempts.is_multiple_of(ANNOUNCES_PER_WARNING);
        if is_periodic_retry && !silent.is_empty() {
            tracing::warn!(addresses = ?silent, "no server responds at the join addresses; still trying. One with another cluster key or gossip key does not respond either");
        }
        let foreign_peers = foreign_peers.into_iter().filter(|_| is_periodic_retry);
        for address in silent.into_iter().chain(foreign_peers) {
            self.announce(Identity::at(address, 0, 0));
        }
    }

    fn announce(&mut self, to: Identity) {
        let address = to.address;
        if let Err(error) = self.foca.announce(to, &mut self.outbox) {
            tracing::warn!(to = %address, %error, "cannot announce");
        }
    }

    pub(super) fn handle(&mut self, request: Request) {
        match request {
            Request::Announce { to, refused } => {
                self.pending_joins.retain(|(_, waiting)| !waiting.is_closed());
                if self.pending_joins.len() < JOINING_MAX {
                    self.pending_joins.push((to, refused));
                }
                self.announce(Identity::at(to, 0, 0));
            }
            Request::Join(targets) => {
                self.join_addresses = targets;
                self.announce_to_join_addresses();
            }
            Request::Bootstrapped => {
                let identity = self.foca.identity();
                if !identity.profile.bootstrapped {
                    self.change_identity(identity.changed(|identity| identity.profile.bootstrapped = true));
                }
            }
            Request::FollowRaft { cluster, servers } => {
                self.address_book.follow_raft(&servers);
                // Members removed from Raft may now be pruned.
                self.outbox.changed = true;
                self.set_cluster(cluster);
            }
            Request::Find(id) => self.address_book.expedite(&id),
            Request::Reconnect(address) => self.reconnect(address),
            Request::ForceLeave { id, forget } => self.force_leave(&id, forget),
            Request::Stop { .. } => unreachable!("handled by the task, which ends with it"),
        }
    }

    fn change_identity(&mut self, identity: Identity) {
        if let Err(error) = self.foca.change_identity(identity, &mut self.outbox) {
            tracing::warn!(%error, "cannot change the gossip identity");
        }
        self.outbox.changed = true;
    }

    fn force_leave(&mut self, id: &str, forget: bool) {
        let mark_left = |identity: &mut Identity| {
            identity.left = true;
            if forget {
                forgotten::forget(identity);
            }
        };
        let departed: Vec<Member<Identity>> = self
            .foca
            .iter_membership_state()
            .filter(|member| member.id().profile.id == id && member.state() == State::Down)
            .map(|member| Member::down(member.id().changed(mark_left)))
            .collect();
        if let Err(error) = self.foca.apply_many(departed.into_iter(), true, &mut self.outbox) {
            tracing::warn!(%error, %id, "cannot force a member to leave");
        }
        self.outbox.changed = true;
    }

    pub(super) fn announce_leave(&mut self) {
        self.change_identity(self.foca.identity().changed(|identity| identity.left = true));
    }

    /// Gossips pending updates to a few members.
    pub(super) fn gossip_updates(&mut self) {
        let _ = self.foca.gossip(&mut self.outbox);
    }

    /// Declares this server down to its peers.
    pub(super) fn end(&mut self) {
        let _ = self.foca.leave_cluster(&mut self.outbox);
    }

    /// Schedules the requested timers and publishes any changes. Call this after every other operation.
    pub(super) fn finish_step(&mut self, now: Instant) {
        for (after, timer) in self.outbox.timers.drain(..) {
            self.timer_sequence += 1;
            let key = (now + after, self.timer_sequence);
            if let Timer::RemoveDown(id) = &timer
                && let Some(before) = self.removal_timers.insert(id.address, key)
            {
                self.timers.remove(&before);
            }
            self.timers.insert(key, timer);
        }
        if std::mem::take(&mut self.outbox.changed) {
            self.publish_list(now);
        }
    }

    fn publish_duplicate(&self, duplicate: Option<MemberView>) {
        self.duplicate.send_if_modified(|known| {
            let key = |duplicate: &Option<MemberView>| {
                duplicate.as_ref().map(|duplicate| (duplicate.gossip, duplicate.generation()))
            };
            let changed = key(known) != key(&duplicate);
            if let Some(duplicate) = duplicate.as_ref().filter(|_| changed) {
                tracing::warn!(
                    id = %duplicate.profile.id, name = %duplicate.profile.name, gossip = %duplicate.gossip,
                    "another server has the same id; if both are running, the one that started later stops"
                );
            }
            *known = duplicate;
            changed
        });
    }

    /// Rebuilds and publishes the member list, with one entry per server id, and updates the address book.
    fn publish_list(&mut self, now: Instant) {
        let own = self.foca.identity();
        let mut members: BTreeMap<&str, (&Identity, MemberView)> = BTreeMap::new();
        let previous_list = Arc::clone(&self.member_list.borrow());
        let before: BTreeMap<&str, &MemberView> =
            previous_list.iter().map(|member| (member.profile.id.as_str(), member)).collect();
        let mut duplicate = None;
        let mut forgotten = BTreeSet::new();
        for member in self.foca.iter_membership_state() {
            let identity = member.id();
            let profile = &identity.profile;
            if profile.id.is_empty() || profile.datacenter != own.profile.datacenter {
                continue;
            }
            if profile.id == own.profile.id {
                if member.state() != State::Down && !identity.left {
                    duplicate = Some(view(now, member, &before));
                }
                continue;
            }
            // While it is a Raft member, autopilot still needs to see that it left.
            if forgotten::is_forgotten(identity) && !self.address_book.is_raft_member(&profile.id) {
                forgotten.insert(profile.id.clone());
                continue;
            }
            let candidate = view(now, member, &before);
            // A clone that has stopped says nothing about its original.
            if candidate.liveness != Liveness::Alive && self.address_book.is_displaced(profile) {
                continue;
            }
            // Prefer a live identity regardless of generation: an earlier run's clock may have been ahead. Of two live
            // ones, the one at the member's Raft address is the original, and the other may be a clone.
            let precedence = |identity: &Identity, candidate: &MemberView| {
                let is_original = !self.address_book.is_displaced(&identity.profile);
                (candidate.liveness == Liveness::Alive, is_original, identity.precedence_key())
            };
            let known =
                members.get(profile.id.as_str()).map(|(identity, candidate)| precedence(identity, candidate));
            if known.is_none_or(|known| known < precedence(identity, &candidate)) {
                members.insert(&profile.id, (identity, candidate));
            }
        }
        members.insert(&own.profile.id, (own, own_view(now, own)));
        self.publish_duplicate(duplicate);
        self.clusters.send_replace(Arc::new(clusters_of(members.values().map(|(identity, _)| *identity))));
        let formats: Vec<_> =
            members.iter().map(|(id, (identity, _))| (*id, labels::format(identity))).collect();
        let mut list: Vec<MemberView> = members.into_values().map(|(_, member)| member).collect();
        list.sort_by(|a, b| (&a.profile.name, &a.profile.id).cmp(&(&b.profile.name, &b.profile.id)));
        log_changes(&before, &list);
        forgotten
            .retain(|id| list.iter().all(|member| member.profile.id != *id) && self.address_book.forget(id));
        let mut changed = self.address_book.update(now, &list) || !forgotten.is_empty();
        for (id, format) in formats {
            changed |= self.address_book.set_format(id, format);
        }
        if changed {
            self.peers.send_replace(self.address_book.peers().into());
        }
        self.member_list.send_replace(list.into());
    }
}

fn clusters_of<'a>(identities: impl IntoIterator<Item = &'a Identity>) -> Clusters {
    let advertising = identities.into_iter().filter(|identity| cluster::is_advertised(identity));
    advertising.map(|identity| (identity.profile.id.clone(), cluster::advertised_id(identity))).collect()
}

fn own_view(now: Instant, identity: &Identity) -> MemberView {
    MemberView {
        gossip: identity.address,
        life: identity.generation(),
        liveness: if identity.left { Liveness::Left } else { Liveness::Alive },
        since: now,
        profile: cluster::public_profile(&identity.profile),
    }
}

fn view(now: Instant, member: &Member<Identity>, before: &BTreeMap<&str, &MemberView>) -> MemberView {
    let identity = member.id();
    let liveness = match (member.state(), identity.left) {
        // A suspect counts as alive until the suspicion is confirmed.
        (State::Alive | State::Suspect, false) => Liveness::Alive,
        (State::Down, false) => Liveness::Failed,
        (_, true) => Liveness::Left,
    };
    let known = before.get(identity.profile.id.as_str()).filter(|known| known.liveness == liveness);
    MemberView {
        gossip: identity.address,
        life: identity.generation(),
        liveness,
        since: known.map_or(now, |known| known.since),
        profile: forgotten::strip_mark(cluster::public_profile(&identity.profile)),
    }
}

fn log_changes(before: &BTreeMap<&str, &MemberView>, after: &[MemberView]) {
    for member in after {
        let known = before.get(member.profile.id.as_str());
        if known.is_none_or(|known| known.liveness != member.liveness) {
            let profile = &member.profile;
            tracing::info!(id = %profile.id, name = %profile.name, gossip = %member.gossip, liveness = ?member.liveness, "gossip member changed");
        }
    }
}

/// The longest supported round trip between servers.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(300);

/// Detects a failed peer within two to four seconds and heals a partition within five.
///
/// A suspected member has 1.1 s to respond, or 1.2 probe periods, whatever the size of the cluster. The presets of `foca`
/// allow four to six periods. Those would add about 3 s to the detection of each failure, and a lack of CPU time does not call
/// for them: 45 agents on two cores, under 256 writing clients, reported no false failure. A false verdict also costs little,
/// because autopilot counts a server that still persists entries as alive.
fn config() -> Config {
    let periodic = |millis, members| {
        Some(PeriodicParams {
            frequency: Duration::from_millis(millis),
            num_members: NonZeroUsize::new(members).expect("given above zero"),
        })
    };
    Config {
        // A period has room for a direct probe, and for an indirect one, which takes two round trips.
        probe_period: ROUND_TRIP_MAX * 3,
        probe_rtt: ROUND_TRIP_MAX,
        num_indirect_probes: NonZeroUsize::new(3).expect("not zero"),
        max_transmissions: NonZeroU8::new(8).expect("not zero"),
        suspect_to_down_after: Duration::from_millis(1100),
        remove_down_after: Some(FORGET_AFTER),
        max_packet_size: NonZeroUsize::new(PAYLOAD_BYTES_MAX).expect("not zero"),
        notify_down_members: true,
        periodic_announce: periodic(5_000, 1),
        periodic_announce_to_down_members: periodic(2_000, 2),
        periodic_gossip: periodic(200, 3),
    }
}

#[cfg(test)]
mod convergence_tests;

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use foca::{Codec, Header, Message};

    use super::*;

    fn gossip() -> Gossip {
        Gossip::new(Instant::now(), Identity::at(address_of(9), 9, 0), None, Vec::new())
    }

    /// An address with no listener.
    fn address_of(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 77, 0, 1], port))
    }

    fn datagram(to: &Identity, updates: &[Member<Identity>]) -> Vec<u8> {
        let src = Identity::at(address_of(1), 1, 0);
        let header = Header { src, src_incarnation: 0, dst: to.clone(), message: Message::Gossip };
        let mut bytes = Vec::new();
        DatagramCodec.encode_header(&header, &mut bytes).expect("enough capacity");
        bytes.put_u16(u16::try_from(updates.len()).expect("the count fits"));
        for member in updates {
            DatagramCodec.encode_member(member, &mut bytes).expect("enough capacity");
        }
        assert!(bytes.len() <= PAYLOAD_BYTES_MAX);
        bytes
    }

    #[test]
    fn repeated_down_updates_keep_one_removal_timer() {
        let mut gossip = gossip();
        let own = gossip.foca.identity().clone();
        for version in 0..10_000 {
            let down = Member::down(Identity::at(address_of(2), 1, version));
            gossip.receive(&datagram(&own, &[down]), address_of(1));
            gossip.finish_step(Instant::now());
        }
        assert_eq!(gossip.known(address_of(2)).map(|known| known.version), Some(9_999));
        let removal_timers = gossip.timers.values().filter(|timer| matches!(timer, Timer::RemoveDown(_)));
        assert_eq!((removal_timers.count(), gossip.removal_timers.len()), (1, 1));
    }

    #[test]
    fn datagram_to_outdated_identity_is_accepted() {
        let mut gossip = gossip();
        let before = gossip.foca.identity().clone();
        gossip.handle(Request::Bootstrapped);
        assert_ne!(*gossip.foca.identity(), before);
        gossip
            .receive(&datagram(&before, &[Member::alive(Identity::at(address_of(2), 1, 0))]), address_of(1));
        assert!(gossip.known(address_of(1)).is_some() && gossip.known(address_of(2)).is_some());
    }

    #[test]
    fn member_table_is_bounded() {
        let mut gossip = gossip();
        let own = gossip.foca.identity().clone();
        for first in (10..2 * MEMBERS_MAX).step_by(30) {
            let updates = (first..first + 30).map(|port| {
                let port = u16::try_from(port).expect("a valid port");
                Member::alive(Identity::at(address_of(port), 1, 0))
            });
            gossip.receive(&datagram(&own, &updates.collect::<Vec<_>>()), address_of(1));
        }
        let known = gossip.foca.iter_membership_state().len();
        assert!((MEMBERS_MAX..MEMBERS_MAX + 30).contains(&known), "{known}");
        // Its datagrams are still accepted, including updates about known members.
        gossip.receive(&datagram(&own, &[Member::down(Identity::at(address_of(10), 1, 1))]), address_of(1));
        assert_eq!(gossip.known(address_of(10)).map(|known| known.version), Some(1));
    }
}
