//! Tests of whole servers in one process, over loopback sockets and real files.

mod bootstrapping;
mod cert_expiry;
mod dead_voters;
mod embedded;
mod fixtures;
mod http_api;
mod leaving;
mod many_voters;
mod membership;
mod metrics;
mod overrides;
mod policies;
mod reads;
mod rejoin;
mod reload;
mod restart;

/// A struct expression for a non-exhaustive type of another crate.
macro_rules! filled {
    ($type:ident { $($field:ident $(: $value:expr)?,)* ..$base:expr }) => {{
        let mut filled: $type = $base;
        $(filled.$field = $crate::tests::filled!(@ $field $($value)?);)*
        filled
    }};
    ($type:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $crate::tests::filled!($type { $($field $(: $value)?,)* ..$type::default() })
    };
    (@ $field:ident) => { $field };
    (@ $field:ident $value:expr) => { $value };
}
pub(crate) use filled;
