//! Keeps a manual recovery with `peers.json` from replacing a working cluster, or dropping entries that a running
//! server holds. The file applies to one start only.
//!
//! A start that fails for any reason, such as a port in use, renames the file and deletes `peers.force`; a successful start
//! deletes `peers.force` too. The file stays, and the next start tries to apply it, if the process is killed first, the
//! configuration is invalid, or the directory is in use, belongs to another server or holds a request to detach.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use raft::recovery::PEERS_FILE;
use raft::{Configuration, EntryId};
use serde_json::Value;

use crate::cluster::peer_client::{PeerClient, known_peers};
use crate::config::AgentConfig;
use crate::network::discovery::Discovery;
use crate::system::files;

/// An empty file beside `peers.json` that allows it to drop entries, and is removed with it.
pub(crate) const FORCE_FILE: &str = "peers.force";
/// What a failed start renames `peers.json` to. No release reads it.
pub(crate) const REFUSED_FILE: &str = "peers.json.refused";
const TIMEOUT: Duration = Duration::from_secs(3);

/// Withdraws the request for a recovery, and the consent to drop entries. It blocks.
pub(crate) fn withdraw(data_dir: &Path) -> io::Result<()> {
    files::rename(&data_dir.join(PEERS_FILE), &data_dir.join(REFUSED_FILE))?;
    // Without `peers.json` it has no effect, and a start that gets further removes it or fails.
    let _ = files::remove(&data_dir.join(FORCE_FILE));
    Ok(())
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Survivor {
    pub(crate) leads: bool,
    pub(crate) last: EntryId,
    pub(crate) name: String,
}

/// Returns the leader among the reachable servers of this cluster, or else the one with the most complete log.
pub(crate) async fn furthest_survivor(
    config: &AgentConfig,
    discovery: &Discovery,
    peers: &PeerClient,
    configuration: &Configuration,
) -> Option<Survivor> {
    let addresses: Vec<String> =
        configuration.all_servers().map(|server| server.address.to_string()).collect();
    let requests = known_peers::peers(config, discovery, &addresses).await.into_iter().map(async |peer| {
        // Every release serves this, and a server of another cluster refuses it.
        let body = peers.get_ok(configuration.cluster(), &peer, "/v1/agent/self", TIMEOUT).await?;
        let description: Value = serde_json::from_slice(&body).ok()?;
        let number = |key: &str| description["Stats"]["raft"][key].as_str()?.parse().ok();
        Some(Survivor {
            leads: description["Stats"]["raft"]["state"] == "Leader",
            last: EntryId::new(number("last_log_term")?, number("last_log_index")?),
            name: description["Config"]["NodeName"].as_str()?.to_owned(),
        })
    });
    join_all(requests).await.into_iter().flatten().max()
}
