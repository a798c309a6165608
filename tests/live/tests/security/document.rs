//! Runs "Secure a three-server cluster" from docs/operations/operations.md, with a directory and a loopback address per machine.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use live_tests::agent::{binary, run};
use live_tests::blocks::document;
use live_tests::wait;
use tempfile::TempDir;

/// A server that ends with the test.
struct Started(Child);

impl Drop for Started {
    fn drop(&mut self) {
        // It may have ended by itself, which the test has seen then.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn shell(folder: &Path, line: &str) -> Command {
    let path = format!(
        "{}:{}",
        binary().parent().expect("a folder").display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let mut command = Command::new("sh");
    command.args(["-ec", line]).current_dir(folder).env("PATH", path).stdin(Stdio::null());
    command
}

#[test]
fn a_cluster_is_locked_in_ten_lines() {
    let text = document("docs/operations/operations.md");
    let block = text.split("```sh locked\n").nth(1).and_then(|rest| rest.split("```").next());
    // Addresses of this machine that nothing else uses.
    let number = std::process::id();
    let net = format!("127.{}.{}.", 1 + number % 250, 1 + number / 250 % 250);
    let block = block.expect("it shows how").replace("10.0.0.", &net);
    assert!(block.lines().count() <= 10, "{block}");
    let folder = TempDir::new().expect("a temporary folder");
    let (desk, mut servers, mut variables) = (folder.path().join("desk"), Vec::new(), String::new());
    std::fs::create_dir(&desk).expect("a new folder");
    for line in block.lines().filter(|line| !line.starts_with('#')) {
        if let Some(machine) = line.strip_prefix("n=").and_then(|rest| rest.split(';').next()) {
            let place = folder.path().join(machine);
            std::fs::create_dir(&place).expect("a new folder");
            for file in ["agent.toml", "ca.pem", &format!("n{machine}.pem"), &format!("n{machine}-key.pem")] {
                std::fs::copy(desk.join(file), place.join(file)).expect("it was made");
            }
            let log = std::fs::File::create(place.join("log")).expect("a log file");
            let line = line.replace("; autopilot", "; exec autopilot");
            let child = shell(&place, &line).stdout(Stdio::null()).stderr(log).spawn();
            servers.push(Started(child.expect("a shell")));
        } else if line.starts_with("export ") {
            variables = format!("{line}\n");
        } else {
            wait(line, || {
                let output = run(&mut shell(&desk, &format!("{variables}{line}")));
                let errors = String::from_utf8_lossy(&output.stderr).into_owned();
                if output.status.success() { Ok(()) } else { Err(errors) }
            });
        }
    }
    assert_eq!(servers.len(), 3);
    let reads = run(&mut shell(&desk, &format!("{variables}autopilot kv get greeting")));
    assert_eq!(String::from_utf8_lossy(&reads.stdout).trim(), "hello");
    let stranger = run(&mut shell(
        &desk,
        &format!("{variables}unset AUTOPILOT_HTTP_TOKEN_FILE\nautopilot kv get greeting"),
    ));
    assert!(String::from_utf8_lossy(&stranger.stderr).contains("a token is required"), "{stranger:?}");
}
