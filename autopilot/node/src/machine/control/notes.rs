//! Facts that the cluster has agreed on, and for which the control state has no field.
//!
//! A *note* is a text and a number. It is stored as the exclusion of a server that does not exist, because earlier releases
//! stop at an unknown command or record, but keep and replicate these. The id is the text, and the generation is
//! [`GENERATION_MIN`] plus the number. The prefix of the text says what the note is about.

use raft::ProposeError;

use super::client::Control;
use super::state::ControlState;

/// Above that of any server, because the exclusion with the lowest generation is the first to be forgotten.
const GENERATION_MIN: u64 = 1 << 63;
/// The whole text of the note whose number is the [revision](crate::Context::revision) that all members support.
const REVISION: &str = "agreed revision";

pub(crate) fn all<'a>(state: &'a ControlState, prefix: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
    let matching = state.kept_out.iter().filter(move |(text, _)| text.starts_with(prefix));
    matching.filter_map(|(text, generation)| Some((text.as_str(), generation.checked_sub(GENERATION_MIN)?)))
}

/// Returns the note with the highest number.
pub(crate) fn latest<'a>(state: &'a ControlState, prefix: &'a str) -> Option<(&'a str, u64)> {
    all(state, prefix).max_by_key(|(_, number)| *number)
}

/// Stores a note, or changes its number. Only the leader can.
pub(crate) async fn store(control: &Control, text: &str, number: u64) -> Result<(), ProposeError> {
    control.exclude_server(text, GENERATION_MIN | number).await
}

pub(crate) async fn remove(control: &Control, text: &str) -> Result<(), ProposeError> {
    control.exclude_server(text, 0).await
}

/// Leaves only this text, or none, among the notes with this prefix. The new note comes first, so that there is always one.
pub(crate) async fn replace(
    control: &Control,
    prefix: &str,
    text: Option<&str>,
    number: u64,
) -> Result<(), ProposeError> {
    let state = control.state();
    if let Some(text) = text.filter(|text| latest(&state, prefix).is_none_or(|(stored, _)| stored != *text)) {
        store(control, text, number).await?;
    }
    for (outdated, _) in all(&state, prefix).filter(|(stored, _)| Some(*stored) != text) {
        remove(control, outdated).await?;
    }
    Ok(())
}

pub(crate) fn revision(state: &ControlState) -> Option<u32> {
    u32::try_from(latest(state, REVISION)?.1).ok()
}

/// Does nothing if this revision is stored already.
pub(crate) async fn store_revision(control: &Control, agreed: u32) -> Result<(), ProposeError> {
    if revision(&control.state()).unwrap_or(0) == agreed {
        return Ok(());
    }
    store(control, REVISION, agreed.into()).await
}
