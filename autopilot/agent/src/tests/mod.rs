//! Tests of whole servers in one process, over loopback sockets and real files.

mod bootstrapping;
mod capacity;
mod cert_expiry;
mod dead_voters;
mod embedded;
mod fixtures;
mod format;
mod http_api;
mod leaving;
mod many_voters;
mod membership;
mod memory;
mod metrics;
mod overrides;
mod policies;
mod reads;
mod rejoin;
mod reload;
mod restart;
mod watches;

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
