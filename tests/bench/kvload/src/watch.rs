//! Watches, each on its own connection: blocking queries on the agent, and watch streams on etcd.

use std::time::{Duration, Instant};

use etcd_client::WatchStream;
use load::{Error, PAYLOAD};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::http::Connection;
use crate::store::Store;

const SHARED_KEY: &str = "watched/shared";
const WRITES: u8 = 11;
/// Lets the agent's watchers send their next query.
const PAUSE: Duration = Duration::from_millis(500);
const CONCURRENT_SETUPS: usize = 50;

enum Watch {
    Agent(Connection, String),
    Etcd(Box<WatchStream>),
}

impl Watch {
    async fn open(kind: &str, address: &str, key: &str) -> Result<Self, Error> {
        if kind == "etcd" {
            let mut stream = etcd_client::Client::connect([address], None).await?.watch(key, None).await?;
            stream
                .message()
                .await?
                .filter(|response| response.created())
                .ok_or("the watch was not created")?;
            return Ok(Self::Etcd(Box::new(stream)));
        }
        let mut watch = Self::Agent(Connection::open(address).await?, format!("/v1/kv/{key}?wait=10m"));
        watch.changed().await?;
        Ok(watch)
    }

    async fn changed(&mut self) -> Result<(), Error> {
        match self {
            Self::Agent(connection, path) => {
                let known = connection.index;
                while connection.index == known {
                    connection.send("GET", &format!("{path}&index={known}"), b"").await?;
                }
            }
            Self::Etcd(stream) => {
                while stream.message().await?.ok_or("the watch ended")?.events().is_empty() {}
            }
        }
        Ok(())
    }
}

/// Writes and watches `count` keys, and prints `ready`. It fails as soon as a watch ends.
pub async fn hold(kind: &str, address: &str, count: usize) -> Result<(), Error> {
    let set_up = |kind: String, address: String, first: usize| async move {
        let mut store = Store::connect(&kind, &address).await?;
        let mut watches = Vec::new();
        for number in (first..count).step_by(CONCURRENT_SETUPS) {
            let key = format!("watched/{address}/{number}");
            store.put(&key, b"1").await?;
            watches.push(Watch::open(&kind, &address, &key).await?);
        }
        Ok::<_, Error>(watches)
    };
    let setups: JoinSet<_> =
        (0..CONCURRENT_SETUPS).map(|first| set_up(kind.into(), address.into(), first)).collect();
    let mut waiting = JoinSet::new();
    for watches in setups.join_all().await {
        for mut watch in watches? {
            waiting.spawn(async move { watch.changed().await });
        }
    }
    println!("ready");
    Err(format!("an idle watch ended: {:?}", waiting.join_next().await).into())
}

/// Prints the median time from the start of a write until the last of `count` watchers has it, in milliseconds. The
/// watchers are spread over the servers, and the first server gets the writes.
pub async fn fan_out(kind: &str, addresses: &[&str], count: usize) -> Result<(), Error> {
    let mut store = Store::connect(kind, addresses[0]).await?;
    store.put(SHARED_KEY, &PAYLOAD).await?;
    tokio::time::sleep(PAUSE).await;
    let (arrived, mut arrivals) = mpsc::channel(count);
    for address in addresses.iter().cycle().take(count) {
        let mut watch = Watch::open(kind, address, SHARED_KEY).await?;
        let arrived = arrived.clone();
        tokio::spawn(async move {
            while arrived.send(watch.changed().await.map(|()| Instant::now())).await.is_ok() {}
        });
    }
    let mut times = Vec::new();
    for write in 0..WRITES {
        tokio::time::sleep(PAUSE).await;
        let started = Instant::now();
        store.put(SHARED_KEY, &[b'a' + write; PAYLOAD.len()]).await?;
        let mut last = started;
        for _ in 0..count {
            last = last.max(arrivals.recv().await.ok_or("the watchers have stopped")??);
        }
        times.push(last - started);
    }
    times.sort();
    println!("{}", times[times.len() / 2].as_secs_f64() * 1e3);
    Ok(())
}
