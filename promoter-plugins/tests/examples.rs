//! Runs the example binaries that `cargo test` built, and checks their output.

use std::process::Command;

fn run(example: &str) -> String {
    let mut path = std::env::current_exe().expect("the path of the test binary");
    path.pop();
    path.set_file_name("examples");
    path.push(example);
    let output = Command::new(&path)
        .output()
        .unwrap_or_else(|error| panic!("{}: {error}; `cargo test` without --test builds it", path.display()));
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{}{stdout}", String::from_utf8_lossy(&output.stderr));
    stdout
}

#[test]
#[ignore = "slow"]
fn application_example_survives_leadership_transfer() {
    let stdout = run("application");
    assert!(stdout.contains("n2 leads, voters: [") && stdout.contains("zone of n4: c"), "{stdout}");
}

#[test]
fn spot_machines_lose_their_votes() {
    let stdout = run("no_spot_voters");
    assert!(stdout.contains("demote server n1: spot machines never vote"), "{stdout}");
}
