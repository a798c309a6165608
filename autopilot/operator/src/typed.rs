//! What shells and environment files leave around a value that somebody typed.

/// The value without blanks at its ends, a carriage return among them, and without quotes around it.
///
/// Docker keeps the quotes of an environment file, and a file that was written on Windows ends its lines with one more
/// character than a shell takes away.
#[must_use]
pub fn plain(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    inner.map_or(text, str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blanks_and_quotes_around_a_value_are_none_of_it() {
        for text in ["10s", " 10s ", "10s\r", "\"10s\"", "'10s'\r\n", "\" 10s \""] {
            assert_eq!(plain(text), "10s", "{text:?}");
        }
        for text in ["", "\"", "\"a", "'a\""] {
            assert_eq!(plain(text), text);
        }
    }
}
