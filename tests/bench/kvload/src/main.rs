//! Sends key-value requests to one server, with one connection per client, and prints the result.
//!
//! ```text
//! kvload --store agent|etcd --address IP:PORT --clients N --operation put|get|stale --seconds S
//! kvload --store agent|etcd --address IP:PORT --clients N --operation seed
//! ```
//!
//! `seed` writes the keys that `get` and `stale` read.

mod http;
mod store;

use load::{Error, Options, PAYLOAD};
use store::Store;
use tokio::task::JoinSet;

const KEYS_PER_CLIENT: usize = 10;

#[derive(Clone, Copy)]
enum Operation {
    Put,
    Get { stale: bool },
}

struct Client {
    store: Store,
    operation: Operation,
    id: usize,
    requests: usize,
}

impl load::Client for Client {
    async fn request(&mut self) -> Result<(), Error> {
        let key = format!("load/{:03}/{}", self.id, self.requests % KEYS_PER_CLIENT);
        self.requests += 1;
        match self.operation {
            Operation::Put => self.store.put(&key, &PAYLOAD).await,
            Operation::Get { stale } => self.store.get(&key, stale).await,
        }
    }
}

async fn seed(mut client: impl load::Client) -> Result<(), Error> {
    for _ in 0..KEYS_PER_CLIENT {
        client.request().await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let options = Options::from_args();
    let (kind, address): (String, String) = (options.require("store"), options.require("address"));
    let name: String = options.require("operation");
    let operation = match name.as_str() {
        "put" | "seed" => Operation::Put,
        "get" => Operation::Get { stale: false },
        "stale" => Operation::Get { stale: true },
        _ => return Err(format!("unknown operation {name}").into()),
    };
    let mut clients = Vec::new();
    for id in 0..options.require("clients") {
        clients.push(Client { store: Store::connect(&kind, &address).await?, operation, id, requests: 0 });
    }
    if name == "seed" {
        let tasks: JoinSet<_> = clients.into_iter().map(seed).collect();
        return tasks.join_all().await.into_iter().collect();
    }
    load::measure(clients, options.require("seconds")).await;
    Ok(())
}
