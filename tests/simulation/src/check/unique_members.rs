//! Checks that server ids and addresses are unique in every configuration (invariant M9 in
//! `tests/simulation/README.md`). The simulated network stands in for the transport's identity check: it delivers a
//! request only to a server with the expected id at that address.

use std::collections::BTreeSet;

use raft::Configuration;
use raft::core::{EntryKind, Write};

use super::Verdict;

/// Checks a write before it is applied to the server's log.
///
/// # Errors
/// Two servers in a configuration share an id or an address.
pub fn check_write(id: &str, write: &Write) -> Verdict {
    for entry in &write.entries {
        if let EntryKind::Configuration(configuration) = &entry.kind
            && !are_unique(configuration)
        {
            return Err(format!("{id} writes {configuration:?}, which has a duplicate id or address"));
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
