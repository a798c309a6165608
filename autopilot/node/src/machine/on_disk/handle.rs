//! The side of a database that reads use.

use std::sync::Arc;
use std::{fmt, io};

use tokio::sync::Semaphore;

use super::database::Database;
use crate::machine::durable::Durable;
use crate::machine::store::{Access, TypedState};

/// Each read on another thread holds a view, which may have its own connection and cache.
const SPAWNED_READS_MAX: usize = 16;

/// Marks a [`Node`](crate::Node) whose state is in the [`Durable`] database `D`.
pub struct OnDisk<D> {
    pub(crate) database: Arc<Database<D>>,
    pub(crate) spawned_reads: Arc<Semaphore>,
}

impl<D> OnDisk<D> {
    pub(crate) fn new(database: Arc<Database<D>>) -> Self {
        Self { database, spawned_reads: Arc::new(Semaphore::new(SPAWNED_READS_MAX)) }
    }
}

impl<D> fmt::Debug for OnDisk<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnDisk").finish_non_exhaustive()
    }
}

impl<D: Durable> TypedState for OnDisk<D> {
    type Command = D::Command;
    type Response = D::Response;
    type View = D::View;
}

impl<D: Durable> Access<D::Command, D::View> for OnDisk<D> {
    fn format_of(command: &D::Command) -> u32 {
        D::required_format(command)
    }

    fn with_view<T>(&self, query: impl FnOnce(&D::View) -> T) -> io::Result<T> {
        let instance = self.database.published()?;
        Ok(query(&instance.view().map_err(io::Error::other)?))
    }
}
