//! Checks the servers' resource usage for leaks.

use std::collections::BTreeMap;

use live_tests::Cluster;
use live_tests::usage::Usage;

/// The samples per window that are needed to detect a trend. A young process is still filling its caches.
const SAMPLES_MIN: usize = 40;

/// The maximum of one metric, and its allowed growth from the second window of a process to the last.
struct Limit {
    unit: &'static str,
    metric: fn(&Usage) -> u64,
    max: u64,
    growth_max: u64,
}

/// The number of keys, log entries and connections is the same at the end of the test as at the start. The exception is
/// after a kill, when clients reconnect gradually.
const LIMITS: [Limit; 3] = [
    Limit { unit: "KiB of memory", metric: |usage| usage.memory, max: 512 << 10, growth_max: 16 << 10 },
    Limit { unit: "open files", metric: |usage| usage.files, max: 400, growth_max: 80 },
    Limit { unit: "threads", metric: |usage| usage.threads, max: 100, growth_max: 10 },
];

/// Resource samples in order, by server and process generation (the number of kills so far).
#[derive(Debug, Default)]
pub(crate) struct UsageSamples {
    generations: BTreeMap<(String, u64), Vec<Usage>>,
}

impl UsageSamples {
    /// Samples every running server. `generations` returns how often a server was killed.
    pub(crate) fn sample(&mut self, cluster: &Cluster, generations: impl Fn(usize) -> u64) {
        for (number, agent) in cluster.agents.iter().enumerate() {
            if let Some(usage) = agent.usage() {
                self.generations.entry((agent.name.clone(), generations(number))).or_default().push(usage);
            }
        }
    }

    /// Returns the peak memory of any process, in KiB.
    pub(crate) fn peak(&self) -> u64 {
        self.generations.values().flatten().map(|usage| usage.peak).max().unwrap_or(0)
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for ((name, generation), samples) in &self.generations {
            for limit in &LIMITS {
                let values: Vec<u64> = samples.iter().map(limit.metric).collect();
                if let Some(problem) = limit.problem(&values) {
                    violations.push(format!("{name}, after {generation} kills: {problem}"));
                }
            }
        }
        violations
    }
}

impl Limit {
    fn problem(&self, values: &[u64]) -> Option<String> {
        let Self { unit, max, growth_max, .. } = self;
        if let Some(value) = values.iter().find(|value| *value > max) {
            return Some(format!("{value} {unit}, more than {max}"));
        }
        let window_minimums = window_minimums(values)?;
        let [second, .., last] = window_minimums;
        let rises = window_minimums.is_sorted_by(|before, after| before < after);
        (rises && last - second > *growth_max)
            .then(|| format!("{unit} grew steadily: minimums {window_minimums:?}"))
    }
}

/// Splits the samples into five equal windows and returns the minimum of each but the first, in which caches fill.
/// Minimums hide temporary spikes. Returns `None` if there are too few samples.
fn window_minimums(values: &[u64]) -> Option<[u64; 4]> {
    let window = values.len() / 5;
    (window >= SAMPLES_MIN).then(|| {
        [1, 2, 3, 4].map(|number| {
            let window = &values[number * window..(number + 1) * window];
            window.iter().copied().min().expect("a non-empty window")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 10;

    /// Checks one process with this many samples, whose memory at each is given by `memory`.
    fn check(samples: u64, memory: impl Fn(u64) -> u64) -> Vec<String> {
        let usage = |sample| Usage { memory: memory(sample), peak: 0, files: 50, threads: 20 };
        UsageSamples {
            generations: BTreeMap::from([(("n2".to_owned(), 3), (0..samples).map(usage).collect())]),
        }
        .violations()
    }

    #[test]
    fn steady_memory_growth_is_detected() {
        let violations = check(500, |sample| 50 * MIB + sample * MIB / 8 + sample % 7 * 4 * MIB);
        assert_eq!(violations.len(), 1, "{violations:?}");
        assert!(
            violations[0].starts_with("n2, after 3 kills: KiB of memory grew steadily"),
            "{violations:?}"
        );
        assert_eq!(check(500, |sample| if sample == 77 { 600 * MIB } else { 50 * MIB }).len(), 1);
    }

    #[test]
    fn spikes_and_cache_warm_up_are_not_growth() {
        for memory in [
            |sample: u64| 50 * MIB + sample % 90 * MIB,
            |sample: u64| 50 * MIB + sample.min(90) * MIB,
            |sample: u64| 50 * MIB + sample / 100 * MIB,
        ] {
            assert_eq!(check(500, memory), Vec::<String>::new());
        }
        assert_eq!(check(100, |sample| 50 * MIB + sample * MIB / 2), Vec::<String>::new());
    }
}
