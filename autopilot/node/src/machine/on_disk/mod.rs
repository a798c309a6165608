//! Keeps a [`Durable`](crate::Durable) state in its database.

pub(crate) mod checkpoint;
pub(crate) mod database;
pub(crate) mod rows;
pub(crate) mod store;
pub(crate) mod trial;

mod handle;
mod scan;
mod shape;

pub use handle::OnDisk;
