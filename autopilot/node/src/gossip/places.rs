//! Persists peer addresses in a small file next to the Raft data, so that servers find each other after a power
//! failure regardless of their join settings.

use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// Limit on stored peers. A few suffice to discover the rest.
pub(super) const PLACES_MAX: usize = 128;
/// Maximum file size to read, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;
const FORMAT: u32 = 1;
/// The file in the data directory.
pub(crate) const FILE: &str = "known-servers.json";

/// What was last known about a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Place {
    /// Its Raft server id.
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) gossip: SocketAddr,
    pub(crate) raft: Option<SocketAddr>,
    #[serde(rename = "HTTP")]
    pub(crate) http: Option<SocketAddr>,
    /// The highest data format that it supported when it was last seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) format: Option<u32>,
}

/// The file format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Places<T> {
    format: u32,
    servers: T,
}

/// Reads the file. An unusable file counts as empty, since the join addresses are tried as well.
pub(crate) fn load(path: &Path) -> Vec<Place> {
    match read(path) {
        Ok(places) => places,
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

fn read(path: &Path) -> io::Result<Vec<Place>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("the file is larger than {FILE_BYTES_MAX} bytes")));
    }
    let Places { format, mut servers } = serde_json::from_slice::<Places<Vec<Place>>>(&bytes)?;
    if format != FORMAT {
        return Err(io::Error::other(format!(
            "the file has format {format}, this version supports {FORMAT}"
        )));
    }
    servers.truncate(PLACES_MAX);
    Ok(servers)
}

/// Replaces the file atomically, even across a power failure.
fn write(path: &Path, places: &[Place]) -> io::Result<()> {
    let mut bytes = serde_json::to_vec_pretty(&Places { format: FORMAT, servers: places })?;
    bytes.push(b'\n');
    crate::files::replace(path, &bytes)
}

/// Persists each change until the sender is dropped. Changes made during a write are coalesced.
pub(super) async fn keep(path: PathBuf, mut places: watch::Receiver<Arc<[Place]>>) {
    while places.changed().await.is_ok() {
        let now = Arc::clone(&places.borrow_and_update());
        let to = path.clone();
        let written = tokio::task::spawn_blocking(move || write(&to, &now)).await;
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

    fn place(port: u16) -> Place {
        let at = SocketAddr::from(([127, 0, 0, 1], port));
        let id = format!("n{port}");
        Place { name: id.to_uppercase(), id, gossip: at, raft: Some(at), http: None, format: Some(2) }
    }

    #[tokio::test]
    async fn what_is_written_is_read_again_and_the_last_change_is_written() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("places.json");
        assert_eq!(load(&path), []);
        let (changes, places) = watch::channel(Arc::from([]));
        let keeping = tokio::spawn(keep(path.clone(), places));
        for last in 1..5 {
            changes.send_replace((1..=last).map(place).collect());
        }
        drop(changes);
        keeping.await.expect("no panic");
        assert_eq!(load(&path), (1..5).map(place).collect::<Vec<_>>());
        assert_eq!(fs::read_dir(dir.path()).expect("there").count(), 1, "nothing else stays behind");
    }

    #[test]
    fn a_damaged_file_is_as_good_as_none() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("places.json");
        write(&path, &[place(1), place(2)]).expect("written");
        let whole = fs::read(&path).expect("there");
        for length in 0..whole.len() - 2 {
            fs::write(&path, &whole[..length]).expect("written");
            assert_eq!(load(&path), [], "cut to {length}");
        }
        for wrong in ["{\"Format\": 2, \"Servers\": []}", "[]", "\0\0\0\0", &" ".repeat(70_000)] {
            fs::write(&path, wrong).expect("written");
            assert_eq!(load(&path), []);
        }
        let many: Vec<Place> = (1..=200).map(place).collect();
        write(&path, &many).expect("written");
        assert_eq!(load(&path).len(), PLACES_MAX);
    }
}
