//! Arguments that hold data, or name its source as `@FILE` or `-`.

use std::io;
use std::path::Path;

use autopilot::input::{self, Kind, format};
use serde::de::IgnoredAny;

use super::outcome::{CommandError, source_name};

/// Returns the file that the argument names, if any.
pub(super) fn file(argument: &str) -> Option<&Path> {
    argument.strip_prefix('@').or((argument == "-").then_some(argument)).map(Path::new)
}

/// Names the source of the data in a message.
pub(super) fn name(argument: &str) -> String {
    file(argument).map_or_else(|| "the value".to_owned(), source_name)
}

/// Returns the text of a JSON array or object.
pub(super) fn json(argument: &str, kind: Kind) -> Result<String, CommandError> {
    match file(argument) {
        Some(file) => input::read_checked_text(file, kind, begins_as_json)
            .map_err(|error| CommandError::input(file, error)),
        None if argument.contains(['[', '{']) => Ok(argument.to_owned()),
        None => {
            let error =
                io::Error::other("it is not JSON; to read a file, put @ before its name, as in @FILE");
            Err(CommandError::Input { what: name(argument), error })
        }
    }
}

fn begins_as_json(bytes: &[u8]) -> io::Result<()> {
    format::reject_binary(bytes)?;
    let decoded = format::utf16(bytes)
        .map(|unit| String::from_utf16_lossy(&Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit))));
    let mut text = decoded.as_ref().map_or(bytes, String::as_bytes);
    while let Some(rest) = text.strip_prefix("\u{feff}".as_bytes()) {
        text = rest;
    }
    // Part of a number would be an error.
    let end = text.iter().rposition(|byte| !b"+-.eE".contains(byte)).map_or(text.len(), |last| last + 1);
    let problem = match (text.trim_ascii_start(), serde_json::from_slice::<IgnoredAny>(&text[..end])) {
        (_, Err(error)) if !error.is_eof() => format!("it is not JSON: {error}"),
        ([] | [b'[' | b'{', ..], _) => return Ok(()),
        _ => "it is not a JSON array or object".to_owned(),
    };
    Err(io::Error::other(format::describe_text(text).map_or(problem, str::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_prefix_of_json_passes_and_other_text_does_not() {
        let json = "\u{feff} [{\"key\": \"é😀\\u00e9e\", \"flags\": -1.5e+3, \"a\": [true, null]}]\n";
        for bytes in [json.as_bytes().to_vec(), json.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            (4..=bytes.len()).for_each(|end| begins_as_json(&bytes[..end]).expect("a prefix"));
        }
        for text in ["INSERT INTO t", "[2027-01-01] started", "{\"a\":1}\n{\"a\":2}", "1234"] {
            assert!(begins_as_json(text.as_bytes()).is_err(), "{text}");
        }
    }
}
