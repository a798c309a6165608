//! The slow tests of whole servers and of the storage.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

#[path = "../support/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the fast tier uses the rest")]
mod support;

#[cfg(unix)]
mod bad_input;
mod driver_simulation;
#[cfg(target_os = "linux")]
mod overlayfs;
mod storage_crash;
