//! Tests of whole servers in one process, over loopback sockets and real files.

#![allow(clippy::disallowed_methods, reason = "these tests wait on a real clock")]

mod bootstrapping;
mod capacity;
mod cert_expiry;
mod dead_voters;
mod embedded;
mod fixtures;
mod format;
mod http_api;
mod leaving;
mod many_voters;
mod membership;
mod memory;
mod metrics;
mod overrides;
mod policies;
mod reads;
mod rejoin;
mod reload;
mod restart;
mod watches;
