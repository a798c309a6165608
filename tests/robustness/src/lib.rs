//! The robustness search: generated faults on real processes, judged by ground truth. `README.md` describes it.

#![cfg(target_os = "linux")]
#![allow(clippy::disallowed_methods, reason = "the search waits for real processes on a real clock")]

mod checks;
pub mod cli;
mod cluster;
mod defects;
mod journal;
mod label;
pub mod launcher;
#[allow(missing_docs, reason = "most faults are described by their names")]
pub mod plan;
pub mod report;
mod run;
mod search;
mod shrink;
mod summary;
mod workload;

pub use checks::porcupine;
