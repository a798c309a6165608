//! The `autopilot` binary, a thin wrapper around the library.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Returns freed memory to the OS; the default allocator would keep most of it.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    // mimalloc's `no_thp` only stops it from asking for huge pages. A host that always uses them would round each
    // thread's memory up to 2 MiB.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    autopilot_agent::command_line()
}
