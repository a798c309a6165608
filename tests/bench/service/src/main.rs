//! A server of `autopilot-node` with a large state. The leader fills it, and then measures appends to random keys
//! during each of `--phases`. It prints one line of JSON per measurement.
//!
//! With `--state inserts`, the leader instead runs the same load on SQLite as the program in `hiqlite/`.

#[path = "../../../../autopilot/node/examples/notes.rs"]
#[allow(dead_code, reason = "the example's `main` is unused here")]
mod notes;
#[path = "../../../../raft/examples/durable/store.rs"]
mod raw;
mod sqlite;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use autopilot_node::{Builder, Node, Replicated, TypedState};
use load::{Error, Options};
use notes::Command;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const CLIENTS: usize = 64;
const FILL_CLIENTS: u64 = 256;
const VALUE_BYTES: usize = 3000;
/// Small, so that the state hardly grows during a run.
const APPENDED: &str = "12345678";

#[derive(Clone, Default, Serialize, Deserialize)]
struct InMemory<const HAS_VIEW: bool>(imbl::OrdMap<String, String>);

impl<const HAS_VIEW: bool> Replicated for InMemory<HAS_VIEW> {
    type Command = Command;
    type Response = usize;

    fn apply(&mut self, Command::Append { key, text }: Command) -> usize {
        let note = self.0.entry(key).or_default();
        note.push_str(&text);
        note.len()
    }

    fn read_view(&self) -> Option<Self> {
        HAS_VIEW.then(|| self.clone())
    }
}

/// Writes for as long as `during` takes.
async fn measure<F: Future<Output = Result<(), Error>> + Send>(
    write: impl Fn() -> F + Clone + Send + 'static,
    during: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    let (started, is_done, mut clients) = (Instant::now(), Arc::new(AtomicBool::new(false)), JoinSet::new());
    for _ in 0..CLIENTS {
        let (write, is_done) = (write.clone(), Arc::clone(&is_done));
        clients.spawn(async move {
            let (mut count, mut longest) = (0_u32, Duration::ZERO);
            while !is_done.load(Relaxed) {
                let sent = Instant::now();
                write().await?;
                count += 1;
                longest = longest.max(sent.elapsed());
            }
            Ok::<_, Error>((count, longest))
        });
    }
    during.await?;
    is_done.store(true, Relaxed);
    let results = clients.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let seconds = started.elapsed().as_secs_f64();
    let rate = f64::from(results.iter().map(|it| it.0).sum::<u32>()) / seconds;
    let longest = results.iter().map(|it| it.1).max().unwrap_or_default();
    println!(
        "{}",
        serde_json::json!({"rate": rate, "max_ms": longest.as_secs_f64() * 1e3, "seconds": seconds})
    );
    Ok(())
}

async fn digest<S>(node: &Node<S>) -> Result<(), Error> {
    // A scheduled verification may replace the request.
    while node.raft().digest(node.raft().request_digests().await?.index).await.is_err() {}
    Ok(())
}

/// Downloads a backup, and discards it.
async fn back_up(host: &str) -> Result<(), Error> {
    let mut stream = TcpStream::connect((host, 8500)).await?;
    let request = format!("GET /v1/snapshot HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    if !response.starts_with(b"HTTP/1.1 200") {
        return Err(format!("the backup failed: {}", String::from_utf8_lossy(&response)).into());
    }
    Ok(())
}

async fn perform<S>(phase: &str, node: &Node<S>, options: &Options) -> Result<(), Error> {
    for work in phase.split('+') {
        match work {
            "idle" => tokio::time::sleep(Duration::from_secs_f64(options.require("seconds"))).await,
            "snapshot" => drop(node.raft().snapshot().await?),
            "digest" => digest(node).await?,
            "backup" => back_up(&options.require::<String>("bind")).await?,
            other => return Err(format!("unknown phase {other}").into()),
        }
    }
    Ok(())
}

async fn start<S: Send + Sync + 'static>(builder: Builder<S>, options: &Options) -> Result<Node<S>, Error> {
    let text = |name| options.require::<String>(name);
    let builder = builder.data_dir(text("data-dir")).bind(text("bind"));
    let builder = builder.join(text("members").split(',')).bootstrap_expect(3);
    let node = builder.configure(|config| config.node_name = text("bind")).start().await?;
    node.ready().await?;
    Ok(node)
}

async fn run<S: Send + Sync + 'static, F: Future<Output = Result<(), Error>> + Send + 'static>(
    builder: Builder<S>,
    append: fn(Node<S>, String, String) -> F,
) -> Result<(), Error> {
    let options = Options::from_args();
    let node = start(builder, &options).await?;
    if node.is_leader() {
        let keys = options.require::<u64>("megabytes") * 1_000_000 / VALUE_BYTES as u64;
        let fill = |first, node: Node<S>| async move {
            for key in (first..keys).step_by(FILL_CLIENTS as usize) {
                append(node.clone(), format!("{key:08}"), "x".repeat(VALUE_BYTES)).await?;
            }
            Ok::<_, Error>(())
        };
        let fillers = JoinSet::from_iter((0..FILL_CLIENTS).map(|first| fill(first, node.clone())));
        fillers.join_all().await.into_iter().collect::<Result<(), _>>()?;
        let (client, sequence) = (node.clone(), Arc::new(AtomicU64::new(0)));
        let write = move || {
            let key = sequence.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed) % keys;
            append(client.clone(), format!("{key:08}"), APPENDED.to_owned())
        };
        for phase in options.require::<String>("phases").split(',') {
            measure(write.clone(), perform(phase, &node, &options)).await?;
        }
    }
    Ok(node.run_until(std::future::pending()).await?)
}

async fn typed<S: TypedState<Command = Command, Response = usize>>(builder: Builder<S>) -> Result<(), Error> {
    run(builder, |node, key, text| async move {
        Ok(node.propose(&Command::Append { key, text }).await.map(drop)?)
    })
    .await
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    match &*Options::from_args().require::<String>("state") {
        "memory" => typed(Node::builder("bench", InMemory::<false>::default())).await,
        "view" => typed(Node::builder("bench", InMemory::<true>::default())).await,
        "redb" => typed(Node::durable_builder("bench", notes::Notes::open)).await,
        "sqlite" => run(autopilot_sqlite::builder("bench"), sqlite::append).await,
        "inserts" => sqlite::measure_inserts().await,
        "raw" => {
            let builder = Node::raw_builder("bench", |path| {
                Ok((raw::Store::open(&path.join("notes.redb")).map_err(io::Error::other)?, ()))
            });
            run(builder, |node, key, text| async move {
                Ok(node.propose(format!("{key}={text}")).await.map(drop)?)
            })
            .await
        }
        other => Err(format!("unknown state {other}").into()),
    }
}
