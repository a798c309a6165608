//! Converts times from one clock to another, because leaders share none.

use std::collections::BTreeMap;

use raft_types::{ServerId, Time};

use crate::model::{History, MemoryEntries, Override, Overrides, ServerHistory};

/// Converts a time to another clock, on which `from` corresponds to `to`.
pub(crate) fn shift(at: &mut Time, from: Time, to: Time) {
    *at = if *at >= from { to + at.since(from) } else { to - from.since(*at) };
}

pub(crate) fn shift_history(history: &mut History, from: Time, to: Time) {
    let shift_time = |at: &mut Time| shift(at, from, to);
    history.servers.values_mut().for_each(|server| shift_server(server, from, to));
    history.first_state_at.iter_mut().for_each(shift_time);
    history.last_state_at.iter_mut().for_each(shift_time);
    history.changes.iter_mut().for_each(shift_time);
    history.removals.iter_mut().for_each(shift_time);
    history.voter_removed_at.iter_mut().for_each(shift_time);
    history.suspended.iter_mut().for_each(|suspension| shift(&mut suspension.until, from, to));
    history.tombstones.values_mut().for_each(|tombstone| shift(&mut tombstone.at, from, to));
}

fn shift_server(history: &mut ServerHistory, from: Time, to: Time) {
    let shift_time = |at: &mut Time| shift(at, from, to);
    shift_time(&mut history.since);
    shift_time(&mut history.flaps_at);
    history.stats_at.iter_mut().for_each(shift_time);
    history.sampled_at.iter_mut().for_each(shift_time);
    history.progress_at.iter_mut().for_each(shift_time);
}

pub(crate) fn shift_overrides(overrides: &mut Overrides, from: Time, to: Time) {
    let shift_time = |at: &mut Time| shift(at, from, to);
    let shift_map = |entries: &mut BTreeMap<ServerId, Override>| {
        entries.values_mut().for_each(|entry| shift(&mut entry.at, from, to));
    };
    shift_map(&mut overrides.cordoned);
    shift_map(&mut overrides.drained);
    overrides.leaving.values_mut().for_each(shift_time);
    if let Some(pause) = &mut overrides.paused {
        shift_time(&mut pause.until);
        shift_time(&mut pause.order.at);
    }
    for window in overrides.windows.iter_mut() {
        shift_time(&mut window.from);
        shift_time(&mut window.until);
        shift_time(&mut window.order.at);
    }
}

pub(crate) fn shifted_memory(memory: &MemoryEntries, from: Time, to: Time) -> MemoryEntries {
    let mut memory = memory.clone();
    memory.times_mut().for_each(|at| shift(at, from, to));
    memory
}
