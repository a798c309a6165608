//! Tests of the override subcommands against a fake server.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::cli::fake_server::FakeServer;
use crate::tests::{args, text, try_args};

fn audit(why: &str) -> AuditArgs {
    AuditArgs { why: why.to_owned(), by: "operator".to_owned() }
}

#[test]
fn overrides_send_author_and_reason() {
    let fake = FakeServer::start(|_| (200, "{}".into()));
    let client = fake.client();
    cordon(&client, "n2", &audit("noisy disk"), Format::Pretty).expect("cordon");
    pause(&client, "5m", &audit(""), Format::Pretty).expect("pause");
    resume(&client, &audit(""), Format::Pretty).expect("resume");
    uncordon(&client, "n2", &audit(""), Format::Pretty).expect("uncordon");
    readmit(&client, "n2", &audit(""), Format::Pretty).expect("readmit");
    assert_eq!(
        fake.requests(),
        [
            "PUT /v1/operator/autopilot/cordon?server=n2&by=operator&why=noisy%20disk",
            "PUT /v1/operator/autopilot/pause?by=operator&for=5m",
            "DELETE /v1/operator/autopilot/pause?by=operator",
            "DELETE /v1/operator/autopilot/drain?server=n2&by=operator",
            "DELETE /v1/operator/autopilot/cordon?server=n2&by=operator",
            "DELETE /v1/operator/autopilot/tombstones?server=n2&by=operator",
        ]
    );
}

#[test]
fn active_overrides_print_one_per_line() {
    let fake = FakeServer::start(|_| {
        let body = r#"{"Paused":{"Left":"29m5s","By":"operator","Why":"deploy","Since":"2026-01-02T03:04:05Z"},
            "Cordoned":[{"Server":"id-2","By":"operator","Why":"","Since":"2026-01-02T03:04:05Z"}],"Drained":[],
            "Maintenance":[{"StartsIn":"1h0m0s","Left":"2h0m0s","By":"operator","Why":"","Since":"2026-01-02T03:04:05Z"}],
            "Leaving":[{"Server":"id-3","Left":"59s"}]}"#;
        (200, body.into())
    });
    assert_eq!(
        text(&list(&fake.client(), Format::Pretty).expect("a response")),
        "\
Paused for 29m05s more, by operator at 2026-01-02T03:04:05Z: deploy
Cordoned: id-2, by operator at 2026-01-02T03:04:05Z
Maintenance of the whole cluster starts in 1h00m, ends in 2h00m, by operator at 2026-01-02T03:04:05Z
Approved to stop: id-3, counted as down for 59.0s more
"
    );
    let empty = FakeServer::start(|_| (200, r#"{"Paused":null}"#.into()));
    assert_eq!(text(&list(&empty.client(), Format::Pretty).expect("a response")), "No operator overrides\n");
}

const UNSAFE: &str = r#"{"Server":"id-1","Safe":false,"FailureTolerance":1,
    "Reasons":[{"Code":"is-leader","Text":"it is the leader"}]}"#;
const SAFE: &str = r#"{"Server":"id-1","Safe":true,"FailureTolerance":1,"Reasons":[]}"#;

#[test]
fn safe_to_stop_gives_exit_code_and_reason() {
    for (status, body, code, expected) in [
        (200, SAFE, 0, "Safe: id-1 may be stopped; failure tolerance will be 1\n"),
        (409, UNSAFE, 1, "Not safe: id-1 must not be stopped now\n   it is the leader [is-leader]\n"),
    ] {
        let fake = FakeServer::start(move |_| (status, body.into()));
        let args: StopArgs = args(&["n1", "--http-addr", &fake.address()]);
        let outcome = safe_to_stop(&args).expect("a response");
        assert_eq!((outcome.code, text(&outcome)), (code, expected));
    }
}

#[test]
fn drain_does_not_repeat_a_countdown() {
    let calls = AtomicUsize::new(0);
    let fake = FakeServer::start(move |_| match calls.fetch_add(1, Ordering::Relaxed) {
        call @ 1..=3 => (
            409,
            UNSAFE.replace("it is the leader", &format!("{call}s left")).replace("is-leader", "stop-hold"),
        ),
        _ => (200, SAFE.into()),
    });
    let mut progress = Vec::new();
    let outcome = drain_via(&fake.client(), &args(&["n1"]), &mut progress).expect("drained");
    assert_eq!(
        (outcome.code, text(&outcome)),
        (0, "Drained: n1 may be stopped; failure tolerance will be 1\n")
    );
    assert_eq!(String::from_utf8(progress).expect("valid UTF-8"), "Draining: n1\n   1s left [stop-hold]\n");
}

#[test]
fn drain_of_the_leader_prints_no_error() {
    let calls = AtomicUsize::new(0);
    let fake = FakeServer::start(move |_| match calls.fetch_add(1, Ordering::Relaxed) {
        1 => (409, UNSAFE.into()),
        2 => (500, "No cluster leader".into()),
        3 => (500, "autopilot stopped; the change may have been made".into()),
        _ => (200, SAFE.into()),
    });
    let mut progress = Vec::new();
    drain_via(&fake.client(), &args(&["n1"]), &mut progress).expect("drained");
    assert_eq!(String::from_utf8(progress).expect("valid UTF-8"), "Draining: n1\n");
}

#[test]
fn drain_timeout_names_the_blocker() {
    let fake = FakeServer::start(|request| match request.target.contains("safe-to-stop") {
        true => (409, UNSAFE.into()),
        false => (200, "{}".into()),
    });
    let args = args(&["n1", "--timeout", "0s"]);
    let error = drain_via(&fake.client(), &args, &mut Vec::new()).expect_err("timeout").to_string();
    assert!(error.contains("it is the leader [is-leader]") && error.contains("uncordon n1"), "{error}");
}

#[test]
fn invalid_durations_are_usage_errors() {
    for line in [&["--for", "30"][..], &["--for=-5m"], &["--in", "soon"], &["--end", "--for", "5m"]] {
        let parsed = try_args::<MaintenanceArgs>(line);
        assert_eq!(parsed.expect_err("refused").exit_code(), 2, "{line:?}");
    }
}
