//! The library's integration tests, in one binary. Only `allocations` and `bad_log` need their own process.
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks, sleep and read the runtime's clock")]

mod ask;
mod compose;
mod contain;
mod docs;
mod driver;
mod embedding;
mod evidence;
mod examples;
mod fast_repair;
mod gate;
mod hand;
mod histories;
mod impaired;
mod policy;
mod raft;
mod raft_faults;
mod reference;
mod removal;
mod repairs;
mod returning;
mod round;
mod safety;
mod steady;
mod succession;
mod support;
