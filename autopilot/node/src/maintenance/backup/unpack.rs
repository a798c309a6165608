//! Reads a backup archive as a stream, and verifies it at the end.

use std::io::{self, BufReader, Read};

use flate2::bufread::GzDecoder;
use ring::digest::{Context, SHA256};
use tar::{Archive, Entries, Entry};
use thiserror::Error;

use super::layers;
use super::meta::{META, Meta, STATE, SUMS};
use super::pack::hex;
use crate::machine::control::StateError;

/// The largest `meta.json` and `SHA256SUMS`: a thousand members fit.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Why an archive was rejected.
#[derive(Debug, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum ArchiveError {
    #[error(
        "not a snapshot: expected a gzip archive from \"autopilot snapshot save\", copied in binary; the output of \"kv export\" is for \"kv import\""
    )]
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
    #[error(
        "this tar archive has {found:?} where a snapshot has {expected}; extract it into an empty directory. If that gives \
         a .snap file, use it; otherwise run there: tar -czf new.snap {META} {STATE} {SUMS}"
    )]
    Repacked { found: String, expected: &'static str },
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
    let mut archive =
        Archive::new(layers::decompress(archive).map_err(damaged)?.ok_or(ArchiveError::NoArchive)?);
    let mut files = archive.entries().map_err(damaged)?;
    let mut next = |expected: &'static str| match next_file(&mut files)? {
        Some((name, file)) if name == expected => Ok(file),
        Some((found, _)) => Err(ArchiveError::Repacked { found, expected }),
        None => Err(damaged(format!("{expected} is missing"))),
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
    if let Some((found, _)) = next_file(&mut files)? {
        return Err(ArchiveError::Repacked { found, expected: "its end" });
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

/// Returns the next file and its name. Skips what `tar` adds when it repacks: directories, and the attributes of macOS.
fn next_file<'a, R: Read>(
    files: &mut Entries<'a, R>,
) -> Result<Option<(String, Entry<'a, R>)>, ArchiveError> {
    for file in files {
        // The library's own errors quote the bytes of a damaged header.
        let file = file.map_err(|error| damaged(error.to_string().replace(char::is_control, "")))?;
        let name =
            file.path().map_err(damaged)?.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !file.header().entry_type().is_dir() && !name.starts_with("._") {
            return Ok(Some((name, file)));
        }
    }
    Ok(None)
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

/// Reads to the end, which verifies gzip's checksum. Only tar's padding may follow the files.
fn verify_trailer(rest: impl Read) -> Result<(), ArchiveError> {
    match BufReader::new(rest).bytes().find(|byte| !matches!(byte, Ok(0))) {
        None => Ok(()),
        Some(Ok(_)) => Err(damaged("trailing data after the archive")),
        Some(Err(error)) => Err(damaged(format!("at its end: {error}"))),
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
