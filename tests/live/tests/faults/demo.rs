//! Runs the scripted demo scenarios, which `dev --story NAME` selects. `.ci/run` runs the one at the top of README.md.

use std::process::{Command, Stdio};

use live_tests::agent::binary;

/// Each phase of a scenario has its own timeout.
fn run_scenario(scenario: &str) {
    let output = Command::new(binary())
        .args(["dev", "--story", scenario, "--json", "-"])
        .stdin(Stdio::null())
        .output();
    let output = output.expect("failed to spawn the binary");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert_eq!(output.status.code(), Some(0), "{}{}", text(&output.stderr), text(&output.stdout));
    serde_json::from_slice::<serde_json::Value>(&output.stdout)
        .expect("only the report is on standard output");
}

#[test]
#[ignore = "slow"]
fn zones_scenario_succeeds() {
    run_scenario("zones");
}

#[test]
#[ignore = "slow"]
fn upgrade_scenario_succeeds() {
    run_scenario("upgrade");
}
