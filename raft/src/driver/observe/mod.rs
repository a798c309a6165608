//! What a server publishes about itself: events, metrics and views of its state.

mod events;
pub(super) mod observers;
mod publish;
pub(super) mod publisher;
pub(super) mod views;
pub(super) mod watchers;
