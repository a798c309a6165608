//! Holds an encoded value. The checks read it several times, so a large state goes to a temporary file.

use std::borrow::Cow;
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::unchecked::{self, encode_error};

const WINDOW_BYTES: usize = 64 << 10;
/// A file must leave this many times its size free, for the snapshot that it becomes and for the log.
const FREE_FACTOR: u64 = 2;

/// What the copies of one value share.
#[derive(Debug)]
struct Scratch {
    directory: PathBuf,
    /// How much is gathered before it goes to the file.
    memory_bytes: usize,
    free_bytes_min: u64,
    /// Whether the type has been decoded from a file. One that borrows strings while it decodes cannot be.
    can_stream: AtomicBool,
    /// The first failure to read a file.
    error: OnceLock<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Encoded<'a> {
    /// It has no name, so a crash leaves nothing behind.
    file: Option<File>,
    file_len: usize,
    /// The bytes after those in the file.
    memory: Cow<'a, [u8]>,
    /// The bytes that were last read from the file, and their offset.
    window: RefCell<(usize, Vec<u8>)>,
    scratch: Option<Arc<Scratch>>,
    lacks_disk_space: bool,
}

impl<'a> From<&'a [u8]> for Encoded<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self { memory: bytes.into(), ..Self::default() }
    }
}

impl Encoded<'_> {
    /// Creates an empty value that may use a file in `directory`.
    pub(crate) fn in_directory(directory: &Path) -> Self {
        Self::with_limits(directory, 2 << 20, 256 << 20)
    }

    pub(super) fn with_limits(directory: &Path, memory_bytes: usize, free_bytes_min: u64) -> Self {
        let scratch = Scratch {
            directory: directory.to_owned(),
            memory_bytes,
            free_bytes_min,
            can_stream: AtomicBool::new(false),
            error: OnceLock::new(),
        };
        Self { scratch: Some(Arc::new(scratch)), ..Self::default() }
    }

    /// Creates an empty value that is stored like this one.
    pub(super) fn sibling(&self) -> Encoded<'static> {
        Encoded { scratch: self.scratch.clone(), ..Encoded::default() }
    }

    pub(super) fn with_value<T: Serialize>(mut self, value: &T) -> io::Result<Self> {
        rmp_serde::encode::write_named(&mut self, value).map_err(encode_error::<T>)?;
        Ok(self)
    }

    /// Appends all that `reader` has.
    pub(crate) fn with_content(mut self, reader: &mut dyn Read) -> io::Result<Self> {
        io::copy(reader, &mut self).map(|_| self)
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.file_len + self.memory.len()
    }

    /// Returns `None` beyond the end, and if the file cannot be read; see [`Self::check_reads`].
    #[inline]
    pub(crate) fn get(&self, range: Range<usize>) -> Option<Cow<'_, [u8]>> {
        match range.start.checked_sub(self.file_len) {
            Some(start) => self.memory.get(start..start + range.len()).map(Cow::Borrowed),
            None => self.with_window(range, <[u8]>::to_vec).map(Cow::Owned),
        }
    }

    /// Like [`Self::get`], without a copy.
    #[inline]
    pub(super) fn with<T>(&self, range: Range<usize>, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        match range.start.checked_sub(self.file_len) {
            Some(start) => self.memory.get(start..start + range.len()).map(read),
            None => self.with_window(range, read),
        }
    }

    fn with_window<T>(&self, range: Range<usize>, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let (start, bytes) = &mut *self.window.borrow_mut();
        if range.start < *start || range.end > *start + bytes.len() {
            *start = range.start;
            bytes.resize(range.len().max(WINDOW_BYTES).min(self.len() - range.start), 0);
            Reader(self, range.start).read_exact(bytes).inspect_err(|_| bytes.clear()).ok()?;
        }
        bytes.get(range.start - *start..range.end - *start).map(read)
    }

    /// Fails if a read of this value or a sibling has failed, so that a check may have missed something.
    pub(crate) fn check_reads(&self) -> io::Result<()> {
        let error = self.scratch.as_ref().and_then(|scratch| scratch.error.get());
        error.map_or(Ok(()), |error| Err(io::Error::other(format!("cannot read a temporary file: {error}"))))
    }

    pub(super) fn copy(&self, range: Range<usize>, out: &mut dyn Write) -> io::Result<()> {
        range.clone().step_by(WINDOW_BYTES).try_for_each(|start| {
            let written = self.with(start..range.end.min(start + WINDOW_BYTES), |bytes| out.write_all(bytes));
            written.unwrap_or_else(|| self.check_reads().and(Err(io::ErrorKind::UnexpectedEof.into())))
        })
    }

    pub(super) fn load(&self) -> io::Result<Cow<'_, [u8]>> {
        if self.file_len == 0 {
            return Ok(Cow::Borrowed(&self.memory));
        }
        let mut bytes = Vec::with_capacity(self.len());
        self.copy(0..self.len(), &mut bytes).map(|()| bytes.into())
    }

    /// Decodes the first value. An error names the type and the field.
    pub(super) fn decode<T: DeserializeOwned>(&self) -> io::Result<T> {
        self.try_decode().map_or_else(|| unchecked::decode(&self.load()?), Ok)
    }

    pub(super) fn try_decode<T: DeserializeOwned>(&self) -> Option<T> {
        if let Some(scratch) = self.scratch.as_ref().filter(|_| self.file_len > 0) {
            let value = rmp_serde::from_read(BufReader::with_capacity(WINDOW_BYTES, Reader(self, 0))).ok();
            if scratch.can_stream.fetch_or(value.is_some(), Relaxed) || value.is_some() {
                return value;
            }
        }
        rmp_serde::from_slice(&self.load().ok()?).ok()
    }

    /// Moves the bytes in memory to the file. On a disk without room to spare, it moves them all back.
    #[cold]
    fn spill(&mut self) -> io::Result<()> {
        if self.try_spill().is_none() {
            self.memory = self.load()?.into_owned().into();
            self.file = None;
            self.file_len = 0;
            self.lacks_disk_space = true;
        }
        Ok(())
    }

    fn try_spill(&mut self) -> Option<()> {
        let scratch = self.scratch.as_ref()?;
        let disk = rustix::fs::statvfs(&scratch.directory).ok()?;
        let spare = disk.f_bavail.saturating_mul(disk.f_frsize).checked_sub(scratch.free_bytes_min)?;
        spare.checked_sub(FREE_FACTOR * self.len() as u64)?;
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(&scratch.directory).ok()?),
        };
        file.write_all(&self.memory).ok()?;
        self.file_len = self.len();
        self.memory.to_mut().clear();
        Some(())
    }
}

impl Write for Encoded<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.memory.to_mut().extend_from_slice(bytes);
        if self
            .scratch
            .as_ref()
            .is_some_and(|it| self.memory.len() >= it.memory_bytes && !self.lacks_disk_space)
        {
            self.spill()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads from an offset on.
struct Reader<'a>(&'a Encoded<'a>, usize);

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(encoded, offset) = *self;
        let count = match (&encoded.file, &encoded.scratch) {
            (Some(file), Some(scratch)) if offset < encoded.file_len => {
                let count = buffer.len().min(encoded.file_len - offset);
                let read = file.read_exact_at(&mut buffer[..count], offset as u64);
                read.inspect_err(|error| drop(scratch.error.set(error.to_string())))?;
                count
            }
            _ => (&encoded.memory[offset - encoded.file_len..]).read(buffer)?,
        };
        self.1 += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_value_leaves_memory_only_if_the_disk_has_room() {
        let directory = tempfile::tempdir().expect("a directory");
        let value: Vec<u32> = (0..100_000).collect();
        for (free_bytes_min, is_in_file) in [(0, true), (u64::MAX, false)] {
            let encoded = Encoded::with_limits(directory.path(), 1000, free_bytes_min)
                .with_value(&value)
                .expect("encoded");
            assert_eq!(encoded.memory.len() < 1000, is_in_file);
            assert_eq!(encoded.decode::<Vec<u32>>().expect("decoded"), value);
            assert_eq!(encoded.load().expect("read"), unchecked::encode(&value).expect("encoded"));
        }
    }

    #[test]
    fn type_that_borrows_strings_is_decoded() {
        #[derive(serde::Deserialize)]
        struct Length(#[serde(deserialize_with = "length")] usize);

        fn length<'de, D: serde::Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
            <&str as serde::Deserialize>::deserialize(from).map(str::len)
        }

        let directory = tempfile::tempdir().expect("a directory");
        let encoded = Encoded::with_limits(directory.path(), 1, 0).with_value(&"text").expect("encoded");
        assert_eq!(encoded.try_decode::<Length>().expect("decoded").0, 4);
    }

    #[test]
    fn failed_read_of_a_sibling_is_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let first = Encoded::with_limits(directory.path(), 1, 0);
        let second = first.sibling().with_value(&"text").expect("encoded");
        second.file.as_ref().expect("a file").set_len(0).expect("truncated");
        assert!(second.get(0..1).is_none() && first.check_reads().is_err());
    }
}
