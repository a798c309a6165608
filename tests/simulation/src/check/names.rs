//! M9: ids and addresses are unique in every configuration. That whoever is dialled is who is meant is played by the simulator: a
//! request goes only to a server with that id at that address.

use std::collections::BTreeSet;

use raft::Configuration;
use raft::core::{EntryKind, Write};

use super::Verdict;

/// Judges a write, before it is taken in.
///
/// # Errors
/// A configuration in which two servers share an id or an address.
pub fn writes(who: &str, write: &Write) -> Verdict {
    for entry in &write.entries {
        if let EntryKind::Configuration(configuration) = &entry.kind
            && !are_unique(configuration)
        {
            return Err(format!("{who} writes {configuration:?}, in which a name stands twice"));
        }
    }
    Ok(())
}

fn are_unique(configuration: &Configuration) -> bool {
    configuration.quorum_sets().all(|servers| {
        let ids: BTreeSet<_> = servers.iter().map(|server| &server.id).collect();
        let addresses: BTreeSet<_> = servers.iter().map(|server| &server.address).collect();
        ids.len() == servers.len() && addresses.len() == servers.len()
    })
}
