//! The `autopilot` binary, a thin wrapper around the library.

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use mimalloc::MiMalloc;

/// Returns freed memory to the OS; the default allocator would keep most of it.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn set_up_allocator() {
    // Transparent huge pages more than double the resident memory of a server. Most programs should use the feature
    // `no_thp`, which also covers the allocations before `main`. Here it would affect the command that `lock` runs, so
    // `.cargo/config.toml` covers those.
    mimalloc::option_set_enabled(mimalloc::sys::mi_option_allow_thp, false);
    // By itself, mimalloc keeps freed memory for four seconds, and then until thousands of further allocations.
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    let _ = thread::Builder::new().name("mimalloc".to_owned()).spawn(|| {
        loop {
            thread::park_timeout(Duration::from_secs(1));
            mimalloc::collect(false);
        }
    });
}

fn main() -> ExitCode {
    set_up_allocator();
    autopilot_agent::command_line()
}
