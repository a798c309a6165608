//! Repairs damaged files and diverged state.
//!
//! At startup, `rejoin` replaces damaged Raft data, and `identity` repairs the small files that name the owner of the
//! data directory. `scrub` repairs files while the server runs. The leader compares the replicas in `verify`, and a
//! server that differs replaces its state in `rebuild`. `transfer` copies a snapshot from a healthy server, `old_data`
//! keeps the data that a repair replaces, and `events` reports each repair. `conditions` holds the related warnings
//! and metrics, and `interval` says how often the periodic checks run.

pub(crate) mod conditions;
pub(crate) mod events;
pub(crate) mod identity;
pub(crate) mod old_data;
pub(crate) mod rebuild;
pub(crate) mod rejoin;
pub(crate) mod scrub;
pub(crate) mod transfer;
pub(crate) mod verify;

mod interval;
