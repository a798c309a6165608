//! Values that stand in for a variant or a field that earlier releases lack.

use std::fmt::Display;

use crate::model::{ClusterError, Reason};

/// Marks a cool-down that was started because the server still replicates, and not by an error. `CoolDown` cannot gain
/// a field, so this takes the place of its `error`, in recorded rounds too.
pub(crate) const FOUND_ALIVE: &str = "still-answers";

/// Returns the reason to put in a tombstone. Tombstones are stored, and release 0.1.1 cannot decode `Forced`.
pub(crate) fn storable(reason: &Reason) -> Reason {
    if *reason == Reason::Forced { Reason::Requested } else { reason.clone() }
}

/// Returns a refusal in the variant that released programs expect of a transfer. It has no field for the code, so the
/// text ends with that.
pub(crate) fn refusal(reason: &Reason, text: impl Display) -> ClusterError {
    ClusterError::Refused { reason: format!("{text} [{}]", reason.code()) }
}

/// Returns the code in the text of a [`refusal`].
pub(crate) fn code_in(text: &str) -> Option<&'static str> {
    let (_, code) = text.strip_suffix(']')?.rsplit_once(" [")?;
    Reason::CODES.iter().copied().find(|known| *known == code)
}
