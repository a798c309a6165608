//! The trait that an application implements.

use autopilot_node::Context;
use rusqlite::Connection;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Result;

/// A change of the database, usually an enum. Every server applies every command.
pub trait Command: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// What the proposer gets, unless the command is [rejected](crate::Rejected).
    type Response: Serialize + DeserializeOwned;

    /// The SQL scripts that build the schema. In format N, the first N have run. The data refuses a build in which
    /// one of those has changed or moved.
    const MIGRATIONS: &'static [&'static str];

    /// Applies the command, as if in a transaction of its own.
    ///
    /// It may run more than once, and must depend only on the command, the data and the context. SQL that would break
    /// this rule is refused. The methods that describe or configure the connection, such as `total_changes`, `path`
    /// and `create_scalar_function`, cannot be refused: do not call them.
    ///
    /// # Errors
    /// An error undoes the command and goes to its proposer, unless it is a failure of this server's disk or memory.
    fn apply(self, db: &Connection, context: &Context) -> Result<Self::Response>;

    /// Returns the number of migrations that this command needs. It is not proposed until they have run.
    fn required_format(&self) -> u32 {
        1
    }
}
