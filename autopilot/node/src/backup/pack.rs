//! Streams a snapshot into an archive.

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
    left: u64,
    chunk: Vec<u8>,
    sum: Context,
    /// The checksum lines before the state's.
    sums: String,
    unix_s: u64,
}

impl<R: Read> Packer<R> {
    /// Starts an archive for a state of [`Meta::size`] bytes.
    pub(crate) fn new(meta: &Meta, state: R, unix_s: u64) -> io::Result<Self> {
        let mut text = serde_json::to_vec(meta)?;
        text.push(b'\n');
        let mut sum = Context::new(&SHA256);
        sum.update(&text);
        let mut packer = Self {
            out: GzEncoder::new(Vec::new(), Compression::fast()),
            state,
            size: meta.size,
            left: meta.size,
            chunk: vec![0; CHUNK],
            sum: Context::new(&SHA256),
            sums: line(sum, META),
            unix_s,
        };
        packer.whole_file(META, &text)?;
        packer.header(STATE, meta.size)?;
        Ok(packer)
    }

    /// Appends the next chunk, which may be empty. Returns `false` after the last.
    ///
    /// # Errors
    /// The state is unreadable or truncated. The archive is then invalid.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let wanted = usize::try_from(self.left).unwrap_or(CHUNK).min(CHUNK);
        self.state.read_exact(&mut self.chunk[..wanted])?;
        self.sum.update(&self.chunk[..wanted]);
        self.out.write_all(&self.chunk[..wanted])?;
        self.left -= wanted as u64;
        if self.left == 0 {
            self.pad(self.size)?;
            let sum = std::mem::replace(&mut self.sum, Context::new(&SHA256));
            let sums = std::mem::take(&mut self.sums) + &line(sum, STATE);
            self.whole_file(SUMS, sums.as_bytes())?;
            self.out.write_all(&[0; 2 * BLOCK])?;
            self.out.try_finish()?;
        }
        out.append(self.out.get_mut());
        Ok(self.left > 0)
    }

    fn whole_file(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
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
        let over = usize::try_from(size % BLOCK as u64).expect("less than a block");
        self.out.write_all(&[0; BLOCK][over..][..if over == 0 { 0 } else { BLOCK - over }])
    }
}

/// Formats a line as `sha256sum` does.
fn line(sum: Context, name: &str) -> String {
    format!("{}  {name}\n", hex(sum))
}

pub(super) fn hex(sum: Context) -> String {
    hex::encode(sum.finish())
}
