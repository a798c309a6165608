//! Recognizes the formats and encodings in which a file may arrive, and says how to convert them.

use std::io::{self, ErrorKind};

/// How much of a file is enough to recognize its format: one tar block.
pub const HEAD_BYTES: u64 = 512;
/// The first bytes of gzip data.
pub const GZIP: [u8; 2] = [0x1f, 0x8b];
/// Describes a file in base64.
pub const BASE64: &str = "it is encoded in base64; decode it with: base64 -d < FILE > NEW_FILE";
/// Shorter texts are more likely words than base64.
const BASE64_CHARS_MIN: usize = 16;

/// Returns whether these are the first bytes of a tar archive.
#[must_use]
pub fn is_tar(head: &[u8]) -> bool {
    matches!(head.get(257..), Some(magic) if magic.starts_with(b"ustar\0") || magic.starts_with(b"ustar  \0"))
}

/// Describes a binary format and its conversion, given the first bytes of a file. Never matches text.
#[must_use]
pub fn describe_binary(head: &[u8]) -> Option<&'static str> {
    Some(match head {
        _ if is_tar(head) => "it is a tar archive; extract it with: tar -xkf FILE",
        [0x1f, 0x8b, ..] => "it is compressed with gzip; decompress it with: gunzip < FILE > NEW_FILE",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            "it is compressed with zstd; decompress it with: zstd -d < FILE > NEW_FILE"
        }
        [0xfd, b'7', b'z', b'X', b'Z', ..] => {
            "it is compressed with xz; decompress it with: xz -d < FILE > NEW_FILE"
        }
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', b'&', ..] => {
            "it is compressed with bzip2; decompress it with: bunzip2 < FILE > NEW_FILE"
        }
        [b'P', b'K', 3, 4, ..] => "it is a zip archive; extract it with: unzip FILE",
        [0xfe, 0xed, 0xfe, 0xed, ..] => "it is a Java keystore; export its contents to PEM with keytool",
        // An ASN.1 sequence, with a length of one to three bytes.
        [0x30, 0x80, content @ ..] | [0x30, 0x81, _, content @ ..] | [0x30, 0x82, _, _, content @ ..] => {
            return describe_der(content);
        }
        [0x30, 1..0x80, content @ ..] if content.starts_with(&[2, 1]) => return describe_der(content),
        _ => return None,
    })
}

/// The first element of the sequence is a version number, an object identifier, or the signed part of a certificate.
fn describe_der(content: &[u8]) -> Option<&'static str> {
    Some(match content {
        [2, 1, 3, ..] => {
            "it is a PKCS #12 bundle; convert it to PEM with: openssl pkcs12 -nodes -in FILE -out NEW_FILE"
        }
        [2, 1, ..] | [0x30, 0..0x80, 6, ..] => {
            "it is a private key in DER; convert it to PEM with: openssl pkey -inform DER -in FILE -out NEW_FILE"
        }
        [6, ..] => {
            "it is a PKCS #7 bundle; convert it to PEM with: openssl pkcs7 -inform DER -print_certs -in FILE -out NEW_FILE"
        }
        [0x30, ..] => {
            "it is a certificate in DER; convert it to PEM with: openssl x509 -inform DER -in FILE -out NEW_FILE"
        }
        _ => return None,
    })
}

/// Describes a text that wraps other data, given all of it or its first bytes.
#[must_use]
pub fn describe_text(text: &[u8]) -> Option<&'static str> {
    let text = text.trim_ascii();
    let unpadded = text.strip_suffix(b"==").or_else(|| text.strip_suffix(b"=")).unwrap_or(text);
    let is_base64 = text.len() >= BASE64_CHARS_MIN
        && unpadded.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/\r\n".contains(byte))
        && text.iter().any(u8::is_ascii_uppercase);
    let encrypted = ["age-encryption.org/", "-----BEGIN AGE ", "-----BEGIN PGP MESSAGE", "$ANSIBLE_VAULT;"];
    if encrypted.iter().any(|start| text.starts_with(start.as_bytes())) {
        Some("it is encrypted; decrypt it first")
    } else if text.starts_with(b"-----BEGIN ") {
        Some("it is a certificate or key in PEM; check that it is the right file")
    } else {
        is_base64.then_some(BASE64)
    }
}

fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem.into())
}

/// Checks the first bytes of a file that should be text.
///
/// # Errors
/// They are binary data.
pub fn reject_binary(bytes: &[u8]) -> io::Result<()> {
    match describe_binary(bytes) {
        Some(description) => Err(invalid(description)),
        // Even UTF-32 has no run of zeros this long.
        None if bytes.windows(8).take(HEAD_BYTES as usize).any(|run| run == [0; 8]) => {
            Err(invalid("it is binary data, not text; check that it is the right file"))
        }
        None => Ok(()),
    }
}

/// Returns the decoder of a code unit, if these are the first bytes of a text in UTF-16.
#[must_use]
pub fn utf16(head: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match head {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

/// Decodes UTF-8 or UTF-16, which Windows tools write, and drops the byte order mark.
///
/// # Errors
/// The text has another encoding.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let mut text = match utf16(&bytes) {
        Some(unit) => {
            let (units, rest) = bytes.as_chunks();
            let text: Option<String> =
                char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok).collect();
            text.filter(|text| rest.is_empty() && !text.contains('\0'))
                .ok_or_else(|| invalid("it begins as UTF-16, but is not valid; save the file as UTF-8"))?
        }
        None => String::from_utf8(bytes).map_err(|error| {
            let line =
                error.as_bytes()[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
            invalid(format!("line {line} is not UTF-8; save the file as UTF-8"))
        })?,
    };
    text.drain(..text.len() - text.trim_start_matches('\u{feff}').len());
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_are_decoded() {
        for text in ["n1=zürich\r\n", "\u{feff}n1=zürich\r\n"] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(bytes).unwrap(), "n1=zürich\r\n");
            }
        }
        assert!(decode(b"a\nz\xfcrich".into()).unwrap_err().to_string().starts_with("line 2 "));
        assert!(decode(b"\xff\xfea\0\n".into()).unwrap_err().to_string().contains("UTF-16"));
    }

    #[test]
    fn ordinary_text_is_no_other_format() {
        let mustard = format!("#{}mustard", " ".repeat(255));
        for text in ["", "000", "0a0b", "BZh9", "PK", "Member1=EuWest1a\nMember2=EuWest1b", "[]", &mustard] {
            assert_eq!(describe_binary(text.as_bytes()).or(describe_text(text.as_bytes())), None, "{text}");
        }
    }
}
