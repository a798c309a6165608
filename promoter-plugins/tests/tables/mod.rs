//! What the policies make of one state of a cluster, with one row per case. [`cluster`] explains the notation.

mod proposals;
mod upgrades;
mod warnings;

use std::fmt::Debug;
use std::time::Duration;

use autopilot::testing::Situation;
use promoter_plugins::Policies;

const REPLICAS: &str = r#""read_replicas": true"#;
const ZERO: &str = r#""target": 0"#;
const THREE: &str = r#""target": 3"#;
const FIVE: &str = r#""target": 5"#;
const ZONES: &str = r#""zones": {}"#;
const SPREAD: &str = r#""spread": {"levels": ["zone"]}"#;
const PREFER_N2: &str = r#""leader": {"preferred": [{"server": "n2"}], "settle": "1h"}"#;
const UPGRADE: &str = r#""upgrade": {}"#;
const ROLLING: &str = r#""upgrade": {"mode": "rolling"}"#;
/// The servers have been healthy for only one hour, so the canary has not passed.
const CANARY: &str = r#""upgrade": {"canary": "2h"}"#;
const HALTED_3: &str = r#""upgrade": {"halted_version": "3.0"}"#;

fn policies(fields: &[&str]) -> Policies {
    serde_json::from_str(&format!("{{{}}}", fields.join(","))).unwrap()
}

/// Builds the servers n1 (the leader), n2 and so on from one word each: `V` for a voter or `S` for a standby, in lower
/// case if it has failed. A digit is its version, and a letter its zone. `*` marks a read replica, `?` a suspect, `~` an
/// outlier and `-` a drained server. A final `=3` is the stable size of the previous round.
fn cluster(text: &str) -> Situation {
    let (servers, size) = text.split_once(" =").unwrap_or((text, ""));
    let mut cluster = Situation::new("n1").with(|it| it.history.stable_size = size.parse().ok());
    for (number, word) in (1..).zip(servers.split(' ')) {
        let id = &format!("n{number}");
        cluster = word.chars().fold(cluster, |it, mark| match mark {
            'V' if number == 1 => it,
            'V' => it.voter(id),
            'v' => it.voter(id).failed(id),
            'S' => it.nonvoter(id),
            's' => it.nonvoter(id).failed(id),
            '*' => it.meta(id, "read_replica", "true"),
            '~' => it.measured(id, |it| it.outlier_for = Some(Duration::from_secs(1))),
            '-' => it.drained(id),
            '?' => it.with(|it| {
                it.view.stats.get_mut(&id.as_str().into()).unwrap().last_contact =
                    Some(Duration::from_secs(1));
            }),
            '0'..='9' => with_version(it, id, &mark.to_string()),
            _ => it.meta(id, "zone", &mark.to_string()),
        });
    }
    cluster
}

fn with_version(cluster: Situation, id: &str, version: &str) -> Situation {
    cluster.with(|it| it.known.servers.get_mut(&id.into()).unwrap().version = version.into())
}

/// Each row has the policies, the cluster and the expected result.
#[track_caller]
fn check<T: PartialEq<E> + Debug, E: Debug>(
    result: fn(&Policies, &Situation) -> T,
    rows: &[(&[&str], &str, E)],
) {
    let results = rows.iter().map(|row| (row, result(&policies(row.0), &cluster(row.1))));
    let wrong: Vec<_> = results.filter(|(row, result)| *result != row.2).collect();
    assert!(wrong.is_empty(), "these rows have another result: {wrong:?}");
}
