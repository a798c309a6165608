//! Runs every example in the documentation against a leader and a follower, and checks its output.

use std::io::{Seek, Write};
use std::path::Path;
use std::process::Command;

use live_tests::agent::{binary, run_with_stdin};
use live_tests::doc_examples::{Curl, Example, compare, curl, document, examples};
use live_tests::http::request;
use live_tests::{Cluster, wait_for};

/// The values of an example's placeholders.
struct Placeholders<'a> {
    /// The HTTP address of the server under test.
    http: &'a str,
    /// The gossip address of another server.
    gossip: &'a str,
    /// The name of a follower.
    peer: &'a str,
    /// The working directory.
    dir: &'a Path,
}

/// Runs one example as written.
fn run_example(example: &Example, placeholders: &Placeholders<'_>) -> Result<(), String> {
    let command = example.command.replace("${HTTP}", placeholders.http).replace("$HTTP", placeholders.http);
    let command = command.replace("$GOSSIP", placeholders.gossip).replace("$PEER", placeholders.peer);
    let session = std::fs::read_to_string(placeholders.dir.join("session.id")).unwrap_or_default();
    let command = command.replace("$(cat session.id)", session.trim());
    // `curl` may not be installed, so it is emulated, both alone and at the start of a pipeline.
    let (first, rest) = command.split_once(" | ").unwrap_or((&command, ""));
    let printed = match (curl(first), rest) {
        (Some(parsed), "") => send_curl(&parsed)?,
        (Some(parsed), rest) => shell(rest, placeholders, &send_curl(&parsed)?)?,
        (None, _) => shell(&command, placeholders, "")?,
    };
    example.result.as_ref().map_or(Ok(()), |expected| compare(expected, &printed))
}

fn send_curl(parsed: &Curl) -> Result<String, String> {
    let url = if parsed.url.contains("://") { parsed.url.clone() } else { format!("http://{}", parsed.url) };
    let response = request(&parsed.method, &url, parsed.body.as_bytes())?;
    Ok(if parsed.status_only { response.status.to_string() } else { response.body })
}

/// Runs a shell command with this standard input. It must succeed and print nothing to standard error.
fn shell(command: &str, placeholders: &Placeholders<'_>, input: &str) -> Result<String, String> {
    let dir = binary().parent().expect("a parent directory");
    let path = format!("{}:{}", dir.display(), std::env::var("PATH").unwrap_or_default());
    let mut file = tempfile::tempfile().expect("a temporary file");
    file.write_all(input.as_bytes()).and_then(|()| file.rewind()).expect("failed to write the file");
    let mut shell = Command::new("sh");
    shell.args(["-ec", command]).env("PATH", path).env("AUTOPILOT_HTTP_ADDR", placeholders.http).stdin(file);
    shell.current_dir(placeholders.dir);
    let output = run_with_stdin(&mut shell);
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() && errors.is_empty() {
        true => Ok(printed),
        false => Err(format!("{}: {errors}{printed}", output.status)),
    }
}

/// Runs a document's examples in order on the leader, and then on a follower of a fresh cluster.
fn check(path: &str) {
    let all_examples = examples(&document(path));
    assert!(!all_examples.is_empty(), "{path} has no example");
    for pick in [Cluster::leader, Cluster::follower] {
        let cluster = Cluster::start_with(3, |number, agent| {
            // The runbook for zones assumes that every server has one.
            agent.flags.extend(path.ends_with("sizing.md").then(|| format!("--zone=zone-{number}")));
        });
        let via = pick(&cluster);
        for example in &all_examples {
            cluster.wait_until_stable();
            let placeholders = Placeholders {
                http: &cluster.agents[via].http,
                gossip: &cluster.agents[(via + 1) % 3].gossip,
                peer: &cluster.agents[cluster.follower()].name,
                dir: cluster.dir(),
            };
            let outcome = run_example(example, &placeholders);
            if let Err(reason) = outcome {
                panic!(
                    "{path}:{}: on {}: {}\n{reason}",
                    example.line, cluster.agents[via].name, example.command
                );
            }
            // It resets the settings that it omits, and the default threshold is too short for a busy machine.
            if example.command.contains("PUT") && example.command.contains("autopilot/configuration") {
                let command = ["set-config", "--last-contact-threshold=2s"];
                wait_for("the threshold", || cluster.agents[via].operator(&command));
            }
        }
    }
}

#[test]
fn cli_reference_examples_match() {
    check("docs/reference/cli.md");
}

#[test]
fn cli_transcript_matches() {
    check("tests/live/tests/documentation/cli.md");
}

#[test]
fn http_api_transcript_matches() {
    check("tests/live/tests/documentation/http-api.md");
}

#[test]
fn http_api_examples_match() {
    check("docs/reference/http-api.md");
}

#[test]
fn readme_examples_match() {
    check("README.md");
}

#[test]
fn runbook_examples_match() {
    for page in ["maintenance", "sizing", "failures", "backups"] {
        check(&format!("docs/operations/{page}.md"));
    }
}

#[test]
fn reference_samples_match_their_patterns() {
    for path in ["docs/reference/cli.md", "docs/reference/http-api.md", "docs/operations/backups.md"] {
        for Example { line, result, sample, .. } in examples(&document(path)) {
            let expected = result.unwrap_or_default();
            let displayed = sample.as_ref().unwrap_or(&expected);
            let has_pattern = displayed.lines().any(|line| line.starts_with("~ ") || line == "~~");
            assert!(
                !has_pattern,
                "{path}:{line}: show real output, and move the patterns into `<!-- matches`"
            );
            compare(&expected, displayed).unwrap_or_else(|difference| panic!("{path}:{line}: {difference}"));
        }
    }
}
