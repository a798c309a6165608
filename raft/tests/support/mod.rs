//! Fixtures shared by the integration tests.

mod cluster;
mod endpoint;
pub(crate) mod logs;
mod machines;
pub(crate) mod process;
mod server;
pub(crate) mod storage;
mod transport;
mod wait;

pub(crate) use cluster::{Cluster, all_applied, bootstrap_all, propose_concurrently, wait_for_leader};
pub(crate) use endpoint::{ClosedPort, Endpoint, assert_wrong_server, read_to_end, round_trip, tcp_options};
pub(crate) use machines::{CommandRecorder, Counter, Gate, GatedLog};
pub(crate) use process::run_in_own_process;
pub(crate) use server::{
    Stores, TestServer, address, executor, memory_builder, no_elections, restartable_address, start_single,
    voters,
};
pub(crate) use transport::HookedTransport;
pub(crate) use wait::{NEVER, RaftExt, TIMEOUT, retry, wait_until, with_timeout};
