//! Fuzzes the decoding of a pre-vote request.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::request_pre_vote(data));
