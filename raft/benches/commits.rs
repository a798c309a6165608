//! Commits per second of a durable cluster of three processes on loopback: `cargo bench -p raft --bench commits`.
//!
//! One server and the clients run in this process, and each client proposes one command at a time. The other servers
//! are child processes. Each round measures with this server as the leader, and then as a follower that forwards.
//! Every server has a log on disk with one `fdatasync` per batch, and uses the TCP transport. The state machine does
//! nothing.
//!
//! Options, after `--`: `--clients 1,64,256`, `--bytes 256`, `--seconds 3`, `--rounds 3`, `--directory DIR`.
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock and starts tasks")]

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft::core::{Entry, Role};
use raft::storage::{DataDirectory, LogOptions};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Config, Configuration, Raft, Server, SnapshotWriter, StateMachine};

type AnyError = Box<dyn std::error::Error>;

struct NoopMachine;

impl StateMachine for NoopMachine {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _state: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

struct Options {
    clients: Vec<usize>,
    bytes: usize,
    seconds: f64,
    rounds: usize,
    directory: Option<PathBuf>,
}

fn options() -> Result<Options, AnyError> {
    let mut options =
        Options { clients: vec![1, 64, 256], bytes: 256, seconds: 3.0, rounds: 3, directory: None };
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        if name == "--bench" {
            continue;
        }
        let value = arguments.next().ok_or_else(|| format!("{name} needs a value"))?;
        match name.as_str() {
            "--clients" => options.clients = value.split(',').map(str::parse).collect::<Result<_, _>>()?,
            "--bytes" => options.bytes = value.parse()?,
            "--seconds" => options.seconds = value.parse()?,
            "--rounds" => options.rounds = value.parse()?,
            "--directory" => options.directory = Some(value.into()),
            _ => return Err(format!("unknown option {name}").into()),
        }
    }
    Ok(options)
}

async fn start(id: &str, directory: &Path) -> Result<Raft, AnyError> {
    let mut data = DataDirectory::open(directory)?;
    let log = data.log(LogOptions::default())?;
    let snapshots = data.snapshots(2)?;
    let transport = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await?;
    // Busy processes share this machine's cores: a late heartbeat is not a failure.
    let config = Config { election_timeout: Duration::from_secs(2), ..Config::default() };
    let builder = Raft::builder(id, NoopMachine).config(config);
    Ok(builder.log_store(log).snapshots(snapshots).transport(transport).start().await?)
}

/// Runs another server: prints its address, and transfers leadership to each id on stdin until that is closed.
fn follower(id: &str, directory: &Path) -> Result<(), AnyError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let raft = runtime.block_on(start(id, directory))?;
    println!("{}", raft.address());
    for successor in io::stdin().lines() {
        runtime.block_on(raft.transfer_leadership(Some(successor?.into())))?;
    }
    runtime.block_on(raft.shutdown());
    Ok(())
}

struct Follower(Child);

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn spawn(id: &str, directory: &Path) -> Result<(Follower, String), AnyError> {
    let mut child = Command::new(std::env::current_exe()?)
        .env("COMMITS_FOLLOWER", id)
        .env("COMMITS_DIRECTORY", directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut address = String::new();
    let stdout = child.stdout.take().ok_or("no output")?;
    io::BufRead::read_line(&mut io::BufReader::new(stdout), &mut address)?;
    Ok((Follower(child), address.trim().to_owned()))
}

struct Measurement {
    commits: usize,
    elapsed: Duration,
    latencies: Vec<Duration>,
}

async fn run_clients(
    raft: &Raft,
    clients: usize,
    bytes: usize,
    length: Duration,
) -> Result<Measurement, AnyError> {
    let (started, is_leader) = (Instant::now(), raft.current_metrics().role == Role::Leader);
    let tasks: Vec<_> = (0..clients)
        .map(|_| {
            let raft = raft.clone();
            let payload = Bytes::from(vec![7; bytes]);
            tokio::spawn(async move {
                let mut latencies = Vec::new();
                while started.elapsed() < length {
                    let sent_at = Instant::now();
                    match is_leader {
                        true => raft.propose(payload.clone()).await?,
                        false => raft.propose_to_leader(payload.clone()).await?,
                    };
                    latencies.push(sent_at.elapsed());
                }
                Ok::<_, raft::ProposeError>(latencies)
            })
        })
        .collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await??);
    }
    latencies.sort_unstable();
    Ok(Measurement { commits: latencies.len(), elapsed: started.elapsed(), latencies })
}

fn load_average() -> String {
    std::fs::read_to_string("/proc/loadavg")
        .map_or_else(|_| "unknown".to_owned(), |text| text.split(' ').take(3).collect::<Vec<_>>().join(" "))
}

async fn measure(options: &Options, directory: &Path) -> Result<(), AnyError> {
    let (mut process_b, b) = spawn("b", &directory.join("b"))?;
    let (_c, c) = spawn("c", &directory.join("c"))?;
    let raft = start("a", &directory.join("a")).await?;
    let a = raft.address().clone();
    raft.bootstrap(Configuration::new(vec![
        Server::voter("a", a),
        Server::voter("b", b),
        Server::voter("c", c),
    ]))
    .await?;
    raft.metrics().wait_for(|m| m.role == Role::Leader && m.ready).await?;
    println!("three processes, {} bytes a command, data in {}", options.bytes, directory.display());
    println!(
        "{:>8}  {:>7}  {:>5}  {:>10}  {:>9}  {:>9}  load average",
        "on", "clients", "round", "commits/s", "p50 ms", "p99 ms"
    );
    for number in 1..=options.rounds {
        measure_round(&raft, options, "leader", number).await?;
        raft.transfer_leadership(Some("b".into())).await?;
        measure_round(&raft, options, "follower", number).await?;
        writeln!(process_b.0.stdin.as_mut().ok_or("no input")?, "a")?;
        raft.metrics().wait_for(|m| m.role == Role::Leader && m.ready).await?;
    }
    raft.shutdown().await;
    Ok(())
}

async fn measure_round(raft: &Raft, options: &Options, role: &str, number: usize) -> Result<(), AnyError> {
    for clients in &options.clients {
        let result =
            run_clients(raft, *clients, options.bytes, Duration::from_secs_f64(options.seconds)).await?;
        let percentile = |fraction: f64| {
            let position = (result.latencies.len() as f64 * fraction) as usize;
            result.latencies.get(position).map_or(0.0, |l| l.as_secs_f64() * 1e3)
        };
        let rate = result.commits as f64 / result.elapsed.as_secs_f64();
        let (p50, p99) = (percentile(0.5), percentile(0.99));
        println!(
            "{role:>8}  {clients:>7}  {number:>5}  {rate:>10.0}  {p50:>9.2}  {p99:>9.2}  {}",
            load_average()
        );
        io::stdout().flush()?;
    }
    Ok(())
}

fn main() -> Result<(), AnyError> {
    if let (Ok(id), Some(directory)) =
        (std::env::var("COMMITS_FOLLOWER"), std::env::var_os("COMMITS_DIRECTORY"))
    {
        return follower(&id, Path::new(&directory));
    }
    let options = options()?;
    let temporary = tempfile::tempdir()?;
    let directory = options.directory.clone().unwrap_or_else(|| temporary.path().to_owned());
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(measure(&options, &directory))
}
