//! Tests of real processes. They mostly wait, so they share one binary and run concurrently.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests wait for real processes on a real clock"
)]

mod documentation;
mod etcd;
mod faults;
mod files;
mod mixed;
mod monitoring;
mod operators;
mod repair;
mod security;
mod sessions;
mod web_ui;
