//! Exhaustive safety check of small clusters: whatever a promoter proposes and whichever servers are dead, no step
//! loses the quorum.
//!
//! The clusters have up to seven servers. A server's kind is its suffrage and one of eight conditions, such as healthy,
//! lagging or failed. The leader can be in any condition too.
//!
//! Servers of the same kind are interchangeable, so each multiset of kinds is visited once. The leader has the first id
//! in half of the clusters and the last id in the rest. Each cluster is checked under the default rules and those of
//! hashicorp/raft-autopilot:
//!
//! * Autopilot runs until it converges, with every distinct `min_quorum`, and also serves a cleanup request.
//! * A promoter proposes each single change to each server and to an unknown id, for three steps. Demotions are tried
//!   with a `min_quorum` that is unset, just met and just missed.
//! * In clusters of up to four servers, it proposes every pair of changes, including duplicates.
//! * It proposes all changes at once, only harmful ones, or pseudo-random ones, and pseudo-randomly vetoes removals and
//!   promotions. Clusters of up to four servers do this with every `min_quorum`.
//! * No step is planned while the configuration is uncommitted or joint.
//!
//! A plan has one step, so further proposals matter only through their order. Unless stated otherwise, `min_quorum`
//! varies from one proposal to the next.
//!
//! Operator overrides are checked in clusters of up to five servers, each drained, cordoned or neither, and in one of
//! six conditions.
//!
//! `AUTOPILOT_SAFETY=all` visits every cluster, and `AUTOPILOT_SAFETY=orders` every cluster with overrides. By default
//! the larger clusters are sampled, and `AUTOPILOT_SAFETY=sample` takes a larger sample. See `Sample`.

mod cluster;
mod overrides;
mod promoters;
mod proposals;

fn is_selected(mode: &str) -> bool {
    std::env::var("AUTOPILOT_SAFETY").is_ok_and(|value| value == mode)
}

/// The sampling stride for each cluster size: one cluster in this many is visited.
#[derive(Clone, Copy, Debug)]
struct Sample {
    four: usize,
    five: usize,
    six: usize,
    seven: usize,
}

impl Sample {
    fn chosen() -> Self {
        match (is_selected("all"), is_selected("sample")) {
            (true, _) => Self { four: 1, five: 1, six: 1, seven: 1 },
            (_, true) => Self { four: 2, five: 11, six: 53, seven: 151 },
            _ => Self { four: 31, five: 211, six: 1009, seven: 3001 },
        }
    }

    fn of(self, servers: usize) -> usize {
        match servers {
            0..=3 => 1,
            4 => self.four,
            5 => self.five,
            6 => self.six,
            _ => self.seven,
        }
    }
}

/// Visits every multiset of kinds for `count` further servers, in order. Servers of one kind are interchangeable.
fn for_each_multiset<T: Copy>(
    count: usize,
    from: usize,
    kinds: &[T],
    chosen: &mut Vec<T>,
    visit: &mut impl FnMut(&[T]),
) {
    if count == 0 {
        visit(chosen);
        return;
    }
    for (number, kind) in kinds.iter().enumerate().skip(from) {
        chosen.push(*kind);
        for_each_multiset(count - 1, number, kinds, chosen, visit);
        chosen.pop();
    }
}
