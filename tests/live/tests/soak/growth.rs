//! Judges what processes take.

use std::collections::BTreeMap;

use live_tests::Cluster;
use live_tests::usage::Usage;

/// Looks of each part of a life that are enough to tell a trend: a young process still fills its caches.
const LOOKS_MIN: usize = 40;

/// What one figure may be at most, and how much more of it a long life may take in its last part than in its second one.
struct Limit {
    what: &'static str,
    of: fn(&Usage) -> u64,
    most: u64,
    growth: u64,
}

/// The keys, the log and the connections that this test keeps are as many at the end as at the beginning. Only after a kill clients
/// come back one after the other.
const LIMITS: [Limit; 3] = [
    Limit { what: "KiB of memory", of: |usage| usage.memory, most: 512 << 10, growth: 16 << 10 },
    Limit { what: "open files", of: |usage| usage.files, most: 400, growth: 80 },
    Limit { what: "threads", of: |usage| usage.threads, most: 100, growth: 10 },
];

/// What the processes took: for each server and each of its lives one look after the other.
#[derive(Debug, Default)]
pub(crate) struct Usages {
    lives: BTreeMap<(String, u64), Vec<Usage>>,
}

impl Usages {
    /// Looks at every server that runs. `lives` counts how often each was killed.
    pub(crate) fn look(&mut self, cluster: &Cluster, lives: impl Fn(usize) -> u64) {
        for (number, agent) in cluster.agents.iter().enumerate() {
            if let Some(usage) = agent.usage() {
                self.lives.entry((agent.name.clone(), lives(number))).or_default().push(usage);
            }
        }
    }

    /// The most memory that any process ever took, in KiB.
    pub(crate) fn peak(&self) -> u64 {
        self.lives.values().flatten().map(|usage| usage.peak).max().unwrap_or(0)
    }

    pub(crate) fn complaints(&self) -> Vec<String> {
        let mut complaints = Vec::new();
        for ((name, life), looks) in &self.lives {
            for limit in &LIMITS {
                let figures: Vec<u64> = looks.iter().map(limit.of).collect();
                if let Some(problem) = limit.problem(&figures) {
                    complaints.push(format!("{name}, after {life} kills: {problem}"));
                }
            }
        }
        complaints
    }
}

impl Limit {
    fn problem(&self, figures: &[u64]) -> Option<String> {
        let Self { what, most, growth, .. } = self;
        if let Some(figure) = figures.iter().find(|figure| *figure > most) {
            return Some(format!("{figure} {what}, more than {most}"));
        }
        let floors = floors(figures)?;
        let [second, .., last] = floors;
        let rises = floors.is_sorted_by(|before, after| before < after);
        (rises && last - second > *growth).then(|| format!("{what} only ever grow: at least {floors:?}"))
    }
}

/// The least of each part of a life but its first, in which caches fill. What is taken only for a while does not show in it. Parts
/// are counted in looks, not in time. `None` for a life that was too short.
fn floors(figures: &[u64]) -> Option<[u64; 4]> {
    let part = figures.len() / 5;
    (part >= LOOKS_MIN).then(|| {
        [1, 2, 3, 4].map(|number| {
            let part = &figures[number * part..(number + 1) * part];
            part.iter().copied().min().expect("a part has looks")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 10;

    /// A life of one server, of so many looks, that takes so much memory at each.
    fn life(looks: u64, memory: impl Fn(u64) -> u64) -> Vec<String> {
        let usage = |look| Usage { memory: memory(look), peak: 0, files: 50, threads: 20 };
        Usages { lives: BTreeMap::from([(("n2".to_owned(), 3), (0..looks).map(usage).collect())]) }
            .complaints()
    }

    #[test]
    fn memory_that_only_grows_is_noticed() {
        let complaints = life(500, |look| 50 * MIB + look * MIB / 8 + look % 7 * 4 * MIB);
        assert_eq!(complaints.len(), 1, "{complaints:?}");
        assert!(
            complaints[0].starts_with("n2, after 3 kills: KiB of memory only ever grow"),
            "{complaints:?}"
        );
        assert_eq!(life(500, |look| if look == 77 { 600 * MIB } else { 50 * MIB }).len(), 1);
    }

    #[test]
    fn memory_that_comes_back_or_fills_a_cache_is_no_growth() {
        for memory in [
            |look: u64| 50 * MIB + look % 90 * MIB,
            |look: u64| 50 * MIB + look.min(90) * MIB,
            |look: u64| 50 * MIB + look / 100 * MIB,
        ] {
            assert_eq!(life(500, memory), Vec::<String>::new());
        }
        assert_eq!(life(100, |look| 50 * MIB + look * MIB / 2), Vec::<String>::new());
    }
}
