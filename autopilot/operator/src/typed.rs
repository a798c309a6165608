//! Cleans up user input: values that a user has typed into a shell or a text file.

use std::io;
use std::path::Path;

/// Strips surrounding whitespace, including carriage returns, and quotes.
///
/// Docker keeps the quotes in an environment file, and a shell leaves the carriage return of a Windows line ending.
#[must_use]
pub fn plain(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    inner.map_or(text, str::trim)
}

/// Reads a text file in UTF-8 or UTF-16, which Windows tools write, and drops its byte order mark.
///
/// # Errors
/// The file cannot be read, or has another encoding.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?).map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, problem))
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => u16::from_be_bytes,
        _ => {
            let text = str::from_utf8(bytes).map_err(|error| {
                let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
                format!("line {line} is not UTF-8; save the file as UTF-8")
            })?;
            return Ok(text.trim_start_matches('\u{feff}').to_owned());
        }
    };
    let (units, rest) = bytes.as_chunks();
    let text: Option<String> = char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok).collect();
    let text = text.filter(|text| rest.is_empty() && !text.contains('\0'));
    let text = text.ok_or("it begins as UTF-16, but is not valid; save the file as UTF-8")?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_are_decoded() {
        for text in ["n1=zürich\r\n", "\u{feff}n1=zürich\r\n"] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).as_deref(), Ok("n1=zürich\r\n"));
            }
        }
        assert!(decode(b"a\nz\xfcrich").expect_err("Latin-1").starts_with("line 2 "));
        assert!(decode(b"\xff\xfea\0\n").expect_err("an odd length").contains("UTF-16"));
    }

    #[test]
    fn surrounding_whitespace_and_quotes_are_stripped() {
        for text in ["10s", " 10s ", "10s\r", "\"10s\"", "'10s'\r\n", "\" 10s \""] {
            assert_eq!(plain(text), "10s", "{text:?}");
        }
        for text in ["", "\"", "\"a", "'a\""] {
            assert_eq!(plain(text), text);
        }
    }
}
