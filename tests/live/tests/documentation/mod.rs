//! What the documents show is what happens: every example is run, against every server.

use std::io::{Seek, Write};
use std::path::Path;
use std::process::Command;

use live_tests::Cluster;
use live_tests::agent::{binary, run_with};
use live_tests::blocks::{Curl, Example, compare, curl, document, examples};
use live_tests::http::request;

/// What stands for the cluster in an example.
struct Places<'a> {
    /// HTTP of the server that is asked.
    http: &'a str,
    /// Gossip of another server.
    gossip: &'a str,
    /// A voter that does not lead.
    peer: &'a str,
    /// Where files go.
    folder: &'a Path,
}

/// Runs one example as it stands in the document.
fn run_example(example: &Example, places: &Places<'_>) -> Result<(), String> {
    let command = example.command.replace("${HTTP}", places.http).replace("$HTTP", places.http);
    let command = command.replace("$GOSSIP", places.gossip).replace("$PEER", places.peer);
    let session = std::fs::read_to_string(places.folder.join("session.id")).unwrap_or_default();
    let command = command.replace("$(cat session.id)", session.trim());
    // A bare machine need not have curl, which may stand alone or in front of another command.
    let (first, rest) = command.split_once(" | ").unwrap_or((&command, ""));
    let printed = match (curl(first), rest) {
        (Some(made), "") => ask(&made)?,
        (Some(made), rest) => shell(rest, places, &ask(&made)?)?,
        (None, _) => shell(&command, places, "")?,
    };
    example.result.as_ref().map_or(Ok(()), |expected| compare(expected, &printed))
}

fn ask(made: &Curl) -> Result<String, String> {
    let url = if made.url.contains("://") { made.url.clone() } else { format!("http://{}", made.url) };
    let answer = request(&made.method, &url, made.body.as_bytes())?;
    Ok(if made.status_only { answer.status.to_string() } else { answer.body })
}

/// Runs a command with this as its standard input; it must end well and complain about nothing.
fn shell(command: &str, places: &Places<'_>, input: &str) -> Result<String, String> {
    let folder = binary().parent().expect("a file lies in a folder");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
    let mut file = tempfile::tempfile().expect("a temporary file");
    file.write_all(input.as_bytes()).and_then(|()| file.rewind()).expect("written");
    let mut shell = Command::new("sh");
    shell.args(["-ec", command]).env("PATH", path).env("AUTOPILOT_HTTP_ADDR", places.http).stdin(file);
    shell.current_dir(places.folder);
    let output = run_with(&mut shell);
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() && errors.is_empty() {
        true => Ok(printed),
        false => Err(format!("{}: {errors}{printed}", output.status)),
    }
}

/// Runs a document's examples in order, against a fresh cluster for each server that is asked.
fn check(path: &str) -> usize {
    let found = examples(&document(path));
    for asked in 0..3 {
        // Long, for leadership to be handed over within it on a busy machine.
        let patient = ["--raft-election-timeout", "2s"];
        let cluster = Cluster::start_placed(3, |number, agent| {
            agent.flags.extend(patient.map(str::to_owned));
            // The runbook for zones assumes that every server has one.
            agent.flags.extend(path.ends_with("operations.md").then(|| format!("--zone=zone-{number}")));
        });
        for example in &found {
            cluster.settle();
            let places = Places {
                http: &cluster.agents[asked].http,
                gossip: &cluster.agents[(asked + 1) % 3].gossip,
                peer: &cluster.agents[cluster.follower()].name,
                folder: cluster.folder(),
            };
            let outcome = run_example(example, &places);
            if let Err(reason) = outcome {
                panic!(
                    "{path}:{}: asked {}: {}\n{reason}",
                    example.line, cluster.agents[asked].name, example.command
                );
            }
        }
    }
    found.len()
}

#[test]
#[ignore = "slow"]
fn the_command_line_does_what_its_document_shows() {
    assert!(check("docs/reference/cli.md") >= 35);
}

#[test]
#[ignore = "slow"]
fn the_http_api_does_what_its_document_shows_at_every_server() {
    assert!(check("docs/reference/http-api.md") >= 15);
}

#[test]
fn the_examples_of_the_readme_do_what_it_shows() {
    assert!(check("README.md") >= 1);
}

#[test]
#[ignore = "slow"]
fn the_runbooks_do_what_they_show() {
    assert!(check("docs/operations/operations.md") >= 5);
    assert!(check("docs/operations/backups.md") >= 2);
}

#[test]
fn the_references_show_real_output_that_matches_their_patterns() {
    for path in ["docs/reference/cli.md", "docs/reference/http-api.md"] {
        for Example { line, result, sample, .. } in examples(&document(path)) {
            let expected = result.unwrap_or_default();
            let shown = sample.as_ref().unwrap_or(&expected);
            let has_pattern = shown.lines().any(|line| line.starts_with("~ ") || line == "~~");
            assert!(
                !has_pattern,
                "{path}:{line}: show real output, and move the patterns into `<!-- matches`"
            );
            compare(&expected, shown).unwrap_or_else(|difference| panic!("{path}:{line}: {difference}"));
        }
    }
}
