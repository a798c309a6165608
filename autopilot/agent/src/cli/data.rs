//! Arguments that hold data, or name its source as `@FILE` or `-`.

use std::io;
use std::path::Path;

use raft_files::Kind;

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
        Some(file) => raft_files::read_text(file, kind).map_err(|error| CommandError::input(file, error)),
        None if argument.contains(['[', '{']) => Ok(argument.to_owned()),
        None => {
            let error =
                io::Error::other("it is not JSON; to read a file, put @ before its name, as in @FILE");
            Err(CommandError::Input { what: name(argument), error })
        }
    }
}
