//! Reads the frames of a log segment. It reads in chunks that fit the CPU cache, so that each entry is fetched from
//! main memory only once.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::super::StorageError;
use super::super::fs::FileSystem;
use super::frame::{self, Frame};
use super::record::{Reader, Record};

/// The read size, unless a single frame is larger.
const CHUNK: usize = 256 << 10;

/// Records with their offsets in the segment.
pub(super) type Records = Vec<(u64, Record)>;

/// A cursor over the frames of a segment.
pub(super) struct Segment {
    path: PathBuf,
    /// The segment's sequence number in the log.
    sequence: u64,
    reader: Box<dyn Read + Send>,
    /// The length of the file.
    length: u64,
    bytes: Vec<u8>,
    /// The file offset of `bytes`.
    start: u64,
    /// How many of `bytes` have been consumed.
    consumed: usize,
}

impl Segment {
    /// Opens a segment and positions the cursor at its first frame, which must exist.
    pub(super) fn open(fs: &dyn FileSystem, path: &Path, sequence: u64) -> Result<Self, StorageError> {
        let mut segment = Self::open_at(fs, path, sequence, 0)?;
        segment.buffer(frame::PREAMBLE_LEN)?;
        frame::check_preamble(&path.display().to_string(), segment.rest())?;
        segment.advance(frame::PREAMBLE_LEN);
        if segment.is_at_end() {
            return Err(segment.corrupt(segment.offset(), "the segment's first frame is missing"));
        }
        Ok(segment)
    }

    pub(super) fn open_at(
        fs: &dyn FileSystem,
        path: &Path,
        sequence: u64,
        start: u64,
    ) -> Result<Self, StorageError> {
        let open = || -> io::Result<_> { Ok((fs.file_len(path)?, fs.reader_at(path, start)?)) };
        let (length, reader) = open().map_err(|error| StorageError::io("read", path.display(), error))?;
        Ok(Self { path: path.to_owned(), sequence, reader, length, bytes: Vec::new(), start, consumed: 0 })
    }

    /// The file offset of the cursor.
    pub(super) const fn offset(&self) -> u64 {
        self.start + self.consumed as u64
    }

    pub(super) const fn is_at_end(&self) -> bool {
        self.offset() >= self.length
    }

    /// The buffered bytes after the cursor.
    pub(super) fn rest(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    /// Buffers at least `count` bytes after the cursor, or up to the end of the file.
    fn buffer(&mut self, count: usize) -> Result<(), StorageError> {
        let buffered = self.rest().len();
        let remaining = self.length.saturating_sub(self.offset() + buffered as u64);
        if buffered >= count || remaining == 0 {
            return Ok(());
        }
        self.bytes.drain(..self.consumed);
        self.start += self.consumed as u64;
        self.consumed = 0;
        let read_len = remaining.min(CHUNK.max(count - buffered) as u64);
        let mut read = || -> io::Result<usize> {
            self.bytes.reserve(usize::try_from(read_len).map_err(io::Error::other)?);
            self.reader.by_ref().take(read_len).read_to_end(&mut self.bytes)
        };
        read().map_err(|error| StorageError::io("read", self.path.display(), error))?;
        Ok(())
    }

    /// Reads the whole file, from its first byte.
    pub(super) fn buffer_all(&mut self) -> Result<(), StorageError> {
        let consumed = std::mem::take(&mut self.consumed);
        self.buffer(usize::MAX)?;
        self.consumed = consumed;
        Ok(())
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Parses the next frame without consuming it. The inner error describes an invalid frame.
    pub(super) fn frame(&mut self) -> Result<Result<Frame, &'static str>, StorageError> {
        let offset = self.offset();
        self.buffer(frame::HEADER_LEN)?;
        self.buffer(frame::length(self.rest(), self.sequence, offset))?;
        Ok(frame::read(self.rest(), self.sequence, offset))
    }

    pub(super) const fn advance(&mut self, count: usize) {
        self.consumed += count;
    }

    /// Appends the next frame's records to `records` and consumes the frame.
    pub(super) fn consume_frame(&mut self, frame: Frame, records: &mut Records) -> Result<(), StorageError> {
        let offset = self.offset();
        let mut reader = Reader::new(self.rest(), frame.body);
        loop {
            let at = offset + reader.position() as u64;
            match reader.next().map_err(|detail| self.corrupt(at, detail))? {
                Some(record) => records.push((at, record)),
                None => break,
            }
        }
        self.advance(frame.length);
        Ok(())
    }

    /// Parses and consumes the next frame, which is known to be durable, so an invalid one is corruption.
    pub(super) fn consume_durable_frame(&mut self, records: &mut Records) -> Result<(), StorageError> {
        let frame = self.frame()?.map_err(|detail| self.corrupt(self.offset(), detail))?;
        self.consume_frame(frame, records)
    }

    pub(super) fn corrupt(&self, offset: u64, detail: &str) -> StorageError {
        StorageError::Corrupt { path: self.path.display().to_string(), offset, detail: detail.to_owned() }
    }
}
