//! A replicated SQLite database for [`autopilot_node`].
//!
//! Implement [`Command`], which has the migrations and applies one command, and start a server from [`builder`].
//! `docs/guides/sqlite.md` is the guide, and `examples/shop.rs` a complete service.
//!
//! [`Command::MIGRATIONS`] says what a script may contain, and [`Error`] which of SQLite's errors reject a command.
//!
//! # Functions
//! Reads may use every function. Commands and migrations must get the same result on every server, so these rules apply to
//! them:
//!
//! | function | in a command or a migration |
//! |---|---|
//! | the date and time functions | `'now'` is [`Context::time`]. The modifiers `'localtime'` and `'utc'` are refused |
//! | `ceil`, `ceiling`, `floor`, `trunc`, `sqrt`, `mod`, `pi`, `degrees`, `radians` | works, also in an index or a generated column |
//! | `pow`, `power` | works for whole numbers, if the exponent is not negative and the result's magnitude is below 2¹²⁷. Refused for other arguments, and in an index or a generated column |
//! | `exp`, `ln`, `log`, `log2`, `log10`, the trigonometric and hyperbolic functions | refused when it is called, and in an index or a generated column. A view for reads may use it |
//! | `random`, `randomblob`, `total_changes`, and those that describe the build, such as `sqlite_version` | refused when it is called |
//! | `bm25`, and the column `rank` of an FTS5 table | refused in a command, because they use the platform's logarithm. A migration must not store them |
//! | `fts3_tokenizer` | refused, because it returns an address in the process |
//! | `fts5_locale` | refused in a default, and in a schema that has no FTS5 table with `locale=1`. Pass its result only to such a table: it has a random prefix, so replicas differ if you store it elsewhere |
//!
//! A program that compiles SQLite with `SQLITE_ENABLE_MATH_FUNCTIONS` gets SQLite's own math functions, and none of them is
//! refused. Run its servers on one platform.
//!
//! The text `'now'` in a row must not reach a date function in an index or a generated column. Plain SQLite refuses that
//! statement; here the command is rejected if such a row remains at its end. For a `WITHOUT ROWID` table, that check can
//! read the whole table after a command that passes `'now'` to the same function. `date(CURRENT_TIMESTAMP)` avoids it.
//!
//! # The budget of a command
//! A command is rejected once it has taken more steps than [`Builder::command_budget`] allows. SQLite counts the steps of the
//! command's statements and triggers, and each statement costs another 100. The budget does not count your Rust code, the
//! work inside FTS5 or inside one function call, or memory. Migrations and reads have no budget.
//!
//! A recursive query that builds a path needs much time and memory for few steps, so it has a second limit. With the
//! default budget of 250 million, a command may spend 100,000 steps in recursive statements that build text. If it needs
//! more, none of its values or rows may exceed 100,000 bytes. Both numbers are 1/2,500 of the budget, but the limit in bytes
//! is never below 100,000. A statement builds text if it, or one of its views or triggers, uses `||`, `concat`,
//! `concat_ws`, `format`, `printf`, `replace`, or a function that builds or edits JSON.
//!
//! SQLite's version and these rules of counting are the [meter](autopilot_node::Durable::meter). All builds with one meter
//! get the same count. With another meter, counts can differ by hundreds of times, so a server whose meter is not the
//! leader's takes the result that the other servers have recorded.
//!
//! # Full-text tables
//! An FTS5 table that stores its own content is compared by that content, and indexed again when a server is rebuilt. With
//! `content=`, the index itself is copied and compared.

mod budget;
mod clock;
mod command;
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
mod revisions;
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
