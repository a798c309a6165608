//! Cleans up values that come from shells and environment files.

/// Strips surrounding whitespace, including carriage returns, and quotes.
///
/// Docker keeps the quotes in an environment file, and a shell leaves the carriage return of a Windows line ending.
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
