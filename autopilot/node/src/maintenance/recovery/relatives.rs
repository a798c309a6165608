//! Meets the servers from the other side of a recovery that gossip or Raft comes across, and tells this cluster's servers
//! about the fences that result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::fence::{Contact, Fence, Side};
use raft::{LogIndex, Observation, ServerId};
use tokio::time::{Instant, sleep, timeout};

use super::introduction::Introduction;
use super::meeting::{self, Meeting};
use super::{report, set_aside};
use crate::cluster::peer_client::Peer;
use crate::cluster::replica::Replica;
use crate::network::gossip::{Liveness, RELATIVES_MAX};

const INTERVAL: Duration = Duration::from_secs(1);
/// After this time, a [`Contact`] has lasted.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// How often a leader records acknowledgements while its log grows.
const RECORD_INTERVAL: Duration = Duration::from_secs(30);

/// What this server knows about other sides.
#[derive(Default)]
pub(crate) struct Relatives {
    /// Those that responded in the last round.
    pub(super) peers: Mutex<Vec<Peer>>,
    pub(crate) warning: Mutex<Option<String>>,
    /// The newest directory with data from before a rejoin.
    pub(crate) set_aside: Mutex<Option<PathBuf>>,
}

/// When each relative was first seen, and whether gossip knows its address, by id and HTTP address.
type Watched = BTreeMap<(String, SocketAddr), (Instant, bool)>;

impl Relatives {
    pub(crate) fn ids(&self) -> BTreeSet<ServerId> {
        self.peers.lock().iter().filter_map(|peer| Some(peer.id.as_deref()?.into())).collect()
    }

    /// Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>, replica: Arc<Replica>) {
        tokio::join!(self.watch(&replica), spread_fences(&replica), self.keep_records(&replica));
    }

    async fn watch(&self, replica: &Replica) {
        let mut watched = Watched::new();
        let mut refusals = replica.raft.observe(|it| matches!(it, Observation::OtherCluster { .. }));
        loop {
            tokio::select! {
                () = sleep(INTERVAL) => {}
                Some(Observation::OtherCluster { server, .. }) = refusals.next() => {
                    let members = replica.raft.configuration().configuration;
                    let member = members.server(&server.id);
                    if let Some(peer) = member.and_then(|it| report::peer(replica, &it.id, Some(&it.address))) {
                        watched.entry((server.id.to_string(), peer.http)).or_insert((Instant::now(), false));
                    }
                }
            }
            for (id, relative) in replica.cluster.members.take_relatives() {
                watched.entry((id, relative.http)).or_insert((Instant::now(), false)).1 =
                    relative.is_at_known_address;
            }
            let peer = |(id, http): &(String, SocketAddr)| Peer { id: Some(id.clone()), http: *http };
            let visits = watched.into_iter().take(RELATIVES_MAX).map(async |(key, (since, is_known))| {
                let text = visit(replica, &peer(&key), is_known, since.elapsed() >= SETTLE_TIME).await?;
                Some((text, (key, (since, is_known))))
            });
            let texts: Vec<String>;
            (texts, watched) = join_all(visits).await.into_iter().flatten().unzip();
            *self.peers.lock() = watched.keys().map(peer).collect();
            *self.warning.lock() = (!texts.is_empty()).then(|| {
                format!(
                    "{} meets the other side of a recovery: {}. `operator raft keep` chooses the side of the server that it \
                     is run against, and `operator raft rejoin` moves a fenced server to the other, setting its data aside",
                    replica.config.node_name,
                    texts.join("; ")
                )
            });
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

/// Meets a server, and describes it if it is a relative. Gossip may be less secured than HTTP, so only its introduction
/// counts.
async fn visit(replica: &Replica, peer: &Peer, is_known: bool, has_lasted: bool) -> Option<String> {
    let mut other = meeting::ask(replica, peer).await?;
    let members = replica.raft.configuration().configuration;
    let is_member = members.server(&other.id).is_some_and(|it| it.address == other.raft);
    let own = Meeting::new(other.side.clone(), is_known || is_member, has_lasted).hold(replica).await.ok()?;
    if other.gossip.is_some() && other.side.clone().after_meeting(&own, Contact::default()) != other.side {
        other = Meeting::relaying(own.clone()).send(replica, peer).await.unwrap_or(other);
    }
    let condition = if other.is_fenced { "has stopped serving" } else { "may still serve" };
    own.is_relative(&other.side)
        .then(|| format!("{} at {} {condition}{}", other.name, peer.http, describe_split(&own, &other)))
}

/// Says where two sides part and what each has committed since, as the end of a sentence about `other`. The
/// counts are lower bounds, because a crash loses the latest commit index.
pub(super) fn describe_split(own: &Side, other: &Introduction) -> String {
    let (own, theirs) = (&own.history, &other.side.history);
    own.parts_at(theirs).map_or_else(String::new, |at| {
        format!(
            " (from index {at} on, it has committed at least {} entries and this side at least {})",
            theirs.entries_from(at),
            own.entries_from(at)
        )
    })
}

/// Tells each process of this cluster once about the current fences.
async fn spread_fences(replica: &Replica) {
    let mut fences = Vec::<Fence>::new();
    let mut informed = BTreeSet::<(String, u64)>::new();
    while let Ok(own) = replica.raft.side().await {
        if own.fences != fences {
            fences.clone_from(&own.fences);
            informed.clear();
        }
        let members = replica.cluster.members.list();
        let others = members.iter().filter(|it| {
            !fences.is_empty()
                && it.liveness == Liveness::Alive
                && it.profile.id != replica.cluster.id.as_str()
        });
        let calls = others.map(async |member| {
            let process = (member.profile.id.clone(), member.generation());
            let is_informed = informed.contains(&process)
                || inform(replica, &replica.cluster.leader.http_of(member)?, &own).await?;
            is_informed.then_some(process)
        });
        informed = join_all(calls).await.into_iter().flatten().collect();
        sleep(INTERVAL).await;
    }
}

/// Returns whether the server now knows all that it can.
async fn inform(replica: &Replica, peer: &Peer, own: &Side) -> Option<bool> {
    let Some(other) = Meeting::relaying(own.clone()).send(replica, peer).await else {
        return Some(meeting::ask(replica, peer).await?.gossip.is_none());
    };
    let is_same_cluster = other.side.history.cluster() == own.history.cluster();
    Meeting::relaying(other.side).hold(replica).await.ok().map(|_| is_same_cluster)
}
