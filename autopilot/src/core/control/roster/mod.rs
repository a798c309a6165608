//! What the leader remembers about each server, and the advice about machines that follows.
//!
//! After a round, `life_cycle` updates each server's phase, `slots` decides which servers make up the wanted size, and
//! `unique_writes` which must be kept. `capacity` and `findings` only read the result.

mod capacity;
mod findings;
mod life_cycle;
mod slots;
pub(super) mod tracked;
pub(super) mod unique_writes;
