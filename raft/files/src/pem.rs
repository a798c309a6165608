//! Parses PEM files with rustls' parser. That skips what it does not recognize, such as an indented certificate or one that was
//! appended to an unterminated line, so the sections are counted too.

use std::path::Path;

use rustls_pki_types::pem::{PemObject, SectionKind};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Why a file cannot be used. The parser's own errors quote the input, which may be a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// It has no section of the wanted type.
    #[error(
        "it has no PEM section of that type; check that it is the right file, and that the key and the certificate are not swapped"
    )]
    Missing,
    /// The key is protected by a passphrase.
    #[error("it is encrypted; decrypt it with: openssl pkey -in FILE -out NEW_FILE")]
    Encrypted,
    /// The parser has refused or skipped a section.
    #[error(
        "a section is truncated, indented, of an unsupported type, or has lost its line breaks; BEGIN and END must each start a line of their own"
    )]
    Malformed,
}

/// Returns the certificates of a file, of which there is at least one. The file may also hold their key.
///
/// # Errors
/// See [`Problem`].
pub fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let found = Vec::from_iter(
        sections(text)?.into_iter().filter_map(|(kind, der)| CertificateDer::from_pem(kind, der)),
    );
    if found.is_empty() { Err(Problem::Missing) } else { Ok(found) }
}

/// Returns the first private key of a file. The file may also hold certificates.
///
/// # Errors
/// See [`Problem`].
pub fn key(text: &str) -> Result<PrivateKeyDer<'static>, Problem> {
    sections(text)?
        .into_iter()
        .find_map(|(kind, der)| PrivateKeyDer::from_pem(kind, der))
        .ok_or(Problem::Missing)
}

/// Describes a section on which a user may rely, although it has no effect.
#[must_use]
pub fn warning(path: &Path, text: &str) -> Option<String> {
    let has_list = labels(text).any(|label| label.starts_with("X509 CRL"));
    has_list.then(|| format!("{} has a revocation list, which is not enforced", path.display()))
}

/// Returns what follows each `BEGIN` marker outside of a comment.
fn labels(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.split(['\n', '\r']).filter(|line| !line.trim_start().starts_with(['#', ';', '/']));
    lines.flat_map(|line| line.split("-----BEGIN ").skip(1))
}

fn sections(text: &str) -> Result<Vec<(SectionKind, Vec<u8>)>, Problem> {
    // A bundle has the byte order mark of each file that was appended.
    let text = &text.replace('\u{feff}', "");
    // OpenSSL writes the parameters of a curve before its key.
    let expected = labels(text).filter(|label| !label.contains("PARAMETERS")).count();
    match PemObject::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(sections) if sections.len() >= expected => Ok(sections),
        _ if text.contains("ENCRYPTED") => Err(Problem::Encrypted),
        _ => Err(Problem::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAAEC\n-----END CERTIFICATE-----\n";

    #[test]
    fn no_certificate_is_dropped_in_silence() {
        let parameters = ONE.replace("CERTIFICATE", "EC PARAMETERS");
        for (text, expected) in [
            (format!("subject=ca\n{ONE}{parameters}{ONE}").replace('\n', "\r\n"), Ok(2)),
            (format!("{ONE}\u{feff}{ONE}"), Ok(2)),
            (format!("{ONE}# {ONE}"), Ok(1)),
            (format!("{}{ONE}", ONE.trim_end()), Err(Problem::Malformed)),
            (format!("{ONE}  {ONE}"), Err(Problem::Malformed)),
            (format!("{}{ONE}", &ONE[..33]), Err(Problem::Malformed)),
            (format!("{ONE}{}", ONE.replace("CERTIFICATE", "PKCS7")), Err(Problem::Malformed)),
            (parameters, Err(Problem::Missing)),
        ] {
            assert_eq!(certificates(&text).map(|it| it.len()), expected, "{text}");
        }
    }
}
