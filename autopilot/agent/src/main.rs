//! The `autopilot` binary, a thin wrapper around the library.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Returns freed memory to the OS; the default allocator would keep most of it.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    // Transparent huge pages more than double the resident memory of a server. The feature `no_thp` would also take them
    // from the command that `lock` runs.
    mimalloc::option_set_enabled(mimalloc::sys::mi_option_allow_thp, false);
    autopilot_agent::command_line()
}
