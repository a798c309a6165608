//! The application on `autopilot-node`. Its state is in memory, or on disk if `DURABLE` is set.

#![allow(clippy::disallowed_methods, reason = "an injected fault blocks `apply` on purpose")]

mod durable;
mod kv;
mod state;

use std::process::ExitCode;

use autopilot_node::{Error, Node, OnDisk, Replicated};
use axum::extract::State as Extract;
use axum::response::{IntoResponse, Response};
use axum::{Router, routing::any};

use kv::{Read, Request};
use state::{Command, State};

impl Replicated for State {
    type Command = Command;
    type Response = bool;

    fn apply(&mut self, command: Command) -> bool {
        self.execute(command).is_some()
    }
}

#[derive(Clone)]
enum Server {
    Typed(Node<State>),
    Durable(Node<OnDisk<durable::Store>>),
}

impl Server {
    fn routes(self) -> Router {
        Router::new().route("/v1/kv/", any(serve)).route("/v1/kv/{*key}", any(serve)).with_state(self)
    }

    async fn propose(&self, command: Command) -> Result<Response, Error> {
        let succeeded = match self {
            Self::Typed(node) => node.propose(&command).await?,
            Self::Durable(node) => node.propose(&command).await?,
        };
        Ok(succeeded.to_string().into_response())
    }

    async fn read(&self, read: &Read) -> Result<Response, Error> {
        let Read { key, stale, .. } = read;
        let respond = |state: &State| Ok::<_, Error>(read.respond(state));
        let load = |view: &_| {
            respond(&durable::Store::read(view, key).map_err(|error| Error::Unavailable(error.to_string()))?)
        };
        match self {
            Self::Typed(node) if *stale => node.try_read_stale(respond)?,
            Self::Typed(node) => node.read(respond).await?,
            Self::Durable(node) if *stale => node.try_read_stale(load)?,
            Self::Durable(node) => node.read(load).await?,
        }
    }
}

async fn serve(Extract(server): Extract<Server>, request: Request) -> Result<Response, Error> {
    match request {
        Request::Read(read) => server.read(&read).await,
        Request::Write(command) => server.propose(command).await,
    }
}

fn main() -> ExitCode {
    if std::env::var_os("DURABLE").is_some() {
        Node::durable_builder("durable", durable::Store::open)
            .routes(|node| Server::Durable(node).routes())
            .main()
    } else {
        Node::builder("typed", State::default()).routes(|node| Server::Typed(node).routes()).main()
    }
}
