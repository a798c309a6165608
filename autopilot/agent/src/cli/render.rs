//! Human-readable output: aligned tables and blocks, optionally coloured.
//!
//! This module only formats and never prints. Control characters in text from a server are replaced, so that a server
//! name cannot inject terminal escape sequences.

use anstream::{AutoStream, ColorChoice};
use anstyle::AnsiColor;

/// How a piece of text is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Style {
    #[default]
    Plain,
    /// Healthy: green.
    Good,
    /// Something needs attention soon: yellow.
    Warning,
    /// Something is wrong: red.
    Bad,
    /// Of less interest: dim.
    Dim,
    /// A heading: bold.
    Bold,
}

/// Whether styles become colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Palette {
    colours: bool,
}

impl Palette {
    /// No colours at all.
    #[cfg(test)]
    pub(crate) const PLAIN: Self = Self { colours: false };

    /// Colours when standard output is a terminal, unless `NO_COLOR` or `CLICOLOR_FORCE` says otherwise.
    pub(crate) fn for_stdout() -> Self {
        Self { colours: AutoStream::choice(&std::io::stdout()) != ColorChoice::Never }
    }

    /// The text in its style.
    pub(crate) fn paint(self, text: &str, style: Style) -> String {
        let style = match style {
            Style::Plain => anstyle::Style::new(),
            Style::Good => AnsiColor::Green.on_default(),
            Style::Warning => AnsiColor::Yellow.on_default(),
            Style::Bad => AnsiColor::Red.on_default(),
            Style::Dim => anstyle::Style::new().dimmed(),
            Style::Bold => anstyle::Style::new().bold(),
        };
        if self.colours && !text.is_empty() { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    pub(crate) fn styled(text: impl AsRef<str>, style: Style) -> Self {
        Self { text: sanitize(text.as_ref()), style }
    }

    /// `true` in green or `false` in red.
    pub(crate) fn boolean(good: bool) -> Self {
        Self::styled(good.to_string(), if good { Style::Good } else { Style::Bad })
    }
}

impl<T: AsRef<str>> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::styled(text, Style::Plain)
    }
}

/// Replaces control characters.
pub(crate) fn sanitize(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// A table with a header and left-aligned columns two spaces apart.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    header: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub(crate) fn new(header: &[&'static str]) -> Self {
        Self { header: header.to_vec(), rows: Vec::new() }
    }

    /// Adds a row; missing cells are empty.
    pub(crate) fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        debug_assert_eq!(N, self.header.len(), "every column has a header");
        self.rows.push(cells.into());
    }

    /// The header and the rows as lines of at most `width` characters.
    pub(crate) fn lines(&self, palette: Palette, width: usize) -> Vec<String> {
        let header: Vec<Cell> = self.header.iter().map(|title| Cell::styled(title, Style::Bold)).collect();
        let all: Vec<&Vec<Cell>> = std::iter::once(&header).chain(&self.rows).collect();
        let widths: Vec<usize> = (0..self.header.len())
            .map(|column| {
                all.iter().filter_map(|row| row.get(column)).map(|cell| length(&cell.text)).max().unwrap_or(0)
            })
            .collect();
        all.iter().map(|row| line(row, &widths, palette, width)).collect()
    }

    /// The whole table as newline-terminated lines.
    pub(crate) fn text(&self, palette: Palette) -> String {
        self.lines(palette, usize::MAX).iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }
}

fn line(row: &[Cell], widths: &[usize], palette: Palette, width: usize) -> String {
    let last = row.iter().rposition(|cell| !cell.text.is_empty()).unwrap_or(0);
    let mut out = String::new();
    let mut remaining = width;
    for (column, cell) in row.iter().enumerate().take(last + 1) {
        let text = truncate(&cell.text, remaining);
        out.push_str(&palette.paint(&text, cell.style));
        remaining -= length(&text);
        if column < last {
            let padding = (widths[column] + 2).saturating_sub(length(&text)).min(remaining);
            out.extend(std::iter::repeat_n(' ', padding));
            remaining -= padding;
        }
    }
    out
}

/// At most `width` characters of a text, the last one `…` if the text was truncated.
pub(crate) fn truncate(text: &str, width: usize) -> String {
    if length(text) <= width {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    if width > 0 {
        short.push('…');
    }
    short
}

/// Display width, counting every character as one column.
fn length(text: &str) -> usize {
    text.chars().count()
}

/// A JSON document indented by four spaces, as Consul prints it.
///
/// A body that is not JSON is returned unchanged.
pub(crate) fn json(body: &[u8]) -> String {
    let Ok(value) = serde_json::from_slice::<serde_json::Value>(body) else {
        return String::from_utf8_lossy(body).into_owned();
    };
    let mut out = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut serializer = serde_json::Serializer::with_formatter(&mut out, formatter);
    match serde::Serialize::serialize(&value, &mut serializer) {
        Ok(()) => String::from_utf8_lossy(&out).into_owned() + "\n",
        Err(_) => String::from_utf8_lossy(body).into_owned(),
    }
}

/// Returns the terminal output that replaces the previous `drawn` lines with `lines`.
pub(crate) fn redraw(drawn: usize, lines: &[String]) -> String {
    let mut out = String::new();
    if drawn > 0 {
        out.push_str(&format!("\x1b[{drawn}A\r"));
    }
    for line in lines {
        out.push_str("\x1b[2K");
        out.push_str(line);
        out.push_str("\r\n");
    }
    out.push_str("\x1b[J");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Table {
        let mut table = Table::new(&["Node", "Voter"]);
        table.row(["first".into(), Cell::boolean(true)]);
        table.row(["n2".into(), Cell::boolean(false)]);
        table
    }

    #[test]
    fn narrow_lines_are_truncated() {
        assert_eq!(sample().lines(Palette::PLAIN, 9), ["Node   V…", "first  t…", "n2     f…"]);
        assert_eq!(sample().lines(Palette::PLAIN, 3), ["No…", "fi…", "n2 "]);
        assert_eq!(sample().lines(Palette::PLAIN, 0), ["", "", ""]);
    }

    #[test]
    fn colour_does_not_change_alignment() {
        let lines = sample().lines(Palette { colours: true }, usize::MAX);
        assert_eq!(lines[1], "first  \u{1b}[32mtrue\u{1b}[0m");
        assert_eq!(lines[0], "\u{1b}[1mNode\u{1b}[0m   \u{1b}[1mVoter\u{1b}[0m");
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(Cell::from("a\u{1b}[2Jb\n").text, "a\u{fffd}[2Jb\u{fffd}");
    }

    #[test]
    fn json_is_indented_by_four() {
        assert_eq!(json(br#"{"A":[1]}"#), "{\n    \"A\": [\n        1\n    ]\n}\n");
        assert_eq!(json(b"not json"), "not json");
    }

    #[test]
    fn redraw_moves_up_and_clears_the_rest() {
        let lines = ["a".to_owned(), "b".to_owned()];
        assert_eq!(redraw(0, &lines), "\x1b[2Ka\r\n\x1b[2Kb\r\n\x1b[J");
        assert_eq!(redraw(3, &lines[..1]), "\x1b[3A\r\x1b[2Ka\r\n\x1b[J");
    }
}
