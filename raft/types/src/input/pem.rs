//! Prepares PEM files for a parser. Parsers skip whatever they do not recognize, such as an indented certificate or one
//! that was appended to an unterminated line. Here each part is either passed on in its standard form or reported.
//!
//! A file is refused if it has a truncated section or a part that is not PEM. A section without effect gets a warning: a
//! revocation list, a second key, or an additional certificate in another format. A section behind `#` is a comment.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use super::format;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
const BEGIN_IN_BASE64: &str = "LS0tLS1CRUdJTi";
const COMMENT: [char; 2] = ['#', ';'];
/// A comment may mention a marker. A section on one line is longer than this.
const PROSE_BYTES_MAX: usize = 110;
const MALFORMED: &str =
    "the file is truncated or has lost its line breaks; BEGIN and END must each be on a line of their own";
const MIXED: &str = "a part of the file is not PEM, but base64 or binary data such as DER; convert each part to PEM before you join them";

/// Why a file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// It has no section of the wanted type.
    Missing,
    /// The key is protected by a passphrase.
    Encrypted,
    /// What the file is instead, and the remedy.
    Other(&'static str),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "it has no PEM section of that type; check that it is the right file",
            Self::Encrypted => "it is encrypted; decrypt it with: openssl pkey -in FILE -out NEW_FILE",
            Self::Other(text) => text,
        })
    }
}

#[derive(PartialEq)]
struct Section {
    label: String,
    body: String,
}

impl Section {
    fn is_key(&self) -> bool {
        self.label.ends_with("PRIVATE KEY")
    }

    /// Describes a section that holds certificates which a parser would skip.
    fn unsupported(&self) -> Option<&'static str> {
        Some(match self.label.as_str() {
            "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => {
                "it has a certificate in OpenSSL's own format; convert that one with: openssl x509 -in FILE -out NEW_FILE"
            }
            "PKCS7" => {
                "it has a PKCS #7 bundle; convert that with: openssl pkcs7 -print_certs -in FILE -out NEW_FILE"
            }
            _ => return None,
        })
    }

    fn text(&self) -> String {
        let Self { label, body } = self;
        format!("{BEGIN}{label}{DASHES}\n{body}{END}{label}{DASHES}\n")
    }
}

/// Returns the certificates of a file, of which there is at least one. The file may also hold their key.
///
/// # Errors
/// See [`Problem`].
pub fn certificates(file: &[u8]) -> Result<String, Problem> {
    let sections = sections(file)?;
    let text: String =
        sections.iter().filter(|section| section.label == "CERTIFICATE").map(Section::text).collect();
    if !text.is_empty() {
        Ok(text)
    } else if let Some(description) = sections.iter().find_map(Section::unsupported) {
        Err(Problem::Other(description))
    } else if sections.iter().any(|section| section.label.ends_with("CERTIFICATE REQUEST")) {
        Err(Problem::Other("it is a certificate request; use the certificate that the CA issued for it"))
    } else if sections.iter().any(Section::is_key) {
        Err(Problem::Other("it is a private key; check whether the key and the certificate are swapped"))
    } else {
        Err(Problem::Missing)
    }
}

/// Returns the first private key of a file. The file may also hold certificates.
///
/// # Errors
/// See [`Problem`].
pub fn key(file: &[u8]) -> Result<String, Problem> {
    let sections = sections(file)?;
    match sections.iter().find(|section| section.is_key()) {
        Some(key) if key.label.starts_with("ENCRYPTED") || key.body.contains("4,ENCRYPTED") => {
            Err(Problem::Encrypted)
        }
        Some(key) if key.label.starts_with("OPENSSH") => {
            Err(Problem::Other("it is an SSH key; use the key of the certificate"))
        }
        Some(key) => Ok(key.text()),
        None if sections.iter().any(|section| section.label == "CERTIFICATE") => {
            Err(Problem::Other("it is a certificate; check whether the key and the certificate are swapped"))
        }
        None => Err(Problem::Missing),
    }
}

/// Describes a part that has no effect, although the rest of the file works. Each is described once per process,
/// because files are read again and again.
pub fn warning(path: &Path, file: &[u8]) -> Option<String> {
    static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let sections = sections(file).ok()?;
    let part = if sections.iter().any(|section| section.unsupported().is_some()) {
        "certificates in PKCS #7 or OpenSSL's own format, which are not used"
    } else if sections.iter().any(|section| section.label == "X509 CRL") {
        "a revocation list, which is not enforced"
    } else if sections.iter().filter(|section| section.is_key()).count() > 1 {
        "several private keys, of which only the first is used"
    } else {
        return None;
    };
    let text = format!("{} has {part}", path.display());
    REPORTED.lock().unwrap_or_else(PoisonError::into_inner).insert(text.clone()).then_some(text)
}

/// Splits a file into sections. Text between them is a comment, as in the output of `openssl x509 -text`.
fn sections(file: &[u8]) -> Result<Vec<Section>, Problem> {
    if let Some(description) = format::describe_binary(file) {
        return Err(Problem::Other(description));
    }
    // PEM is ASCII. Dropping the other bytes decodes UTF-16 and removes byte order marks, even where files with different
    // encodings were joined.
    let text: String =
        file.iter().filter(|byte| matches!(byte, 1..0x80)).map(|byte| char::from(*byte)).collect();
    if !text.contains(DASHES) {
        return Err(format::describe_text(text.as_bytes()).map_or(Problem::Missing, Problem::Other));
    }
    // The object identifiers of all name attributes begin with these bytes, so each certificate in DER has them.
    if text.contains("\x06\x03\x55\x04") || file.windows(3).any(|bytes| bytes == [0x1f, 0x8b, 8]) {
        return Err(Problem::Other(MIXED));
    }
    let text = text.replace(&format!("{DASHES}{BEGIN}"), &format!("{DASHES}\n{BEGIN}"));
    let mut sections = Vec::new();
    let mut open = None::<Section>;
    let mut is_commented_out = false;
    for line in text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()) {
        let has_marker = line.contains(BEGIN) || line.contains(END);
        if let Some(section) = &mut open {
            match line.strip_prefix(&format!("{END}{}{DASHES}", section.label)) {
                Some(rest) if rest.contains(BEGIN_IN_BASE64) => return Err(Problem::Other(MIXED)),
                Some(rest) if !rest.contains(BEGIN) => sections.extend(open.take()),
                _ if has_marker => return Err(Problem::Other(MALFORMED)),
                _ => section.body.extend([line, "\n"]),
            }
        } else if let Some(comment) = line.strip_prefix(COMMENT).or_else(|| line.strip_prefix("//")) {
            if has_marker {
                is_commented_out = comment.trim_start_matches(COMMENT).trim_start().starts_with(BEGIN);
            }
        } else if let Some(label) = line.strip_prefix(BEGIN).and_then(|rest| rest.strip_suffix(DASHES)) {
            open = Some(Section { label: label.to_owned(), body: String::new() });
            is_commented_out = false;
        } else if is_commented_out && line.starts_with(END) {
            is_commented_out = false;
        } else if has_marker && (line.starts_with('-') || line.ends_with('-') || line.len() > PROSE_BYTES_MAX)
        {
            return Err(Problem::Other(MALFORMED));
        } else if line.starts_with(BEGIN_IN_BASE64) {
            return Err(Problem::Other(MIXED));
        }
    }
    if open.is_some() { Err(Problem::Other(MALFORMED)) } else { Ok(sections) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn section(label: &str, body: &str) -> String {
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
    }

    #[test]
    fn appended_certificate_is_used_or_reported() {
        let (old, new) = (section("CERTIFICATE", "AAAA"), section("CERTIFICATE", "BBBB"));
        let utf16: Vec<u8> = format!("\u{feff}{new}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for first in [old.as_str(), old.trim()] {
            let joined = |second: &[u8]| certificates(&[first.as_bytes(), second].concat());
            let indented = format!("\n{new}").replace('\n', "\r\n  ");
            for second in
                [new.as_bytes(), &utf16, indented.as_bytes(), &[b"\nZ\xfcrich\n", new.as_bytes()].concat()]
            {
                assert_eq!(joined(second), Ok(format!("{old}{new}")));
            }
            for second in [
                &new[1..],
                &new[..35],
                &new.replace('\n', " "),
                &new.replace('\n', "\\n"),
                &format!("# remark{new}"),
                "LS0tLS1CRUdJTiBDRVJU",
                "0\x06\x03\x55\x04\x03",
            ] {
                assert!(matches!(joined(second.as_bytes()), Err(Problem::Other(_))), "{second}");
            }
        }
    }

    #[test]
    fn certificate_that_is_commented_out_is_not_trusted() {
        let (old, new) = (section("CERTIFICATE", "AAAA"), section("CERTIFICATE", "BBBB"));
        for old in [format!("#{old}"), old.lines().flat_map(|line| ["# ", line, "\n"]).collect()] {
            assert_eq!(certificates(format!("{old}{new}").as_bytes()), Ok(new.clone()));
        }
    }

    #[test]
    fn one_file_may_hold_the_certificate_and_one_key() {
        let certificate = section("CERTIFICATE", "AAAA");
        let private = section("EC PRIVATE KEY", "BBBB");
        let both = section("EC PARAMETERS", "CCCC") + &private + &certificate;
        for (extra, is_unused) in [
            (format!("Paste from {BEGIN}CERTIFICATE{DASHES} on"), false),
            (section("TRUSTED CERTIFICATE", "FFFF"), true),
            (section("PRIVATE KEY", "DDDD"), true),
            (section("X509 CRL", "EEEE"), true),
        ] {
            let file = format!("{both}{extra}").into_bytes();
            assert_eq!((certificates(&file), key(&file)), (Ok(certificate.clone()), Ok(private.clone())));
            assert_eq!(warning(Path::new("a.pem"), &file).is_some(), is_unused);
            assert_eq!(warning(Path::new("a.pem"), &file), None);
        }
    }
}
