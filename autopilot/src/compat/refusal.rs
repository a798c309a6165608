//! Where release 0.1.1 keeps the promoter's memory: in [`History::refused`], as a first entry with an empty server id.
//!
//! Its ledgers and recorded rounds have that form. So do the histories of its functions, whose callers pass nothing
//! else from one round to the next.

use raft_types::ServerId;

use crate::model::{Action, History, MemoryEntries, Refusal};

pub(super) fn read(history: &History) -> MemoryEntries {
    let entry = history.refused.first().filter(|it| it.server.as_str().is_empty());
    entry.map(|it| MemoryEntries::decode(&it.code)).unwrap_or_default()
}

pub(super) fn write(history: &mut History, memory: &MemoryEntries) {
    history.refused.retain(|it| !it.server.as_str().is_empty());
    if let Some(code) = memory.encode() {
        history.refused.insert(0, Refusal { server: ServerId::from(""), action: Action::Promote, code });
    }
}
