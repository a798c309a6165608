//! Sends a snapshot over HTTP to a server that asks for it. The response body is:
//!
//! ```text
//! length:u32le metadata as JSON, the state, the CRC-32 of all before:u32le
//! ```
//!
//! With `term`, `index` and `offset`, the response is that of the stored snapshot at this entry, without its first
//! `offset` bytes.

use std::io::{self, Read};
use std::sync::Arc;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes, Source};
use axum::http::Method;
use raft::core::SnapshotMeta;
use raft::transport::SnapshotState;
use raft::{Configuration, EntryId, LogIndex};
use serde::{Deserialize, Serialize};

use crate::cluster::replica::Replica;
use crate::cluster::status::Status;
use crate::maintenance::backup::archive;
use crate::system::files;

pub(super) const PATH: &str = "/v1/agent/state";
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotKind {
    /// A state with every acknowledged write, which needs a leader with a quorum.
    Current,
    /// The state as far as the server has applied its log.
    Applied,
    /// The newest stored snapshot.
    Stored,
}

impl SnapshotKind {
    pub(super) const fn query(self) -> &'static str {
        match self {
            Self::Current => "",
            Self::Applied => "?applied",
            Self::Stored => "?stored",
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Header {
    pub(super) last: EntryId,
    pub(super) configuration: Configuration,
    pub(super) configuration_index: LogIndex,
    pub(super) size: u64,
}

pub(super) struct SnapshotStream {
    /// The next bytes of the response.
    pending: Vec<u8>,
    /// `None` once the checksum has been produced.
    state: Option<SnapshotState>,
    checksum: crc32fast::Hasher,
}

impl SnapshotStream {
    /// Blocks, because the skipped bytes are part of the checksum.
    pub(super) fn new((meta, state): (SnapshotMeta, SnapshotState), mut offset: usize) -> io::Result<Self> {
        let SnapshotMeta { last, configuration, configuration_index, size, .. } = meta;
        let mut stream = Self { pending: Vec::new(), state: Some(state), checksum: crc32fast::Hasher::new() };
        let json = serde_json::to_vec(&Header { last, configuration, configuration_index, size })?;
        crate::machine::control::encoding::put_bytes(&mut stream.pending, &json);
        stream.checksum.update(&stream.pending);
        while offset > 0 && !stream.pending.is_empty() {
            offset -= stream.pending.drain(..offset.min(stream.pending.len())).count();
            stream.read_ahead()?;
        }
        Ok(stream)
    }

    fn read_ahead(&mut self) -> io::Result<()> {
        let (Some(state), start) = (&mut self.state, self.pending.len()) else { return Ok(()) };
        if state.take(CHUNK_BYTES as u64).read_to_end(&mut self.pending)? > 0 {
            self.checksum.update(&self.pending[start..]);
        } else {
            self.pending.extend(self.checksum.clone().finalize().to_le_bytes());
            self.state = None;
        }
        Ok(())
    }
}

impl Source for SnapshotStream {
    fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        self.read_ahead()?;
        out.append(&mut self.pending);
        Ok(self.state.is_some())
    }
}

pub(crate) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(replica)).route(Method::GET, PATH, Place::Local, Permission::Server, send).finish()
}

async fn send(replica: Arc<Replica>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let raft = &replica.raft;
    let params = &call.params;
    let unavailable = |error: &dyn std::fmt::Display| ApiError::Unavailable(error.to_string());
    if let Some(cause) = Status::of_data(&raft.current_metrics()).cause() {
        return Err(unavailable(&cause));
    }
    let last = match params.number("term")?.zip(params.number("index")?) {
        Some((term, index)) => EntryId::new(term, index),
        None if params.flag("stored") => archive::newest_snapshot(raft),
        None => {
            if !params.flag("applied") {
                raft.linearizable_read().await?;
            }
            archive::take_snapshot(raft).await?
        }
    };
    let offset = usize::try_from(params.number("offset")?.unwrap_or(0)).unwrap_or(usize::MAX);
    let snapshot = raft.open_snapshot(last).await.map_err(|error| unavailable(&error))?;
    let stream = files::unblock(move || SnapshotStream::new(snapshot, offset)).await;
    Reply::streamed("application/octet-stream", stream.map_err(|error| unavailable(&error))?)
}
