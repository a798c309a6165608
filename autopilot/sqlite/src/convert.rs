//! Turns an existing SQLite file into a backup.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, absolute};
use std::sync::Arc;

use autopilot_node::{Context, DatabaseResult, Durable, backup};

use crate::command::Command;
use crate::database::Sqlite;
use crate::view::View;
use crate::{math, schema, snapshot};

/// Writes the SQLite file `from` as the backup `to`, which `autopilot snapshot restore` loads into a cluster of the
/// application `name`. The file has had the first `migrations` of `C`, and the restore runs the others.
///
/// It only reads `from`, and keeps a temporary copy beside `to`. It drops the statistics of `ANALYZE`. Blocks.
///
/// # Errors
/// The file lacks something that those migrations create, violates a foreign key, or cannot be read or replicated; or
/// `to` exists or cannot be written.
pub fn write_backup<C: Command>(name: &str, migrations: u32, from: &Path, to: &Path) -> io::Result<()> {
    let directory = tempfile::tempdir_in(absolute(to)?.parent().unwrap_or(to))?;
    let copy = Sqlite::<C>::open(directory.path()).map_err(io::Error::other)?;
    let view = load(&copy, migrations, from)
        .map_err(|error| io::Error::other(format!("{}: {error}", from.display())))?;
    backup::write_database::<Sqlite<C>>(name, migrations, &view, to)
}

fn load<C: Command>(copy: &Sqlite<C>, migrations: u32, from: &Path) -> DatabaseResult<View> {
    let mut transaction = copy.begin()?;
    let mut context = Context::default();
    context.format = migrations;
    Sqlite::<C>::migrate(&mut transaction, 0, &context)??;
    copy.commit(transaction, &[])?;
    let source = View::open(&absolute(from)?, &Arc::default())?;
    if let Some(missing) = names(&copy.view()?)?.difference(&names(&source)?).next() {
        return Err(format!("it lacks the {missing}, which exists after migration {migrations}").into());
    }
    let mut transaction = copy.begin()?;
    transaction.0.import(|add| snapshot::export(&source, add))?;
    copy.commit(transaction, &[])?;
    let view = copy.view()?;
    schema::verify(&view, &math::open_in_memory()?)?;
    Ok(view)
}

fn names(view: &View) -> rusqlite::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for (kind, name, _) in schema::objects(view)? {
        if kind == "table" {
            for (column,) in
                schema::select::<(String,)>(view, "SELECT name FROM pragma_table_xinfo(?)", [&name])?
            {
                names.insert(format!("column {name}.{column}").to_ascii_lowercase());
            }
        } else {
            names.insert(format!("{kind} {name}").to_ascii_lowercase());
        }
    }
    Ok(names)
}
