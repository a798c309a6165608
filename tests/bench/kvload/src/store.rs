//! A connection to a key-value store: HTTP/1.1 to the autopilot agent, gRPC to etcd.

use etcd_client::GetOptions;
use load::Error;

use crate::http::Connection;

/// The consistency mode of a read. In both stores the default read checks a quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Read {
    Default,
    Stale,
}

pub enum Store {
    Agent(Connection),
    Etcd(Box<etcd_client::KvClient>),
}

impl Store {
    pub async fn connect(kind: &str, address: &str) -> Result<Self, Error> {
        match kind {
            "agent" => Ok(Self::Agent(Connection::open(address).await?)),
            "etcd" => {
                let client = etcd_client::Client::connect([address], None).await?;
                Ok(Self::Etcd(Box::new(client.kv_client())))
            }
            _ => Err(format!("unknown store {kind}").into()),
        }
    }

    pub async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), Error> {
        match self {
            Self::Agent(connection) => {
                let response = connection.send("PUT", &format!("/v1/kv/{key}"), value).await?;
                if response == b"true" { Ok(()) } else { Err("write rejected".into()) }
            }
            Self::Etcd(client) => Ok(client.put(key, value, None).await.map(drop)?),
        }
    }

    /// Reads a key. A missing key is an error.
    pub async fn get(&mut self, key: &str, read: Read) -> Result<(), Error> {
        match self {
            Self::Agent(connection) => {
                let query = match read {
                    Read::Default => "",
                    Read::Stale => "?stale",
                };
                connection.send("GET", &format!("/v1/kv/{key}{query}"), b"").await.map(drop)
            }
            Self::Etcd(client) => {
                let response = client
                    .get(key, (read == Read::Stale).then(|| GetOptions::new().with_serializable()))
                    .await?;
                if response.kvs().is_empty() { Err("key not found".into()) } else { Ok(()) }
            }
        }
    }
}
