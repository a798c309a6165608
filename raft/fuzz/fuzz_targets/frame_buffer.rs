//! Fuzzes the splitting of a byte stream into requests, with random chunk sizes.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::frame_buffer(data));
