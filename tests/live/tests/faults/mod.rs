//! Real processes that are killed, replaced and given invalid input.

mod bad_input;
mod demo;
#[cfg(target_os = "linux")]
mod full_disk;
mod gossip_keys;
mod large_responses;
mod leaving;
mod lost_disks;
mod overrides;
mod quorum;
mod rejoin;
mod reporting;
mod tls;
