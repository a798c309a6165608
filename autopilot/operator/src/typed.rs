//! Cleans up user input: values that a user has typed into a shell or a text file.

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
    fn surrounding_whitespace_and_quotes_are_stripped() {
        for text in ["10s", " 10s ", "10s\r", "\"10s\"", "'10s'\r\n", "\" 10s \""] {
            assert_eq!(plain(text), "10s", "{text:?}");
        }
        for text in ["", "\"", "\"a", "'a\""] {
            assert_eq!(plain(text), text);
        }
    }
}
