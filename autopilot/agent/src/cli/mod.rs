//! The command line: subcommands, flags and output.
//!
//! Names, output and exit codes follow Consul where it has the same subcommand. Additional subcommands also support
//! `--format json`. A subcommand turns arguments and a [`client::Client`] into an [`outcome::Outcome`], which
//! [`crate::command_line`] prints.
//!
//! Exit codes: 0 for success, 1 for any error, 2 for a usage error. `members` also exits with 2 if nothing matches (as
//! in Consul), `operator autopilot health` if the cluster is unhealthy, `apply` if a step could not be performed, and
//! `replay` if a round (one iteration of autopilot's control loop) would have acted differently. `safe-to-stop` exits
//! with 1 if the server must not be stopped.

// `version`, `info` and `validate`.
pub(crate) mod about;
// Credentials for a secured server: the CA, the token and the client certificate.
mod access;
pub(crate) mod args;
// Runs a user's command as a child process.
mod child;
pub(crate) mod client;
// `join`, `leave`, `force-leave` and `reload`.
pub(crate) mod cluster;
// A client that switches to another server when its current one fails.
mod failover;
#[cfg(test)]
pub(crate) mod fake_server;
pub(crate) mod interrupt;
pub(crate) mod keygen;
pub(crate) mod kv;
// `kv export` and `kv import`.
mod kv_json;
pub(crate) mod lock;
pub(crate) mod members;
pub(crate) mod operator;
pub(crate) mod outcome;
// The quorum warning that `watch` and `dev` show.
pub(crate) mod quorum;
pub(crate) mod render;
// `tls` and `token`, which create certificates and ACL tokens.
pub(crate) mod security;
pub(crate) mod snapshot;
mod user_input;
// Runs autopilot for an external etcd cluster.
pub(crate) mod watch;
