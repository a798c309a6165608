//! The binary `autopilot`. All that it does is in the library.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Returns freed memory to the system, most of which the default allocator would keep.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    autopilot_agent::command_line()
}
