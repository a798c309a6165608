//! Fuzzes the recovery from a peers.json file.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::peers_json(data));
