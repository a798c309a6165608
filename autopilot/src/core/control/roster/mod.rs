//! What the leader remembers about each server, and the advice about machines that follows.
//!
//! After a round, `life_cycle` updates each server's phase, and `slots` decides which servers make up the wanted size.
//! `unique_writes` and `reuse` mark those that must not be listed. `capacity` and `findings` only read the result, and
//! `listings` remembers what was listed.

mod capacity;
mod findings;
mod life_cycle;
mod listings;
mod reuse;
mod slots;
pub(super) mod tracked;
pub(super) mod unique_writes;
mod zones;
