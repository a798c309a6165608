//! Reads a backup archive as a stream, and verifies it at the end.

use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use flate2::bufread::GzDecoder;
use ring::digest::{Context, SHA256};
use tar::{Archive, Entry};
use thiserror::Error;

use super::meta::{META, Meta, STATE, SUMS};
use super::pack::hex;
use crate::control::StateError;

/// The gzip magic number.
const GZIP: [u8; 2] = [0x1f, 0x8b];
/// The largest `meta.json` and `SHA256SUMS`: a thousand members fit.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Why an archive was rejected.
#[derive(Debug, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum ArchiveError {
    #[error("not a snapshot: expected a gzip archive from \"autopilot snapshot save\"")]
    NoArchive,
    #[error("the snapshot is damaged or truncated: {0}; use another copy")]
    Damaged(String),
    #[error(
        "this is a snapshot of Consul or another program and cannot be restored; migrate its keys with \"consul kv \
         export\" and \"autopilot kv import\""
    )]
    Foreign,
    #[error(
        "the snapshot is intact, but this version cannot read it; it was created by {by}: {why}; use that version or \
         a newer one"
    )]
    Unknown { by: String, why: String },
    /// Writing the state failed; the archive may be valid.
    #[error("cannot write the snapshot's state: {0}")]
    Write(io::Error),
}

#[expect(clippy::needless_pass_by_value, reason = "passed to map_err")]
fn damaged(error: impl ToString) -> ArchiveError {
    ArchiveError::Damaged(error.to_string())
}

/// Reads an archive to its end and passes its state to `consume`. The state is verified only afterwards, so `consume`
/// must not act on it.
///
/// # Errors
/// See [`ArchiveError`].
pub fn unpack<T>(
    archive: impl Read,
    consume: impl FnOnce(&Meta, &mut dyn Read) -> Result<T, StateError>,
) -> Result<(Meta, T), ArchiveError> {
    let mut archive = BufReader::new(archive);
    let prefix = archive.fill_buf().map_err(damaged)?;
    if !GZIP.starts_with(&prefix[..prefix.len().min(2)]) {
        return Err(ArchiveError::NoArchive);
    }
    let mut archive = Archive::new(GzDecoder::new(archive));
    let mut files = archive.entries().map_err(damaged)?;
    let mut next = |name: &str| {
        let file = files.next().ok_or_else(|| damaged(format!("{name} is missing")))?.map_err(damaged)?;
        let path = file.path().map_err(damaged)?.into_owned();
        if path == Path::new(name) {
            Ok(file)
        } else {
            Err(damaged(format!("found {}, expected {name}", path.display())))
        }
    };

    let text = text(&mut next(META)?)?;
    let meta: Meta = serde_json::from_slice(&text).map_err(|error| damaged(format!("{META}: {error}")))?;
    if meta.application().is_empty() {
        return Err(ArchiveError::Foreign);
    }
    let meta_checksum = HashingReader::sum(&text);

    let state = next(STATE)?;
    if state.size() != meta.size {
        return Err(damaged(format!("the state has {} bytes, expected {}", state.size(), meta.size)));
    }
    let mut state = HashingReader { inner: state, sum: Context::new(&SHA256) };
    let consumed = match consume(&meta, &mut state) {
        Err(StateError::Write(error)) => return Err(ArchiveError::Write(error)),
        consumed => consumed,
    };
    // Only the checksums distinguish corruption from an unknown format.
    io::copy(&mut state, &mut io::sink()).map_err(damaged)?;
    let state_checksum = hex(state.sum);

    let sums = self::text(&mut next(SUMS)?)?;
    verify_checksums(&sums, &[(META, &meta_checksum), (STATE, &state_checksum)])?;
    if files.next().is_some() {
        return Err(damaged("the archive contains unexpected files"));
    }
    verify_trailer(archive.into_inner())?;
    match consumed {
        Ok(consumed) => Ok((meta, consumed)),
        Err(StateError::Read(error) | StateError::Write(error)) => {
            let by = format!("{} {}", meta.application(), meta.program_version);
            Err(ArchiveError::Unknown { by, why: error.to_string() })
        }
    }
}

/// Reads only the metadata, and does not verify it.
pub(super) fn peek(archive: impl Read) -> io::Result<Meta> {
    let mut archive = Archive::new(GzDecoder::new(BufReader::new(archive)));
    let first = archive.entries()?.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    Ok(serde_json::from_reader(BufReader::new(first.take(TEXT_BYTES_MAX)))?)
}

fn text(file: &mut Entry<'_, impl Read>) -> Result<Vec<u8>, ArchiveError> {
    if file.size() > TEXT_BYTES_MAX {
        return Err(damaged("a metadata file is too large"));
    }
    let mut text = Vec::new();
    file.read_to_end(&mut text).map_err(damaged)?;
    Ok(text)
}

/// Checks that each file is listed once with its checksum, in any order.
fn verify_checksums(sums: &[u8], files: &[(&str, &str)]) -> Result<(), ArchiveError> {
    let sums = std::str::from_utf8(sums).map_err(damaged)?;
    for (name, sum) in files {
        if !sums.lines().any(|line| line.split_once("  ") == Some((sum, name))) {
            return Err(damaged(format!("checksum mismatch for {name}")));
        }
    }
    if sums.lines().count() == files.len() {
        Ok(())
    } else {
        Err(damaged(format!("{SUMS} lists unexpected files")))
    }
}

/// Verifies gzip's trailing checksum, and that no data follows.
fn verify_trailer(mut rest: GzDecoder<impl BufRead>) -> Result<(), ArchiveError> {
    io::copy(&mut rest, &mut io::sink()).map_err(damaged)?;
    let mut trailing = [0; 1];
    match rest.into_inner().read(&mut trailing) {
        Ok(0) => Ok(()),
        Ok(_) => Err(damaged("trailing data after the archive")),
        Err(error) => Err(damaged(error)),
    }
}

struct HashingReader<R> {
    inner: R,
    sum: Context,
}

impl HashingReader<()> {
    fn sum(bytes: &[u8]) -> String {
        let mut sum = Context::new(&SHA256);
        sum.update(bytes);
        hex(sum)
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(out)?;
        self.sum.update(&out[..count]);
        Ok(count)
    }
}
