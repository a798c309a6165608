//! The figures as Consul shows them in JSON, made from the text for Prometheus.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;

/// Names with an underscore of their own; any other stands for a dot in Consul's spelling.
const WITH_UNDERSCORE: [&str; 4] = ["applied_index", "last_index", "failure_tolerance", "short_of_room"];

/// All figures at one moment. Counters and samples count from the start of the process; `Min` and `Max` are those of the last minute.
#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Figures {
    timestamp: String,
    gauges: Vec<Gauge>,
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

impl Figures {
    /// Reads what [`text`](super::text) gives. What is no number now, as a gauge that only a leader has, is left out: JSON has no word
    /// for it.
    pub(crate) fn read(text: &str) -> Self {
        let timestamp = Timestamp::now().strftime("%Y-%m-%d %H:%M:%S +0000 UTC").to_string();
        let mut figures =
            Self { timestamp, gauges: Vec::new(), points: [], counters: Vec::new(), samples: Vec::new() };
        let mut kind = "";
        for line in text.lines() {
            if let Some(declared) = line.strip_prefix("# TYPE ") {
                kind = declared.rsplit(' ').next().unwrap_or_default();
            } else if !line.starts_with('#')
                && let Some((figure, value)) = line.rsplit_once(' ')
                && let Some(value) = value.parse().ok().filter(|value: &f64| value.is_finite())
            {
                let (name, labels) = figure.split_once('{').unwrap_or((figure, ""));
                figures.add(kind, name, labels_of(labels), value);
            }
        }
        figures
    }

    fn add(&mut self, kind: &str, name: &str, mut labels: Labels, value: f64) {
        match kind {
            "gauge" => self.gauges.push(Gauge { name: dotted(name), value, labels }),
            "counter" => {
                self.counters.push(Sample {
                    name: dotted(name),
                    count: value as u64,
                    sum: value,
                    labels,
                    ..Sample::default()
                });
            }
            _ => {
                let quantile = labels.remove("quantile");
                let whole = ["_sum", "_count"].into_iter().find(|end| name.ends_with(end));
                let name = dotted(name.strip_suffix(whole.unwrap_or_default()).unwrap_or(name));
                // All lines of one figure come together.
                if self.samples.last().is_none_or(|last| last.name != name || last.labels != labels) {
                    self.samples.push(Sample { name, labels, ..Sample::default() });
                }
                let sample = self.samples.last_mut().expect("there is one now");
                match (quantile.as_deref(), whole) {
                    (Some("0"), _) => sample.min = Some(value),
                    (Some("1"), _) => sample.max = Some(value),
                    (None, Some("_sum")) => sample.sum = value,
                    (None, Some("_count")) => sample.count = value as u64,
                    _ => {}
                }
                sample.mean = (sample.count > 0).then(|| sample.sum / sample.count as f64);
            }
        }
    }
}

/// Consul's spelling of a name: `consul.raft.applied_index`.
fn dotted(name: &str) -> String {
    let dotted = name.replace('_', ".");
    WITH_UNDERSCORE.iter().fold(dotted, |name, word| name.replace(&word.replace('_', "."), word))
}

/// Reads `name="value",…}`. The labels of this program are codes, without quotes and commas.
fn labels_of(text: &str) -> Labels {
    let pairs = text.trim_end_matches('}').split(',').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_kind_has_its_list_and_nothing_is_not_a_number() {
        let text = "# TYPE consul_raft_apply counter\nconsul_raft_apply 5\n\n\
            # TYPE autopilot_decisions counter\n\
            autopilot_decisions{action=\"remove\",reason=\"grace\"} 2\n\
            # TYPE consul_raft_applied_index gauge\nconsul_raft_applied_index 7\n\
            # TYPE consul_autopilot_healthy gauge\nconsul_autopilot_healthy NaN\n\
            # TYPE consul_raft_commitTime summary\n\
            consul_raft_commitTime{quantile=\"0\"} 0.5\nconsul_raft_commitTime{quantile=\"0.5\"} 1\n\
            consul_raft_commitTime{quantile=\"1\"} 2.5\nconsul_raft_commitTime_sum 9\nconsul_raft_commitTime_count 3\n\
            # TYPE consul_raft_fsm_restore summary\nconsul_raft_fsm_restore_sum 0\nconsul_raft_fsm_restore_count 0\n";
        let figures = serde_json::to_value(Figures::read(text)).expect("JSON");
        assert_eq!(
            figures["Gauges"],
            json!([{"Name": "consul.raft.applied_index", "Value": 7.0, "Labels": {}}])
        );
        let decisions = json!({"Name": "autopilot.decisions", "Count": 2, "Sum": 2.0,
            "Labels": {"action": "remove", "reason": "grace"}});
        let apply = json!({"Name": "consul.raft.apply", "Count": 5, "Sum": 5.0, "Labels": {}});
        assert_eq!(figures["Counters"], json!([apply, decisions]));
        let commit = json!({"Name": "consul.raft.commitTime", "Count": 3, "Sum": 9.0, "Min": 0.5, "Max": 2.5,
            "Mean": 3.0, "Labels": {}});
        let restore = json!({"Name": "consul.raft.fsm.restore", "Count": 0, "Sum": 0.0, "Labels": {}});
        assert_eq!(figures["Samples"], json!([commit, restore]));
        assert_eq!(figures["Points"], json!([]));
        assert!(figures["Timestamp"].as_str().expect("a date").ends_with(" +0000 UTC"));
    }
}
