//! Fetches another server's state, for a rebuild, a rejoin or a recovery. It streams straight into the snapshot store.
//!
//! A download needs free space for one snapshot, and resumes after a broken connection. A rebuild or a rejoin turns to the
//! next source after 20 s without progress, and gives the slow one twice the time at its next turn.

use std::io::{self, Read};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use axum::http::Method;
use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use raft::core::SnapshotMeta;
use raft::internals::repair::Failure;
use raft::{ClusterId, EntryId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::transfer::{Header, PATH, SnapshotKind};
use crate::cluster::peer_client::{Peer, PeerClient};
use crate::machine::work;
use crate::system::disk::budget::Budget;

const HEADER_BYTES_MAX: u32 = 16 << 20;
const CHUNKS_QUEUED_MAX: usize = 8;
/// The CRC-32 of any bytes that end with their own CRC-32.
const RESIDUE: u32 = 0x2144_df1c;

pub(crate) struct Download {
    pub(crate) peers: PeerClient,
    pub(crate) budget: Arc<Budget>,
    /// If set, a server of another cluster refuses.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) from: Peer,
    /// How long the source may make no progress.
    pub(crate) patience: Duration,
}

/// An empty chunk marks the end of a state whose checksum is right. The permit stands for the place in the queue.
type Chunk = (Bytes, OwnedSemaphorePermit);

/// The state as it arrives. Reading blocks, and fails unless the state is complete and intact.
pub(crate) struct StateReader {
    chunks: Option<mpsc::Receiver<Chunk>>,
    current: Bytes,
}

impl Read for StateReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(chunks) = self.chunks.as_ref().filter(|_| self.current.is_empty()) {
            self.current = chunks.recv().map_err(|_| io::Error::other("the download failed"))?.0;
            self.chunks.take_if(|_| self.current.is_empty());
        }
        (&mut self.current).reader().read(buffer)
    }
}

/// Fails with a timeout unless `progress` is made in time.
pub(super) async fn within<T>(patience: Duration, progress: impl Future<Output = T>) -> Result<T, Failure> {
    tokio::time::timeout(patience, progress).await.map_err(|_| stalled(patience))
}

fn stalled(patience: Duration) -> Failure {
    Failure { text: format!("no progress for {} s", patience.as_secs()), timed_out: true }
}

impl Download {
    /// Makes room for the snapshot, and passes it to `store` while it arrives.
    pub(crate) async fn run<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        kind: SnapshotKind,
        store: impl FnOnce(SnapshotMeta, StateReader) -> F,
    ) -> Result<T, Failure> {
        let download = async {
            let mut response = Response::new(self, self.request(kind.query()).await?);
            let meta = response.header().await?;
            self.budget.make_room_for_snapshot(meta.size).await?;
            let (sender, chunks) = mpsc::sync_channel(CHUNKS_QUEUED_MAX);
            let size = meta.size;
            let stored = store(meta, StateReader { chunks: Some(chunks), current: Bytes::new() });
            let (received, stored) = tokio::join!(response.forward(size, sender), stored);
            received.and(stored)
        };
        download.await.map_err(|it| Failure {
            text: format!("cannot copy the state of {}: {}", self.from.http, it.text),
            ..it
        })
    }

    async fn request(&self, query: &str) -> Result<Incoming, Failure> {
        let path = format!("{PATH}{query}");
        // The response begins once the source has exported its state.
        let response = self.peers.send_slow(self.cluster, &self.from, Method::GET, &path, Vec::new());
        let count = || async { Some(self.peers.work_of(&self.from).await?.rows) };
        Ok(work::while_advancing(self.patience, count, response)
            .await
            .ok_or_else(|| stalled(self.patience))??)
    }
}

/// A response body that continues on a new connection if its own breaks.
struct Response<'a> {
    download: &'a Download,
    body: Incoming,
    unread: Bytes,
    received: usize,
    checksum: crc32fast::Hasher,
    /// The snapshot, once the header has arrived.
    last: Option<EntryId>,
}

impl<'a> Response<'a> {
    fn new(download: &'a Download, body: Incoming) -> Self {
        Self {
            download,
            body,
            unread: Bytes::new(),
            received: 0,
            checksum: crc32fast::Hasher::new(),
            last: None,
        }
    }

    /// Returns at least one byte, and at most `limit`.
    async fn next(&mut self, limit: u64) -> Result<Bytes, Failure> {
        let mut resumable = self.last;
        while self.unread.is_empty() {
            if let Some(Ok(frame)) = within(self.download.patience, self.body.frame()).await? {
                self.unread = frame.into_data().unwrap_or_default();
                self.received += self.unread.len();
            } else {
                // If the source starts over instead, the checksum reveals it.
                let EntryId { term, index } = resumable.take().ok_or("the connection broke")?;
                self.body = self
                    .download
                    .request(&format!("?term={term}&index={index}&offset={}", self.received))
                    .await?;
            }
        }
        let bytes = self.unread.split_to(self.unread.len().min(limit.try_into().unwrap_or(usize::MAX)));
        self.checksum.update(&bytes);
        Ok(bytes)
    }

    async fn exactly(&mut self, count: u32) -> Result<Bytes, Failure> {
        let mut bytes = Vec::new();
        while bytes.len() < count as usize {
            bytes.extend(self.next(u64::from(count) - bytes.len() as u64).await?);
        }
        Ok(bytes.into())
    }

    async fn header(&mut self) -> Result<SnapshotMeta, Failure> {
        let length = self.exactly(4).await?.get_u32_le().min(HEADER_BYTES_MAX);
        let Header { last, configuration, configuration_index, size } =
            serde_json::from_slice(&self.exactly(length).await?)?;
        self.last = Some(last);
        Ok(SnapshotMeta { last, configuration, configuration_index, size, annex: Default::default() })
    }

    /// Passes the state on, until it ends or its reader is dropped.
    async fn forward(mut self, mut remaining: u64, chunks: mpsc::SyncSender<Chunk>) -> Result<(), Failure> {
        let places = Arc::new(Semaphore::new(CHUNKS_QUEUED_MAX));
        while remaining > 0 {
            let bytes = self.next(remaining).await?;
            remaining -= bytes.len() as u64;
            if chunks.try_send((bytes, Arc::clone(&places).acquire_owned().await?)).is_err() {
                return Ok(());
            }
        }
        self.exactly(4).await?;
        if self.checksum.finalize() != RESIDUE {
            return Err("the checksum does not match".into());
        }
        let _ = chunks.try_send((Bytes::new(), places.acquire_owned().await?));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
