//! Fixtures shared by the integration tests.

#![allow(dead_code, unused_imports, reason = "each test binary uses only some of the fixtures")]

mod cluster;
mod endpoint;
pub(crate) mod logs;
mod recorder;
mod server;
pub(crate) mod storage;
mod wait;

pub(crate) use cluster::{
    Cluster, all_applied, bootstrap_all, propose_concurrently, steady_clock, wait_for_leader,
};
pub(crate) use endpoint::{Endpoint, read_to_end, round_trip};
pub(crate) use recorder::{CommandRecorder, Gate, GatedLog};
pub(crate) use server::{
    RESTARTABLE_ADDRESS, Stores, TestServer, address, memory_builder, start_single, voters,
};
pub(crate) use wait::{NEVER, RaftExt, TIMEOUT, wait_until, with_timeout};
