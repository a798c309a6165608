//! Command-line options of the form `--name value`.

use std::collections::BTreeMap;
use std::str::FromStr;

/// The options of this process.
pub struct Options(BTreeMap<String, String>);

impl Options {
    /// Parses the command line. Panics if it is malformed.
    pub fn from_args() -> Self {
        let mut arguments = std::env::args().skip(1);
        let mut options = BTreeMap::new();
        while let Some(flag) = arguments.next() {
            let name = flag.strip_prefix("--").unwrap_or_else(|| panic!("unexpected argument {flag}"));
            let value = arguments.next().unwrap_or_else(|| panic!("{flag} needs a value"));
            options.insert(name.to_owned(), value);
        }
        Self(options)
    }

    /// Returns an optional value. Panics if it is invalid.
    pub fn get<T: FromStr>(&self, name: &str) -> Option<T> {
        let text = self.0.get(name)?;
        Some(text.parse().unwrap_or_else(|_| panic!("invalid value for --{name}: {text}")))
    }

    /// Returns a required value. Panics if it is missing or invalid.
    pub fn require<T: FromStr>(&self, name: &str) -> T {
        self.get(name).unwrap_or_else(|| panic!("--{name} is required"))
    }
}
