//! Fuzzes peers.json, the file with which an operator recovers a cluster that has lost its quorum.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::peers_json(data));
