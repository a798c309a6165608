//! The servers of a run, and the faults that currently hold for them.

mod roles;
mod server;
mod site;
mod supervisor;
mod truth;

pub(crate) use server::{SET_ASIDE, copy};
pub(crate) use site::{BACKUP_INTERVAL, SPARE, ZONES};
pub(crate) use supervisor::Cluster;
pub(crate) use truth::{Fault, Forfeit, Integrity};
