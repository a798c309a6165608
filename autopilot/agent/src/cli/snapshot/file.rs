//! Reads and verifies snapshots as streams.

use std::io::{self, Read, Write};

use autopilot_node::Application;
use autopilot_node::backup::{ArchiveError, Meta};
use autopilot_node::internals::unpack;

use crate::cli::progress::Progress;
use crate::kv::backup::{Contents, Usage, count};

/// Reads and verifies a whole snapshot, and counts its records. `group` maps a key to the prefix to count it under.
pub(super) fn read(
    source: impl Read,
    progress: &Progress,
    phase: &'static str,
    group: impl Fn(&str) -> Option<String>,
) -> Result<(Meta, Contents), ArchiveError> {
    unpack(source, |meta, state| {
        // The size of the state is known even where that of the archive is not.
        let mut state = progress.reading(phase, meta.size, state);
        if meta.application() == Application::AGENT {
            return count(&mut state, group);
        }
        // Only the owning application can decode its state. The checksums are still verified.
        io::copy(&mut state, &mut io::sink())?;
        let kinds = [("ApplicationState", Usage { count: 1, bytes: meta.size })].into();
        Ok(Contents { kinds, ..Contents::default() })
    })
}

/// Why [`copy`] failed. The sink may have received a part of the snapshot, or all of it.
pub(super) enum CopyError {
    Source(io::Error),
    Sink(io::Error),
    Invalid(ArchiveError),
}

/// Copies a snapshot, and verifies it on the way.
pub(super) fn copy(
    source: impl Read,
    sink: impl Write,
    progress: &Progress,
    phase: &'static str,
) -> Result<Meta, CopyError> {
    let mut tee = Tee { source, sink, failure: None };
    let result = read(&mut tee, progress, phase, |_| None);
    tee.failure.map_or_else(|| result.map(|(meta, _)| meta).map_err(CopyError::Invalid), Err)
}

/// Writes what it reads. It keeps the first I/O error, which would otherwise be reported as a damaged snapshot.
struct Tee<R, W> {
    source: R,
    sink: W,
    failure: Option<CopyError>,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.failure.is_none() {
            self.failure = match self.source.read(out) {
                Ok(count) => match self.sink.write_all(&out[..count]) {
                    Ok(()) => return Ok(count),
                    Err(error) => Some(CopyError::Sink(error)),
                },
                Err(error) if error.kind() == io::ErrorKind::Interrupted => None,
                Err(error) => Some(CopyError::Source(error)),
            };
        }
        Err(io::Error::other("the copy failed"))
    }
}
