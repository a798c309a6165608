//! One server of the `raft` crate, driven by commands on its standard input. `tests/mixed/hashicorp/main.go` is the
//! same program on hashicorp/raft.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::io::{self, Read};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::core::Entry;
use raft::storage::{DataDirectory, LogOptions};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Config, Configuration, Raft, Role, Server, SnapshotWriter, StateMachine, Suffrage};

#[derive(Debug, Default)]
struct KvState {
    values: BTreeMap<String, String>,
    restore_count: u64,
}

/// A command is the text `key=value`. A snapshot has all pairs, sorted, one per line.
#[derive(Clone, Debug, Default)]
struct KvStore(Arc<Mutex<KvState>>);

impl KvStore {
    fn read<T>(&self, read: impl FnOnce(&KvState) -> T) -> T {
        read(&self.0.lock().expect("a poisoned lock"))
    }

    fn lines(&self) -> String {
        self.read(|kv| {
            kv.values.iter().fold(String::new(), |mut text, (key, value)| {
                let _ = writeln!(text, "{key}={value}");
                text
            })
        })
    }
}

fn pair(text: &str) -> (String, String) {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    (key.to_owned(), value.to_owned())
}

impl StateMachine for KvStore {
    fn apply(&mut self, commands: &[Entry]) -> Vec<bytes::Bytes> {
        let mut kv = self.0.lock().expect("a poisoned lock");
        kv.values.extend(commands.iter().map(|entry| pair(&String::from_utf8_lossy(&entry.data))));
        vec![bytes::Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        let text = self.lines();
        Box::new(move |out| out.write_all(text.as_bytes()))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let text = io::read_to_string(state)?;
        let mut kv = self.0.lock().expect("a poisoned lock");
        kv.values = text.lines().map(pair).collect();
        kv.restore_count += 1;
        Ok(())
    }
}

/// Opens the data directory. With `voters`, such as `n1=127.0.0.1:1,n2=127.0.0.1:2`, it also bootstraps a cluster.
async fn start(
    id: &str,
    address: &str,
    dir: &str,
    voters: Option<&str>,
    state: KvStore,
) -> Result<Raft, Box<dyn Error>> {
    let config = Config {
        heartbeat_interval: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
        // Few enough that a new server needs the snapshot. Only the test triggers snapshots.
        trailing_logs: 5,
        snapshot_threshold: 1 << 20,
        ..Config::default()
    };
    let mut directory = DataDirectory::open(dir)?;
    let raft = Raft::builder(id, state)
        .config(config)
        .log_store(directory.log(LogOptions::default())?)
        .snapshots(directory.snapshots(2)?)
        .transport(TcpTransport::bind(address, TcpOptions::default()).await?)
        .start()
        .await?;
    if let Some(voters) = voters {
        let servers = voters.split(',').map(pair).map(|(id, address)| Server::voter(id, address));
        raft.bootstrap(Configuration::new(servers.collect())).await?;
    }
    Ok(raft)
}

fn members(raft: &Raft) -> String {
    let configuration = raft.configuration().configuration;
    let mut ids: Vec<String> = configuration
        .servers()
        .iter()
        .map(|server| match server.suffrage {
            Suffrage::Voter => format!("{}:voter", server.id),
            Suffrage::Nonvoter => format!("{}:nonvoter", server.id),
        })
        .collect();
    ids.sort();
    ids.join(" ")
}

async fn execute(raft: &Raft, state: &KvStore, words: &[&str]) -> Result<String, Box<dyn Error>> {
    match *words {
        ["is-leader"] => return Ok((raft.metrics().borrow().role == Role::Leader).to_string()),
        ["dump"] => return Ok(state.lines().replace('\n', " ")),
        ["restore-count"] => return Ok(state.read(|kv| kv.restore_count).to_string()),
        ["members"] => return Ok(members(raft)),
        ["put", pair] => drop(raft.propose(pair.to_owned()).await?),
        ["add", id, address] => drop(raft.add_voter(id.into(), address.into(), None).await?),
        ["remove", id] => drop(raft.remove_server(id.into(), None).await?),
        ["transfer", id] => raft.transfer_leadership(Some(id.into())).await?,
        ["snapshot"] => drop(raft.snapshot().await?),
        _ => return Err("unknown command".into()),
    }
    Ok("done".to_owned())
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, address, dir, voters @ ..] = &arguments[..] else {
        return Err("usage: raft-member ID ADDRESS DIR [VOTERS]".into());
    };
    let state = KvStore::default();
    let runtime = tokio::runtime::Runtime::new()?;
    let voters = voters.first().map(String::as_str);
    let raft = runtime.block_on(start(id, address, dir, voters, state.clone()))?;
    println!("ready");
    // Exits when the parent process closes standard input.
    for line in io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.split_whitespace().collect();
        let response = runtime.block_on(execute(&raft, &state, &words));
        println!("{}", response.unwrap_or_else(|error| format!("error: {error}").replace('\n', " ")));
    }
    Ok(())
}
