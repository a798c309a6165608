//! Sequences on real servers.
