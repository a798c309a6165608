//! Reads a segment in chunks that fit the CPU cache, so that each entry is fetched from main memory only
//! once.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::super::StorageError;
use super::super::fs::FileSystem;
use super::frame::{self, Frame};
use super::record::{Reader, Record};

/// The read size, unless a single frame is larger.
const PIECE: usize = 256 << 10;

/// Records with their offsets in the segment.
pub(super) type Records = Vec<(u64, Record)>;

/// A cursor over the frames of a segment.
pub(super) struct Segment {
    path: PathBuf,
    sequence: u64,
    reader: Box<dyn Read + Send>,
    /// The length of the file.
    length: u64,
    bytes: Vec<u8>,
    /// The file offset of `bytes`.
    start: u64,
    /// How many of `bytes` have been consumed.
    passed: usize,
}

impl Segment {
    /// Opens a segment and positions the cursor at its first frame, which must exist.
    pub(super) fn open(fs: &dyn FileSystem, path: &Path, sequence: u64) -> Result<Self, StorageError> {
        let open = || -> io::Result<_> { Ok((fs.file_len(path)?, fs.reader(path)?)) };
        let (length, reader) = open().map_err(|error| StorageError::io("read", path.display(), error))?;
        let mut segment =
            Self { path: path.to_owned(), sequence, reader, length, bytes: Vec::new(), start: 0, passed: 0 };
        segment.hold(frame::PREAMBLE_LEN)?;
        frame::check_preamble(&path.display().to_string(), segment.rest())?;
        segment.pass(frame::PREAMBLE_LEN);
        if segment.is_over() {
            return Err(segment.corrupt(segment.place(), "the segment's first frame is missing"));
        }
        Ok(segment)
    }

    /// The file offset of the cursor.
    pub(super) const fn place(&self) -> u64 {
        self.start + self.passed as u64
    }

    pub(super) const fn is_over(&self) -> bool {
        self.place() >= self.length
    }

    /// The buffered bytes after the cursor.
    pub(super) fn rest(&self) -> &[u8] {
        &self.bytes[self.passed..]
    }

    /// Buffers at least `count` bytes after the cursor, or up to the end of the file.
    fn hold(&mut self, count: usize) -> Result<(), StorageError> {
        let held = self.rest().len();
        let left = self.length.saturating_sub(self.place() + held as u64);
        if held >= count || left == 0 {
            return Ok(());
        }
        self.bytes.drain(..self.passed);
        self.start += self.passed as u64;
        self.passed = 0;
        let more = left.min(PIECE.max(count - held) as u64);
        let mut read = || -> io::Result<usize> {
            self.bytes.reserve(usize::try_from(more).map_err(io::Error::other)?);
            self.reader.by_ref().take(more).read_to_end(&mut self.bytes)
        };
        read().map_err(|error| StorageError::io("read", self.path.display(), error))?;
        Ok(())
    }

    /// Reads the whole file, from its first byte.
    pub(super) fn hold_all(&mut self) -> Result<(), StorageError> {
        let passed = std::mem::take(&mut self.passed);
        self.hold(usize::MAX)?;
        self.passed = passed;
        Ok(())
    }

    /// Returns the buffer.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Parses the next frame without consuming it. The inner error describes an invalid frame.
    pub(super) fn frame(&mut self) -> Result<Result<Frame, &'static str>, StorageError> {
        let place = self.place();
        self.hold(frame::HEADER_LEN)?;
        self.hold(frame::length(self.rest(), self.sequence, place))?;
        Ok(frame::read(self.rest(), self.sequence, place))
    }

    pub(super) const fn pass(&mut self, count: usize) {
        self.passed += count;
    }

    /// Appends the next frame's records to `records` and consumes the frame.
    pub(super) fn take(&mut self, frame: Frame, records: &mut Records) -> Result<(), StorageError> {
        let place = self.place();
        let mut reader = Reader::new(self.rest(), frame.body);
        loop {
            let at = place + reader.position() as u64;
            match reader.next().map_err(|detail| self.corrupt(at, detail))? {
                Some(record) => records.push((at, record)),
                None => break,
            }
        }
        self.pass(frame.length);
        Ok(())
    }

    /// Like [`Segment::take`], for a frame that is known to be durable.
    pub(super) fn take_sealed(&mut self, records: &mut Records) -> Result<(), StorageError> {
        let frame = self.frame()?.map_err(|detail| self.corrupt(self.place(), detail))?;
        self.take(frame, records)
    }

    pub(super) fn corrupt(&self, offset: u64, detail: &str) -> StorageError {
        StorageError::Corrupt { path: self.path.display().to_string(), offset, detail: detail.to_owned() }
    }
}
