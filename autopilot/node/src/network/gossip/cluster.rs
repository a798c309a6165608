//! Carries each member's cluster id in gossip.
//!
//! The id is stored under a reserved metadata key in the member's profile, and is stripped before the profile is
//! exposed. Any cluster accepts a server without an id, such as one with an empty disk.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use raft::ClusterId;

use super::identity::{IDENTITY_BYTES_MAX, Identity, Profile};
use super::labels;

/// The reserved metadata key. Configured keys cannot contain spaces.
const KEY: &str = "cluster id";
/// Advertised by a server with no cluster, or whose cluster has no id.
const NONE: &str = "none";
/// Limit on the servers of other clusters that are tracked to log each only once.
const FOREIGN_PEERS_MAX: usize = 64;

pub(super) fn advertised_id(identity: &Identity) -> Option<ClusterId> {
    identity.profile.meta.get(KEY).and_then(|text| ClusterId::parse(text))
}

/// Returns whether a member advertises a cluster id or `none`.
pub(super) fn is_advertised(identity: &Identity) -> bool {
    identity.profile.meta.contains_key(KEY)
}

/// Adds the cluster id to `identity`. If it does not fit, it is omitted and only Raft keeps clusters apart.
pub(super) fn advertise(identity: &mut Identity, cluster: Option<ClusterId>) {
    let cluster = cluster.map_or_else(|| NONE.to_owned(), |cluster| cluster.to_string());
    identity.profile.meta.insert(KEY.to_owned(), cluster);
    let size = identity.size();
    if size > IDENTITY_BYTES_MAX {
        identity.profile.meta.remove(KEY);
        tracing::warn!(
            "the cluster id does not fit in this server's gossip identity; shorten node_name, zone, datacenter or \
             meta by {} bytes",
            size - IDENTITY_BYTES_MAX
        );
    }
}

/// Removes all metadata except the cluster id.
pub(super) fn strip_other_meta(profile: &mut Profile) {
    profile.meta.retain(|key, _| key == KEY);
}

/// Returns the profile without the cluster id and the other reserved keys.
pub(super) fn public_profile(profile: &Profile) -> Profile {
    let mut profile = profile.clone();
    profile.meta.remove(KEY);
    labels::remove(&mut profile);
    profile
}

/// A cluster id mismatch. Its `Display` is the only source of the message and remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterMismatch {
    /// The other server's cluster.
    pub(crate) remote: ClusterId,
    pub(crate) local: ClusterId,
}

impl ClusterMismatch {
    /// Returns the mismatch, if any. A server without a cluster matches every cluster.
    pub(crate) fn between(local: Option<ClusterId>, remote: Option<ClusterId>) -> Option<Self> {
        let (remote, local) = (remote?, local?);
        (remote != local).then_some(Self { remote, local })
    }
}

impl fmt::Display for ClusterMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { remote, local } = self;
        let remedy = if remote.generations_after(*local).is_some() {
            "a recovery has separated them: if both sides serve, choose one with \"autopilot operator raft keep\". Then on each \
             server that has stopped serving, run: autopilot operator raft rejoin"
        } else {
            "to move a server, stop it, move its data directory aside and start it with join, or join a server of the \
             right cluster instead"
        };
        write!(
            f,
            "it belongs to cluster {remote}, this server to cluster {local}; nothing was changed; {remedy}"
        )
    }
}

/// A server of a cluster that has an ancestor in common with this one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RelatedServer {
    pub(crate) http: SocketAddr,
    /// Whether it is at a join address, or where it was as a Raft member. If not, it may be a recovered copy.
    pub(crate) is_at_known_address: bool,
}

pub(crate) const RELATED_MAX: usize = 16;

/// The related servers that have sent a datagram since this map was last emptied, by id.
pub(super) type RelatedServers = std::sync::Arc<parking_lot::Mutex<BTreeMap<String, RelatedServer>>>;

/// The cluster ids of servers seen from other clusters, by address.
#[derive(Debug, Default)]
pub(super) struct ForeignPeers(BTreeMap<SocketAddr, ClusterId>);

impl ForeignPeers {
    /// Records a server under its advertised address and the one it sent from, and returns whether the record changed.
    /// Ignores new addresses beyond [`FOREIGN_PEERS_MAX`], so that forged datagrams cannot fill memory or the log.
    pub(super) fn record(&mut self, addresses: [SocketAddr; 2], cluster: ClusterId) -> bool {
        let mut changed = false;
        for address in addresses {
            if self.0.len() < FOREIGN_PEERS_MAX || self.0.contains_key(&address) {
                changed |= self.0.insert(address, cluster) != Some(cluster);
            }
        }
        changed
    }

    /// Removes a server that now belongs to this cluster or to none.
    pub(super) fn remove(&mut self, addresses: &[SocketAddr]) {
        self.0.retain(|address, _| !addresses.contains(address));
    }

    pub(super) fn contains(&self, address: SocketAddr) -> bool {
        self.0.contains_key(&address)
    }

    /// Called when this server's cluster id changes.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn cluster_id(id: u64) -> Option<ClusterId> {
        Some(ClusterId(id))
    }

    #[test]
    fn mismatch_requires_two_different_ids() {
        assert!(ClusterMismatch::between(cluster_id(1), cluster_id(2)).is_some());
        for (local, remote) in
            [(None, None), (cluster_id(1), None), (None, cluster_id(1)), (cluster_id(1), cluster_id(1))]
        {
            assert_eq!(ClusterMismatch::between(local, remote), None);
        }
    }

    #[test]
    fn cluster_id_is_hidden_and_omitted_if_oversized() {
        let address = "127.0.0.1:1".parse().expect("address");
        let mut identity = Identity::at(address, 1, 0);
        identity.profile.meta.insert("rack".into(), "7".into());
        let before = identity.profile.clone();
        for cluster in [cluster_id(0xab), cluster_id(0xcd)] {
            advertise(&mut identity, cluster);
            assert_eq!(
                (advertised_id(&identity), public_profile(&identity.profile)),
                (cluster, before.clone())
            );
        }
        assert!(
            !is_advertised(&Identity { profile: before.clone(), ..identity.clone() }),
            "earlier versions advertise no cluster key"
        );
        advertise(&mut identity, None);
        assert_eq!((advertised_id(&identity), is_advertised(&identity)), (None, true));
        assert_eq!(public_profile(&identity.profile), before);
        identity.profile = before;

        for key in ["a", "b", "c"] {
            let spare_bytes = IDENTITY_BYTES_MAX - identity.size();
            identity.profile.meta.insert(key.into(), "x".repeat(spare_bytes.saturating_sub(3).min(200)));
        }
        let full = identity.profile.clone();
        assert_eq!(identity.size(), IDENTITY_BYTES_MAX);
        advertise(&mut identity, cluster_id(0xab));
        assert_eq!(identity.profile, full);
    }

    #[test]
    fn foreign_peer_is_reported_once_per_cluster() {
        let mut foreign_peers = ForeignPeers::default();
        let addresses = |port: u16| [SocketAddr::from(([127, 0, 0, 1], port)); 2];
        let [one, two] = [1, 2].map(ClusterId);
        assert!(
            foreign_peers.record(addresses(1), one)
                && !foreign_peers.record(addresses(1), one)
                && foreign_peers.record(addresses(1), two)
        );
        foreign_peers.remove(&addresses(1));
        assert!(foreign_peers.record(addresses(1), two));
        let changed = (2..1000).filter(|port| foreign_peers.record(addresses(*port), one)).count();
        assert_eq!(changed, FOREIGN_PEERS_MAX - 1);
    }
}
