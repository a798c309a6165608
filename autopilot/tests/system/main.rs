//! The slow tests of the driver.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

#[path = "../support/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the fast tier uses the rest")]
mod support;

mod examples;
mod random_calls;
