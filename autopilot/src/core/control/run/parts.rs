//! The plain parts of a run's state. Each is changed only by the file that its comment names.

use std::time::Duration;

use raft_types::Time;

use crate::core::control::wake::Wake;
use crate::core::input::inputs::KnownServers;
use crate::model::{ChosenModes, Config, MemoryEntries, Roster, Tombstone};

/// What the application has said last (`responses`).
#[derive(Clone, Debug, Default)]
pub(super) struct Responses {
    pub(super) config: Option<Config>,
    pub(super) chosen_modes: ChosenModes,
    pub(super) known: KnownServers,
    pub(super) known_at: Time,
}

/// When the loops run next (`schedule`).
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    pub(super) started: Time,
    pub(super) update_interval: Duration,
    pub(super) reconcile_interval: Duration,
    pub(super) next_reconcile: Time,
    pub(super) last_probe: Time,
    /// `None` if the mode `fast_repair` is off.
    pub(super) wake: Option<Wake>,
}

impl Schedule {
    pub(super) fn new(now: Time, update_interval: Duration, reconcile_interval: Duration) -> Self {
        let next_reconcile = now + reconcile_interval;
        Self {
            started: now,
            update_interval,
            reconcile_interval,
            next_reconcile,
            last_probe: now,
            wake: None,
        }
    }
}

/// What the stored ledger lacks (`ledger`).
#[derive(Clone, Debug, Default)]
pub(super) struct Storage {
    pub(super) stored_at: Time,
    /// Whether an override, a hold or a requested removal has changed since then.
    pub(super) has_unstored_promise: bool,
    /// The same for the marks of the roster and the listings.
    pub(super) has_unstored_mark: bool,
    /// Whether an absent server has returned. The next leader would find it missing too early if it failed again.
    pub(super) has_unstored_return: bool,
    /// The tombstone of a removal that is about to be submitted.
    pub(super) next_tombstone: Option<Tombstone>,
    pub(super) recovered_as: Option<u64>,
}

/// The present and former members (`roster`).
#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    pub(super) roster: Roster,
    /// The position in the rotation of calls to removed servers.
    pub(super) calls: usize,
}

/// The results of a round that the next one needs beside its history, also under another leader (`run`).
#[derive(Clone, Debug, Default)]
pub(super) struct Carried {
    /// See `Evidence::settled_voters`.
    pub(super) settled_voters: Option<usize>,
    pub(super) promoter_memory: MemoryEntries,
}
