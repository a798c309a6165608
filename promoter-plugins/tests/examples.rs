//! Runs the examples as `cargo test` built them.

use std::process::Command;

fn run(example: &str) -> String {
    let mut path = std::env::current_exe().expect("a test has a path");
    path.pop();
    path.set_file_name("examples");
    path.push(example);
    let output = Command::new(&path)
        .output()
        .unwrap_or_else(|error| panic!("{}: {error}; `cargo test` without --test builds it", path.display()));
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{}{printed}", String::from_utf8_lossy(&output.stderr));
    printed
}

#[test]
#[ignore = "slow"]
fn an_application_of_ones_own_is_looked_after_wherever_it_leads() {
    let printed = run("application");
    assert!(printed.contains("n2 leads, voters: [") && printed.contains("zone of n4: c"), "{printed}");
}

#[test]
fn spot_machines_lose_their_votes() {
    let printed = run("no_spot_voters");
    assert!(printed.contains("demote server n1: spot machines never vote"), "{printed}");
}
