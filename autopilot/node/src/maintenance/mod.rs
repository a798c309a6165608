//! Protects the data: backups, the repair of one server, and the recovery of a cluster that has lost its quorum.

pub mod backup;

pub(crate) mod conditions;
pub(crate) mod recovery;
pub(crate) mod repair;
