//! `set-config --dry-run` predicts the effect of new settings, such as the target number of voters. A server warns if
//! its local settings differ from the cluster's.

use live_tests::{Cluster, wait_for};
use serde_json::{Value, json};

fn set_config(cluster: &Cluster, flags: &str) -> String {
    let arguments = Vec::from_iter(["set-config"].into_iter().chain(flags.split(' ')));
    wait_for("set-config to succeed", || cluster.agents[0].operator(&arguments))
}

#[test]
fn dry_run_predicts_changes_without_applying_them() {
    let mut cluster = Cluster::start(5);
    let configuration = |cluster: &Cluster| {
        let path = "/v1/operator/autopilot/configuration";
        wait_for("the configuration", || cluster.agents[0].request("GET", path, b"")?.ok())
    };
    let before = configuration(&cluster);
    // Which followers keep their votes depends on when each became healthy, and only a voter can lead.
    let reduced: Value =
        serde_json::from_str(&set_config(&cluster, "--target-voters 3 --dry-run --format json"))
            .expect("JSON");
    let mut voters = reduced["Voters"].as_array().expect("the voters").iter();
    let preferred = voters.find(|it| **it != reduced["Leader"]).and_then(Value::as_str).expect("a follower");
    let flags = format!("--target-voters 3 --prefer-leader {preferred} --leader-settle 1s");

    let text = set_config(&cluster, &format!("{flags} --dry-run"));
    for expected in
        ["Policy.Target: null -> 3", "demote server", "transfer leadership", "tolerance drops from 2 to 1"]
    {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(set_config(&cluster, "--redundancy-zone-tag rack --dry-run").contains("Warning: "));
    let preview: Value =
        serde_json::from_str(&set_config(&cluster, &format!("{flags} --dry-run --format json")))
            .expect("JSON");
    assert_eq!((&preview["Leader"], &preview["FailureTolerance"]), (&json!(preferred), &json!(1)));
    assert_eq!(configuration(&cluster), before);

    set_config(&cluster, &flags);
    wait_for("the predicted result", || {
        let state = cluster.agents[0].request("GET", "/v1/operator/autopilot/state", b"")?.json();
        let same = ["Voters", "Leader"].iter().all(|key| state[key] == preview[key]);
        if same { Ok(()) } else { Err(format!("{} instead of {}", state["Voters"], preview["Voters"])) }
    });

    let file = cluster.dir().join("n6.toml");
    std::fs::write(&file, "[autopilot.policy]\ntarget = 5\n").expect("failed to write the file");
    let joined = cluster.add("n6", &["--config", file.to_str().expect("valid UTF-8")]);
    cluster.agents[joined].wait_for_log("Policy.Target is 5 here and 3 in the cluster");
}
