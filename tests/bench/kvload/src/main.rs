//! Sends key-value requests to one server, with one connection per client, and prints the result.
//!
//! ```text
//! kvload --store agent|etcd --address IP:PORT --clients N --operation put|get|stale --seconds S
//! kvload --store agent|etcd --address IP:PORT --clients N --operation seed
//! kvload --store agent|etcd --address IP:PORT --clients N --operation fill --megabytes M
//! kvload --store agent|etcd --address IP:PORT --clients N --operation watch
//! kvload --store agent|etcd --address IP:PORT,... --clients N --operation fan-out
//! ```
//!
//! `seed` writes the keys that the reads ask for. `fill` writes other keys, with 16 KiB values.

mod http;
mod store;
mod watch;

use load::{Error, Options, PAYLOAD};
use store::{Read, Store};
use tokio::task::JoinSet;

const KEYS_PER_CLIENT: usize = 10;
const FILL_VALUE: [u8; 16 << 10] = [b'x'; 16 << 10];

#[derive(Clone, Copy)]
enum Operation {
    Put,
    Get(Read),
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
            Operation::Put => {
                // The agent would not store an unchanged value.
                let mut value = PAYLOAD;
                value[..size_of::<usize>()].copy_from_slice(&self.requests.to_le_bytes());
                self.store.put(&key, &value).await
            }
            Operation::Get(read) => self.store.get(&key, read).await,
        }
    }
}

async fn seed(mut client: impl load::Client) -> Result<(), Error> {
    for _ in 0..KEYS_PER_CLIENT {
        client.request().await?;
    }
    Ok(())
}

async fn fill(mut client: Client, bytes: usize) -> Result<(), Error> {
    for number in 0..bytes / FILL_VALUE.len() {
        client.store.put(&format!("fill/{:03}/{number:08}", client.id), &FILL_VALUE).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let options = Options::from_args();
    let (kind, address): (String, String) = (options.require("store"), options.require("address"));
    let name: String = options.require("operation");
    let operation = match name.as_str() {
        "put" | "seed" | "fill" => Operation::Put,
        "get" => Operation::Get(Read::Default),
        "stale" => Operation::Get(Read::Stale),
        "watch" => return watch::hold(&kind, &address, options.require("clients")).await,
        "fan-out" => {
            return watch::fan_out(&kind, &Vec::from_iter(address.split(',')), options.require("clients"))
                .await;
        }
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
    if name == "fill" {
        let bytes = options.require::<usize>("megabytes") * 1_000_000 / clients.len();
        let tasks: JoinSet<_> = clients.into_iter().map(|client| fill(client, bytes)).collect();
        return tasks.join_all().await.into_iter().collect();
    }
    load::measure(clients, options.require("seconds")).await;
    Ok(())
}
