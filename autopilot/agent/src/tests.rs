//! What the unit tests share.

use clap::{Args, Parser};

use crate::cli::outcome::Outcome;

#[derive(Debug, Parser)]
struct TestCli<T: Args> {
    #[command(flatten)]
    args: T,
}

/// Parses the arguments of one subcommand.
pub(crate) fn try_args<T: Args>(line: &[&str]) -> Result<T, clap::Error> {
    TestCli::<T>::try_parse_from([&["verb"], line].concat()).map(|cli| cli.args)
}

pub(crate) fn args<T: Args>(line: &[&str]) -> T {
    try_args(line).expect("valid flags")
}

pub(crate) fn text(outcome: &Outcome) -> &str {
    std::str::from_utf8(&outcome.out).expect("valid UTF-8")
}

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
