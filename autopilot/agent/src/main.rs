//! The `autopilot` binary, a thin wrapper around the library.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Returns freed memory to the OS; the default allocator would keep most of it.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    autopilot_agent::command_line()
}
