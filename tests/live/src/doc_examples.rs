//! Extracts example commands and their expected output from documentation.
//!
//! A block fenced as `sh example` holds one command, and the next block fenced as `text result` holds its expected
//! standard output. A line that begins with `~ ` is a regular expression for the whole line, and `~~` matches any
//! number of lines. Runs of spaces count as one.
//!
//! Where output varies, the block shows real output, and the patterns follow in an HTML comment that begins with the
//! line `<!-- matches`. Both the sample and the command's output must match them.

use std::path::Path;

use regex::Regex;

/// One command of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Example {
    /// The command's line number in the document.
    pub line: usize,
    /// The shell command, with its placeholders unexpanded.
    pub command: String,
    /// The expected output, if the document has one.
    pub result: Option<String>,
    /// The output that readers see, if `result` comes from a comment.
    pub sample: Option<String>,
}

/// Returns all examples of a document, in order.
#[must_use]
pub fn examples(text: &str) -> Vec<Example> {
    let mut found: Vec<Example> = Vec::new();
    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        if line == "<!-- matches" {
            let patterns: Vec<&str> =
                lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "-->").collect();
            if let Some(last) = found.last_mut() {
                last.sample = last.result.replace(patterns.join("\n"));
            }
            continue;
        }
        let Some(kind) = line.trim().strip_prefix("```").filter(|kind| !kind.is_empty()) else { continue };
        let body: Vec<&str> =
            lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != "```").collect();
        let body = body.join("\n");
        match kind {
            "sh example" => {
                found.push(Example { line: number + 2, command: body, result: None, sample: None });
            }
            "text result" => {
                if let Some(last) = found.last_mut() {
                    last.result = Some(body);
                }
            }
            _ => {}
        }
    }
    found
}

/// Compares a command's output with the expected output.
///
/// # Errors
/// The first line that differs.
///
/// # Panics
/// If `expected` contains an invalid regular expression.
pub fn compare(expected: &str, printed: &str) -> Result<(), String> {
    let normalize = |text: &str| -> Vec<String> {
        text.trim().lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    };
    let (patterns, lines) = (normalize(expected), normalize(printed));
    if matches(&patterns, &lines) {
        return Ok(());
    }
    let mismatch = patterns.iter().zip(&lines).find(|(pattern, line)| !line_matches(pattern, line));
    let (pattern, line) = mismatch
        .map_or(("the same number of lines", ""), |(pattern, line)| (pattern.as_str(), line.as_str()));
    Err(format!("expected: {pattern}\n   found: {line}\nfull output:\n{printed}"))
}

fn matches(expected: &[String], found: &[String]) -> bool {
    match expected.split_first() {
        None => found.is_empty(),
        Some((first, rest)) if first == "~~" => (0..=found.len()).any(|skip| matches(rest, &found[skip..])),
        Some((first, rest)) => found
            .split_first()
            .is_some_and(|(line, others)| line_matches(first, line) && matches(rest, others)),
    }
}

fn line_matches(expected: &str, found: &str) -> bool {
    match expected.strip_prefix("~ ") {
        None => expected == found,
        Some(pattern) => Regex::new(&format!("^(?:{pattern})$"))
            .unwrap_or_else(|e| panic!("{pattern}: {e}"))
            .is_match(found),
    }
}

/// Reads a file, given its path from the repository root.
///
/// # Panics
/// If it cannot be read.
#[must_use]
pub fn document(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the repository");
    std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A request that a `curl` command makes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Curl {
    /// The HTTP method.
    pub method: String,
    /// The URL, as written in the command.
    pub url: String,
    /// The request body.
    pub body: String,
    /// Whether only the status is printed.
    pub status_only: bool,
}

/// Parses a `curl` command with the few flags that the documentation uses. Returns `None` for any other command.
///
/// # Panics
/// If `curl` has an unsupported flag.
#[must_use]
pub fn curl(command: &str) -> Option<Curl> {
    let words = words(command);
    let mut words = words.iter().map(String::as_str);
    if words.next() != Some("curl") {
        return None;
    }
    let mut parsed = Curl::default();
    while let Some(word) = words.next() {
        let mut value = || words.next().unwrap_or_default().to_owned();
        match word {
            "-s" | "-S" | "-sS" | "--silent" | "-i" => {}
            "-X" | "--request" => parsed.method = value(),
            "-d" | "--data" | "--data-binary" | "--data-raw" => parsed.body = value(),
            "-o" => assert_eq!(value(), "/dev/null", "{command}"),
            "-w" => {
                parsed.status_only = value().contains("%{http_code}");
            }
            "-sX" => parsed.method = value(),
            flag if flag.starts_with('-') => panic!("unsupported curl flag {flag}: {command}"),
            url => url.clone_into(&mut parsed.url),
        }
    }
    if parsed.method.is_empty() {
        parsed.method = if parsed.body.is_empty() { "GET" } else { "POST" }.to_owned();
    }
    Some(parsed)
}

/// Splits a command into words, following a shell's quoting rules.
fn words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut current: Option<String> = None;
    let mut quote = None;
    for c in command.replace("\\\n", " ").chars() {
        match (quote, c) {
            (Some(q), c) if c == q => quote = None,
            (Some(_), c) => current.get_or_insert_default().push(c),
            (None, '\'' | '"') => {
                quote = Some(c);
                current.get_or_insert_default();
            }
            (None, c) if c.is_whitespace() => words.extend(current.take()),
            (None, c) => current.get_or_insert_default().push(c),
        }
    }
    words.extend(current);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_are_read_with_their_results() {
        let text =
            "x\n```sh example\ncurl $HTTP/a\n```\n\n```text result\n~ [0-9]+\nb  c\n```\n```sh\nls\n```\n";
        let found = examples(text);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].line, found[0].command.as_str()), (3, "curl $HTTP/a"));
        let result = found[0].result.as_deref().expect("a result");
        assert_eq!(compare(result, "12\nb c\n"), Ok(()));
        assert!(compare(result, "12\nb d\n").is_err());
        assert!(compare(result, "x2\nb c\n").is_err());
        assert!(compare(result, "12\n").is_err());
        assert_eq!(compare("a\n~~\nd", "a\nb\nc\nd"), Ok(()));
    }

    #[test]
    fn patterns_in_a_comment_replace_the_sample() {
        let found =
            examples("```sh example\ndate\n```\n```text result\n12\n```\n<!-- matches\n~ [0-9]+\n-->\n");
        assert_eq!((found[0].sample.as_deref(), found[0].result.as_deref()), (Some("12"), Some("~ [0-9]+")));
    }

    #[test]
    fn curl_commands_are_parsed() {
        let parsed = curl("curl -s -X PUT -d 'a b' \"http://h/v1/kv/x?cas=0\"").expect("a curl");
        assert_eq!(parsed.method, "PUT");
        assert_eq!((parsed.body.as_str(), parsed.url.as_str()), ("a b", "http://h/v1/kv/x?cas=0"));
        assert!(curl("curl -s -o /dev/null -w '%{http_code}' http://h/").expect("a curl").status_only);
        assert_eq!(curl("autopilot kv get x"), None);
    }
}
