//! Resolves the roles in a step to servers and links.

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, RngExt};

use crate::cluster::{Cluster, ZONES};
use crate::plan::{Links, Target};

/// Returns at least one server. If no server has the role, any other stands in.
pub(super) fn servers(
    cluster: &Cluster,
    target: Target,
    last: &[usize],
    random: &mut impl Rng,
) -> Vec<usize> {
    let (leader, voters) = (cluster.roles.leader(), cluster.roles.voters());
    // Ordering by role first makes a replay choose the same roles, whichever server leads.
    let mut all = cluster.all();
    all.sort_by_key(|server| (Some(*server) != leader, !voters.contains(server)));
    all.shuffle(random);
    let first =
        |count: usize, test: &dyn Fn(&usize) -> bool| all.iter().copied().filter(test).take(count).collect();
    let follows = |server: &usize| voters.contains(server) && Some(*server) != leader;
    let minority = voters.len().saturating_sub(1) / 2;
    let zone = random.random_range(0..ZONES);
    let chosen: Vec<usize> = match target {
        Target::Leader => Vec::from_iter(leader),
        Target::Nonvoter if voters.len() < all.len() => first(1, &|it| !voters.contains(it)),
        Target::Follower | Target::Nonvoter => first(1, &follows),
        Target::Followers => first(all.len(), &follows),
        Target::Minority => first(minority, &|it| voters.contains(it)),
        Target::Majority => first(minority + 1, &|it| voters.contains(it)),
        Target::Zone => first(all.len(), &|it| it % ZONES == zone),
        Target::All => all.clone(),
        Target::Subset => first(random.random_range(1..=all.len()), &|_| true),
        Target::Same => last.to_vec(),
        Target::Other => first(1, &|it| voters.contains(it) && !last.contains(it)),
        Target::Server(number) => first(1, &|it| it + 1 == number),
    };
    if chosen.is_empty() { vec![all[0]] } else { chosen }
}

/// Returns pairs of a sender and a receiver. If all servers are targets, the links are those among them.
pub(super) fn links(
    cluster: &Cluster,
    targets: &[usize],
    links: Links,
    random: &mut impl Rng,
) -> Vec<(usize, usize)> {
    let mut peers = cluster.all();
    peers.retain(|server| !targets.contains(server) || targets.len() == cluster.servers.len());
    if matches!(links, Links::ToPeer | Links::FromPeer | Links::WithPeer) {
        let voters = cluster.roles.voters();
        peers.sort_by_key(|server| (Some(*server) == cluster.roles.leader(), !voters.contains(server)));
        let others = peers.iter().filter(|server| Some(**server) != cluster.roles.leader()).count();
        peers = Vec::from_iter(peers[..others.max(1)].choose(random).copied());
    }
    let outbound =
        targets.iter().flat_map(|from| peers.iter().map(|to| (*from, *to))).filter(|(from, to)| from != to);
    let inbound = outbound.clone().map(|(from, to)| (to, from));
    let mut pairs: Vec<_> = match links {
        Links::Inbound | Links::FromPeer => inbound.collect(),
        Links::Outbound | Links::ToPeer => outbound.collect(),
        Links::Both | Links::WithPeer => outbound.chain(inbound).collect(),
    };
    pairs.sort_unstable();
    pairs.dedup();
    pairs
}
