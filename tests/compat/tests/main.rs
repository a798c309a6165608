//! Backward compatibility: the data that releases wrote, and the programs written against them, keep working.

#![allow(deprecated, reason = "these programs use the names of their release")]
#![allow(clippy::disallowed_methods, reason = "these programs spawn their own tasks")]

mod agent;
mod calls;
mod data;
mod ports;
mod shapes;
