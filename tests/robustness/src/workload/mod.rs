//! The clients. Each runs on its own thread until the process exits, and records what it saw in the [`Workload`].

pub(crate) mod bulk;
mod locks;
mod probes;
mod registers;
mod shared;
mod watches;

use std::sync::Arc;
use std::thread::spawn;

pub(crate) use probes::SET_PREFIX;
pub(crate) use registers::PERIOD;
pub(crate) use shared::{View, Workload, Write};

/// Starts the clients of one server.
pub(crate) fn start_on(workload: &Arc<Workload>, server: usize) {
    for client in [probes::watch, probes::add_to_set, registers::read, registers::write, watches::run] {
        let workload = Arc::clone(workload);
        spawn(move || client(&workload, server));
    }
}

/// Starts the clients that compete for a lock.
pub(crate) fn start_locks(workload: &Arc<Workload>) {
    workload.records.lock().locks_started = Some(workload.journal.now());
    for client in 0..locks::CLIENTS {
        let workload = Arc::clone(workload);
        spawn(move || locks::compete(&workload, client));
    }
}
