//! Finds the tar archive in a backup, which a backup command may have compressed again or a download decompressed.

use std::io::{self, Cursor, Read};

use autopilot::input::format::{self, GZIP, HEAD_BYTES};
use flate2::read::MultiGzDecoder;

use super::meta::META;

/// A backup has one layer of gzip and a `.snap.gz` two. A crafted file can have endless ones.
const LAYERS_MAX: usize = 4;
/// How much is read of a compressed file that does not begin as an archive. It may be an upload of any size.
const CHECKED_BYTES_MAX: u64 = 1 << 20;

pub(super) enum Content<'a> {
    Tar(Box<dyn Read + 'a>),
    /// What the file is instead, and the remedy, if that is known.
    Other(Option<String>),
}

/// Removes all layers of gzip. The checksum of each is verified when the content is read to its end.
pub(super) fn decompress<'a>(file: impl Read + 'a) -> io::Result<Content<'a>> {
    let mut content: Box<dyn Read + 'a> = Box::new(file);
    for layers in 0..=LAYERS_MAX {
        let mut head = Vec::new();
        content.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        let mut whole = Cursor::new(head.clone()).chain(content);
        if head.starts_with(&GZIP) {
            content = Box::new(MultiGzDecoder::new(whole));
        } else if format::is_tar(&head) || head.starts_with(META.as_bytes()) {
            return Ok(Content::Tar(Box::new(whole)));
        } else if layers == 0 {
            return Ok(Content::Other(describe(&head).map(str::to_owned)));
        } else {
            // Only gzip's checksum tells a damaged backup from another compressed file.
            io::copy(&mut whole.by_ref().take(CHECKED_BYTES_MAX), &mut io::sink())?;
            return Ok(Content::Other(describe(&head).map(|text| format!("after gunzip, {text}"))));
        }
    }
    Ok(Content::Other(None))
}

fn describe(head: &[u8]) -> Option<&'static str> {
    match head {
        [] => Some("it is empty; check the command that wrote it"),
        [0xff, 0xfe, 0x1f, 0, ..] | [0x1f, 0xef, 0xbf, 0xbd, ..] => Some(
            "it was converted to text in UTF-16 or UTF-8, as by PowerShell's >, which loses data; use a binary copy of the original",
        ),
        [b'[', ..] if head[1..].trim_ascii_start().starts_with(b"{") => {
            Some("it is JSON; load the output of kv export with: autopilot kv import @FILE")
        }
        _ => format::describe_binary(head).or_else(|| format::describe_text(head)),
    }
}
