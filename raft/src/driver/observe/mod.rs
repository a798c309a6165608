//! What a server publishes about itself: events, metrics and views of its state.

pub(super) mod observers;
pub(super) mod views;
pub(super) mod watchers;
