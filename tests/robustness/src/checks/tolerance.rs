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
        let voters = roles.voters();
        if (0..ZONES).all(|zone| cluster.is_majority(voters.iter().filter(|it| *it % ZONES != zone).count()))
        {
            self.last_spread = Some(cluster.now());
        } else if let Some(spread) =
            self.last_spread.filter(|spread| shape.zones && cluster.now() > spread + 20.0)
        {
            let gossip = truth.gossip_broken.as_flattened().iter().copied().fold(0.0, f64::max);
            let is_unprovoked = truth.working_since(&cluster.all()).max(gossip) + 20.0 < spread;
            if is_unprovoked && truth.commanded.is_none() && voters.len() == shape.voters {
                let message =
                    format!("all servers work, but the voters now depend on one zone; {}", roles.describe());
                cluster.journal.violation("tolerance/zone-majority", message);
            }
        }
    }
}
