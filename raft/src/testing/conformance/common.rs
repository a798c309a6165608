//! What both suites use.

use std::fmt::Display;

use raft_types::{Configuration, Incarnation, Server};

/// Returns the value of a call that must not fail.
#[track_caller]
pub(super) fn succeed<T>(call: impl Display, result: Result<T, impl Display>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{call} must succeed, but failed: {error}"),
    }
}

/// Has every field that a store could lose in a log entry, and a name that needs escaping.
pub(super) fn joint_configuration() -> Configuration {
    let voter = Server { incarnation: Incarnation(5), ..Server::voter("a<&>\u{2028}", "a:1") };
    let servers = vec![voter.clone(), Server::nonvoter("b", "b:1")];
    Configuration::joint(servers, vec![voter, Server::voter("c", "c:1")]).with_raw_cluster_id(7 << 40)
}

/// Compares what `==` ignores.
#[track_caller]
pub(super) fn assert_same_identity(found: &Configuration, stored: &Configuration, when: &str) {
    let rule = "a configuration must keep its";
    assert_eq!(found.raw_cluster_id(), stored.raw_cluster_id(), "{rule} `raw_cluster_id` ({when})");
    assert_eq!(found.history(), stored.history(), "{rule} `history` ({when})");
}
