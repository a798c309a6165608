//! What the unit tests share.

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
