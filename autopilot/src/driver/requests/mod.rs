//! Handles requests, one at a time and between two updates.

pub(super) mod dispatch;
pub(super) mod dry_run;
pub(super) mod leave;
pub(super) mod membership;
pub(super) mod overrides;
