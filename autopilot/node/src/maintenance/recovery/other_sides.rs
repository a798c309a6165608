//! Meets the servers of another side that gossip or Raft comes across, or that a recovery has lost, and tells this
//! cluster's servers about the fences that result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::internals::unix_ms;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::fence::Side;
use raft::{ClusterId, LogIndex, ProposeError, Role, ServerId};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::introduction::Introduction;
use super::meeting::{self, Meeting};
use super::{lost, report, set_aside};
use crate::cluster::peer_client::Peer;
use crate::cluster::replica::Replica;
use crate::cluster::status::{Status, entries};
use crate::network::gossip::{Liveness, RELATED_MAX};
use crate::system::ticks;

const INTERVAL: Duration = Duration::from_secs(1);
/// After this time, a [contact](raft::fence::Contact) has lasted.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// How often a leader calls the [lost](lost) servers.
const CALL_INTERVAL: Duration = Duration::from_secs(10);
/// How often a leader records acknowledgements while its log grows.
const RECORD_INTERVAL: Duration = Duration::from_secs(30);

/// What this server knows about other sides.
#[derive(Default)]
pub(crate) struct OtherSides {
    /// Those that responded in the last round.
    met: Mutex<Vec<OtherServer>>,
    /// Lost servers that have responded since the last round.
    found: Mutex<Vec<Peer>>,
    /// The newest directory with data from before a rejoin.
    pub(crate) set_aside: Mutex<Option<PathBuf>>,
}

/// What has separated two sides. Only a recovery changes the cluster id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Recovery,
    Rollback,
}

/// A server of another side.
struct OtherServer {
    peer: Peer,
    cause: Cause,
    introduction: Introduction,
    description: String,
}

/// When each server was first seen, and whether gossip knows its address, by id and HTTP address.
type Watched = BTreeMap<(String, SocketAddr), (Instant, bool)>;

impl OtherSides {
    pub(crate) fn ids(&self) -> BTreeSet<ServerId> {
        self.met.lock().iter().map(|it| it.introduction.id.clone()).collect()
    }

    pub(super) fn peers(&self) -> Vec<Peer> {
        self.met.lock().iter().map(|it| it.peer.clone()).collect()
    }

    /// Whether another side has a leader beside this server's, or may have.
    pub(crate) fn do_both_serve(&self, replica: &Replica) -> bool {
        let (metrics, met) = (replica.raft.current_metrics(), self.met.lock());
        let is_unknown = met.is_empty() && (metrics.awaits_choice || !metrics.undecided.is_empty());
        metrics.leader.is_some() && (is_unknown || met.iter().any(|it| it.introduction.serves()))
    }

    /// The text of the finding that the server `name` raises. Both sides raise it.
    pub(crate) fn describe(&self, name: &str, cause: Cause) -> Option<String> {
        let met = self.met.lock();
        let servers: Vec<_> = met.iter().filter(|it| it.cause == cause).map(|it| &*it.description).collect();
        let cause = if cause == Cause::Recovery { "recovery" } else { "rollback" };
        let advice = match met.iter().all(|it| it.introduction.is_fenced) {
            true => {
                "`operator raft rejoin` moves a fenced server to this side, setting its data aside, and `operator raft keep` \
                     against it lets its side continue instead"
            }
            false => {
                "`operator raft keep` chooses the side of the server that it is run against, and `operator raft rejoin` then \
                      moves a server of the other side to it, setting its data aside"
            }
        };
        (!servers.is_empty())
            .then(|| format!("{name} meets the other side of a {cause}: {}. {advice}", servers.join("; ")))
    }

    /// The text of the finding for undecided sides that do not respond. It lasts until an operator chooses.
    pub(crate) fn describe_silent(name: &str, undecided: &[ClusterId]) -> Option<String> {
        let clusters = Vec::from_iter(undecided.iter().map(ClusterId::to_string)).join(", ");
        (!undecided.is_empty()).then(|| {
            format!(
                "{name} has met the other side of a recovery, cluster {clusters}, which may still serve and does not respond on \
                 its HTTP port. Neither is fenced. `operator raft keep` chooses \
                 the side of the server that it is run against"
            )
        })
    }

    /// Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>, replica: Arc<Replica>) {
        tokio::join!(
            self.watch(&replica),
            self.search(&replica),
            spread_fences(&replica),
            self.keep_records(&replica)
        );
    }

    /// Calls the lost servers after each election of this server, and then regularly.
    async fn search(&self, replica: &Replica) {
        let mut changes = replica.raft.status_changes();
        loop {
            let is_leading = |it: &Arc<raft::Metrics>| it.role == Role::Leader && it.ready;
            let Ok(term) = changes.wait_for(is_leading).await.map(|it| it.term) else { return };
            let next = Instant::now() + CALL_INTERVAL;
            if let Err(error) = self.call_lost_servers(replica).await {
                tracing::debug!(%error, "the lost servers are not stored yet");
            }
            drop(timeout_at(next, changes.wait_for(|it| it.term != term)).await);
        }
    }

    async fn call_lost_servers(&self, replica: &Replica) -> Result<(), ProposeError> {
        let Replica { cluster, control, raft, .. } = replica;
        let Ok(own) = raft.side().await else { return Ok(()) };
        lost::update(replica, &own.history).await?;
        let calls = lost::wanted(&control.state(), &own.history, unix_ms()).into_iter().map(async |server| {
            // Gossip carries no secret, but a stranger with another key would report it. So it comes second.
            let exposes_token = cluster.peers.exposes_token();
            let other = if exposes_token { None } else { meeting::ask(replica, &server.peer()).await };
            let is_found = other.is_some_and(|it| own.is_relative(&it.side));
            if is_found {
                self.found.lock().push(server.peer());
            }
            // That makes the other side watch this one too.
            if is_found || exposes_token {
                cluster.members.reconnect(server.gossip);
            }
            server
        });
        for server in join_all(calls).await {
            let is_fenced = |it: &OtherServer| it.peer.http == server.http && it.introduction.is_fenced;
            if self.met.lock().iter().any(is_fenced) {
                lost::forget(replica, &server).await?;
            }
        }
        Ok(())
    }

    /// The servers that may belong to another side. Only the leader has met the lost ones.
    pub(super) fn candidates(&self, replica: &Replica, own: &Side) -> Vec<Peer> {
        let mut peers = self.peers();
        if !replica.cluster.peers.exposes_token() {
            for server in lost::wanted(&replica.control.state(), &own.history, unix_ms()) {
                if peers.iter().all(|it| it.http != server.http) {
                    peers.push(server.peer());
                }
            }
        }
        peers
    }

    async fn watch(&self, replica: &Replica) {
        let mut watched = Watched::new();
        let mut changes = replica.raft.status_changes();
        loop {
            tokio::select! {
                () = ticks::next(INTERVAL) => {}
                Ok(()) = changes.changed() => {}
            }
            let found = std::mem::take(&mut *self.found.lock());
            for peer in suspects(replica).into_iter().chain(found) {
                watched.entry((peer.id.unwrap_or_default(), peer.http)).or_insert((Instant::now(), false));
            }
            let undecided = replica.raft.current_metrics().undecided.clone();
            if watched.is_empty() && !undecided.is_empty() {
                for server in known_to_members(replica).await {
                    watched.insert(server, (Instant::now(), false));
                }
            }
            for (id, server) in replica.cluster.members.take_related() {
                watched.entry((id, server.http)).or_insert((Instant::now(), false)).1 =
                    server.is_at_known_address;
            }
            let visits = watched.into_iter().map(async |(key, (since, is_known))| {
                let peer = Peer { id: Some(key.0.clone()), http: key.1 };
                let server = visit(replica, peer, is_known, since.elapsed() >= SETTLE_TIME).await?;
                Some((server, (key, (since, is_known))))
            });
            let met: Vec<OtherServer>;
            (met, watched) = join_all(visits).await.into_iter().flatten().take(RELATED_MAX).unzip();
            let serving = met.iter().find(|it| it.introduction.serves());
            // A side that has fallen silent may only be restarting.
            if serving.is_some()
                || met.iter().any(|it| it.introduction.is_fenced)
                || replica.raft.current_metrics().leader.is_some()
            {
                *replica.other_side.lock() = serving.map(|it| it.description.clone());
            }
            *replica.undecided_servers.lock() = servers_of(&undecided, &met);
            *self.met.lock() = met;
        }
    }

    async fn keep_records(&self, replica: &Replica) {
        let mut recorded = LogIndex::ZERO;
        loop {
            let newest = set_aside::newest(replica).await;
            *self.set_aside.lock() = newest;
            sleep(RECORD_INTERVAL).await;
            let metrics = replica.raft.current_metrics();
            if metrics.ready
                && metrics.last.index != recorded
                && let Ok(Ok(entry)) =
                    timeout(RECORD_INTERVAL, replica.raft.record_acknowledgements(Vec::new())).await
            {
                recorded = entry.index;
            }
        }
    }
}

/// The servers that Raft gives reason to meet. Gossip tells sides apart only by their cluster ids.
fn suspects(replica: &Replica) -> Vec<Peer> {
    let metrics = replica.raft.current_metrics();
    let rivals = metrics.rivals.iter().filter_map(|it| report::peer(replica, &it.id, Some(&it.address)));
    let may_be_any = metrics.contested || Status::of_data(&metrics).awaits_choice();
    let members = if may_be_any { live_members(replica) } else { Vec::new() };
    rivals.chain(members.into_iter().map(|(peer, _)| peer)).collect()
}

/// The servers of undecided sides that other members meet. Those sides do not know a server that was added after the split.
async fn known_to_members(replica: &Replica) -> Vec<(String, SocketAddr)> {
    let members = live_members(replica);
    let responses = join_all(members.iter().map(|(peer, _)| meeting::ask(replica, peer))).await;
    responses.into_iter().flatten().flat_map(|it| it.undecided_servers).take(RELATED_MAX).collect()
}

fn servers_of(clusters: &[ClusterId], met: &[OtherServer]) -> Vec<(String, SocketAddr)> {
    let mut servers = Vec::new();
    for OtherServer { peer, introduction, .. } in met {
        if introduction.side.history.cluster().is_some_and(|it| clusters.contains(&it)) {
            servers.push((introduction.id.to_string(), peer.http));
        }
    }
    servers
}

/// The other servers that gossip lists as alive, and their generations.
fn live_members(Replica { cluster, .. }: &Replica) -> Vec<(Peer, u64)> {
    let members = cluster.members.list();
    let others =
        members.iter().filter(|it| it.liveness == Liveness::Alive && it.profile.id != cluster.id.as_str());
    others.filter_map(|it| Some((cluster.leader.http_of(it)?, it.generation()))).collect()
}

/// Meets a server, and describes it if it belongs to another side. Gossip may be less secured than HTTP, so only its introduction
/// counts.
async fn visit(replica: &Replica, peer: Peer, is_known: bool, has_lasted: bool) -> Option<OtherServer> {
    let mut other = meeting::ask(replica, &peer).await?;
    let members = replica.raft.configuration().configuration;
    let is_member = members.server(&other.id).is_some_and(|it| it.address == other.raft);
    let own = Meeting::new(other.side.clone(), is_known || is_member, has_lasted).hold(replica).await.ok()?;
    if !own.is_relative(&other.side) {
        return None;
    }
    other = Meeting::relaying(own.clone()).send(replica, &peer).await.unwrap_or(other);
    let condition = match (other.is_fenced, other.side.has_leader) {
        (true, _) => "has stopped serving",
        _ if other.side.is_waiting() => "waits for `keep`",
        (_, true) => "may still serve",
        _ => "has no leader",
    };
    let description = format!(
        "{} at {} {condition}{}",
        other.name,
        peer.http,
        describe_split(&replica.config.node_name, &own, &other)
    );
    let cause =
        if own.history.cluster() == other.side.history.cluster() { Cause::Rollback } else { Cause::Recovery };
    Some(OtherServer { peer, cause, introduction: other, description })
}

/// Says where two sides part and what each has committed since, as the end of a sentence about `other`.
pub(super) fn describe_split(name: &str, own: &Side, other: &Introduction) -> String {
    own.history.parts_at(&other.side.history).map_or_else(String::new, |at| {
        let [own_writes, their_writes] = [own, &other.side].map(|it| writes(it, at));
        let [own, theirs] =
            [own, &other.side].map(|it| entries(it.history.entries_from(at), it.entries_at_most(at)));
        format!(
            " (from index {at} on, it has committed {theirs} and {name} {own}; of the clients' writes, it has {their_writes} \
             that {name} lacks, and {name} has {own_writes} that it lacks)"
        )
    })
}

fn writes(side: &Side, from: LogIndex) -> String {
    match side.writes_from(from) {
        (least, Some(most)) if least == most => least.to_string(),
        (least, Some(most)) => format!("{least} to {most}"),
        (least, None) => format!("{least} or more"),
    }
}

/// Tells each process of this cluster once about the current fences.
async fn spread_fences(replica: &Replica) {
    let mut told = Side::default();
    let mut informed = BTreeSet::<(SocketAddr, u64)>::new();
    while let Ok(own) = replica.raft.side().await {
        if !own.has_same_verdicts(&told) {
            told.clone_from(&own);
            informed.clear();
        }
        let others = if own.has_same_verdicts(&Side::default()) { Vec::new() } else { live_members(replica) };
        let calls = others.into_iter().map(async |(peer, generation)| {
            let process = (peer.http, generation);
            (informed.contains(&process) || inform(replica, &peer, &own).await?).then_some(process)
        });
        informed = join_all(calls).await.into_iter().flatten().collect();
        ticks::next(INTERVAL).await;
    }
}

/// Returns whether the server now knows all that it can.
async fn inform(replica: &Replica, peer: &Peer, own: &Side) -> Option<bool> {
    let other = Meeting::relaying(own.clone()).send(replica, peer).await?;
    let is_same_cluster = other.side.history.cluster() == own.history.cluster();
    Meeting::relaying(other.side).hold(replica).await.ok().map(|_| is_same_cluster)
}
