//! Stage 5: which machines to start and to terminate, and what follows for a server whose machine was listed.
//!
//! After a round, `slots` decides which servers make up the wanted size, and `reuse` marks those that must not be listed.
//! `capacity` and `findings` only read the result. `listings` remembers what was listed, and `state` holds what lasts between
//! rounds.
//!
//! During a round, `last_resort` gives a listed server a vote that no other can take. The rest of the core only asks
//! `safety::listing` whether the cluster may rely on a server.

mod capacity;
mod findings;
pub(crate) mod last_resort;
mod listings;
mod reuse;
mod slots;
pub(crate) mod state;
pub(crate) mod tracked;
mod zones;
