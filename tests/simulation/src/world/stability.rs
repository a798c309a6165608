//! Checks that a cluster that has converged stays stable (invariant V5 in `tests/simulation/README.md`). This detects
//! livelocks, which look healthy at any instant: there is a leader and commands commit, but leaders keep changing or
//! the same snapshot is sent repeatedly.

use raft::Term;

use super::World;
use crate::check::liveness;
use crate::mutant::Mutant;

/// The number of observation periods, each ten election timeouts long.
const PERIODS: u32 = 10;

impl World {
    /// Observes the cluster for a hundred election timeouts, with one command per period.
    pub(super) fn check_stability(&mut self) {
        // Let the cluster settle first: a server that was campaigning without pre-vote when the faults ended may still
        // depose the leader, and votes may split.
        self.run_until(self.options.config.election_timeout * 10, |_| false);
        let term = self.highest_member_term();
        let elections = self.checks.election_safety.elections();
        self.snapshots_sent.clear();
        for _ in 0..PERIODS {
            if let Some(leader) = liveness::established_leader(&self.servers) {
                self.propose(leader);
                // This defect causes a livelock, which the check must detect.
                if self.options.mutant == Some(Mutant::RepeatedTransfers) {
                    self.transfer_leadership(leader, None);
                }
            }
            self.run_until(self.options.config.election_timeout * 10, |_| false);
        }
        self.record_coverage("stability checks");
        let term_growth = self.highest_member_term().0.saturating_sub(term.0);
        let leader_changes = self.checks.election_safety.elections() - elections;
        let snapshots = self.snapshots_sent.values().max().copied().unwrap_or(0);
        let verdict = liveness::check_stable(term_growth, leader_changes, snapshots);
        self.check("liveness", verdict);
    }

    /// The highest term among the members, except those that were left crashed or partitioned when the faults ended.
    /// Removed servers are ignored, because they may campaign forever.
    ///
    /// While there is no established leader, for example during a transfer, the membership comes from the most
    /// up-to-date log.
    fn highest_member_term(&self) -> Term {
        let working = self.servers.iter().enumerate().filter(|(node, _)| !self.left_broken.contains(node));
        let cores = working.filter_map(|(_, server)| server.core.as_ref());
        let leader =
            liveness::established_leader(&self.servers).and_then(|node| self.servers[node].core.as_ref());
        let Some(newest) = leader.or_else(|| cores.clone().max_by_key(|core| core.last())) else {
            return Term(0);
        };
        let members = cores.filter(|core| newest.configuration().server(&core.me().id).is_some());
        members.map(raft::core::RaftCore::term).max().unwrap_or_default()
    }
}
