//! A minimal Rust scanner, sufficient to count lines and read paths.

use std::fs;
use std::path::{Path, PathBuf};

/// One file of the repository.
pub(crate) struct Source {
    /// Relative to the repository, with forward slashes.
    pub(crate) path: String,
    pub(crate) text: String,
}

pub(crate) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the repository").to_owned()
}

/// Returns every file under `dir` (relative to the repository) whose name ends with `suffix`, except build output.
pub(crate) fn files(dir: &str, suffix: &str) -> Vec<Source> {
    let root = repository();
    let mut found = Vec::new();
    let mut dirs = vec![root.join(dir)];
    while let Some(next) = dirs.pop() {
        let Ok(entries) = fs::read_dir(&next) else { continue };
        for entry in entries.map(|entry| entry.expect("a readable directory").path()) {
            let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if entry.is_dir() {
                if name != "target" && name != ".git" {
                    dirs.push(entry);
                }
            } else if name.ends_with(suffix) {
                let path =
                    entry.strip_prefix(&root).expect("below the root").to_string_lossy().replace('\\', "/");
                if let Ok(text) = fs::read_to_string(&entry) {
                    found.push(Source { path, text });
                }
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

impl Source {
    /// Whether the whole file is a test, a benchmark or an example.
    pub(crate) fn is_test(&self) -> bool {
        let parts: Vec<&str> = self.path.split('/').collect();
        let file = parts[parts.len() - 1];
        let dirs = &parts[..parts.len() - 1];
        file == "tests.rs"
            || file.ends_with("_tests.rs")
            || dirs.contains(&"benches")
            || dirs.contains(&"examples")
            || dirs.iter().skip(1).any(|part| *part == "tests")
            || (parts[0] == "tests" && !self.path.starts_with("tests/simulation/src/"))
    }

    /// Returns the code with comments, literals and unit tests blanked out. Line numbers are preserved.
    pub(crate) fn code(&self) -> String {
        without_test_modules(&without_comments_and_literals(&self.text))
    }
}

fn without_comments_and_literals(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = String::with_capacity(text.len());
    let mut at = 0;
    while at < bytes.len() {
        let end = literal_end(bytes, at);
        if let Some(end) = end {
            for byte in &bytes[at..end] {
                out.push(if *byte == b'\n' { '\n' } else { ' ' });
            }
            at = end;
        } else {
            out.push(if bytes[at].is_ascii() { char::from(bytes[at]) } else { ' ' });
            at += 1;
        }
    }
    out
}

/// Returns the end of the comment or literal that starts at `at`, if one does.
fn literal_end(bytes: &[u8], at: usize) -> Option<usize> {
    let rest = &bytes[at..];
    let in_word = at > 0 && (bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'_');
    if rest.starts_with(b"//") {
        return Some(at + rest.iter().position(|b| *b == b'\n').unwrap_or(rest.len()));
    }
    if rest.starts_with(b"/*") {
        let length = rest.windows(2).position(|w| w == b"*/").map_or(rest.len(), |p| p + 2);
        return Some(at + length);
    }
    if !in_word && (rest.starts_with(b"r\"") || rest.starts_with(b"r#")) {
        let hashes = rest[1..].iter().take_while(|b| **b == b'#').count();
        if rest.get(1 + hashes) == Some(&b'"') {
            let close: Vec<u8> = [b"\"".as_slice(), &vec![b'#'; hashes]].concat();
            let body = 2 + hashes;
            let length = rest[body..].windows(close.len()).position(|w| w == close)?;
            return Some(at + body + length + close.len());
        }
    }
    if rest[0] == b'"' {
        return Some(at + quoted_len(rest, b'"'));
    }
    // A quote starts a character unless it starts a lifetime.
    if rest[0] == b'\'' && (rest.get(1) == Some(&b'\\') || rest.get(2) == Some(&b'\'')) {
        return Some(at + quoted_len(rest, b'\''));
    }
    None
}

fn quoted_len(rest: &[u8], quote: u8) -> usize {
    let mut at = 1;
    while at < rest.len() && rest[at] != quote {
        at += if rest[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(rest.len())
}

fn without_test_modules(code: &str) -> String {
    let mut out = code.replace("#[cfg(all(test,", "#[cfg(test)]   ");
    let mut from = 0;
    while let Some(found) = out[from..].find("#[cfg(test)]") {
        let start = from + found;
        let open = out[start..].find(['{', ';']).map_or(out.len(), |p| start + p);
        let end = if out[open..].starts_with('{') { block_end(&out, open) } else { open };
        let blank: String = out[start..end].chars().map(|c| if c == '\n' { '\n' } else { ' ' }).collect();
        out.replace_range(start..end, &blank);
        from = end;
    }
    out
}

/// The position after the brace that closes the one at `open`.
pub(crate) fn block_end(code: &str, open: usize) -> usize {
    let mut depth = 0_usize;
    for (offset, byte) in code.bytes().enumerate().skip(open) {
        match byte {
            b'{' => depth += 1,
            b'}' => {
                depth -= 1;
                if depth == 0 {
                    return offset + 1;
                }
            }
            _ => {}
        }
    }
    code.len()
}

/// Returns the offsets at which `word` occurs as a whole identifier.
pub(crate) fn words<'a>(code: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let is_word_byte = |byte: Option<u8>| byte.is_some_and(|b| b.is_ascii_alphanumeric() || b == b'_');
    code.match_indices(word).map(|(at, _)| at).filter(move |at| {
        let before = at.checked_sub(1).map(|i| code.as_bytes()[i]);
        !is_word_byte(before) && !is_word_byte(code.as_bytes().get(at + word.len()).copied())
    })
}

#[test]
fn literals_comments_and_unit_tests_are_not_code() {
    let text = "fn a<'x>() { \"}{\"; '{'; r#\"}\"# } // {\n#[cfg(test)]\nmod tests { fn b() { } }\nfn c() {}";
    let source = Source { path: "x.rs".into(), text: text.into() };
    let code = source.code();
    assert_eq!(code.matches('{').count(), 2, "{code}");
    assert!(code.contains("fn c()") && !code.contains("fn b()"));
    assert_eq!(code.lines().count(), text.lines().count());
    assert_eq!(without_test_modules("#[cfg(all(test, unix))]\nmod tests { }").trim(), "");
}
