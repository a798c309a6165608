//! What exists only for earlier releases.

pub(crate) mod cluster;
pub(crate) mod deprecated;
