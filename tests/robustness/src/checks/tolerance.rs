//! The reported failure tolerance is true, and autopilot does not lower it without need.

use rand::Rng;
use rand::seq::SliceRandom;

use crate::cluster::{Cluster, Fault, ZONES};
use crate::journal::Seconds;
use crate::plan::Unit;

/// The longest documented time until a fault shows in the tolerance, and a few updates.
pub(crate) const DETECTION: Seconds = 30.0;

/// Returns as many servers or zones as the cluster claims to tolerate, preferring those that it needs most.
pub(crate) fn victims(cluster: &Cluster, unit: Unit, random: &mut impl Rng) -> Option<Vec<usize>> {
    let state = cluster.workload.get(cluster.serving(), "operator/autopilot/state").ok()?;
    let (claim, mut candidates): (_, Vec<Vec<usize>>) = match unit {
        Unit::Servers => {
            (&state["FailureTolerance"], cluster.roles.voters().into_iter().map(|it| vec![it]).collect())
        }
        Unit::Zones => {
            let zones = (0..ZONES).map(|zone| cluster.all().into_iter().skip(zone).step_by(ZONES).collect());
            (&state["DomainTolerance"]["Worst"], zones.collect())
        }
    };
    let claim = usize::try_from(claim.as_u64()?).ok().filter(|claim| *claim > 0)?;
    let leaves_quorum = |victims: &Vec<usize>| {
        let survives =
            |group: &[usize]| cluster.roles.is_quorum(group) && !group.iter().any(|it| victims.contains(it));
        let quorum = cluster.truth.oldest_quorum(cluster.servers.len(), survives);
        quorum.is_some_and(|group| cluster.truth.working_since(&group) + 5.0 < cluster.now())
    };
    let draws = (0..20).map(|_| {
        candidates.shuffle(random);
        candidates.iter().take(claim).flatten().copied().collect()
    });
    let impaired =
        |victims: &Vec<usize>| victims.iter().filter(|it| cluster.has(**it, Fault::impairs)).count();
    draws.min_by_key(|victims| (leaves_quorum(victims), impaired(victims)))
}

/// Voters that survive the loss of any zone must keep doing so while every server works.
#[derive(Default)]
pub(super) struct Zones {
    last_spread: Option<Seconds>,
}

impl Zones {
    pub(super) fn check(&mut self, cluster: &Cluster) {
        let Cluster { shape, truth, roles, .. } = cluster;
        let gossip = truth.gossip_broken.as_flattened().iter().copied().fold(0.0, f64::max);
        let disturbed = truth.working_since(&cluster.all()).max(gossip).max(truth.commanded.unwrap_or(0.0));
        let has_moved = self.have_moved(&roles.voters(), shape.voters, disturbed, cluster.now());
        if has_moved && shape.zones && truth.commands.is_empty() {
            let message =
                format!("all servers work, but the voters now depend on one zone; {}", roles.describe());
            cluster.journal.violation("tolerance/zone-majority", message);
        }
    }

    /// Returns whether the votes have moved into one zone, long after the cluster was last disturbed.
    fn have_moved(&mut self, voters: &[usize], usual_count: usize, disturbed: Seconds, now: Seconds) -> bool {
        // Three of four voters may be spread although the four never are.
        if voters.len() != usual_count {
            return false;
        }
        if (0..ZONES).all(|zone| 2 * voters.iter().filter(|it| *it % ZONES != zone).count() > voters.len()) {
            self.last_spread = Some(now);
        }
        self.last_spread.is_some_and(|spread| disturbed + 20.0 < spread && spread + 20.0 < now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges sets of voters that follow each other at intervals of 30 s. Servers 0 and 3 share a zone.
    fn have_moved(history: &[&[usize]], disturbed: Seconds) -> bool {
        let mut zones = Zones::default();
        let mut samples = history.iter().zip([30.0, 60.0, 90.0]);
        samples.any(|(voters, now)| zones.have_moved(voters, history[0].len(), disturbed, now))
    }

    #[test]
    fn votes_may_move_into_one_zone_only_after_a_fault() {
        let history: [&[usize]; 3] = [&[0, 1, 2], &[0, 1, 2, 3], &[0, 1, 3]];
        assert!(have_moved(&history, 0.0));
        assert!(!have_moved(&history, 25.0));
    }

    #[test]
    fn fourth_voter_may_get_its_vote_back() {
        assert!(!have_moved(&[&[0, 1, 2, 3], &[0, 1, 2], &[0, 1, 2, 3]], 35.0));
    }
}
