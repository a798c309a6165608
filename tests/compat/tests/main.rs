//! Backward compatibility: the data that releases wrote, and the programs written against them, keep working.
//!
//! `agent` pins the agent crate's exports, `calls` the method signatures, `shapes` the fields and variants of public
//! types, and `ports` the traits that programs implement. `data` opens the data directories of earlier releases.

#![allow(deprecated, reason = "these programs use the names of their release")]
#![allow(clippy::disallowed_methods, reason = "these programs spawn their own tasks")]

mod agent;
mod calls;
mod data;
mod ports;
mod shapes;
