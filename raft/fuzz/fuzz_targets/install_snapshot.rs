//! Fuzzes the decoding of an InstallSnapshot request.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::install_snapshot(data));
