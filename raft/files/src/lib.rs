//! Reads the files that a user names. It serves this project's packages, and has no stable API.
//!
//! Every file argument and setting goes through here, so that the same rules hold for all: a dash is standard input, and the
//! size is limited. Errors never quote the contents. All calls block.

pub mod pem;
pub mod redact;

mod access;
mod streams;

use std::io::{self, ErrorKind, Read};
use std::path::Path;

pub use access::check_private;
pub use streams::{is_descriptor, is_stream, open};

/// What a file should hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Settings, in TOML, JSON or lines.
    Settings,
    /// Certificates and private keys.
    Pem,
    /// A token, a password or gossip keys.
    Secret,
    /// The value of a key.
    Value,
    /// An autopilot plan.
    Plan,
    /// The output of `kv export`.
    Export,
}

impl Kind {
    /// The size limit, which is far above any real file.
    #[must_use]
    pub const fn bytes_max(self) -> u64 {
        match self {
            Self::Settings | Self::Secret => 1 << 20,
            Self::Pem | Self::Value | Self::Plan => 16 << 20,
            Self::Export => 2 << 30,
        }
    }
}

/// Reads a whole file.
///
/// # Errors
/// As [`open`], and [`ErrorKind::FileTooLarge`].
pub fn read(path: &Path, kind: Kind) -> io::Result<Vec<u8>> {
    let limit = kind.bytes_max();
    let too_large = || {
        let text = format!("it is larger than {} MiB; check that it is the right file", limit >> 20);
        io::Error::new(ErrorKind::FileTooLarge, text)
    };
    let read_all = |source: Box<dyn Read + Send>| {
        let mut bytes = Vec::new();
        let size = source.take(limit + 1).read_to_end(&mut bytes)?;
        if size as u64 > limit { Err(too_large()) } else { Ok(bytes) }
    };
    if !is_stream(path) && path.metadata()?.len() > limit {
        return Err(too_large());
    }
    match kind {
        Kind::Settings | Kind::Pem | Kind::Secret => streams::read_or_recall(path, kind as u8, read_all),
        Kind::Value | Kind::Plan | Kind::Export => read_all(open(path)?),
    }
}

/// Reads a whole text file.
///
/// # Errors
/// As [`read`] and [`decode`].
pub fn read_text(path: &Path, kind: Kind) -> io::Result<String> {
    decode(&read(path, kind)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, as Windows tools write it.
///
/// # Errors
/// [`ErrorKind::InvalidData`] for anything else.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors || text.contains('\0') {
        let problem =
            "it is not text, or has another encoding; check that it is the right file, and save it as UTF-8";
        return Err(io::Error::new(ErrorKind::InvalidData, problem));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn byte_order_marks_are_followed_and_nothing_is_guessed() {
        let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(unit));
        let marked = "\u{feff}é = 1";
        for bytes in [marked.into(), utf16(marked, u16::to_le_bytes), utf16(marked, u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).unwrap(), "é = 1");
        }
        for bytes in [b"\xe9 = 1".to_vec(), utf16("a = 1", u16::to_le_bytes)] {
            assert!(decode(&bytes).unwrap_err().to_string().contains("save it as UTF-8"));
        }
    }
}
