//! The command line: verbs, flags and what they print.
//!
//! Names, output and exit codes follow Consul's where Consul has the verb; what is added has `--format json` beside
//! the text for people. A verb turns arguments and a [`client::Client`] into an [`Outcome`]; only [`command_line`] prints.
//!
//! Exit codes: 0 for success, 1 for any error, 2 for a command line that cannot be parsed and, as in Consul, for
//! `members` when nothing matches; `operator autopilot health` also ends with 2 when the cluster is not healthy, `apply`
//! when a step could not be taken, `replay` when a round would have acted differently, and `safe-to-stop` with 1 when the
//! server must not be stopped.

mod about;
mod access;
mod args;
pub(crate) mod client;
mod cluster;
#[cfg(test)]
pub(crate) mod fake;
mod keygen;
mod kv;
mod kv_json;
mod members;
mod operator;
mod outcome;
pub(crate) mod render;
mod security;
mod snapshot;
mod watch;

use std::io::{self, Write};
use std::process::ExitCode;

use autopilot_node::process;
use clap::{CommandFactory, Parser, Subcommand};

use crate::dev;
use outcome::Outcome;
use render::Palette;

/// Keeps a Raft cluster healthy by itself.
///
/// Long flags may be written with one dash too, as in Consul: -format=json.
#[derive(Debug, Parser)]
#[command(name = "autopilot", version, propagate_version = true)]
struct CommandLine {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run a server
    Agent(Box<process::Args>),
    /// Start a cluster on this machine to watch, or to be shown with --story
    Dev(dev::DevArgs),
    /// Look after a cluster of another engine: etcd
    #[command(subcommand)]
    Watch(watch::WatchVerb),
    /// List the servers that gossip knows
    Members(members::MembersArgs),
    /// Look after the cluster: autopilot and raft
    #[command(subcommand)]
    Operator(operator::OperatorVerb),
    /// Read and write the replicated key-value store
    #[command(subcommand)]
    Kv(kv::KvVerb),
    /// Back the cluster up, and bring a backup back
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotVerb),
    /// Tell a server to join the cluster of another
    Join(cluster::JoinArgs),
    /// Tell a server to leave its cluster and stop
    Leave(cluster::LeaveArgs),
    /// Declare a server that failed gone for good
    ForceLeave(cluster::ForceLeaveArgs),
    /// Tell a server to read its settings again
    Reload(args::AskArgs),
    /// Print the figures of a server
    Info(args::AskArgs),
    /// Check a file of settings, without starting anything
    Validate(about::ValidateArgs),
    /// Print the version of this program
    Version,
    /// Print a new key for gossip, which all servers of a cluster share
    Keygen,
    /// Make certificates for a locked cluster
    #[command(subcommand)]
    Tls(security::TlsVerb),
    /// Make tokens for a locked cluster
    #[command(subcommand)]
    Token(security::TokenVerb),
    /// Print a completion script for a shell
    Completions {
        /// Which shell
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
}

/// The program `autopilot`: does what the arguments of this process say.
#[must_use]
pub fn command_line() -> ExitCode {
    // Consul's flag spelling is accepted.
    let args = process::go_flags(std::env::args_os(), &mut CommandLine::command());
    let palette = Palette::for_stdout();
    let outcome = match &CommandLine::parse_from(args).verb {
        Verb::Agent(args) => return crate::agent::builder().run(args),
        Verb::Dev(args) => return dev::run(args),
        Verb::Watch(verb) => return watch::run(verb),
        Verb::Members(args) => members::run(args, palette),
        Verb::Operator(verb) => operator::run(verb, palette),
        Verb::Kv(verb) => kv::run(verb),
        Verb::Snapshot(verb) => snapshot::run(verb),
        Verb::Join(args) => cluster::join(args),
        Verb::Leave(args) => cluster::leave(args),
        Verb::ForceLeave(args) => cluster::force_leave(args),
        Verb::Reload(ask) => cluster::reload(ask),
        Verb::Info(ask) => about::info(ask),
        Verb::Validate(args) => about::validate(args),
        Verb::Version => Ok(about::version()),
        Verb::Keygen => keygen::run(),
        Verb::Tls(verb) => security::tls(verb),
        Verb::Token(verb) => security::token(verb),
        Verb::Completions { shell } => Ok(completions(*shell)),
    };
    match outcome {
        Ok(outcome) => finish(&outcome),
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn completions(shell: clap_complete::Shell) -> Outcome {
    let mut outcome = Outcome::default();
    clap_complete::generate(shell, &mut CommandLine::command(), "autopilot", &mut outcome.out);
    outcome
}

fn finish(outcome: &Outcome) -> ExitCode {
    if let Some(complaint) = &outcome.complaint {
        eprintln!("{complaint}");
    }
    let mut stdout = io::stdout().lock();
    match stdout.write_all(&outcome.out).and_then(|()| stdout.flush()) {
        // The reader has seen enough, as in `autopilot members | head -1`.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::from(outcome.code),
        Err(error) => {
            eprintln!("Error: cannot write to standard output: {error}");
            ExitCode::FAILURE
        }
        Ok(()) => ExitCode::from(outcome.code),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        CommandLine::command().debug_assert();
    }
}
