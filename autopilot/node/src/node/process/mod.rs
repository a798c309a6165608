//! A node as a whole process: the flags of `autopilot agent`, signals and logging.

mod go_flags;
mod logging;
mod reload_socket;

use std::error::Error;
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args as _, Command, FromArgMatches};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

pub use self::go_flags::go_flags;
pub use self::logging::Log;
use self::reload_socket::ReloadSocket;
use crate::config::AgentConfig;
use crate::config::application::Application;
use crate::config::{ConfigError, Layer, Setup, SetupArgs, redact_usage_error};
use crate::node::Node;
use crate::node::builder::Builder;
use crate::server::reload;
use crate::system::tasks::spawn_blocking;
use futures_util::FutureExt as _;

/// How long work that cannot be cancelled may go on after the server has stopped.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// The exit code when a second signal interrupts a graceful shutdown.
const FORCED_EXIT_CODE: i32 = 130;

/// The flags of `autopilot agent`. Flatten them into the program's own with `#[command(flatten)]`.
#[derive(Debug, Clone, clap::Args)]
#[group(id = "autopilot_node")]
#[command(about = None, long_about = None)]
pub struct Args {
    #[command(flatten)]
    setup: SetupArgs,
    /// Shut down gracefully when standard input closes, so that the server does not outlive its parent process
    #[arg(long, help_heading = "Process")]
    exit_on_stdin_close: bool,
    /// Create this Unix socket for `autopilot reload --socket`; only the server's user and root can use it
    #[arg(long, value_name = "SOCKET", help_heading = "Process")]
    reload_socket: Option<PathBuf>,
}

impl Args {
    /// Reads the configuration file that the flags name, and overrides its settings with the flags.
    ///
    /// # Errors
    /// A file is unreadable or a setting is invalid.
    pub fn setup(&self) -> Result<Setup, ConfigError> {
        self.setup_overriding(Vec::new())
    }

    fn setup_overriding(&self, mut layers: Vec<Layer>) -> Result<Setup, ConfigError> {
        layers.push(Layer::Arguments(self.setup.clone().into()));
        Setup::load(layers)
    }
}

/// Lets each long flag of the command also come from an environment variable: `--node-name` from
/// `AUTOPILOT_AGENT_NODE_NAME`. A flag overrides its variable, and an empty variable counts as unset.
#[must_use]
pub fn with_environment(command: Command) -> Command {
    let help = "Each flag can also be set by a variable: --node-name by AUTOPILOT_AGENT_NODE_NAME.";
    command.after_help(help).mut_args(|arg| {
        let name =
            arg.get_long().map(|flag| format!("AUTOPILOT_AGENT_{}", flag.replace('-', "_").to_uppercase()));
        match name.filter(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty())) {
            Some(name) => arg.env(name).hide_env(true),
            None => arg,
        }
    })
}

impl<S: Send + Sync + 'static> Builder<S> {
    /// Hands the logger to the node, which sets its level on reload, reports its dropped lines and flushes it on
    /// shutdown.
    pub fn log(mut self, log: Log) -> Self {
        self.spec.logger = Some(Arc::new(log));
        self
    }

    /// Runs the node as `autopilot agent` does, on a new runtime, and returns the exit code. The file of `--config`
    /// overrides the settings of this builder, variables override the file, and flags override variables.
    ///
    /// It logs to standard error unless a subscriber is installed, stops at SIGINT or SIGTERM and reloads at SIGHUP.
    ///
    /// # Panics
    /// Inside an async runtime. Use [`Args::setup`], [`Builder::start`] and [`Node::run_until`] there.
    pub fn run(mut self, args: &Args) -> ExitCode {
        let setup = args
            .setup_overriding(self.spec.setup.layers())
            .and_then(|setup| self.check_data_dir(args, setup));
        let json = setup.as_ref().is_ok_and(|setup| setup.resolve().log_json);
        let install = if json { Log::json_to_stderr } else { Log::to_stderr };
        if let Some(log) = setup.as_ref().ok().and_then(|setup| install(setup.config.log_level)) {
            self = self.log(log);
        }
        let logger = self.spec.logger.clone();
        let result = setup.map_err(Box::from).and_then(|setup| {
            self.spec.setup = setup;
            self.spec.repair_at_start.get_or_insert(true);
            self.serve(args)
        });
        let message = match result.as_ref().map_err(|error| with_sources(&**error)) {
            Ok(()) => String::new(),
            Err(error) if json => {
                tracing::error!("{error}");
                String::new()
            }
            Err(error) => format!("Error: {error}\n"),
        };
        logging::write_or_give_up(logger.as_deref(), io::stderr(), message);
        if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// Like [`Builder::run`], for a program that has no flags of its own. Exits after `--help`, `--version` or a usage
    /// error.
    pub fn main(self) -> ExitCode {
        let Application { name, version, .. } = self.spec.application.clone();
        let command = with_environment(Args::augment_args(Command::new(name.clone())));
        let mut command = command.version(version).about(format!("Run a server of {name}"));
        let args = go_flags(std::env::args_os(), &mut command.clone());
        let args =
            command.try_get_matches_from_mut(args).and_then(|matches| Args::from_arg_matches(&matches));
        self.run(&args.unwrap_or_else(|error| redact_usage_error(error).exit()))
    }

    fn check_data_dir(&self, args: &Args, setup: Setup) -> Result<Setup, ConfigError> {
        let chosen = &setup.config.data_dir;
        if args.setup.agent.settings.data_dir.is_none() && *chosen == self.spec.setup.config.data_dir {
            check_builder_data_dir(&self.spec.application.name, chosen)?;
        }
        Ok(setup)
    }

    fn serve(self, args: &Args) -> Result<(), Box<dyn Error>> {
        let application = Runtime::new()?;
        // Signals must arrive while the application blocks its runtime.
        let signals = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listen = |kind| signals.block_on(async { signal(kind) });
        let interrupts = listen(SignalKind::interrupt())?;
        let terminations = listen(SignalKind::terminate())?;
        let hangups = listen(SignalKind::hangup())?;
        // Bound before the start, so that an early reload waits for it.
        let socket = args
            .reload_socket
            .as_deref()
            .map(|path| signals.block_on(ReloadSocket::bind(path)))
            .transpose()?;
        let result = application.block_on(self.start()).map_err(Box::from).and_then(|node| {
            signals.spawn(reload_on_sighup(hangups, node.clone()).boxed());
            if let Some(socket) = socket {
                signals.spawn(socket.serve(Arc::clone(&node.server.reloader)).boxed());
            }
            signals.block_on(announce(&node));
            // Only now, because the start may read a certificate from standard input.
            let closed = args.exit_on_stdin_close.then(stdin_closed);
            Ok(signals.block_on(node.run_until(shutdown(interrupts, terminations, closed)))?)
        });
        signals.shutdown_background();
        application.shutdown_timeout(SHUTDOWN_GRACE);
        result
    }
}

fn with_sources(error: &dyn Error) -> String {
    let text = error.to_string();
    match error.source().map(with_sources) {
        Some(source) if !text.contains(&source) => format!("{text}: {source}"),
        _ => text,
    }
}

/// Prints `agent ready: http=ADDRESS raft=ADDRESS gossip=ADDRESS id=ID` on standard output, unless that is closed or
/// full.
pub async fn announce<S>(node: &Node<S>) {
    let addresses = node.addresses();
    let logger = node.server.reloader.logger.clone();
    let line = format!(
        "agent ready: http={} raft={} gossip={} id={}\n",
        addresses.http,
        addresses.raft,
        addresses.gossip,
        node.id()
    );
    let write = move || logging::write_or_give_up(logger.as_deref(), io::stdout(), line);
    let _ = spawn_blocking(write).await;
}

/// Resolves at the first SIGINT or SIGTERM, or when standard input is closed. A later signal exits the process at
/// once.
async fn shutdown(mut interrupts: Signal, mut terminations: Signal, closed: Option<oneshot::Receiver<()>>) {
    let closed = async {
        match closed {
            // The sender is dropped only at the end of the input.
            Some(closed) => drop(closed.await),
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = interrupts.recv() => {}
        _ = terminations.recv() => {}
        () = closed => {}
    }
    tokio::spawn(
        async move {
            tokio::select! {
                _ = interrupts.recv() => {}
                _ = terminations.recv() => {}
            }
            std::process::exit(FORCED_EXIT_CODE);
        }
        .boxed(),
    );
}

/// Reloads the configuration at each SIGHUP, as sent by logrotate or a closing terminal. An
/// invalid configuration changes nothing.
async fn reload_on_sighup<S>(mut hangups: Signal, node: Node<S>) {
    while hangups.recv().await.is_some() {
        if let Err(error) = node.server.reloader.reread().await {
            reload::log_refusal(&error);
        }
    }
}

/// Reads standard input to its end on a thread of its own: a read from a pipe cannot be cancelled, and this one ends
/// with the process.
fn stdin_closed() -> oneshot::Receiver<()> {
    let (open, closed) = oneshot::channel();
    std::thread::spawn(move || {
        let mut ignored = [0; 256];
        // Treat an error as the end of the input.
        while io::stdin().read(&mut ignored).is_ok_and(|read| read > 0) {}
        drop(open);
    });
    closed
}

/// In release 0.1.0, `Builder::run` ignored the builder's data directory, so the data may be in the default one. A
/// server must not start empty next to its own data.
fn check_builder_data_dir(application: &str, chosen: &std::path::Path) -> Result<(), ConfigError> {
    let default = AgentConfig::default().data_dir;
    let holds_data = |path: &std::path::Path| {
        Application::owner(path, false).ok().flatten().as_deref() == Some(application)
    };
    if holds_data(&default) && !holds_data(chosen) {
        let message = format!(
            "the program sets {}, but its data is in {}; move the data, or choose with --data-dir",
            chosen.display(),
            default.display()
        );
        return Err(ConfigError::Value { key: "data_dir", message });
    }
    Ok(())
}
