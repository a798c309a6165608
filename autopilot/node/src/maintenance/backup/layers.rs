//! Finds the tar archive in a backup, which a backup command may have compressed again or a download decompressed.

use std::io::{self, Cursor, Read};

use flate2::read::MultiGzDecoder;

use super::meta::META;

const GZIP: [u8; 2] = [0x1f, 0x8b];
const TAR_BLOCK_BYTES: u64 = 512;
/// A backup has one layer of gzip and a `.snap.gz` two. A crafted file can have endless ones.
const LAYERS_MAX: usize = 4;
/// How much is read of a compressed file that does not begin as an archive. It may be an upload of any size.
const CHECKED_BYTES_MAX: u64 = 1 << 20;

/// Removes all layers of gzip. The checksum of each is verified when the content is read to its end. Returns `None` if
/// that is no tar archive.
pub(super) fn decompress<'a>(file: impl Read + 'a) -> io::Result<Option<Box<dyn Read + 'a>>> {
    let mut content: Box<dyn Read + 'a> = Box::new(file);
    for layers in 0..=LAYERS_MAX {
        let mut head = Vec::new();
        content.by_ref().take(TAR_BLOCK_BYTES).read_to_end(&mut head)?;
        let mut whole = Cursor::new(head.clone()).chain(content);
        if head.starts_with(&GZIP) {
            content = Box::new(MultiGzDecoder::new(whole));
        } else if head.get(257..262) == Some(b"ustar") || head.starts_with(META.as_bytes()) {
            return Ok(Some(Box::new(whole)));
        } else if layers == 0 {
            return Ok(None);
        } else {
            // Only gzip's checksum tells a damaged backup from another compressed file.
            io::copy(&mut whole.by_ref().take(CHECKED_BYTES_MAX), &mut io::sink())?;
            return Ok(None);
        }
    }
    Ok(None)
}
