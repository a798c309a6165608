//! Converts times from one clock to another, because leaders share none.

use raft_types::Time;

use crate::model::{History, MemoryEntries, Overrides};

/// Converts a time to another clock, on which `from` corresponds to `to`.
pub(crate) fn shift(at: &mut Time, from: Time, to: Time) {
    *at = if *at >= from { to + at.since(from) } else { to - from.since(*at) };
}

pub(crate) fn shift_history(history: &mut History, from: Time, to: Time) {
    let shift_time = |at: &mut Time| shift(at, from, to);
    for server in history.servers.values_mut() {
        shift_time(&mut server.since);
        shift_time(&mut server.flaps_at);
        server.stats_at.iter_mut().for_each(shift_time);
        server.sampled_at.iter_mut().for_each(shift_time);
        server.progress_at.iter_mut().for_each(shift_time);
    }
    history.first_state_at.iter_mut().for_each(shift_time);
    history.last_state_at.iter_mut().for_each(shift_time);
    history.changes.iter_mut().for_each(shift_time);
    history.removals.iter_mut().for_each(shift_time);
    history.voter_removed_at.iter_mut().for_each(shift_time);
    history.suspended.iter_mut().for_each(|suspension| shift(&mut suspension.until, from, to));
    history.tombstones.values_mut().for_each(|tombstone| shift(&mut tombstone.at, from, to));
}

pub(crate) fn shift_overrides(overrides: &mut Overrides, from: Time, to: Time) {
    let shift_time = |at: &mut Time| shift(at, from, to);
    given_times(overrides).for_each(shift_time);
    overrides.leaving.values_mut().for_each(shift_time);
    overrides.paused.iter_mut().for_each(|pause| shift_time(&mut pause.until));
    overrides
        .windows
        .iter_mut()
        .flat_map(|window| [&mut window.from, &mut window.until])
        .for_each(shift_time);
}

/// Returns when each override was given.
pub(crate) fn given_times(overrides: &mut Overrides) -> impl Iterator<Item = &mut Time> {
    let Overrides { paused, cordoned, drained, windows, .. } = overrides;
    let timed = paused.iter_mut().map(|it| &mut it.order).chain(windows.iter_mut().map(|it| &mut it.order));
    cordoned.values_mut().chain(drained.values_mut()).chain(timed).map(|it| &mut it.at)
}

pub(crate) fn shifted_memory(memory: &MemoryEntries, from: Time, to: Time) -> MemoryEntries {
    let mut memory = memory.clone();
    memory.times_mut().for_each(|at| shift(at, from, to));
    memory
}
