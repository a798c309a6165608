//! The tests of the library in one program. Those that need a process of their own are `allocations` and `bad_log`.
#![allow(clippy::disallowed_methods, reason = "tests start tasks, wait, and ask the runtime's clock")]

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
