//! The stories of `dev` come about. `.ci/run` tells the one that README.md begins with.

use std::process::{Command, Stdio};

use live_tests::agent::binary;

/// Each phase has a bound of its own.
fn comes_about(story: &str) {
    let told = Command::new(binary()).args(["dev", "--story", story]).stdin(Stdio::null()).output();
    let told = told.expect("the binary runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert_eq!(told.status.code(), Some(0), "{}{}", text(&told.stdout), text(&told.stderr));
}

#[test]
#[ignore = "slow"]
fn a_cluster_survives_the_loss_of_a_zone() {
    comes_about("zones");
}

#[test]
#[ignore = "slow"]
fn a_cluster_gets_new_versions_while_it_works() {
    comes_about("upgrade");
}
