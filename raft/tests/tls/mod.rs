//! The TLS transport on loopback sockets: complete clusters, certificate checks and untrusted peers.

mod ca;
mod cluster;
mod cluster_key;
mod identity;
mod migration;
mod pem_files;
mod server_names;
mod streams;
mod untrusted_peers;
