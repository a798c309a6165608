//! Handles requests, one at a time and between two updates.

mod dispatch;
mod dry_run;
pub(super) mod handler;
mod leave;
mod membership;
mod overrides;
