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
    ///
    /// Line endings do not count as a change. If an edit does not change what a script does, add the line that the refusal
    /// prints, such as `-- autopilot: replaces 1c291ca3 with 7be0d4f2`, to the script. The line holds only for that text, so
    /// a further edit is refused again. A line without `with` holds for the first text with which each server used it.
    ///
    /// `'now'` is the time of the migration. Foreign keys are off while it runs, and are checked afterwards. So a script can
    /// create a new table, copy the rows, drop the old table and rename the new one, and no cascade deletes their children.
    ///
    /// | in a script | what happens |
    /// |---|---|
    /// | `BEGIN`, `COMMIT`, `END` | skipped, because the whole migration is one transaction |
    /// | the pragmas `foreign_keys`, `defer_foreign_keys`, `foreign_key_check` | skipped. A row without its parent rejects the migration |
    /// | the pragmas `journal_mode`, `synchronous`, `busy_timeout`, `cache_size`, `temp_store`, `optimize` | skipped, because the server configures its connections |
    /// | temporary tables, the pragma `legacy_alter_table` | last until the end of the script |
    /// | `CREATE TABLE` for `sqlite_sequence`, statistics and the shadow tables of FTS5 | skipped, so that the output of `.schema` runs |
    /// | `CREATE TABLE ... AS SELECT` with six columns of one name | rejected, because SQLite gives the sixth a random name. Use aliases |
    /// | CR LF | read as LF, also in a string |
    ///
    /// A table without a primary key or an index gets an empty index named `_autopilot_rowids_TABLE`, without which `VACUUM`
    /// would renumber its rows.
    const MIGRATIONS: &'static [&'static str];

    /// Applies the command, as if in a transaction of its own.
    ///
    /// It may run more than once, and must depend only on the command, the data and the context. SQL that would break
    /// this rule is refused. The methods that describe or configure the connection, such as `total_changes`, `path`
    /// and `create_scalar_function`, cannot be refused: do not call them.
    ///
    /// Do not use the shadow tables of FTS5 either, and write `ORDER BY` where order matters, because another version of
    /// SQLite may choose another plan. Foreign keys are on, and deferred ones are checked when the command ends.
    /// `last_insert_rowid` and `changes` begin at 0 in each command.
    ///
    /// Besides [some functions](crate#functions), this SQL is refused:
    ///
    /// | refused | instead |
    /// |---|---|
    /// | in a command, a change of the schema or of `sqlite_sequence` | a migration |
    /// | `ROLLBACK`; in a command also `BEGIN`, `COMMIT` and `SAVEPOINT` | return an error |
    /// | `ATTACH`, virtual tables other than FTS5; in a command also temporary tables | ordinary tables, or `WITH` |
    /// | `ANALYZE` | `INDEXED BY`, `CROSS JOIN` or `likelihood()` to steer a plan |
    /// | the row id 2⁶³ − 1, after which SQLite picks ids at random | a smaller id, or `WITHOUT ROWID` |
    /// | `VACUUM`, `dbstat`, and `PRAGMA` apart from [some in a migration](Self::MIGRATIONS) | nothing: they concern one server's file |
    ///
    /// # Errors
    /// An error undoes the command and goes to its proposer, unless it is a failure of this server's disk or memory.
    fn apply(self, db: &Connection, context: &Context) -> Result<Self::Response>;

    /// Returns the number of migrations that this command needs. It is not proposed until they have run.
    fn required_format(&self) -> u32 {
        1
    }
}
