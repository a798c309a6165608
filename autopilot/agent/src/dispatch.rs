//! The top-level command: parses the arguments, runs a server, the demo or a `cli` subcommand, and prints the result.

use std::io::{self, Write};
use std::process::ExitCode;

use autopilot_node::internals::redact_usage_error;
use autopilot_node::process;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::cli::outcome::Outcome;
use crate::cli::render::Palette;
use crate::cli::{
    about, args, cluster, keygen, kv, lock, members, operator, reload, security, snapshot, watch,
};
use crate::dev;

/// Automatic health monitoring, promotion and dead server cleanup for Raft clusters.
///
/// Long flags also accept a single dash, as in Consul: -format=json.
#[derive(Debug, Parser)]
#[command(name = "autopilot", version, propagate_version = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a server
    Agent(Box<process::Args>),
    /// Run a local demo cluster, or a scripted scenario with --story
    Dev(dev::DevArgs),
    /// Monitor and manage an external cluster (etcd)
    #[command(subcommand)]
    Watch(watch::WatchCommand),
    /// List the gossip members
    Members(members::MembersArgs),
    /// Inspect and manage autopilot and Raft
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Read and write the replicated key-value store
    #[command(subcommand)]
    Kv(kv::KvCommand),
    /// Run a command while holding a lock, and stop it if the lock is lost
    Lock(lock::LockArgs),
    /// Save, restore and inspect backups
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Join a server to a cluster
    Join(cluster::JoinArgs),
    /// Gracefully leave the cluster and shut down
    Leave(cluster::LeaveArgs),
    /// Mark a failed server as permanently left
    ForceLeave(cluster::ForceLeaveArgs),
    /// Reload a server's configuration
    Reload(reload::ReloadArgs),
    /// Show server statistics
    Info(args::CommonArgs),
    /// Validate a configuration file
    Validate(about::ValidateArgs),
    /// Print the version
    Version,
    /// Create a cluster key, which secures all traffic between servers
    #[command(subcommand)]
    Key(security::KeyCommand),
    /// Generate a gossip key, for servers with certificates from a CA
    Keygen,
    /// Create TLS certificates
    #[command(subcommand)]
    Tls(security::TlsCommand),
    /// Create ACL tokens
    #[command(subcommand)]
    Token(security::TokenCommand),
    /// Generate a shell completion script
    Completions {
        /// Shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
}

/// Runs the `autopilot` command line with the arguments of this process.
pub fn command_line() -> ExitCode {
    // Consul's flag spelling is accepted.
    let args = process::go_flags(std::env::args_os(), &mut CommandLine::command());
    let parser = CommandLine::command().mut_subcommand("agent", process::with_environment);
    let parsed =
        parser.try_get_matches_from(args).and_then(|matches| CommandLine::from_arg_matches(&matches));
    let palette = Palette::for_stdout();
    let command = parsed.unwrap_or_else(|error| redact_usage_error(error).exit()).command;
    // A host that always uses huge pages would round each thread's memory up to 2 MiB. Children inherit the setting, so
    // only servers change it.
    #[cfg(target_os = "linux")]
    if matches!(command, Command::Agent(_) | Command::Watch(_)) {
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
    let outcome = match &command {
        Command::Agent(args) => return crate::agent::builder().run(args),
        Command::Dev(args) => return dev::run(args),
        Command::Watch(command) => return watch::run(command),
        Command::Members(args) => members::run(args, palette),
        Command::Operator(command) => operator::run(command, palette),
        Command::Kv(command) => kv::run(command),
        Command::Lock(args) => lock::run(args),
        Command::Snapshot(command) => snapshot::run(command),
        Command::Join(args) => cluster::join(args),
        Command::Leave(args) => cluster::leave(args),
        Command::ForceLeave(args) => cluster::force_leave(args),
        Command::Reload(args) => reload::run(args),
        Command::Info(common) => about::info(common),
        Command::Validate(args) => about::validate(args),
        Command::Version => Ok(about::version()),
        Command::Key(command) => security::key(command),
        Command::Keygen => keygen::run(),
        Command::Tls(command) => security::tls(command),
        Command::Token(command) => security::token(command),
        Command::Completions { shell } => Ok(completions(*shell)),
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
    if let Some(stderr) = &outcome.stderr {
        eprintln!("{stderr}");
    }
    let mut stdout = io::stdout().lock();
    match stdout.write_all(&outcome.out).and_then(|()| stdout.flush()) {
        // The reader closed the pipe, as in `autopilot members | head -1`.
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
    fn command_line_definition_is_valid() {
        CommandLine::command().debug_assert();
    }
}
