//! The metrics in Consul's JSON format.

use std::collections::BTreeMap;

use metrics::Key;
use serde::Serialize;

use crate::clock::unix_ms;

/// Parts of metric names that keep their underscores; any other underscore becomes a dot in Consul's spelling.
const WITH_UNDERSCORE: [&str; 4] = ["applied_index", "last_index", "failure_tolerance", "short_of_room"];

/// All metrics at one moment. Counters and samples count from the start of the process; `Min` and `Max` are those of
/// the last minute.
#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Report {
    timestamp: String,
    gauges: Vec<Gauge>,
    /// Always empty, but part of Consul's format.
    points: [(); 0],
    counters: Vec<Sample>,
    samples: Vec<Sample>,
}

type Labels = BTreeMap<String, String>;

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Gauge {
    name: String,
    value: f64,
    labels: Labels,
}

#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Sample {
    name: String,
    count: u64,
    sum: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    min: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mean: Option<f64>,
    labels: Labels,
}

/// The length of each of the two periods over which minimum and maximum are taken.
const PERIOD_MS: u64 = 30_000;

/// The values of a histogram.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    count: u64,
    sum: f64,
    /// For the last even and odd period: its number, minimum and maximum.
    extremes: [(u64, f64, f64); 2],
}

impl Summary {
    pub(super) fn add(&mut self, value: f64) {
        let now = unix_ms() / PERIOD_MS;
        let (period, min, max) = &mut self.extremes[usize::from(now % 2 == 1)];
        (*period, *min, *max) =
            if *period == now { (now, min.min(value), max.max(value)) } else { (now, value, value) };
        self.count += 1;
        self.sum += value;
    }
}

impl Report {
    /// Leaves out gauges that are NaN, which JSON cannot express.
    #[allow(clippy::cast_precision_loss, reason = "the format has floating-point sums")]
    pub(super) fn new(gauges: &[(Key, f64)], counters: &[(Key, u64)], histograms: &[(Key, Summary)]) -> Self {
        let labels = |key: &Key| {
            key.labels().map(|label| (label.key().to_owned(), label.value().to_owned())).collect()
        };
        let sample = |key: &Key, count, sum| Sample {
            name: dotted(key.name()),
            count,
            sum,
            labels: labels(key),
            ..Sample::default()
        };
        let gauges = gauges.iter().filter(|(_, value)| value.is_finite());
        let now = unix_ms() / PERIOD_MS;
        let summarize = |(key, Summary { count, sum, extremes }): &(Key, Summary)| {
            let recent = || extremes.iter().filter(|(period, ..)| period + 1 >= now);
            Sample {
                min: Some(recent().map(|(_, min, _)| *min).reduce(f64::min).unwrap_or(0.0)),
                max: Some(recent().map(|(_, _, max)| *max).reduce(f64::max).unwrap_or(0.0)),
                mean: (*count > 0).then(|| sum / *count as f64),
                ..sample(key, *count, *sum)
            }
        };
        let date = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
        Self {
            timestamp: date.replace('T', " ").replace('Z', " +0000 UTC"),
            gauges: gauges
                .map(|(key, value)| Gauge { name: dotted(key.name()), value: *value, labels: labels(key) })
                .collect(),
            points: [],
            counters: counters.iter().map(|(key, count)| sample(key, *count, *count as f64)).collect(),
            samples: histograms.iter().map(summarize).collect(),
        }
    }
}

/// Consul's spelling of a name: `consul.raft.applied_index`.
fn dotted(name: &str) -> String {
    let dotted = name.replace('_', ".");
    WITH_UNDERSCORE.iter().fold(dotted, |name, word| name.replace(&word.replace('_', "."), word))
}
