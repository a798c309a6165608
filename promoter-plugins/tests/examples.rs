//! Runs the example as `cargo test` built it.

use std::process::Command;

#[test]
#[ignore = "slow"]
fn an_application_of_ones_own_is_looked_after_wherever_it_leads() {
    let mut path = std::env::current_exe().expect("a test has a path");
    path.pop();
    path.set_file_name("examples");
    path.push("application");
    let output = Command::new(&path)
        .output()
        .unwrap_or_else(|error| panic!("{}: {error}; `cargo test` without --test builds it", path.display()));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}{printed}", String::from_utf8_lossy(&output.stderr));
    assert!(printed.contains("n2 leads, voters: [") && printed.contains("zone of n4: c"), "{printed}");
}
