//! Checks that a leader holds every entry that was committed in an earlier term (invariant S6 in
//! `tests/simulation/README.md`).

use raft::core::Role;

use super::commit::CommittedLog;
use super::{Step, Verdict};

/// Checks a server that has just become leader, and all leaders whenever a commit index advances.
///
/// # Errors
/// A leader lacks a committed entry.
pub fn check_step(step: &Step<'_>, commit: &CommittedLog) -> Verdict {
    let commit_advanced = step.core().commit_index() > step.before.commit;
    for (node, server) in step.servers.iter().enumerate() {
        let Some(core) = &server.core else { continue };
        let just_elected = node == step.node && step.became_leader();
        if core.role() != Role::Leader || !(just_elected || commit_advanced) {
            continue;
        }
        // A deposed candidate may still win an old term; it need not hold entries committed in newer terms.
        let Some(last) = commit.before(core.term()) else { continue };
        // A restore supersedes the entries of the previous history.
        let history = server.state_machine.last_restore;
        let is_complete = if history == last.history {
            server.log.covers(last.id)
        } else {
            commit.supersedes(history, last)
        };
        if !is_complete {
            return Err(format!(
                "{} leads in term {} without the committed entry {}; its log ends at {}",
                server.peer.id,
                core.term(),
                last.id,
                server.log.last()
            ));
        }
    }
    Ok(())
}
