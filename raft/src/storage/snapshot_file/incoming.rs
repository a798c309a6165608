//! Receives snapshots. Partial data is kept when a transfer is interrupted, so that the next attempt can
//! resume.
//!
//! ```text
//! 7-42-90210-995dc9bbdf1939fa.part.tmp/   <term>-<index>-<size>-<checksum>; at most one
//!   meta.json, state.bin                  as in any snapshot that is being written
//!   held                                  the progress file: how many bytes are durable, and their checksum
//! ```
//!
//! The directory name identifies the snapshot: partial data under another name belongs to a different state.
//! The progress file is replaced after the state is synced, so after a crash it is either accurate or absent; data
//! beyond the recorded length is truncated. The kept bytes are verified before the transfer resumes, and on a
//! mismatch it starts over. The complete snapshot is accepted only if it has the announced checksum.
//!
//! Progress is recorded every 16 MiB, so a restart of the receiver loses at most that much.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crc64fast::Digest;
use raft_types::EntryId;

use super::{BUFFER, FileSink, FileSnapshots, discard};
use crate::core::SnapshotMeta;
use crate::storage::fs::{read_file, replace_file};
use crate::storage::{SnapshotSink, StorageError};

const SUFFIX: &str = ".part.tmp";
const PROGRESS_FILE: &str = "held";
/// The size limit for the progress file, which contains two numbers.
const PROGRESS_BYTES_MAX: u64 = 64;

pub(super) fn is_partial(name: &str) -> bool {
    name.ends_with(SUFFIX)
}

/// Parses the snapshot's last entry from the name of a partial snapshot.
fn parse_last_entry(name: &str) -> Option<EntryId> {
    let mut numbers = name.split('-').map(str::parse);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(term)), Some(Ok(index))) => Some(EntryId::new(term, index)),
        _ => None,
    }
}

/// A guard that allows only one transfer at a time.
#[derive(Debug)]
struct TransferGuard(Arc<AtomicBool>);

impl TransferGuard {
    fn try_acquire(is_receiving: &Arc<AtomicBool>) -> Option<Self> {
        (!is_receiving.swap(true, Ordering::SeqCst)).then(|| Self(Arc::clone(is_receiving)))
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl FileSnapshots {
    /// Starts or resumes a transfer. Returns the sink and the number of bytes already stored.
    pub(super) fn receive(
        &self,
        meta: &SnapshotMeta,
        checksum: u64,
    ) -> Result<(IncomingSink, u64), StorageError> {
        let guard = TransferGuard::try_acquire(&self.receiving).ok_or_else(|| {
            StorageError::io("receive", "a snapshot", io::Error::other("another one is being received"))
        })?;
        let EntryId { term, index } = meta.last;
        let partial = format!("{term}-{index}-{}-{checksum:016x}{SUFFIX}", meta.size);
        let names = self.names()?;
        for other in names.iter().filter(|name| is_partial(name) && **name != partial) {
            discard(self.fs.as_ref(), &self.directory.join(other));
        }
        let path = self.directory.join(&partial);
        let (written, crc) = self.verified_progress(&path, meta.size).unwrap_or_default();
        let open = || {
            if written == 0 {
                if names.contains(&partial) {
                    self.fs.remove_dir_all(&path)?;
                }
                self.fs.create_dir(&path)?;
            }
            self.sink(meta, partial.clone(), &path, (written, crc))
        };
        let file = open().map_err(|error| {
            discard(self.fs.as_ref(), &path);
            StorageError::io("create", path.display(), error)
        })?;
        Ok((IncomingSink { file: Some(file), path, checksum, durable: written, _guard: guard }, written))
    }

    /// The length and checksum of the partial state, if it is intact.
    fn verified_progress(&self, partial: &Path, size: u64) -> Option<(u64, Digest)> {
        let (bytes, expected) = self.read_progress(partial).filter(|(bytes, _)| *bytes <= size)?;
        let verify = || -> io::Result<Digest> {
            let mut state = self.fs.reader(&partial.join("state.bin"))?.take(bytes);
            let mut crc = Digest::new();
            let mut read = 0;
            let mut buffer = vec![0; BUFFER];
            while read < bytes {
                match state.read(&mut buffer) {
                    Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(count) => {
                        crc.write(&buffer[..count]);
                        read += count as u64;
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            if crc.sum64() == expected {
                return Ok(crc);
            }
            Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"))
        };
        match verify() {
            Ok(crc) => Some((bytes, crc)),
            Err(error) => {
                tracing::warn!(path = %partial.display(), %error, "discarding an unusable partial snapshot");
                None
            }
        }
    }

    fn read_progress(&self, partial: &Path) -> Option<(u64, u64)> {
        let path = partial.join(PROGRESS_FILE);
        if self.fs.file_len(&path).ok()? > PROGRESS_BYTES_MAX {
            return None;
        }
        let text = String::from_utf8(read_file(self.fs.as_ref(), &path).ok()?).ok()?;
        let (bytes, crc) = text.trim_end().split_once(' ')?;
        Some((bytes.parse().ok()?, u64::from_str_radix(crc, 16).ok()?))
    }

    /// Removes partial snapshots at startup, except a single one whose transfer can be resumed.
    pub(super) fn remove_stale_partials(&self, names: &[String]) -> Result<(), StorageError> {
        let partials: Vec<&String> = names.iter().filter(|name| is_partial(name)).collect();
        if partials.is_empty() {
            return Ok(());
        }
        // `stored` lists the complete snapshots, newest first.
        let newest = self.stored()?.first().map(|stored| stored.meta.meta.last);
        for name in &partials {
            let path = self.directory.join(name);
            let newer = parse_last_entry(name).is_some_and(|last| Some(last) > newest);
            if partials.len() > 1 || !newer || self.read_progress(&path).is_none() {
                let removed = self.fs.remove_dir_all(&path);
                removed.map_err(|error| StorageError::io("remove", path.display(), error))?;
            }
        }
        Ok(())
    }

    /// Removes partial snapshots superseded by the snapshot at `newest`, unless a transfer is in progress.
    pub(super) fn remove_older_partials(&self, newest: EntryId) -> Result<(), StorageError> {
        let Some(_guard) = TransferGuard::try_acquire(&self.receiving) else { return Ok(()) };
        let older =
            |name: &&String| is_partial(name) && parse_last_entry(name).is_none_or(|last| last <= newest);
        for name in self.names()?.iter().filter(older) {
            discard(self.fs.as_ref(), &self.directory.join(name));
        }
        Ok(())
    }

    /// Returns a free directory name for a complete snapshot. `self.milliseconds` is the store's clock.
    fn unused_name(&self, last: EntryId) -> String {
        let mut milliseconds = (self.milliseconds)();
        loop {
            let name = format!("{}-{}-{milliseconds}", last.term, last.index);
            if self.fs.list(&self.directory.join(&name)).is_err() {
                return name;
            }
            milliseconds += 1;
        }
    }
}

/// The sink for a snapshot being received.
pub(super) struct IncomingSink {
    /// `None` once the snapshot is finished.
    file: Option<FileSink>,
    path: PathBuf,
    checksum: u64,
    /// Bytes of state that would survive a crash.
    durable: u64,
    _guard: TransferGuard,
}

/// Syncs the received data and records its length and checksum in the progress file.
fn save_progress(file: &mut FileSink, path: &Path, durable: &mut u64) -> io::Result<()> {
    file.flush_buffer()?;
    // After a failed sync, a later successful one proves nothing.
    let failed = std::mem::replace(&mut file.failed, true);
    file.files().state.sync_data()?;
    let progress = format!("{} {:016x}\n", file.written, file.crc.sum64());
    let fs = file.store.fs.as_ref();
    replace_file(fs, &path.join(PROGRESS_FILE), progress.as_bytes())?;
    if *durable == 0 {
        fs.sync_dir(&file.store.directory)?;
    }
    file.failed = failed;
    *durable = file.written;
    Ok(())
}

impl Write for IncomingSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(file) = &mut self.file else { return Err(io::ErrorKind::BrokenPipe.into()) };
        let count = file.write(bytes)?;
        if file.written + file.buffer.len() as u64 - self.durable >= file.store.progress_interval {
            save_progress(file, &self.path, &mut self.durable)?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.as_mut().map_or(Ok(()), Write::flush)
    }
}

impl SnapshotSink for IncomingSink {
    fn finish(mut self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        let failed = |error| StorageError::io("write snapshot", self.path.display(), error);
        let Some(mut file) = self.file.take() else { return Err(failed(io::ErrorKind::BrokenPipe.into())) };
        file.flush_buffer().map_err(failed)?;
        let found = file.crc.sum64();
        if found != self.checksum {
            // Dropping `file` removes the data, so the next attempt starts over.
            let detail = format!("received data has checksum {found:016x} instead of {:016x}", self.checksum);
            return Err(failed(io::Error::new(io::ErrorKind::InvalidData, detail)));
        }
        if self.durable > 0 {
            file.store.fs.remove_file(&self.path.join(PROGRESS_FILE)).map_err(failed)?;
        }
        file.name = file.store.unused_name(file.meta.last);
        Box::new(file).finish()
    }
}

impl Drop for IncomingSink {
    fn drop(&mut self) {
        let Some(mut file) = self.file.take() else { return };
        if file.failed || (file.written == 0 && file.buffer.is_empty()) {
            return;
        }
        match save_progress(&mut file, &self.path, &mut self.durable) {
            // Keep the directory: dropping `file` would delete the path in `unfinished`.
            Ok(()) => file.unfinished = None,
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "failed to save a partial snapshot");
            }
        }
    }
}
