//! A service that keeps its state in redb and has its own promoter, the policy that decides which servers vote. It
//! takes the flags of `autopilot agent`.
//!
//! `POST /notes/KEY` appends the body to a note, and `GET /notes/KEY` reads it. Start each server with `--meta rack=NAME`.

#[path = "../../../raft/examples/durable/store.rs"]
mod store;

use std::io;
use std::process::ExitCode;

use autopilot_node::autopilot::{Changes, Promoter, PromoterInput};
use autopilot_node::axum::extract::{Path, State};
use autopilot_node::axum::{Router, routing::get};
use autopilot_node::{Error, Node, Raw};
use bytes::Bytes;

type Notes = Node<Raw<store::Reader>>;

/// Promotes a server only if its rack has no healthy voter.
struct OnePerRack;

impl Promoter for OnePerRack {
    fn name(&self) -> &'static str {
        "one-per-rack"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        for (rack, servers) in input.state.by_metadata("rack") {
            if !servers.iter().any(|server| server.is_healthy_voter())
                && let Some(candidate) = servers.iter().find(|server| server.is_promotable(input.now))
            {
                changes.promote(&candidate.id, format!("rack {rack} has no healthy voter"));
            }
        }
        changes
    }
}

async fn append(State(node): State<Notes>, Path(key): Path<String>, text: String) -> Result<Bytes, Error> {
    if key.contains('=') {
        return Err(Error::BadRequest("a key must not contain =".to_owned()));
    }
    node.propose(format!("{key}={text}")).await
}

async fn read(State(node): State<Notes>, Path(key): Path<String>) -> Result<Vec<u8>, Error> {
    node.linearizable_read().await?;
    let note = node.reader()(key.as_bytes()).map_err(|error| Error::Unavailable(error.to_string()))?;
    note.ok_or_else(|| Error::NotFound(format!("there is no note {key:?}")))
}

fn main() -> ExitCode {
    let open = |data_dir: &std::path::Path| {
        let store = store::Store::open_or_replace(&data_dir.join("notes.redb")).map_err(io::Error::other)?;
        let reader = store.reader();
        Ok((store, reader))
    };
    Node::raw_builder("notes", open)
        .promoter(OnePerRack)
        .routes(|node| Router::new().route("/notes/{key}", get(read).post(append)).with_state(node))
        .main()
}
