//! How servers find and trust each other: addresses, discovery, gossip, certificates and tokens.

pub mod address;
pub mod gossip;
pub mod headers;
pub mod security;

pub(crate) mod discovery;
pub(crate) mod partition;
