//! The application on `autopilot-node`. Its state is in memory, or in the `DATABASE` `redb` or `sqlite`.

#![allow(clippy::disallowed_methods, reason = "an injected fault blocks `apply` on purpose")]

mod durable;
mod kv;
mod sqlite;
mod state;

use std::process::ExitCode;
use std::time::Duration;

use autopilot_node::{Error, Node, OnDisk, Replicated};
use autopilot_sqlite::{Sqlite, rusqlite::Connection};
use axum::extract::State as Extract;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Router, routing::any};

use kv::{Read, Request};
use state::{Command, State};

/// The manual's memory formula assumes it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

impl Command {
    /// Returns a prefix of all keys that it reads or writes.
    fn key(&self) -> &str {
        let (Self::Put { key, .. } | Self::Delete { key, .. } | Self::Increment { key }) = self;
        key
    }
}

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
    Sqlite(Node<OnDisk<Sqlite<Command>>>),
}

impl Server {
    fn routes(self) -> Router {
        Router::new()
            .route("/v1/kv/hold-view", any(hold_view))
            .route("/v1/kv/", any(serve))
            .route("/v1/kv/{*key}", any(serve))
            .with_state(self)
    }

    async fn propose(&self, command: Command) -> Result<Response, Error> {
        let succeeded = match self {
            Self::Typed(node) => node.propose(&command).await?,
            Self::Durable(node) => node.propose(&command).await?,
            // No command is invalid, so only a damaged replica rejects one. The others may have applied it.
            Self::Sqlite(node) => match node.propose(&command).await? {
                Ok(succeeded) => succeeded,
                Err(rejected) => {
                    return Ok((StatusCode::INTERNAL_SERVER_ERROR, rejected.to_string()).into_response());
                }
            },
        };
        Ok(succeeded.to_string().into_response())
    }

    async fn read(&self, read: &Read) -> Result<Response, Error> {
        let Read { key, stale, .. } = read;
        let respond = |state: &State| Ok::<_, Error>(read.respond(state));
        let load = |view: &_| {
            respond(&durable::Store::read(view, key).map_err(|error| Error::Unavailable(error.to_string()))?)
        };
        let query = |db: &Connection| {
            respond(&sqlite::load(db, key).map_err(|error| Error::Unavailable(error.to_string()))?)
        };
        match self {
            Self::Typed(node) if *stale => node.try_read_stale(respond)?,
            Self::Typed(node) => node.read(respond).await?,
            Self::Durable(node) if *stale => node.try_read_stale(load)?,
            Self::Durable(node) => node.read(load).await?,
            Self::Sqlite(node) if *stale => node.try_read_stale(|view| query(view))?,
            Self::Sqlite(node) => node.read(|view| query(view)).await?,
        }
    }
}

async fn serve(Extract(server): Extract<Server>, request: Request) -> Result<Response, Error> {
    match request {
        Request::Read(read) => server.read(&read).await,
        Request::Write(command) => server.propose(command).await,
    }
}

/// Responds once a view is open, which stays so until the process ends.
async fn hold_view(Extract(server): Extract<Server>) -> Result<&'static str, Error> {
    let (opened, is_open) = tokio::sync::oneshot::channel();
    let hold = || {
        let _ = opened.send(());
        std::thread::sleep(Duration::MAX);
    };
    std::thread::spawn(move || match server {
        Server::Typed(_) => Ok(()),
        Server::Durable(node) => node.try_read_stale(|_| hold()),
        Server::Sqlite(node) => node.try_read_stale(|_| hold()),
    });
    is_open.await.map(|()| "true").map_err(|_| Error::Unavailable("no view was opened".to_owned()))
}

fn main() -> ExitCode {
    // As the manual advises.
    mimalloc::option_set_enabled(mimalloc::sys::mi_option_allow_thp, false);
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    std::thread::spawn(|| {
        loop {
            std::thread::park_timeout(Duration::from_secs(1));
            mimalloc::collect(false);
        }
    });
    match std::env::var("DATABASE").as_deref() {
        Ok("redb") => Node::durable_builder("durable", durable::Store::open)
            .routes(|node| Server::Durable(node).routes())
            .main(),
        Ok("sqlite") => {
            autopilot_sqlite::builder("sqlite").routes(|node| Server::Sqlite(node).routes()).main()
        }
        _ => Node::builder("typed", State::default()).routes(|node| Server::Typed(node).routes()).main(),
    }
}
