//! Runs the manual's two recipes for a secure cluster, with a directory and a loopback address per machine.

use std::path::Path;
use std::process::{Command, Stdio};

use live_tests::agent::{binary, run};
use live_tests::doc_examples::document;
use live_tests::process::Process;
use live_tests::wait_for;
use tempfile::TempDir;

fn shell(dir: &Path, line: &str) -> Command {
    let path = format!(
        "{}:{}",
        binary().parent().expect("a directory").display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let mut command = Command::new("sh");
    command.args(["-ec", line]).current_dir(dir).env("PATH", path).stdin(Stdio::null());
    command
}

#[test]
fn documented_ten_lines_secure_a_cluster_with_a_key() {
    follow("docs/operations/deployment.md", 0, &["agent.toml", "cluster.key"]);
}

#[test]
fn documented_ten_lines_secure_a_cluster_with_certificates() {
    follow("docs/operations/tls.md", 100, &["agent.toml", "ca.pem", "nN.pem", "nN-key.pem"]);
}

/// `files` are copied to each machine, with its number in place of `N`.
fn follow(page: &str, subnet: u32, files: &[&str]) {
    // Loopback addresses that nothing else uses.
    let number = std::process::id();
    let net = format!("127.{}.{}.", 1 + number % 250, 1 + subnet + number / 250 % 100);
    let mut text = document(page).replace("10.0.0.", &net);
    for directory in ["/etc/autopilot/", "/var/"] {
        text = text.replace(directory, "");
    }
    let fenced =
        |kind: &str| text.split(&format!("```{kind}\n")).nth(1).and_then(|rest| rest.split("```").next());
    let block = fenced("sh secured").expect("the documented commands");
    assert!(block.lines().count() <= 10, "{block}");
    let dir = TempDir::new().expect("a temporary directory");
    let workstation = dir.path().join("workstation");
    let mut servers = Vec::new();
    let mut variables = String::new();
    std::fs::create_dir(&workstation).expect("a new directory");
    if let Some(settings) = fenced("toml production") {
        std::fs::write(workstation.join("agent.toml"), settings).expect("a file");
    }
    for line in block.lines().filter(|line| !line.starts_with('#')) {
        if let Some(machine) = line.strip_prefix("n=").and_then(|rest| rest.split(';').next()) {
            let machine_dir = dir.path().join(machine);
            std::fs::create_dir(&machine_dir).expect("a new directory");
            for file in files.iter().map(|file| file.replace('N', machine)) {
                std::fs::copy(workstation.join(&file), machine_dir.join(&file)).expect("a generated file");
            }
            let log = std::fs::File::create(machine_dir.join("log")).expect("a log file");
            let line = line.replace("; autopilot", "; exec autopilot");
            servers.push(Process::start(shell(&machine_dir, &line).stdout(Stdio::null()).stderr(log)));
        } else if line.starts_with("export ") {
            variables = format!("{line}\n");
        } else {
            wait_for(line, || {
                let output = run(&mut shell(&workstation, &format!("{variables}{line}")));
                let errors = String::from_utf8_lossy(&output.stderr).into_owned();
                if output.status.success() { Ok(()) } else { Err(errors) }
            });
        }
    }
    assert_eq!(servers.len(), 3);
    let read = run(&mut shell(&workstation, &format!("{variables}autopilot kv get greeting")));
    assert_eq!(String::from_utf8_lossy(&read.stdout).trim(), "hello");
    let anonymous = run(&mut shell(
        &workstation,
        &format!("{variables}unset AUTOPILOT_HTTP_TOKEN_FILE\nautopilot kv get greeting"),
    ));
    assert!(String::from_utf8_lossy(&anonymous.stderr).contains("a token is required"), "{anonymous:?}");
}
