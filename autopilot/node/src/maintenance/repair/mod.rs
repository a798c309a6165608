//! Repairs damaged files and diverged state. `raft::internals::repair` makes the decisions, and `task` drives it.
//!
//! `scrub` finds damage while the server runs, and `rejoin` repairs what it finds at its start. `verify` compares the
//! replicas, and `rebuild` replaces a state that differs. File checks and rebuilds cannot be paused. The operator's side is in
//! `docs/operations/disks.md`.

pub(crate) mod difference;
pub(crate) mod download;
pub(crate) mod events;
pub(crate) mod handle;
pub(crate) mod identity;
pub(crate) mod old_state;
mod portable;
pub(crate) mod rebuild;
pub(crate) mod record;
pub(crate) mod rejoin;
pub(crate) mod scrub;
pub(crate) mod short_log;
pub(crate) mod task;
pub(crate) mod transfer;
pub(crate) mod verify;
