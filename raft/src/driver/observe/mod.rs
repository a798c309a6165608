//! What a server publishes about itself: events, metrics and views of its state.

// Logs the Raft core's events, and passes them to the observers.
mod events;
// The event types, and the application's subscriptions to them.
pub(super) mod observers;
// Publishes the metrics and the leadership state.
mod publish;
// The published state that the `Raft` handle reads without sending a request.
pub(super) mod views;
// Delivers metrics to `watch` subscribers, so that a slow one cannot block the server.
pub(super) mod watchers;
