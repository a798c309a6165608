//! Copies a snapshot over HTTP to a server that asks for it. The response body is:
//!
//! ```text
//! length:u32le metadata as JSON, the state, the CRC-32 of all before:u32le
//! ```

use std::fs::File;
use std::io::{self, Read, Seek, Take, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes, Source};
use axum::http::Method;
use http_body_util::BodyExt;
use raft::core::SnapshotMeta;
use raft::transport::SnapshotState;
use raft::{ClusterId, Configuration, EntryId, LogIndex};
use serde::{Deserialize, Serialize};

use crate::backup::archive;
use crate::files;
use crate::membership::Membership;
use crate::peer_client::{Peer, PeerClient};

const PATH: &str = "/v1/agent/state";
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 256 << 10;
/// The file is synced in steps of this size, so that it delays an fsync of the Raft log only briefly.
const SYNC_BYTES: usize = 4 << 20;
/// The CRC-32 of any bytes that end with their own CRC-32.
const RESIDUE: u32 = 0x2144_df1c;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotKind {
    /// A state with every acknowledged write. Only a healthy server whose leader has a quorum sends it.
    Current,
    /// The newest stored snapshot, which needs no leader.
    Stored,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Header {
    last: EntryId,
    configuration: Configuration,
    configuration_index: LogIndex,
    size: u64,
}

struct SnapshotStream {
    header: Vec<u8>,
    state: SnapshotState,
    checksum: crc32fast::Hasher,
}

// `Source` is a response body that is produced in chunks.
impl Source for SnapshotStream {
    fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let start = out.len();
        out.append(&mut self.header);
        let has_more = self.state.by_ref().take(CHUNK_BYTES as u64).read_to_end(out)? > 0;
        self.checksum.update(&out[start..]);
        if !has_more {
            out.extend(self.checksum.clone().finalize().to_le_bytes());
        }
        Ok(has_more)
    }
}

/// Returns the route that serves this server's own snapshot. `Place::Local` means that it is never forwarded.
pub(crate) fn endpoints(membership: &Arc<Membership>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(membership))
        .route(Method::GET, PATH, Place::Local, Permission::Server, send)
        .finish()
}

async fn send(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let raft = &membership.raft;
    let (meta, state) = if call.params.flag("stored") {
        raft.open_snapshot(archive::newest_snapshot(raft))
            .await
            .map_err(|error| ApiError::Unavailable(error.to_string()))?
    } else {
        raft.linearizable_read().await?;
        archive::open_current(raft).await?
    };
    let SnapshotMeta { last, configuration, configuration_index, size } = meta;
    let json = serde_json::to_vec(&Header { last, configuration, configuration_index, size })
        .expect("serializable as JSON");
    let mut header = Vec::new();
    crate::control::encoding::put_bytes(&mut header, &json);
    Reply::streamed(
        "application/octet-stream",
        SnapshotStream { header, state, checksum: crc32fast::Hasher::new() },
    )
}

/// Downloads and verifies a snapshot, into an unlinked file in `directory`. A server of another cluster refuses.
pub(crate) async fn fetch(
    peers: &PeerClient,
    cluster: Option<ClusterId>,
    from: &Peer,
    kind: SnapshotKind,
    directory: &Path,
) -> Result<(SnapshotMeta, Take<File>), String> {
    let path = if kind == SnapshotKind::Stored { format!("{PATH}?stored") } else { PATH.to_owned() };
    let mut body = peers.send_slow(cluster, from, Method::GET, &path, Vec::new()).await?;
    let directory = directory.to_owned();
    let download = async {
        let mut file = files::unblock(move || files::unlinked(&directory)).await?;
        let (mut checksum, mut buffer) = (crc32fast::Hasher::new(), Vec::new());
        loop {
            let frame = tokio::time::timeout(IDLE_TIMEOUT, body.frame())
                .await?
                .transpose()
                .map_err(io::Error::other)?;
            let is_last = frame.is_none();
            buffer.extend_from_slice(&frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default());
            if is_last || buffer.len() >= SYNC_BYTES {
                let bytes = std::mem::take(&mut buffer);
                checksum.update(&bytes);
                file = files::unblock(move || {
                    file.write_all(&bytes).and_then(|()| file.sync_data()).map(|()| file)
                })
                .await?;
            }
            if is_last {
                break;
            }
        }
        if checksum.finalize() != RESIDUE {
            return Err(io::Error::other("the checksum does not match"));
        }
        files::unblock(move || open(file)).await
    };
    download.await.map_err(|error| format!("cannot copy the state of {}: {error}", from.http))
}

fn open(mut file: File) -> io::Result<(SnapshotMeta, Take<File>)> {
    let (mut length, mut json) = ([0; 4], Vec::new());
    file.rewind()?;
    file.read_exact(&mut length)?;
    (&file).take(u32::from_le_bytes(length).into()).read_to_end(&mut json)?;
    let Header { last, configuration, configuration_index, size } = serde_json::from_slice(&json)?;
    if file.metadata()?.len().checked_sub(file.stream_position()? + 4) != Some(size) {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok((SnapshotMeta { last, configuration, configuration_index, size }, file.take(size)))
}
