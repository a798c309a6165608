//! The TLS transport on loopback sockets: complete clusters, certificate checks and untrusted peers.

mod ca;
mod cluster;
// Binding server ids to certificates.
mod identity;
// Enabling TLS and rotating certificates on running servers.
mod migration;
mod pem_files;
mod server_names;
mod untrusted_peers;
