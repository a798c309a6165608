//! Streams a snapshot into a backup archive.

use std::io::{self, Read, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use ring::digest::{Context, SHA256};

use super::meta::{META, Meta, STATE, SUMS};

/// The read size for the state.
const CHUNK: usize = 64 << 10;
/// The tar block size.
const BLOCK: usize = 512;

/// An archive being written.
pub(crate) struct Packer<R> {
    out: GzEncoder<Vec<u8>>,
    state: R,
    size: u64,
    /// The unread bytes of the state.
    remaining: u64,
    chunk: Vec<u8>,
    hasher: Context,
    /// The checksum lines of the files that precede the state.
    sums: String,
    /// The modification time of the files, in Unix seconds.
    unix_s: u64,
}

impl<R: Read> Packer<R> {
    /// Starts an archive for a state of [`Meta::size`] bytes.
    pub(crate) fn new(meta: &Meta, state: R, unix_s: u64) -> io::Result<Self> {
        let mut text = serde_json::to_vec(meta)?;
        text.push(b'\n');
        let mut hasher = Context::new(&SHA256);
        hasher.update(&text);
        let mut packer = Self {
            out: GzEncoder::new(Vec::new(), Compression::fast()),
            state,
            size: meta.size,
            remaining: meta.size,
            chunk: vec![0; CHUNK],
            hasher: Context::new(&SHA256),
            sums: checksum_line(hasher, META),
            unix_s,
        };
        packer.write_file(META, &text)?;
        packer.header(STATE, meta.size)?;
        Ok(packer)
    }

    /// Appends the next chunk, which may be empty. Returns `false` after the last.
    ///
    /// # Errors
    /// The state is unreadable or truncated. The archive is then invalid.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let length = usize::try_from(self.remaining).unwrap_or(CHUNK).min(CHUNK);
        self.state.read_exact(&mut self.chunk[..length])?;
        self.hasher.update(&self.chunk[..length]);
        self.out.write_all(&self.chunk[..length])?;
        self.remaining -= length as u64;
        if self.remaining == 0 {
            self.pad(self.size)?;
            let hasher = std::mem::replace(&mut self.hasher, Context::new(&SHA256));
            let sums = std::mem::take(&mut self.sums) + &checksum_line(hasher, STATE);
            self.write_file(SUMS, sums.as_bytes())?;
            self.out.write_all(&[0; 2 * BLOCK])?;
            self.out.try_finish()?;
        }
        out.append(self.out.get_mut());
        Ok(self.remaining > 0)
    }

    fn write_file(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.header(name, bytes.len() as u64)?;
        self.out.write_all(bytes)?;
        self.pad(bytes.len() as u64)
    }

    fn header(&mut self, name: &str, size: u64) -> io::Result<()> {
        let mut header = tar::Header::new_ustar();
        header.set_path(name)?;
        header.set_size(size);
        header.set_mode(0o600);
        header.set_mtime(self.unix_s);
        header.set_cksum();
        self.out.write_all(header.as_bytes())
    }

    fn pad(&mut self, size: u64) -> io::Result<()> {
        let remainder = usize::try_from(size % BLOCK as u64).expect("less than a block");
        self.out.write_all(&[0; BLOCK][remainder..][..if remainder == 0 { 0 } else { BLOCK - remainder }])
    }
}

/// Formats a line as `sha256sum` does.
fn checksum_line(hasher: Context, name: &str) -> String {
    format!("{}  {name}\n", hex(hasher))
}

pub(super) fn hex(hasher: Context) -> String {
    hex::encode(hasher.finish())
}
