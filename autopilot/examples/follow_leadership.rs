//! A replicated counter with a disk, TCP or TLS, and autopilot. Each process is one server, and takes commands on its
//! standard input. docs/guides/library.md walks through it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::{env, io, process::ExitCode};

use autopilot::{ManagedRaft, StablePromoter};
use raft::storage::DataDirectory;
use raft::transport::tls::{Keyring, MutualTls, TlsLayer};
use raft::transport::{TcpLayer, TcpOptions, TcpTransport};
use raft::{Bytes, Raft, SnapshotWriter, StateMachine, core::Entry};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main]
async fn main() -> ExitCode {
    if let Err(error) = run().await {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// The first start and every restart are the same.
async fn run() -> Result<()> {
    let arguments = Vec::from_iter(env::args().skip(1));
    let [id, address, directory, members @ ..] = &arguments[..] else {
        return Err("the arguments are ID ADDRESS DIRECTORY, and ID=ADDRESS for each founder".into());
    };
    let counter = Counter::default();
    let parts = Raft::builder(id.as_str(), counter.clone())
        .data_directory(DataDirectory::open(directory)?)
        .transport(transport(id, address).await?);
    let server = ManagedRaft::start(parts, StablePromoter).await?;
    println!("{id} listens at {address}");

    let join = async {
        let joined = match members.iter().map(|it| it.split_once('=')).collect::<Option<Vec<_>>>() {
            Some(founders) if !founders.is_empty() => server.form_or_join(founders, &[]).await,
            // With addresses alone, it waits for a cluster, which the command `init` creates.
            _ => server.join(members.iter().map(String::as_str), &[]).await,
        };
        match joined {
            Ok(()) => println!("{id} is a member"),
            Err(error) => println!("{id} has not joined: {error}"),
        }
        server.failed().await;
    };
    tokio::select! {
        () = join => Err("the storage has failed".into()),
        () = serve_commands(&server, &counter) => Ok(()),
    }
}

/// Uses mutual TLS if the variable `CLUSTER_KEY` names a file, or `CERTIFICATES` a directory.
async fn transport(id: &str, address: &str) -> Result<TcpTransport> {
    // Other servers dial the address as it was given, so a name may move to another IP address.
    let options = TcpOptions { advertise: Some(address.into()), ..TcpOptions::default() };
    if let Some(file) = env::var_os("CLUSTER_KEY") {
        return Ok(TcpTransport::bind_with_key(address, &Keyring::read(file)?, options).await?);
    }
    let Some(directory) = env::var_os("CERTIFICATES") else {
        return Ok(TcpTransport::bind(address, options).await?);
    };
    let tcp = TcpLayer::bind(address).await?;
    let file = |name: &str| std::path::Path::new(&directory).join(name);
    let tls =
        MutualTls::from_pem_files(file(&format!("{id}.pem")), file(&format!("{id}.key")), file("ca.pem"))?;
    Ok(TcpTransport::over(TlsLayer::new(tcp, tls.server, tls.client), options)?)
}

// The rest is the application: its commands, and its state machine.

/// Stands for your RPC or HTTP server. Returns when the process may exit.
async fn serve_commands(server: &ManagedRaft, counter: &Counter) {
    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || io::stdin().lines().try_for_each(|line| sender.blocking_send(line)));
    while let Some(line) = lines.recv().await {
        let line = line.unwrap_or_default();
        let words = Vec::from_iter(line.split_whitespace());
        match execute(server, counter, &words).await {
            Ok(response) if matches!(words[..], ["stop" | "leave"]) => return println!("{response}"),
            Ok(response) => println!("{response}"),
            Err(error) => println!("error: {error}"),
        }
    }
    // A server without an input keeps running.
    std::future::pending::<()>().await;
}

async fn execute(server: &ManagedRaft, counter: &Counter, words: &[&str]) -> Result<String> {
    match *words {
        ["init"] => {
            server.bootstrap().await?;
            Ok("created a cluster".to_owned())
        }
        ["add", amount] => match server.propose(amount.parse::<u64>()?.to_le_bytes().to_vec()).await {
            Ok(applied) => Ok(String::from_utf8(applied.response.into())?),
            Err(error) if error.may_be_applied() => Err(format!("outcome unknown: {error}").into()),
            Err(error) => Err(format!("not added: {error}").into()),
        },
        ["get"] => {
            server.linearizable_read().await?;
            Ok(counter.0.load(SeqCst).to_string())
        }
        ["health"] => {
            let health = server.health().await.map_err(|error| format!("health is unknown: {error}"))?;
            let mut report = format!("{} may fail", health.state.failure_tolerance);
            for member in health.state.servers.values() {
                let condition = member.health.reasons.first().map_or("healthy", |reason| reason.code());
                report += &format!("; {} {} {condition}", member.id, member.raft_state);
            }
            Ok(report)
        }
        ["remove-dead"] => {
            let report = server.remove_dead_servers().await?;
            let mut text = format!("removed {}", report.removed.len());
            for kept in &report.kept {
                text += &format!("; kept {}: {}", kept.id, kept.reason);
            }
            Ok(text)
        }
        ["add_server", id, address] => {
            server.add_server(id, address).await?;
            Ok(format!("added {id}"))
        }
        ["stop"] => {
            server.stop().await?;
            Ok("stopped".to_owned())
        }
        ["leave"] => Ok(format!("{:?}", server.leave().await?)),
        _ => Err("the commands are init, add AMOUNT, get, health, remove-dead, add_server ID ADDRESS, stop and leave".into()),
    }
}

#[derive(Clone, Default)]
struct Counter(Arc<AtomicU64>);

impl StateMachine for Counter {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let add = |command: &Entry| {
            let amount = command.data[..].try_into().map_or(0, u64::from_le_bytes);
            self.0.fetch_add(amount, SeqCst).wrapping_add(amount).to_string().into()
        };
        commands.iter().map(add).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let count = self.0.load(SeqCst);
        Box::new(move |out| write!(out, "{count}"))
    }

    fn restore(&mut self, state: &mut dyn io::Read) -> io::Result<()> {
        self.0.store(io::read_to_string(state)?.parse().map_err(io::Error::other)?, SeqCst);
        Ok(())
    }
}
