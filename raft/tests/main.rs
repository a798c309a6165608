//! The tests of the library in one program, so that they are linked once and wait beside each other. Those that need a process of
//! their own are `bad_input`, `fuzz_corpus` and `telemetry`.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

mod cluster_support;
#[cfg(feature = "tls")]
mod logged;
mod storage_support;
mod transport_support;

mod batches;
mod clock_jumps;
mod cluster;
mod cluster_id;
mod compaction;
mod core_restart;
mod driver_simulation;
mod durable;
mod election;
mod embedding;
mod examples;
mod follower_reads;
mod forged_requests;
mod full_disk;
mod group_commit;
mod handle;
mod inline_apply;
mod operations;
mod sessions;
mod shared_lease;
mod snapshot_races;
mod snapshot_streams;
mod stalled_state_machine;
mod storage_conformance;
mod storage_crash;
mod storage_repair;
mod stream_layer;
mod tcp_cluster;
#[cfg(feature = "tls")]
mod tls;
mod wire_vectors;
