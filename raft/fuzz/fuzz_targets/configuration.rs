//! Fuzzes the decoding of a cluster configuration and of a list of peers.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::configuration(data));
