//! What a release left behind goes on working: the data that it wrote, and the programs that were written for it.

#![allow(deprecated, reason = "these programs use the names of their release")]
#![allow(clippy::disallowed_methods, reason = "these programs start tasks, as drivers do")]

mod agent;
mod calls;
mod data;
mod ports;
mod shapes;
