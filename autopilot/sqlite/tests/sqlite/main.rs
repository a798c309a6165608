//! The public API, on one database through `Durable`.

#![allow(clippy::disallowed_methods, reason = "these tests wait on a real clock")]

mod batching;
mod budget;
mod commands;
mod copies;
mod files;
mod growth;
mod math;
mod migrations;
mod plain;
mod support;
