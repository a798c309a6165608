//! Keeps users' text on its log line.

use std::fmt::{self, Display, Write};

/// Shows a value with its control characters escaped.
pub(crate) struct OneLine<T>(pub(crate) T);

impl<T: Display> Display for OneLine<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for c in self.0.to_string().chars() {
            if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') {
                write!(f, "{}", c.escape_default())?;
            } else {
                f.write_char(c)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_and_escapes_become_text() {
        assert_eq!(OneLine("für\n\u{1b}[0m\u{2028}\"x\"").to_string(), "für\\n\\u{1b}[0m\\u{2028}\"x\"");
    }
}
