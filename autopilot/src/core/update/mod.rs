//! Stage 3: each server's `health`, and the cluster's `state`. Nothing here proposes a change.

pub(crate) mod flap_exemption;
pub(crate) mod flaps;
mod health;
pub(crate) mod progress;
pub(crate) mod returning;
pub(crate) mod state;
pub(crate) mod suspension;
