//! Cleans up user input from shells and text files.
//!
//! `unquote` strips surrounding whitespace and quotes. `read_text` reads a UTF-8 or UTF-16 file, and drops its byte
//! order mark.

pub(super) use autopilot_operator::typed::{plain as unquote, read_text};
