//! What this project's own packages and tests share. It has no stable API: any release may change it.

pub use crate::clock::{date, date_of_unix_ms, unix_ms};
pub use crate::http::call::{DRAIN_BYTES_MAX, SMALL_BYTES, is_rebinding_safe};
pub use crate::http::error::MAY_HAVE_BEEN_MADE;
pub use crate::http::reply::{NOT_APPLIED, OUTCOME, ResponseBudget, SharedReply};
pub use crate::http::routes::{not_found, run_on};
pub use crate::http::streaming::PIECE_BYTES;
pub use crate::typed::plain;
