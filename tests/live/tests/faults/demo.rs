//! The demo: its scenarios, and how it stops. `.ci/run` runs the scenario at the top of README.md.

use std::process::{Command, Stdio};

use live_tests::agent::binary;
use live_tests::process::Process;
use live_tests::wait_for;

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
fn zones_scenario_succeeds() {
    run_scenario("zones");
}

#[test]
fn upgrade_scenario_succeeds() {
    run_scenario("upgrade");
}

fn signal(name: &str, pid: &str) {
    assert!(
        Command::new("kill").args([&format!("-{name}"), pid]).status().expect("failed to run kill").success()
    );
}

/// One server is frozen, so the graceful shutdown after the first interrupt would take long.
#[test]
fn second_interrupt_stops_dev_and_deletes_its_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let mut dev = Command::new(binary());
    dev.arg("dev")
        .arg("--data-dir")
        .arg(&data)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut dev = Process::start(&mut dev);
    let id = dev.0.id().to_string();
    let servers = wait_for("three servers", || {
        let listed = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
        let listed = listed.map_err(|error| error.to_string())?;
        let servers: Vec<String> = listed.split_whitespace().map(str::to_owned).collect();
        if servers.len() >= 3 && data.join("n3").exists() { Ok(servers) } else { Err(listed) }
    });
    signal("STOP", &servers[0]);
    signal("INT", &id);
    std::thread::sleep(std::time::Duration::from_millis(500));
    signal("INT", &id);
    assert_eq!(dev.wait_for_exit().code(), Some(130));
    assert!(!data.exists(), "the data directory was not deleted");
}
