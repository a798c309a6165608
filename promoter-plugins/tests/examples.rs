//! Runs the example binary that `cargo test` built. It asserts its own results.

use std::process::Command;

#[test]
fn application_example_survives_leadership_transfer() {
    let test = std::env::current_exe().expect("the path of the test binary");
    let profile = test.ancestors().find(|dir| dir.join("examples").is_dir()).expect("target/<profile>");
    let path = profile.join("examples").join("application");
    let output = Command::new(&path)
        .output()
        .unwrap_or_else(|error| panic!("{}: {error}; `cargo test` without --test builds it", path.display()));
    assert!(output.status.success(), "{output:?}");
}
