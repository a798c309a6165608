//! A replicated SQLite database for [`autopilot_node`].
//!
//! Implement [`Command`], which has the migrations and applies one command, and start a server from [`builder`].
//! `docs/guides/sqlite.md` is the guide, and `examples/shop.rs` a complete service.

mod budget;
mod clock;
mod command;
mod compat;
mod convert;
mod database;
mod deferred;
mod error;
mod growth;
mod guard;
mod index_check;
mod indexed_time;
mod math;
mod pending;
mod random;
mod row;
mod schema;
mod script;
mod snapshot;
mod temp_dir;
mod vacuum;
mod view;
mod wal;
mod writer;

use autopilot_node::{Builder, OnDisk};

pub use autopilot_node::Context;
pub use rusqlite;

pub use self::command::Command;
pub use self::convert::write_backup;
pub use self::database::{Sqlite, Transaction};
pub use self::error::{Error, Rejected, RejectedKind, Result};
pub use self::row::Rows;
pub use self::view::View;

/// A server whose database is changed by the commands `C`.
pub type Node<C> = autopilot_node::Node<OnDisk<Sqlite<C>>>;

/// Returns the builder of a server of the application `name`. Its format is the number of migrations.
pub fn builder<C: Command>(name: &str) -> Builder<OnDisk<Sqlite<C>>> {
    const { assert!(!C::MIGRATIONS.is_empty(), "the first migration must create the tables") };
    Node::durable_builder(name, Sqlite::open).format(C::MIGRATIONS.len() as u32)
}

/// Runs a query off the async runtime, once this server has every command that was acknowledged before the call.
/// Dropping the future ends the query.
///
/// # Errors
/// Those of `Node::read`, and that of the query, with the status of its [`RejectedKind`].
pub async fn read<C: Command, T: Send + 'static>(
    node: &Node<C>,
    query: impl FnOnce(&rusqlite::Connection) -> rusqlite::Result<T> + Send + 'static,
) -> Result<T, autopilot_node::Error> {
    Ok(node.spawn_read(|view| query(view)).await?.map_err(Error::from)?)
}
