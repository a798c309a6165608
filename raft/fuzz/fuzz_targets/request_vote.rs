//! Fuzzes the decoding of a RequestVote request.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::request_vote(data));
