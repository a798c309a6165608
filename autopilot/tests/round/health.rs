//! Health checks, and the state that a round computes.

use std::time::Duration;

use autopilot::core::Round;
use autopilot::health::RaftState;
use autopilot::overrides::Actor;
use autopilot::testing::Situation;
use autopilot::{HealthReason, LogIndex, NodeStatus, Reason, Severity, StablePromoter, State, Term};

use super::reference_cluster;
use crate::support::id;
use crate::support::rounds::{demote, promote, remove_failed, run, step, swap, swap_failed, transfer};

fn health_code(situation: &Situation, server: &str) -> Option<&'static str> {
    run(situation).state.servers[&id(server)].health.reasons.first().map(HealthReason::code)
}

#[test]
fn healthy_cluster_has_correct_counts_and_no_step() {
    let round = run(&reference_cluster().nonvoter("n4").meta("n2", "zone", "b"));
    let state = &round.state;
    assert!(state.healthy);
    assert_eq!(state.severity, Severity::Healthy);
    // The optimistic tolerance assumes that there is time to promote the non-voter between two failures.
    assert_eq!((state.quorum, state.failure_tolerance, state.optimistic_failure_tolerance), (2, 1, 2));
    assert_eq!(state.voters, [id("n1"), id("n2"), id("n3")]);
    assert_eq!(state.servers[&id("n1")].raft_state, RaftState::Leader);
    assert_eq!(state.servers[&id("n4")].raft_state, RaftState::Nonvoter);
    assert_eq!(state.by_metadata("zone")["b"][0].id, id("n2"));
    assert_eq!(step(&reference_cluster()), None);
}

#[test]
fn every_health_rule_has_its_code() {
    type Edit = fn(&mut autopilot::core::Inputs);
    let cases: [(&str, Edit); 9] = [
        ("no-leader", |inputs| {
            inputs.view.leader = None;
            inputs.view.is_leader = false;
        }),
        ("on-follower", |inputs| {
            inputs.view.is_leader = false;
            inputs.view.stats.clear();
        }),
        ("application-failing", |inputs| {
            inputs.known.servers.clear();
            inputs.known.error = Some(String::from("timed out"));
        }),
        ("not-alive", |inputs| {
            inputs.known.servers.get_mut(&"n2".into()).unwrap().node_status = NodeStatus::Left;
        }),
        ("no-stats", |inputs| {
            inputs.view.stats.clear();
            inputs.history.servers.clear();
        }),
        ("no-contact", |inputs| inputs.view.stats.get_mut(&"n2".into()).unwrap().last_contact = None),
        ("last-contact", |inputs| {
            inputs.view.stats.get_mut(&"n2".into()).unwrap().last_contact = Some(Duration::from_millis(201));
        }),
        ("last-term", |inputs| inputs.view.stats.get_mut(&"n2".into()).unwrap().last_term = Term(2)),
        ("trailing-logs", |inputs| {
            inputs.view.stats.get_mut(&"n2".into()).unwrap().last_index = LogIndex(749);
        }),
    ];
    for (code, edit) in cases {
        assert_eq!(health_code(&reference_cluster().with(edit), "n2"), Some(code));
    }
    let covered: Vec<_> = cases
        .iter()
        .map(|(code, _)| *code)
        .chain(["recent-misses", "stalled", "unreachable", "not-ready", "low-disk-space", "stopping"])
        .collect();
    assert_eq!(covered, HealthReason::CODES);
}

#[test]
fn values_at_the_limits_are_healthy() {
    let at_the_limits = reference_cluster().with(|inputs| {
        let stats = inputs.view.stats.get_mut(&"n2".into()).unwrap();
        stats.last_contact = Some(Duration::from_millis(200));
        stats.last_index = LogIndex(750);
    });
    assert_eq!(health_code(&at_the_limits, "n2"), None);
}

#[test]
fn reasons_render_as_text_with_numbers() {
    let trailing = reference_cluster().nonvoter("n4").with(|inputs| {
        inputs.view.stats.get_mut(&"n4".into()).unwrap().last_index = LogIndex(188);
    });
    let blocked = run(&trailing).state.servers[&id("n4")].blocked_by.clone().unwrap();
    assert_eq!(
        (blocked.code(), blocked.to_string().as_str()),
        ("trailing-logs", "trailing 812 entries, limit 250")
    );
    let new = reference_cluster().nonvoter("n4").healthy_for("n4", Duration::from_millis(3_800));
    let blocked = run(&new).state.servers[&id("n4")].blocked_by.clone().unwrap();
    assert_eq!(blocked.to_string(), "probation, 6.2s left of 10.0s");
    assert_eq!(blocked.earliest, Some(new.inputs.now + Duration::from_millis(6_200)));
    assert_eq!(run(&new).next_wake, blocked.earliest);
    let json = serde_json::to_value(&blocked).unwrap();
    assert_eq!(
        json["reason"],
        serde_json::json!({"code": "probation", "left": "6s 200ms", "required": "10s"})
    );
}

#[test]
fn limits_and_overrides_render_as_text() {
    let by = || Actor::named("alice");
    let why = || String::from("disk");
    let left = Duration::from_secs(30);
    let returned = "back after a failure, and its vote raises failure tolerance from 1 to 2";
    for (reason, text) in [
        (Reason::Cordoned { by: by(), why: why() }, "cordoned by alice (disk)"),
        (Reason::Drained { by: by(), why: why() }, "drained by alice (disk)"),
        (Reason::Paused { by: by(), why: why(), left }, "paused by alice (disk), 30.0s left"),
        (Reason::Leaving { left }, "approved to stop, 30.0s left"),
        (Reason::Replaces { server: id("n5"), why: why() }, "takes over from n5 (disk)"),
        (
            Reason::Floor { voters: 4, size: 5 },
            "would leave 4 voters instead of 5, waiting for a replacement",
        ),
        (Reason::Returned { before: 1, after: 2 }, returned),
    ] {
        assert_eq!(reason.to_string(), text);
    }
}

#[test]
fn steps_render_as_text() {
    for (step, text) in [
        (promote("n4"), "promote server n4 at n4.test:8300"),
        (demote("n3"), "demote server n3"),
        (transfer("n2"), "transfer leadership to server n2"),
        (remove_failed("n3"), "remove failed voter n3"),
        (swap("n3", "n4"), "replace voter n3 with standby n4"),
        (swap_failed("n3", "n4"), "replace failed voter n3 with standby n4"),
    ] {
        assert_eq!(step.unwrap().to_string(), text);
    }
}

#[test]
fn reasons_and_rounds_round_trip_through_json() {
    let health = Reason::Health(HealthReason::TrailingLogs { behind: 812, limit: 250 });
    for reason in [health, Reason::Stale, Reason::MinQuorum { voters: 2, min_quorum: 3 }] {
        let text = serde_json::to_string(&reason).unwrap();
        assert!(text.contains(&format!("\"code\":\"{}\"", reason.code())), "{text}");
        assert!(Reason::CODES.contains(&reason.code()));
        assert_eq!(serde_json::from_str::<Reason>(&text).unwrap(), reason);
    }
    let situation = reference_cluster().nonvoter("n4").failed("n2").stale("n3");
    let text = serde_json::to_string(&situation.inputs).unwrap();
    let parsed: autopilot::core::Inputs = serde_json::from_str(&text).unwrap();
    assert_eq!(Round::decide(&parsed, &StablePromoter), run(&situation));
    let round = run(&situation);
    let text = serde_json::to_string(&round).unwrap();
    assert_eq!(serde_json::from_str::<Round>(&text).unwrap(), round);
}

#[test]
fn stable_since_resets_on_health_change() {
    let mut situation = reference_cluster().nonvoter("n4").healthy_for("n4", Duration::from_secs(600));
    let mut since = Vec::new();
    for status in [NodeStatus::Alive, NodeStatus::Failed, NodeStatus::Failed, NodeStatus::Alive] {
        situation = situation.status("n4", status).with(|inputs| {
            inputs.now = inputs.now + Duration::from_secs(60);
            inputs.config.as_mut().unwrap().cleanup_dead_servers = false;
        });
        let round = run(&situation);
        since.push(round.state.servers[&id("n4")].health.stable_since);
        situation.inputs.history = round.history;
    }
    let now = situation.inputs.now;
    let ago = |seconds| now - Duration::from_secs(seconds);
    assert_eq!(since, [ago(60 * 4 + 600 - 60 * 4 + 180 + 60), ago(120), ago(120), now]);
    assert_eq!(step(&situation), None, "a server that was down a minute ago is on probation");
}

#[test]
fn server_without_fresh_stats_becomes_unhealthy() {
    let aged = |seconds: u64| {
        reference_cluster().nonvoter("n4").with(|inputs| {
            inputs.view.stats.remove(&"n4".into());
            let now = inputs.now;
            let history = inputs.history.servers.get_mut(&"n4".into()).unwrap();
            history.stats_at = Some(now - Duration::from_secs(seconds));
        })
    };
    assert_eq!(health_code(&aged(6), "n4"), None);
    assert_eq!(health_code(&aged(7), "n4"), Some("no-stats"));
    assert_eq!(step(&aged(7)), None);
}

#[test]
fn missing_stats_report_only_no_stats() {
    let silent = Situation::new("n1").voter("n2").voter("n3").with(|inputs| {
        inputs.view.stats.remove(&id("n2"));
        let history = inputs.history.servers.get_mut(&id("n2")).unwrap();
        history.healthy = false;
        history.samples = 0b111;
    });
    let reasons = run(&silent).state.servers[&id("n2")].health.reasons.clone();
    let codes: Vec<_> = reasons.iter().map(HealthReason::code).collect();
    assert_eq!(codes, ["no-stats"]);
}

#[test]
fn trailing_log_check_does_not_overflow() {
    let situation = reference_cluster().config(|config| config.max_trailing_logs = u64::MAX);
    assert_eq!(health_code(&situation, "n2"), None);
    let ahead = reference_cluster().with(|inputs| {
        inputs.view.stats.get_mut(&"n2".into()).unwrap().last_index = LogIndex(u64::MAX);
    });
    assert_eq!(health_code(&ahead, "n2"), None);
}

#[test]
fn nonvoting_leader_is_not_counted_as_voter() {
    let situation = reference_cluster().nonvoter("n4").with(|inputs| inputs.view.leader = Some("n4".into()));
    let state = run(&situation).state;
    assert_eq!((state.voters.len(), state.quorum), (3, 2));
    assert!(state.servers[&id("n4")].is_leader() && !state.servers[&id("n4")].is_voter());
    assert!(!state.servers[&id("n1")].is_leader());
}

#[test]
fn unhealthy_nonvoter_is_less_severe_than_voter() {
    let severity = |situation: Situation| run(&situation).state.severity;
    let replica = reference_cluster().nonvoter("n4").failed("n4");
    assert!(!run(&replica).state.healthy, "`healthy` should match hashicorp/raft-autopilot");
    assert_eq!(severity(replica), Severity::Informational);
    assert_eq!(severity(reference_cluster().failed("n3")), Severity::QuorumAtRisk);
    assert_eq!(severity(reference_cluster().voter("n4").voter("n5").failed("n3")), Severity::Degraded);
    assert_eq!(State::default().severity, Severity::QuorumAtRisk);
}
