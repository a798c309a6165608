//! Tests of whole servers in one process, over loopback sockets and real files.

mod bootstrapping;
mod cert_expiry;
mod dead_voters;
mod embedded; // A server embedded in another program, through the public API.
mod fixtures;
mod format;
mod http_api;
mod leaving; // Servers that leave gracefully.
mod many_voters; // The warning that too many voters slow down writes.
mod membership; // Servers that join, and servers that are removed.
mod metrics;
mod overrides; // An operator's manual exceptions to autopilot's decisions.
mod policies; // Changes to the policy that selects the voters.
mod reads;
mod rejoin; // Servers that return after an outage, and servers of other clusters.
mod reload;
mod restart;

/// A struct expression for a non-exhaustive type of another crate.
macro_rules! with_fields {
    ($type:ident { $($field:ident $(: $value:expr)?,)* ..$base:expr }) => {{
        let mut result: $type = $base;
        $(result.$field = $crate::tests::with_fields!(@ $field $($value)?);)*
        result
    }};
    ($type:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $crate::tests::with_fields!($type { $($field $(: $value)?,)* ..$type::default() })
    };
    (@ $field:ident) => { $field };
    (@ $field:ident $value:expr) => { $value };
}
pub(crate) use with_fields;
