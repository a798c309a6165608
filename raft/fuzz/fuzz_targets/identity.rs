//! Fuzzes the identity file of a data directory, which names the server that owns it.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::identity(data));
