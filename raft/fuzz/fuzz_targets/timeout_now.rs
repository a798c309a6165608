//! Fuzzes the decoding of a TimeoutNow request.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::timeout_now(data));
