//! Reads all rows of a database on another thread, and notices if that keeps failing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raft::EntryId;

use super::checkpoint;
use super::database::Database;
use super::rows::{self, Step};
use crate::machine::durable::{Durable, Failure, FailureKind, catch_panic};

/// A failed scan is repeated on a new view after each of these pauses, before the database counts as unreadable.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];

/// A view that waits to be scanned.
pub(super) struct Scan<D: Durable> {
    /// The instance stays open for as long as its view.
    view: io::Result<(D::View, Arc<D>)>,
    database: Arc<Database<D>>,
}

impl<D: Durable> Scan<D> {
    pub(super) fn begin(database: &Arc<Database<D>>) -> Self {
        let view = database.published().and_then(|it| Ok((it.view().map_err(Failure::of::<D>)?, it)));
        Self { view, database: Arc::clone(database) }
    }

    /// Scans the state, which must be at the entry `applied`.
    pub(super) fn run<T>(
        self,
        name: &'static str,
        applied: EntryId,
        scan: impl FnOnce(&D::View, Step<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let database = Arc::clone(&self.database);
        let result = self.attempt(name, |view, step| {
            let result = scan(view, step)?;
            checkpoint::check_position::<D>(view, applied).map(|()| result)
        });
        if let Err(error) = &result
            && may_be_damage(error)
            && database.progress.unreadable.lock().is_none()
            && keeps_failing(&database)
        {
            tracing::error!(%error, "the database cannot be read");
            *database.progress.unreadable.lock() = Some(error.to_string());
        }
        result
    }

    fn attempt<T>(
        self,
        name: &'static str,
        scan: impl FnOnce(&D::View, Step<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let opened = self.view?;
        let database = self.database;
        let mut operation = database.progress.work.begin(name, &database.data_dir);
        let mut step = || database.published().and_then(|_| operation.step());
        let result = catch_panic::<D, _>(|| scan(&opened.0, &mut step))?;
        *database.progress.unreadable.lock() = None;
        Ok(result)
    }
}

pub(super) fn may_be_damage(error: &io::Error) -> bool {
    matches!(Failure::kind_of(error), Some(FailureKind::Damaged | FailureKind::Other))
}

/// Whether further scans fail too, and not for a lock or a lack of resources.
pub(super) fn keeps_failing<D: Durable>(database: &Arc<Database<D>>) -> bool {
    RETRY_PAUSES.into_iter().all(|pause| {
        std::thread::sleep(pause);
        let result = Scan::begin(database).attempt("check", |view, step| {
            rows::for_each::<D>(view, |_| step())?;
            checkpoint::read::<D>(view)
        });
        result.is_err_and(|error| may_be_damage(&error))
    })
}
