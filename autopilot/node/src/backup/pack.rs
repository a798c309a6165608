//! Makes an archive out of a snapshot, a piece at a time.

use std::io::{self, Read, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use ring::digest::{Context, SHA256};

use super::{META, Meta, STATE, SUMS};

/// How much of the state is read at a time.
const CHUNK: usize = 64 << 10;
/// Files in a tar file begin at multiples of it.
const BLOCK: usize = 512;

/// An archive in the making.
pub(crate) struct Packer<R> {
    out: GzEncoder<Vec<u8>>,
    state: R,
    size: u64,
    /// Of the state, what has not been read yet.
    left: u64,
    chunk: Vec<u8>,
    sum: Context,
    /// The lines before the one of the state.
    sums: String,
    unix_s: u64,
}

impl<R: Read> Packer<R> {
    /// Of a state of [`Meta::size`] bytes.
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

    /// Appends what comes next, which may be nothing yet. False once that was the end.
    ///
    /// # Errors
    /// The state cannot be read, or ends early. There is no archive then.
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

/// As sha256sum writes it.
fn line(sum: Context, name: &str) -> String {
    format!("{}  {name}\n", hex(sum))
}

pub(super) fn hex(sum: Context) -> String {
    hex::encode(sum.finish())
}
