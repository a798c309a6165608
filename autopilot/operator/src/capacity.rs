//! Selects what clients see of autopilot's capacity, and numbers its changes for blocking queries.

use autopilot::{Autopilot, Term};
use parking_lot::Mutex;

use crate::api::capacity::Capacity;
use crate::clock::unix_ms;
use crate::host::Host;

/// The term takes the upper bits of an index, so a new leader's indexes exceed those of earlier ones.
const TERM_SHIFT: u32 = 32;

/// Returns the capacity if autopilot knows it, without the machines that are unsafe to terminate.
pub(crate) fn current(host: &dyn Host, autopilot: &Autopilot) -> Option<Capacity> {
    Some(for_clients(&*autopilot.capacity()?, host, autopilot))
}

pub(crate) fn for_clients(
    capacity: &autopilot::capacity::Capacity,
    host: &dyn Host,
    autopilot: &Autopilot,
) -> Capacity {
    let terminable = capacity.terminable.iter().filter(|server| host.may_terminate(autopilot, server));
    Capacity {
        wanted: capacity.wanted,
        missing: capacity.missing.iter().map(Into::into).collect(),
        terminable: terminable.map(Into::into).collect(),
    }
}

/// The capacity that was served last, and its index.
#[derive(Debug, Default)]
pub(crate) struct CapacityIndex(Mutex<(Option<Capacity>, u64)>);

impl CapacityIndex {
    /// Returns an index that rises whenever the term or the capacity changes.
    pub(crate) fn of(&self, term: Term, capacity: &Capacity) -> u64 {
        let (served, index) = &mut *self.0.lock();
        let first = term.0 << TERM_SHIFT;
        if *index < first || served.as_ref() != Some(capacity) {
            // A watcher can restart within a term. The time keeps it from reusing an index.
            *index = (*index + 1).max(first | ((unix_ms() / 1000) % (1 << TERM_SHIFT)));
            *served = Some(capacity.clone());
        }
        *index
    }
}
