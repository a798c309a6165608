//! Fuzzes the decoding of the response to any RPC.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::response(data));
