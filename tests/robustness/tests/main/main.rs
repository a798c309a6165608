//! Tests of the search's checks, and plans that cover what generated ones reach too rarely.

#![cfg(target_os = "linux")]

mod plans;
mod porcupine;
