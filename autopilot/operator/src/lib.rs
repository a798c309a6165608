//! The operator HTTP API, events, metrics and web UI of autopilot, for any Raft implementation.
//!
//! An [`Operator`] serves them for a [`Host`]. The simplest host is a [`Supervisor`](autopilot::Supervisor):
//!
//! ```
//! use std::sync::Arc;
//!
//! use autopilot_operator::Operator;
//!
//! fn router(supervisor: Arc<autopilot::Supervisor>) -> axum::Router {
//!     let operator = Arc::new(Operator::new(supervisor));
//!     tokio::spawn(Arc::clone(&operator).run());
//!     operator.router()
//! }
//! ```
//!
//! That router authenticates no client and forwards no request. A server that does, such as `autopilot-node`,
//! passes [`Operator::endpoints`] and its own [`Gateway`](http::Gateway) to [`http::router`].

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a driver reads clocks and starts tasks"
)]

pub mod api;
pub mod duration;
pub mod http;
#[doc(hidden)]
pub mod internals;
pub mod settings;

mod capacity;
mod clock;
mod endpoints;
mod events;
mod history;
mod host;
mod journal;
mod metrics;
mod names;
mod notes;
mod operator;
mod typed;

pub use self::endpoints::ui::web_ui;
pub use self::host::{Host, LogProgress, ServerName};
pub use self::metrics::Metrics;
pub use self::names::Names;
pub use self::operator::Operator;
