//! Keeps keys, tokens and passwords out of error messages. Shared by this project's crates; not part of the API.
//!
//! A secret reaches a message in two ways: it is given in place of its path, or a parser quotes the input that holds
//! it. Errors pass through [`file()`] or [`text`] when they are built, so that `Debug` is as safe as `Display`.
//!
//! The name of a missing file is shown if it is too short for a key or token (and names no password file), has a usual
//! extension such as `.pem`, or begins with an existing directory and does not look random.

use std::path::{Path, PathBuf};

const REDACTED: &str = "<redacted>";
/// The length of 16 bytes in base64, which is the shortest common secret.
const SECRET_CHARS_MIN: usize = 22;
/// The length of a full line of PEM.
const PEM_LINE_CHARS: usize = 64;
/// Extensions that identify a file name. Accepting any extension would reveal passwords that contain a dot.
const EXTENSIONS: [&str; 13] =
    ["cer", "cert", "conf", "crt", "gz", "json", "key", "keys", "pem", "snap", "token", "toml", "txt"];

/// Returns the path to show in an error about a file: `path` itself, or advice if the value may be the file's contents.
/// `kind` describes the file, such as "token file".
#[must_use]
pub fn file(path: &Path, kind: &str) -> PathBuf {
    if path.as_os_str().len() < SECRET_CHARS_MIN || is_path(path) {
        path.to_owned()
    } else {
        placeholder(kind)
    }
}

/// Like [`file()`], for a password, which can be as short as a mistyped name.
#[must_use]
pub fn password_file(path: &Path) -> PathBuf {
    if is_path(path) { path.to_owned() } else { placeholder("password file") }
}

fn placeholder(kind: &str) -> PathBuf {
    format!("<redacted: give the path of the {kind}, not its contents>").into()
}

/// A token may have any form, so a value counts as a path only on evidence.
fn is_path(path: &Path) -> bool {
    let has_extension = path.extension().is_some_and(|found| EXTENSIONS.iter().any(|known| found == *known));
    if has_extension || path.as_os_str().is_empty() {
        return true;
    }
    let Some(existing) = path.ancestors().find(|ancestor| ancestor.exists()) else { return false };
    let missing = path.strip_prefix(existing).unwrap_or(path).to_string_lossy();
    text(&missing) == missing
}

/// Replaces PEM sections and words that look random in a message that may quote its input.
#[must_use]
pub fn text(message: &str) -> String {
    let mut redacted = String::new();
    let mut rest = message;
    while let Some(start) = rest.find(is_word_char) {
        redacted.push_str(&rest[..start]);
        rest = &rest[start..];
        let mut word = prefix(rest, is_word_char);
        if word.contains("-----BEGIN") || (is_random(word) && word.len() >= PEM_LINE_CHARS) {
            // The last line of a section can be too short to recognize. Line breaks may be spaces or escaped.
            word = prefix(rest, |c| is_word_char(c) || c.is_whitespace() || c == '\\').trim_end();
            redacted.push_str(REDACTED);
        } else {
            redacted.push_str(if is_random(word) { REDACTED } else { word });
        }
        rest = &rest[word.len()..];
    }
    redacted + rest
}

fn prefix(text: &str, belongs: impl Fn(char) -> bool) -> &str {
    &text[..text.find(|c| !belongs(c)).unwrap_or(text.len())]
}

/// The characters of both base64 alphabets, which include those of hexadecimal numbers and UUIDs.
const fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=' | '-' | '_')
}

/// More than half of random base64 or hexadecimal text is digits and capitals. Names of settings and flags have few.
/// Host names and paths can have many digits, but have no capitals and consist of short parts.
fn is_random(word: &str) -> bool {
    let is_long = |part: &str| part.len() >= SECRET_CHARS_MIN;
    let capitals_and_digits = word.chars().filter(|c| c.is_ascii_uppercase() || c.is_ascii_digit()).count();
    let is_number = word.chars().all(|c| c.is_ascii_digit() || c == '-');
    let is_variable = word.contains('_') && word.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let is_name = !word.contains(|c: char| c.is_ascii_uppercase())
        && !word.split(|c: char| !c.is_ascii_alphanumeric()).any(is_long)
        && !word.split(|c: char| !c.is_ascii_hexdigit() && c != '-').any(is_long);
    is_long(word) && capitals_and_digits * 5 >= word.len() && !is_number && !is_variable && !is_name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_and_names_are_kept() {
        let pem = "-----BEGIN PRIVATE KEY-----\nMC4CAQAw\nabc=\n-----END PRIVATE KEY-----";
        let body = format!("{}\\nabc=", "Ab1/".repeat(16));
        let uuid = "3f2b8c1e-7a4d-4e9b-b6c5-0d1e2f3a4b5c";
        for secret in [pem, &pem.replace('\n', " "), &body, uuid, "/k3Jx+Qp0aZ/u7Lw2mNc5A=="] {
            assert_eq!(text(&format!("bad value '{secret}': fix it")), "bad value '<redacted>': fix it");
            assert_ne!(file(secret.as_ref(), "key"), Path::new(secret));
        }
        let flag = "--autopilot-server-stabilization-time";
        for name in [flag, "AUTOPILOT_AGENT_NODE_NAME", "zürich", "ip-10-120-130-140-eu-west-1"] {
            assert_eq!(text(name), name);
        }
        for path in
            ["autopilot.tml", "~/token", "/no/such/prod-2026-12-31/token", "no-such-folder/n1-key.pem"]
        {
            assert_eq!(file(path.as_ref(), "key"), Path::new(path));
        }
        assert_eq!(file("correct horse battery staple".as_ref(), "token"), placeholder("token"));
        assert_eq!(password_file("pass.word".as_ref()), placeholder("password file"));
    }
}
