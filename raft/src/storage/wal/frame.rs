//! The frame format, which detects corruption and distinguishes it from a torn write.
//!
//! ```text
//! segment  │ preamble 16 │ frame (start of segment) │ frame │ frame │ ...
//!
//! preamble  0        8         12        16
//!           │raft-log│version  │crc      │            version: u32 = 1; crc: CRC-32 of the 12 bytes before
//!
//! frame     0       4       8         16        24        32       36       40          multiple of 8
//!           │magic  │head   │segment  │offset   │synced   │body    │body    │ body ... 0 │
//!           │LGFR   │crc    │sequence │of this  │through  │length  │crc     │            │
//!           │       │of 8.. │         │frame    │         │        │        │            │
//! ```
//!
//! All numbers are little-endian. A frame holds all records of one `write` call, which makes the call atomic.
//! A large call is split into several frames, but never within a write.
//!
//! `synced` records that every byte of the file before that offset was durable when the frame was written. An
//! invalid frame counts as a torn write, and may be truncated, only at the end of the last segment and only
//! if no later frame records it as synced. After each sync an empty frame (the sync marker) is appended
//! without a sync of its own; if the segment is full, the next segment serves as that proof. Zeros after the
//! last frame of the last segment are preallocated space; any other bytes there are left over from a torn
//! write.

use super::super::StorageError;

pub(super) const PREAMBLE_LEN: usize = 16;
pub(super) const HEADER_LEN: usize = 40;
const ALIGNMENT: usize = 8;
const ZEROS: [u8; 4096] = [0; 4096];
const SEGMENT_MAGIC: &[u8; 8] = b"raft-log";
const FRAME_MAGIC: &[u8; 4] = b"LGFR";
const VERSION: u32 = 1;

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

pub(super) fn put_preamble(out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(SEGMENT_MAGIC);
    out.extend_from_slice(&VERSION.to_le_bytes());
    let crc = crc32fast::hash(&out[start..]);
    out.extend_from_slice(&crc.to_le_bytes());
}

pub(super) fn check_preamble(path: &str, bytes: &[u8]) -> Result<(), StorageError> {
    let corrupt =
        |detail: &str| StorageError::Corrupt { path: path.to_owned(), offset: 0, detail: detail.to_owned() };
    if bytes.len() < PREAMBLE_LEN {
        return Err(corrupt("the file is shorter than the segment preamble"));
    }
    if crc32fast::hash(&bytes[..12]) != u32_at(bytes, 12) || bytes[..8] != *SEGMENT_MAGIC {
        return Err(corrupt("invalid log segment preamble"));
    }
    match u32_at(bytes, 8) {
        VERSION => Ok(()),
        other => Err(StorageError::Foreign {
            path: path.to_owned(),
            detail: format!("log segment version {other}; this program supports version {VERSION}"),
        }),
    }
}

/// Starts a frame in `out` by reserving its header, which [`finish`] fills in.
pub(super) fn begin(out: &mut Vec<u8>) {
    out.resize(out.len() + HEADER_LEN, 0);
}

/// Completes the frame that starts at `start` in `out` and will be written at `offset` in its file.
///
/// # Errors
/// The body is 4 GiB or larger.
pub(super) fn finish(
    out: &mut Vec<u8>,
    start: usize,
    sequence: u64,
    offset: u64,
    synced: u64,
) -> Result<(), String> {
    let body = start + HEADER_LEN;
    let length = u32::try_from(out.len() - body).map_err(|_| "more than 4 GiB in one write".to_owned())?;
    let crc = crc32fast::hash(&out[body..]);
    out.resize(out.len().next_multiple_of(ALIGNMENT), 0);
    let header = &mut out[start..body];
    header[..4].copy_from_slice(FRAME_MAGIC);
    header[8..16].copy_from_slice(&sequence.to_le_bytes());
    header[16..24].copy_from_slice(&offset.to_le_bytes());
    header[24..32].copy_from_slice(&synced.to_le_bytes());
    header[32..36].copy_from_slice(&length.to_le_bytes());
    header[36..40].copy_from_slice(&crc.to_le_bytes());
    let head_crc = crc32fast::hash(&header[8..]);
    header[4..8].copy_from_slice(&head_crc.to_le_bytes());
    Ok(())
}

struct Header {
    synced: u64,
    length: usize,
    body_crc: u32,
}

/// Parses the header at the start of `bytes`, if it is valid at `offset` in this segment.
fn header(bytes: &[u8], sequence: u64, offset: u64) -> Option<Header> {
    let header = bytes.get(..HEADER_LEN)?;
    let valid = header[..4] == *FRAME_MAGIC
        && crc32fast::hash(&header[8..]) == u32_at(header, 4)
        && u64_at(header, 8) == sequence
        && u64_at(header, 16) == offset;
    valid.then(|| Header {
        synced: u64_at(header, 24),
        length: u32_at(header, 32) as usize,
        body_crc: u32_at(header, 36),
    })
}

/// A valid frame.
pub(super) struct Frame {
    pub(super) synced: u64,
    /// The range of the body, relative to the start of the frame.
    pub(super) body: std::ops::Range<usize>,
    /// The total length, including padding.
    pub(super) length: usize,
}

/// The declared length of the frame at the start of `bytes`, or the header length if the header is invalid.
pub(super) fn length(bytes: &[u8], sequence: u64, offset: u64) -> usize {
    HEADER_LEN + header(bytes, sequence, offset).map_or(0, |header| header.length.next_multiple_of(ALIGNMENT))
}

/// Validates the frame at the start of `bytes`, which is at `offset` in its segment. Lengths are
/// bounds-checked before use.
pub(super) fn read(bytes: &[u8], sequence: u64, offset: u64) -> Result<Frame, &'static str> {
    let Some(header) = header(bytes, sequence, offset) else { return Err("no valid frame header") };
    let length = HEADER_LEN + header.length.next_multiple_of(ALIGNMENT);
    if length > bytes.len() {
        return Err("the frame is longer than the rest of the file");
    }
    let body = HEADER_LEN..HEADER_LEN + header.length;
    if crc32fast::hash(&bytes[body.clone()]) != header.body_crc {
        return Err("frame checksum mismatch");
    }
    if bytes[body.end..length].iter().any(|byte| *byte != 0) {
        return Err("the frame's padding is not zero");
    }
    Ok(Frame { synced: header.synced, body, length })
}

/// Whether a later frame records that the invalid frame at `offset` was durable. `bytes` is the rest of the
/// segment from `offset` on.
pub(super) fn was_synced(bytes: &[u8], sequence: u64, offset: u64) -> bool {
    (invalid_length(bytes, sequence, offset)..bytes.len()).step_by(ALIGNMENT).any(|at| {
        header(&bytes[at..], sequence, offset + at as u64).is_some_and(|header| header.synced > offset)
    })
}

/// The distance from an invalid frame to where the next one may begin.
pub(super) fn invalid_length(bytes: &[u8], sequence: u64, offset: u64) -> usize {
    // If the header is valid, skip the body: it is client data and could imitate a frame.
    header(bytes, sequence, offset)
        .map_or(ALIGNMENT, |header| HEADER_LEN + header.length.next_multiple_of(ALIGNMENT))
}

pub(super) fn is_zeroed(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFFSET: u64 = PREAMBLE_LEN as u64;

    fn frame_of(body: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        begin(&mut bytes);
        bytes.extend_from_slice(body);
        finish(&mut bytes, 0, 7, OFFSET, 3).expect("encode frame");
        bytes
    }

    fn patch_length(bytes: &mut [u8], length: u32) {
        let header = &mut bytes[..HEADER_LEN];
        header[32..36].copy_from_slice(&length.to_le_bytes());
        let crc = crc32fast::hash(&header[8..]);
        header[4..8].copy_from_slice(&crc.to_le_bytes());
    }

    #[test]
    fn frame_round_trips_and_is_aligned() {
        for length in 0..20 {
            let bytes = frame_of(&vec![9; length]);
            let frame = read(&bytes, 7, OFFSET).expect("decode frame");
            assert_eq!((frame.synced, &bytes[frame.body.clone()]), (3, &vec![9; length][..]));
            assert_eq!(frame.length, bytes.len());
            assert_eq!(frame.length % ALIGNMENT, 0);
        }
    }

    /// A corrupt length must not cause a huge allocation (D06 in `tests/simulation/catalogue.md`).
    #[test]
    fn d06_forged_length_with_valid_header_checksum_is_rejected() {
        for length in [0, 1, 23, 25, 1 << 31, u32::MAX - 7, u32::MAX] {
            let mut bytes = frame_of(&[9; 24]);
            patch_length(&mut bytes, length);
            assert!(read(&bytes, 7, OFFSET).is_err(), "length {length}");
            assert!(!was_synced(&bytes, 7, OFFSET), "length {length}");
        }
    }

    #[test]
    fn frame_at_wrong_offset_or_segment_is_rejected() {
        let bytes = frame_of(&[9; 24]);
        assert!(read(&bytes, 8, OFFSET).is_err());
        assert!(read(&bytes, 7, OFFSET + 8).is_err());
    }

    #[test]
    fn preamble_check_distinguishes_corruption_from_newer_version() {
        let mut bytes = Vec::new();
        put_preamble(&mut bytes);
        assert_eq!(bytes.len(), PREAMBLE_LEN);
        check_preamble("x", &bytes).expect("the current version should be accepted");
        let mut newer = bytes.clone();
        newer[8] = 2;
        assert!(matches!(check_preamble("x", &newer), Err(StorageError::Corrupt { .. })));
        let crc = crc32fast::hash(&newer[..12]);
        newer[12..].copy_from_slice(&crc.to_le_bytes());
        assert!(matches!(check_preamble("x", &newer), Err(StorageError::Foreign { .. })));
        assert!(matches!(check_preamble("x", &bytes[..15]), Err(StorageError::Corrupt { .. })));
    }
}
