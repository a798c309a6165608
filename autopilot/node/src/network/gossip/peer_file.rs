//! Persists peer addresses in a small file next to the Raft data, so that servers find each other after a power
//! failure regardless of their join settings.

use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::system::tasks::spawn_blocking;

/// Limit on stored peers. A few suffice to discover the rest.
pub(super) const PEERS_MAX: usize = 128;
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// The version of the file's layout.
const FILE_FORMAT: u32 = 1;
/// The file in the data directory.
pub(crate) const FILE: &str = "known-servers.json";

/// What was last known about a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct KnownPeer {
    /// Its Raft server id.
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) gossip: SocketAddr,
    pub(crate) raft: Option<SocketAddr>,
    #[serde(rename = "HTTP")]
    pub(crate) http: Option<SocketAddr>,
    /// The highest format that it supported when it was last seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) format: Option<u32>,
    /// Whether only gossip has shown it at this address, and the Raft configuration has not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) unconfirmed: bool,
}

/// The contents of the file. Its `format` is [`FILE_FORMAT`], which is unrelated to the `format` of a peer.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PeerFile<T> {
    format: u32,
    servers: T,
}

/// Reads the file. An unusable file counts as empty, since the join addresses are tried as well.
pub(crate) fn load(path: &Path) -> Vec<KnownPeer> {
    match read(path) {
        Ok(peers) => peers,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            tracing::warn!(
                path = %path.display(), %error,
                "cannot read the saved peer addresses; starting without them"
            );
            Vec::new()
        }
    }
}

fn read(path: &Path) -> io::Result<Vec<KnownPeer>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("the file is larger than {FILE_BYTES_MAX} bytes")));
    }
    let PeerFile { format, mut servers } = serde_json::from_slice::<PeerFile<Vec<KnownPeer>>>(&bytes)?;
    if format != FILE_FORMAT {
        return Err(io::Error::other(format!(
            "the file has format {format}, this version supports {FILE_FORMAT}"
        )));
    }
    servers.truncate(PEERS_MAX);
    Ok(servers)
}

/// Replaces the file atomically, even across a power failure.
fn write(path: &Path, peers: &[KnownPeer]) -> io::Result<()> {
    let mut bytes = serde_json::to_vec_pretty(&PeerFile { format: FILE_FORMAT, servers: peers })?;
    bytes.push(b'\n');
    crate::system::files::replace(path, &bytes)
}

/// Persists each change until the sender is dropped. Changes made during a write are coalesced.
pub(super) async fn persist(path: PathBuf, mut peers: watch::Receiver<Arc<[KnownPeer]>>) {
    while peers.changed().await.is_ok() {
        let latest = Arc::clone(&peers.borrow_and_update());
        let target = path.clone();
        let written = spawn_blocking(move || write(&target, &latest)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(
                path = %path.display(), %error,
                "cannot save the peer addresses; after a restart, only the join addresses will be used"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn peer(port: u16) -> KnownPeer {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let id = format!("n{port}");
        KnownPeer {
            name: id.to_uppercase(),
            id,
            gossip: address,
            raft: Some(address),
            http: None,
            format: Some(2),
            unconfirmed: port == 1,
        }
    }

    #[tokio::test]
    async fn latest_change_is_persisted() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(FILE);
        assert_eq!(load(&path), []);
        let (changes, peers) = watch::channel(Arc::from([]));
        let writer = tokio::spawn(persist(path.clone(), peers));
        for last in 1..5 {
            changes.send_replace((1..=last).map(peer).collect());
        }
        drop(changes);
        writer.await.expect("the writer does not panic");
        assert_eq!(load(&path), (1..5).map(peer).collect::<Vec<_>>());
        assert_eq!(
            fs::read_dir(dir.path()).expect("the directory exists").count(),
            1,
            "no temporary file remains"
        );
    }

    #[test]
    fn damaged_file_is_treated_as_empty() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(FILE);
        write(&path, &[peer(1), peer(2)]).expect("written");
        let intact = fs::read(&path).expect("the file exists");
        for length in 0..intact.len() - 2 {
            fs::write(&path, &intact[..length]).expect("written");
            assert_eq!(load(&path), [], "truncated to {length}");
        }
        for invalid in ["{\"Format\": 2, \"Servers\": []}", "[]", "\0\0\0\0", &" ".repeat(70_000)] {
            fs::write(&path, invalid).expect("written");
            assert_eq!(load(&path), []);
        }
        let many: Vec<KnownPeer> = (1..=200).map(peer).collect();
        write(&path, &many).expect("written");
        assert_eq!(load(&path).len(), PEERS_MAX);
    }
}
