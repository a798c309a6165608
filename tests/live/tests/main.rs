//! Tests of real processes. They mostly wait, so they share one binary and run concurrently.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests wait for real processes on a real clock"
)]

// Runs the examples in the documentation.
mod documentation;
mod etcd;
mod faults;
// Clusters that mix servers of the `raft` crate with servers of hashicorp/raft.
mod mixed;
mod monitoring;
mod operators;
// Damaged files, diverged state, scheduled backups and recovery from quorum loss.
mod repair;
mod security;
mod sessions;
mod web_ui;
