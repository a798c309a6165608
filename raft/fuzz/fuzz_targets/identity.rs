//! Fuzzes the identity file of a data directory.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::identity(data));
