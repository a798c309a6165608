//! meta.json as hashicorp/raft writes and reads it.
//!
//! This crate adds keys such as `History`.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use raft_types::{Configuration, EntryId, History, Incarnation, LogIndex, Server, Suffrage, Term};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::super::validation::NUMBER_LIMIT;
use crate::core::SnapshotMeta;

/// The contents of meta.json.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredMeta {
    pub(super) meta: SnapshotMeta,
    /// The checksum of state.bin; `None` while it is being written.
    pub(super) crc: Option<u64>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct MetaJson<'a> {
    version: u8,
    #[serde(rename = "ID")]
    id: &'a str,
    index: u64,
    term: u64,
    peers: String,
    configuration: ConfigurationJson<'a>,
    configuration_index: u64,
    size: u64,
    #[serde(rename = "CRC")]
    crc: Option<String>,
    /// An extension to hashicorp/raft.
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<&'a History>,
    /// Another, in Base64.
    #[serde(skip_serializing_if = "String::is_empty")]
    annex: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ConfigurationJson<'a> {
    servers: Vec<ServerJson<'a>>,
    /// An extension to hashicorp/raft, present only in a joint configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    outgoing: Vec<ServerJson<'a>>,
    /// The cluster ID. An extension to hashicorp/raft, omitted when zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<u64>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerJson<'a> {
    suffrage: u8,
    #[serde(rename = "ID")]
    id: &'a str,
    address: &'a str,
    /// An extension to hashicorp/raft, omitted when zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    incarnation: Option<u64>,
}

fn non_zero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

/// The voters' addresses as a msgpack array of raw strings, which older readers require.
fn peers(configuration: &Configuration) -> Vec<u8> {
    // Lengths cannot overflow `u32`: such a configuration would exceed every message size limit.
    let mut out = Vec::new();
    match u32::try_from(configuration.voters_count()).unwrap_or(u32::MAX) {
        0 => return vec![0xc0],
        count @ 1..16 => out.push(0x90 | count as u8),
        count @ 16..0x1_0000 => {
            out.push(0xdc);
            out.extend_from_slice(&(count as u16).to_be_bytes());
        }
        count => {
            out.push(0xdd);
            out.extend_from_slice(&count.to_be_bytes());
        }
    }
    for voter in configuration.voters() {
        let address = voter.address.as_str();
        match u32::try_from(address.len()).unwrap_or(u32::MAX) {
            length @ 0..32 => out.push(0xa0 | length as u8),
            length @ 32..0x1_0000 => {
                out.push(0xda);
                out.extend_from_slice(&(length as u16).to_be_bytes());
            }
            length => {
                out.push(0xdb);
                out.extend_from_slice(&length.to_be_bytes());
            }
        }
        out.extend_from_slice(address.as_bytes());
    }
    out
}

fn servers_json(servers: &[Server]) -> Vec<ServerJson<'_>> {
    let mut all = Vec::with_capacity(servers.len());
    for server in servers {
        all.push(ServerJson {
            suffrage: u8::from(server.suffrage == Suffrage::Nonvoter),
            id: server.id.as_str(),
            address: server.address.as_str(),
            incarnation: non_zero(server.incarnation.0),
        });
    }
    all
}

impl StoredMeta {
    /// One line of JSON, escaped as Go's encoder does.
    pub(super) fn encode(&self, id: &str) -> io::Result<Vec<u8>> {
        let Self { meta, crc } = self;
        let json = MetaJson {
            version: 1,
            id,
            index: meta.last.index.0,
            term: meta.last.term.0,
            peers: BASE64.encode(peers(&meta.configuration)),
            configuration: ConfigurationJson {
                servers: servers_json(meta.configuration.servers()),
                outgoing: servers_json(meta.configuration.outgoing()),
                epoch: non_zero(meta.configuration.raw_cluster_id()),
            },
            configuration_index: meta.configuration_index.0,
            size: meta.size,
            crc: crc.map(|crc| BASE64.encode(crc.to_be_bytes())),
            history: meta.configuration.history(),
            annex: BASE64.encode(&meta.annex),
        };
        // These characters occur only inside JSON strings, so a global replacement is safe.
        let text = serde_json::to_string(&json)?
            .replace('<', "\\u003c")
            .replace('>', "\\u003e")
            .replace('&', "\\u0026")
            .replace('\u{2028}', "\\u2028")
            .replace('\u{2029}', "\\u2029");
        Ok((text + "\n").into_bytes())
    }

    /// Parses meta.json. Keys are case-insensitive, and unknown keys are ignored.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let value: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        let object = Object::of(&value, "the file")?;
        match object.number("Version")? {
            1 => {}
            other => return Err(format!("unsupported version {other}; expected 1")),
        }
        let configuration = Object::of(object.get("Configuration")?, "Configuration")?;
        let list = |list: &Value| -> Result<Vec<Server>, String> {
            list.as_array().ok_or("Servers is not a list")?.iter().map(server).collect()
        };
        let servers = list(configuration.get("Servers")?)?;
        let outgoing = configuration.get("Outgoing").map_or_else(|_| Ok(Vec::new()), list)?;
        let cluster_id = configuration.optional("Epoch")?;
        let crc = match object.get("CRC")? {
            Value::Null => return Err("the snapshot was never completed".to_owned()),
            Value::String(text) => BASE64.decode(text).map_err(|error| error.to_string())?,
            _ => return Err("CRC is not a string".to_owned()),
        };
        let crc = <[u8; 8]>::try_from(crc).map_err(|_| "CRC is not 8 bytes long")?;
        let history = object.get("History").ok().map(History::deserialize).transpose();
        let history = history.map_err(|error| format!("History is invalid: {error}"))?;
        let annex = object.get("Annex").ok().and_then(Value::as_str).unwrap_or_default();
        let annex = BASE64.decode(annex).map_err(|error| format!("Annex is invalid: {error}"))?;
        Ok(Self {
            meta: SnapshotMeta {
                last: EntryId {
                    term: Term(object.term_or_index("Term")?),
                    index: LogIndex(object.term_or_index("Index")?),
                },
                configuration: Configuration::joint(servers, outgoing)
                    .with_raw_cluster_id(cluster_id)
                    .with_history(history),
                configuration_index: LogIndex(object.term_or_index("ConfigurationIndex")?),
                size: object.number("Size")?,
                annex: annex.into(),
            },
            crc: Some(u64::from_be_bytes(crc)),
        })
    }
}

fn server(value: &Value) -> Result<Server, String> {
    let object = Object::of(value, "a server")?;
    let suffrage = match object.number("Suffrage")? {
        0 => Suffrage::Voter,
        // 2 is a staging server of old versions, which does not vote either.
        1 | 2 => Suffrage::Nonvoter,
        other => return Err(format!("unknown suffrage {other}")),
    };
    let incarnation = Incarnation(object.optional("Incarnation")?);
    Ok(Server {
        id: object.text("ID")?.into(),
        address: object.text("Address")?.into(),
        suffrage,
        incarnation,
    })
}

/// A JSON object with case-insensitive key lookup.
struct Object<'a>(&'a Map<String, Value>);

impl<'a> Object<'a> {
    fn of(value: &'a Value, name: &str) -> Result<Self, String> {
        value.as_object().map(Self).ok_or_else(|| format!("{name} is not an object"))
    }

    fn get(&self, key: &str) -> Result<&'a Value, String> {
        let found = self.0.get(key);
        let any_case =
            || self.0.iter().find(|(other, _)| other.eq_ignore_ascii_case(key)).map(|(_, value)| value);
        found.or_else(any_case).ok_or_else(|| format!("{key} is missing"))
    }

    fn number(&self, key: &str) -> Result<u64, String> {
        self.get(key)?.as_u64().ok_or_else(|| format!("{key} is not a number"))
    }

    /// Reads a number that defaults to zero.
    fn optional(&self, key: &str) -> Result<u64, String> {
        if self.get(key).is_err() { Ok(0) } else { self.number(key) }
    }

    /// Reads a term or an index.
    fn term_or_index(&self, key: &str) -> Result<u64, String> {
        let number = self.number(key)?;
        if number < NUMBER_LIMIT { Ok(number) } else { Err(format!("{key} {number} is out of range")) }
    }

    fn text(&self, key: &str) -> Result<&'a str, String> {
        self.get(key)?.as_str().ok_or_else(|| format!("{key} is not a string"))
    }
}
