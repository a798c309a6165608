//! The TLS transport on loopback sockets: complete clusters, certificate checks and untrusted peers.

mod authority;
mod changeover;
mod cluster;
mod files;
mod identity;
mod names;
mod strangers;
