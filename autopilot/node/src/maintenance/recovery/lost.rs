//! Looks for the servers that a recovery has left behind, so that two sides never serve unnoticed.
//!
//! The first leader after a recovery stores the addresses of the former members as [notes](notes), because the servers that knew
//! them may be replaced, and gossip forgets them. A note's text is [`LOST`] and a [`LostServer`] as JSON, and its number is the
//! Unix time in seconds. The note [`RECORDED`] names the last recovered cluster for which that was done.

use std::net::SocketAddr;
use std::time::Duration;

use autopilot_operator::internals::unix_ms;
use raft::{ClusterId, History, ProposeError};
use serde::{Deserialize, Serialize};

use crate::cluster::peer_client::Peer;
use crate::cluster::replica::Replica;
use crate::machine::control::{ControlState, notes};

const LOST: &str = "lost server: ";
const RECORDED: &str = "lost servers recorded for ";
/// After this time the addresses are no longer called. They stay stored, so a wrong clock loses none.
const CALL_PERIOD: Duration = Duration::from_secs(31 * 24 * 3600);
/// The notes share their space with the exclusions of removed servers.
const LOST_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LostServer {
    /// The cluster that it was left out of. A detached copy has the notes, but no such cluster in its history.
    cluster: ClusterId,
    id: String,
    pub(super) http: SocketAddr,
    pub(super) gossip: SocketAddr,
}

impl LostServer {
    pub(super) fn peer(&self) -> Peer {
        Peer { id: Some(self.id.clone()), http: self.http }
    }

    fn note(&self) -> String {
        format!("{LOST}{}", serde_json::to_string(self).expect("texts are always JSON"))
    }

    fn is_of(&self, history: &History) -> bool {
        history.clusters().any(|it| it == self.cluster)
    }
}

/// Returns each stored server with its Unix time in seconds.
fn stored(state: &ControlState) -> Vec<(LostServer, u64)> {
    let mut servers = Vec::new();
    for (text, seconds) in notes::all(state, LOST) {
        servers.extend(serde_json::from_str(&text[LOST.len()..]).ok().map(|server| (server, seconds)));
    }
    servers
}

/// Returns the servers that a side with this history still looks for.
pub(super) fn wanted(state: &ControlState, history: &History, unix_ms: u64) -> Vec<LostServer> {
    let is_recent = |seconds: u64| (unix_ms / 1000).saturating_sub(seconds) < CALL_PERIOD.as_secs();
    let servers = stored(state).into_iter();
    servers.filter(|(server, at)| server.is_of(history) && is_recent(*at)).map(|(server, _)| server).collect()
}

/// Stores the servers that the last recovery has left behind, unless that is done. Drops those whose address a member has, those
/// of another cluster, and the oldest beyond the limit. Only the leader can.
pub(super) async fn update(replica: &Replica, history: &History) -> Result<(), ProposeError> {
    let Replica { cluster: client, control, raft, .. } = replica;
    let configuration = raft.configuration().configuration;
    // Gossip lists a member of this side only, and only a live one proves who has the address.
    let members = configuration.all_servers().filter_map(|it| client.live_peer(&it.id));
    let taken: Vec<SocketAddr> = members.map(|it| it.http).chain([replica.addresses.http]).collect();

    if let Some(cluster) = history.cluster().filter(|_| history.clusters().count() > 1) {
        let recorded = format!("{RECORDED}{cluster}");
        if notes::all(&control.state(), &recorded).next().is_none() {
            let now = unix_ms() / 1000;
            for peer in client.members.known_peers() {
                let is_member = configuration.server(&peer.id.as_str().into()).is_some();
                if let Some(http) = peer.http.filter(|http| !is_member && !taken.contains(http)) {
                    let server = LostServer { cluster, id: peer.id, http, gossip: peer.gossip };
                    notes::store(control, &server.note(), now).await?;
                }
            }
            notes::replace(control, RECORDED, Some(&recorded), now).await?;
            tracing::info!(%cluster, "looking for the lost servers of the recovery");
        }
    }

    let mut servers = stored(&control.state());
    servers.sort_by_key(|(_, seconds)| std::cmp::Reverse(*seconds));
    for (position, (server, _)) in servers.iter().enumerate() {
        if position >= LOST_MAX || !server.is_of(history) || taken.contains(&server.http) {
            forget(replica, server).await?;
        }
    }
    Ok(())
}

/// Only the leader can.
pub(super) async fn forget(replica: &Replica, server: &LostServer) -> Result<(), ProposeError> {
    notes::remove(&replica.control, &server.note()).await
}

#[cfg(test)]
mod tests {
    use raft::EntryId;

    use super::*;
    use crate::machine::control::ControlCommand;

    #[test]
    fn server_is_wanted_for_a_month_and_only_by_its_own_cluster() {
        let [own, detached] = [7, 8].map(|number| ClusterId::bootstrapped(number << 32));
        let address = "10.0.0.2:8500".parse().unwrap();
        let server = LostServer { cluster: own, id: "n 2".to_owned(), http: address, gossip: address };
        let mut state = ControlState::default();
        state.apply(1, ControlCommand::KeepOut { id: server.note(), life: 1 << 63 | 86_400 });
        for (cluster, day, is_wanted) in
            [(own, 0, true), (own, 31, true), (own, 32, false), (detached, 1, false)]
        {
            let history = History::new(Some(cluster), EntryId::new(1, 1));
            let expected = Vec::from_iter(is_wanted.then(|| server.clone()));
            assert_eq!(wanted(&state, &history, day * 86_400_000), expected, "day {day}");
        }
    }
}
