//! Tests of `operator autopilot` against a fake server.

use serde_json::Value;

use super::configuration::{ConfigChanges, get_config, set_config};
use super::*;
use crate::cli::fake_server::FakeServer;
use crate::tests::{text, try_args};

const CONFIG: &str = r#"{"CleanupDeadServers":true,"LastContactThreshold":"200ms","MaxTrailingLogs":250,
    "MinQuorum":0,"ServerStabilizationTime":"10s","RedundancyZoneTag":"zone","DisableUpgradeMigration":false,
    "UpgradeVersionTag":"","Removal":{"Budget":5,"VoterAfter":null,"Window":"10m0s"},"CreateIndex":4,"ModifyIndex":12,
    "Future":{"Preserved":true}}"#;

const STATE: &str = r#"{"Healthy":true,"FailureTolerance":0,"OptimisticFailureTolerance":1,"Leader":"id-1",
    "Voters":["id-1"],"ReadReplicas":["id-3"],
    "RedundancyZones":{"a":{"Servers":["id-1","id-2"],"Voters":["id-1"],"FailureTolerance":1}},
    "Upgrade":{"Status":"idle","TargetVersion":"0.1.0","TargetVersionVoters":["id-1"]},
    "Servers":{
    "id-2":{"ID":"id-2","Name":"n2","Address":"127.0.0.1:2","Version":"0.1.0","Status":"non-voter","NodeType":"voter",
        "NodeStatus":"alive","Healthy":true,"LastContact":"12ms","LastTerm":2,"LastIndex":30,"StableFor":"1.2s",
        "BlockedBy":{"Code":"probation","Text":"probation, 1.8s left of 3s"},"Reasons":[],"Meta":null},
    "id-1":{"ID":"id-1","Name":"n1","Address":"127.0.0.1:1","Version":"0.1.0","Status":"leader","NodeType":"voter",
        "NodeStatus":"alive","Healthy":true,"LastContact":"0s","LastTerm":2,"LastIndex":30,"RedundancyZone":"a",
        "Meta":{"zone":"a"}}}}"#;

const HEALTH: &str = r#"{"Healthy":false,"FailureTolerance":0,"Servers":[{"ID":"id-1","Name":"n1",
    "Address":"127.0.0.1:1","SerfStatus":"alive","Version":"0.1.0","Leader":true,"LastContact":"0s","LastTerm":2,
    "LastIndex":30,"Healthy":false,"Voter":true,"StableSince":"2026-01-02T03:04:05Z"}]}"#;

#[test]
fn get_config_prints_consuls_lines() {
    let fake = FakeServer::start(|_| (200, CONFIG.into()));
    assert_eq!(
        text(&get_config(&fake.client(), Format::Pretty).expect("a response")),
        "\
CleanupDeadServers = true
LastContactThreshold = 200ms
MaxTrailingLogs = 250
MinQuorum = 0
ServerStabilizationTime = 10s
RedundancyZoneTag = \"zone\"
DisableUpgradeMigration = false
UpgradeVersionTag = \"\"
Removal.Budget = 5
Removal.VoterAfter = null
Removal.Window = 10m0s
"
    );
}

#[test]
fn set_config_merges_changes_with_cas() {
    let fake = FakeServer::start(|request| match request.method.as_str() {
        "GET" => (200, CONFIG.into()),
        _ => (200, "true".into()),
    });
    let changes = try_args::<ConfigChanges>(&[
        "--min-quorum=3",
        "--cleanup-dead-servers=false",
        "--last-contact-threshold",
        "1.5s",
    ]);
    let outcome =
        set_config(&fake.client(), &changes.expect("valid flags"), Format::Pretty).expect("updated");
    assert_eq!(outcome, Outcome::line("Configuration updated!"));
    assert_eq!(
        fake.requests(),
        ["GET /v1/operator/autopilot/configuration", "PUT /v1/operator/autopilot/configuration?cas=12"]
    );
    let sent: Value = serde_json::from_slice(&fake.last_body()).expect("valid JSON");
    let mut expected: Value = serde_json::from_str(CONFIG).expect("valid JSON");
    expected["MinQuorum"] = 3.into();
    expected["CleanupDeadServers"] = false.into();
    expected["LastContactThreshold"] = "1.5s".into();
    assert_eq!(sent, expected, "everything else is sent back as it was read");
}

#[test]
fn cas_conflict_suggests_a_retry() {
    let fake = FakeServer::start(|request| match request.method.as_str() {
        "GET" => (200, CONFIG.into()),
        _ => (200, "false".into()),
    });
    let changes =
        try_args::<ConfigChanges>(&["--disable-upgrade-migration"]).expect("a bare flag means true");
    assert_eq!(changes.values(), [("DisableUpgradeMigration", Value::from(true))]);
    let error = set_config(&fake.client(), &changes, Format::Pretty).expect_err("concurrent update");
    assert!(matches!(error, CommandError::ConfigConflict), "{error:?}");
    assert!(error.to_string().contains("run the command again"), "{error}");
}

#[test]
fn invalid_flags_are_usage_errors() {
    for (line, expected) in [
        (&["--server-stabilization-time", "10"][..], "has no unit"),
        (&["--last-contact-threshold=-5s"], "is not a duration"),
        (&["--min-quorum", "-1"], "unexpected argument '-1'"),
        (&["--cleanup-dead-servers=maybe"], "invalid value 'maybe'"),
        (&["--json", "[1]"], "not a JSON object"),
        (&["--json", "@/nowhere/at/all"], "cannot read /nowhere/at/all"),
        (&[], "required arguments were not provided"),
    ] {
        let error = try_args::<ConfigChanges>(line).expect_err(expected);
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn state_prints_one_block() {
    let fake = FakeServer::start(|_| (200, STATE.into()));
    assert_eq!(
        text(&state(&fake.client(), Format::Pretty).expect("a response")),
        r#"Healthy:                      true
Failure Tolerance:            0
Optimistic Failure Tolerance: 1
Leader:                       id-1
Voters:
   id-1
Read Replicas:
   id-3
Redundancy Zones:
   a:
      Failure Tolerance: 1
      Voters:
         id-1
      Servers:
         id-1
         id-2
Upgrade:
   Status:                    idle
   Target Version:            0.1.0
   Target Version Voters:
      id-1
Servers:
   id-1
      Name:             n1
      Address:          127.0.0.1:1
      Version:          0.1.0
      Status:           leader
      Node Type:        voter
      Node Status:      alive
      Healthy:          true
      Last Contact:     0s
      Last Term:        2
      Last Index:       30
      Redundancy Zone:  a
      Meta
         "zone": "a"
   id-2
      Name:             n2
      Address:          127.0.0.1:2
      Version:          0.1.0
      Status:           non-voter
      Node Type:        voter
      Node Status:      alive
      Healthy:          true
      Last Contact:     12ms
      Last Term:        2
      Last Index:       30
      Stable For:       1.2s
      Not Voting:       probation, 1.8s left of 3s
      Meta
"#
    );
}

#[test]
fn state_json_preserves_unknown_keys() {
    let fake = FakeServer::start(|_| (200, STATE.into()));
    let outcome = state(&fake.client(), Format::Json).expect("a response");
    let value: Value = serde_json::from_str(text(&outcome)).expect("valid JSON");
    assert_eq!(value, serde_json::from_str::<Value>(STATE).expect("valid JSON"));
}

#[test]
fn unhealthy_cluster_exits_with_2() {
    let fake = FakeServer::start(|_| (429, HEALTH.into()));
    let outcome = health(&fake.client(), Format::Pretty, Palette::PLAIN).expect("429 has a health report");
    assert_eq!(outcome.code, 2);
    assert_eq!(
        text(&outcome),
        "\
Healthy:            false
Failure Tolerance:  0

ID    Name  Address      SerfStatus  Version  Leader  Voter  Healthy  LastContact  LastTerm  LastIndex  StableSince
id-1  n1    127.0.0.1:1  alive       0.1.0    true    true   false    0s           2         30         2026-01-02T03:04:05Z
"
    );
    let json = health(&fake.client(), Format::Json, Palette::PLAIN).expect("429 has a health report");
    assert_eq!(json.code, 2);
    assert_eq!(
        serde_json::from_slice::<Value>(&json.out).expect("valid JSON"),
        serde_json::from_str::<Value>(HEALTH).expect("valid JSON")
    );
}

#[test]
fn health_and_state_show_notes() {
    let with_note = |body: &str| {
        let body = body.replacen('{', r#"{"Notes":[{"Code":"many-voters","Text":"8 servers vote"}],"#, 1);
        FakeServer::start(move |_| (200, body.clone()))
    };
    let outcome = health(&with_note(HEALTH).client(), Format::Pretty, Palette::PLAIN).expect("a response");
    assert!(text(&outcome).ends_with("\n\nNote: 8 servers vote\n"), "{}", text(&outcome));
    let outcome = state(&with_note(STATE).client(), Format::Pretty).expect("a response");
    assert!(text(&outcome).contains("\nNotes:\n   8 servers vote\nServers:\n"), "{}", text(&outcome));
}

#[test]
fn health_fails_on_other_statuses() {
    let fake = FakeServer::start(|_| (500, "No cluster leader".into()));
    let error = health(&fake.client(), Format::Pretty, Palette::PLAIN).expect_err("status 500");
    assert!(error.to_string().contains("has no cluster leader"), "{error}");
}
