//! Replaces data that is found damaged at startup with a snapshot from the cluster. The server gets a new incarnation
//! (disk identity), and does not vote until a leader admits it.

use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::storage::{DataDirectory, StorageError};
use raft::{ClusterId, ServerId};
use tokio::time::Instant;

use super::identity::IdentityCopy;
use super::old_data;
use super::transfer::{self, SnapshotKind};
use crate::config::AgentConfig;
use crate::files;
use crate::peer_client::{Peer, PeerClient, known_peers};

/// How long startup waits for a leader. After that it fails, and a process supervisor has to restart the server.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns the repaired directory and a description of the repair, or the reason why the data was left unchanged.
pub(crate) async fn run(
    config: &AgentConfig,
    peers: &PeerClient,
    (mut directory, id): (DataDirectory, &ServerId),
    damage: &StorageError,
) -> Result<(DataDirectory, String), String> {
    // A separate file holds a copy of the cluster id.
    let cluster = IdentityCopy::load(&config.data_dir).and_then(|copy| copy.cluster);
    let (deadline, damage) = (Instant::now() + LEADER_TIMEOUT, describe(damage));
    let (meta, mut state) = 'found: loop {
        let known = known_peers::peers(config, &[]).await;
        if known.is_empty() && config.join.is_empty() {
            return Err("it knows no other server to copy the data from: restore a backup".to_owned());
        }
        let mut errors = Vec::new();
        for peer in &known {
            match transfer::fetch(peers, cluster, peer, SnapshotKind::Current, &config.data_dir).await {
                Ok(snapshot) if is_own_cluster(&snapshot.0, cluster, id, &known) => break 'found snapshot,
                Ok(_) => errors.push(format!("{} belongs to another cluster", peer.http)),
                Err(error) if !errors.contains(&error) => errors.push(error),
                Err(_) => {}
            }
        }
        if Instant::now() >= deadline {
            return Err(format!(
                "to repair it, start it again once its cluster has a leader with a quorum ({})",
                errors.join("; ")
            ));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    let suffix = old_data::damaged_suffix();
    let text = format!(
        "{damage}; the server continues from the cluster's snapshot at index {} with a new incarnation; the old files are in {}/*.{suffix}",
        meta.last.index,
        config.data_dir.display()
    );
    let replace = move || {
        directory.replace_damaged(&meta, &mut state, &suffix).map_err(std::io::Error::other)?;
        old_data::prune(directory.path());
        Ok((directory, text))
    };
    files::unblock(replace).await.map_err(|error| format!("the repair failed: {error}"))
}

/// Whether the snapshot is from this server's cluster. A directory from an earlier release does not record its cluster
/// id; the snapshot must then list this server or a known peer.
fn is_own_cluster(meta: &SnapshotMeta, cluster: Option<ClusterId>, id: &ServerId, known: &[Peer]) -> bool {
    let mut ids = known.iter().filter_map(|peer| peer.id.as_deref()).chain([id.as_str()]);
    match cluster {
        Some(_) => meta.configuration.cluster() == cluster,
        None => ids.any(|id| meta.configuration.server(&id.into()).is_some()),
    }
}

/// Describes damage without the advice to repair it manually.
pub(crate) fn describe(damage: &StorageError) -> String {
    match damage {
        StorageError::Corrupt { path, offset, detail } => {
            format!("{path} is corrupt at byte {offset}: {detail}")
        }
        other => other.to_string(),
    }
}
