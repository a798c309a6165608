//! What the runs of a search reached together, and what they did not.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use crate::label::prefix;
use crate::plan::Generator;
use crate::report::Report;

/// The counts that a long search is expected to have, besides those of the clusters and steps.
const EXPECTED: [(&str, &str); 3] = [
    (
        "checked",
        "acknowledged-writes applied-once backup-restores copy deposed-leader divergence drain healing hold keep linearizable maintenance original porcupine-keys porcupine-locks quiet quorum readmission recovery refresh rejoin removal replacement replicas restart set-aside two-clusters watch",
    ),
    ("reads", "application lease log read-index"),
    (
        "state",
        "compacted-during-view election failed-exit fewer-voters file-repair more-voters out-of-space outage rebuild recovery swap",
    ),
];

pub(crate) struct Summary<'a> {
    pub(crate) runs: Vec<(&'a str, &'a Report)>,
    pub(crate) elapsed: Duration,
}

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut expected: BTreeSet<String> =
            Generator::labels().iter().map(|label| prefix(label, 2).to_owned()).collect();
        expected.extend(
            EXPECTED
                .iter()
                .flat_map(|(group, names)| names.split(' ').map(move |name| format!("{group}/{name}"))),
        );
        let mut counts: BTreeMap<&str, u64> = expected.iter().map(|label| (&**label, 0)).collect();
        let mut violations: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, report) in &self.runs {
            report
                .counts
                .iter()
                .for_each(|(label, count)| *counts.entry(prefix(label, 2)).or_default() += count);
            report.violations.iter().for_each(|it| violations.entry(&it.code).or_default().push(name));
        }
        for (title, reached) in [("Reached", true), ("Not reached", false)] {
            let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
            for (label, count) in counts.iter().filter(|(_, count)| (**count > 0) == reached) {
                let (group, name) = label.split_once('/').unwrap_or(("run", label));
                groups.entry(group).or_default().push(if reached {
                    format!("{name} {count}")
                } else {
                    name.to_owned()
                });
            }
            writeln!(f, "\n{title}:")?;
            groups.iter().try_for_each(|(group, names)| writeln!(f, "  {group:10} {}", names.join(", ")))?;
        }
        writeln!(f)?;
        violations.iter().try_for_each(|(code, names)| writeln!(f, "{code}: {}", names.join(", ")))?;
        let total = |part: fn(&Report) -> f64| self.runs.iter().map(|(_, report)| part(report)).sum::<f64>();
        let seconds = total(|it| it.seconds);
        let elapsed = self.elapsed.as_secs_f64();
        let stalled = 100.0 * total(|it| it.stalled_seconds) / seconds.max(1.0);
        let hours = seconds / 3600.0;
        let minutes = elapsed / 60.0;
        let rate = seconds / elapsed;
        write!(
            f,
            "{hours:.2} cluster-hours in {minutes:.1} minutes ({rate:.1} per hour), {stalled:.1} % of them stalled"
        )
    }
}
