//! Tests of the replay, over files and against a fake server.

use std::io::Write as _;

use autopilot::StablePromoter;
use autopilot::core::Round;
use autopilot::testing::Situation;
use autopilot_node::internals::support::unused_address;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::*;
use crate::cli::fake_server::FakeServer;
use crate::tests::{args, text};

/// Builds inputs with a failed voter that is due for removal.
fn failed_voter() -> Situation {
    Situation::plain("n1").voter("n2").voter("n3").failed("n3")
}

#[test]
fn replay_reports_rounds_that_differ() {
    let inputs = failed_voter().inputs;
    let step = Round::decide(&inputs, &StablePromoter).plan.step;
    assert!(step.is_some());
    let file = std::env::temp_dir().join(format!("autopilot-records-{}.jsonl", std::process::id()));
    let line = serde_json::to_string(&Record { inputs, step }).expect("valid JSON");
    std::fs::write(&file, line + "\n").expect("write succeeds");
    let replay_with = |flags: &[&str]| run_replay(&[file.to_str().expect("valid UTF-8")], flags);
    let same = replay_with(&[]);
    assert_eq!((text(&same), same.code), ("1 rounds, 0 would have acted differently\n", 0));
    let stricter = replay_with(&["--min-quorum", "3"]);
    assert_eq!(stricter.code, 2);
    assert!(
        text(&stricter).contains("recorded: remove failed voter n3; replayed: nothing"),
        "{}",
        text(&stricter)
    );
    assert!(text(&stricter).contains("min-quorum: would leave 2 voters"), "{}", text(&stricter));
    let grouped = replay_with(&["--json", r#"{"Removal": {"OnlyWhenReplaced": true}}"#, "--format", "json"]);
    assert_eq!(grouped.code, 2);
    let differing: Vec<ReplayedRound> = serde_json::from_str(text(&grouped)).expect("rounds");
    assert!(differing.len() == 1 && differing[0].replayed.is_none(), "{differing:?}");
    std::fs::write(&file, "{}\n").expect("write succeeds");
    let error = run(&args::<ReplayArgs>(&[file.to_str().expect("valid UTF-8")]))
        .expect_err("not a record")
        .to_string();
    std::fs::remove_file(&file).expect("removed");
    assert!(error.contains("line 1 of"), "{error}");
}

#[test]
fn replay_uses_recorded_policy_by_default() {
    let mut builder = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4");
    for (id, zone) in [("n1", "a"), ("n2", "b"), ("n3", "c"), ("n4", "c")] {
        builder = builder.meta(id, "zone", zone);
    }
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    for rules in [r#"{"RedundancyZoneTag":"zone"}"#, "{}"] {
        let promoter = serde_json::from_str::<Rules>(rules).expect("valid rules").promoter();
        let record = Record {
            inputs: builder.inputs.clone(),
            step: Round::decide(&builder.inputs, &promoter).plan.step,
        };
        assert_eq!(
            record.step.is_some(),
            rules == "{}",
            "with zones, n4 stays a non-voter because its zone has a voter"
        );
        let record = serde_json::to_string(&record).expect("valid JSON");
        writeln!(file, "{{\"rules\":{rules},{}", &record[1..]).expect("write succeeds");
    }
    let count_differing = |flags: &[&str]| {
        let outcome = run_replay(&[file.path().to_str().expect("valid UTF-8")], flags);
        let (_, count) = text(&outcome).rsplit_once("2 rounds, ").expect("two rounds");
        count.split(' ').next().map(str::to_owned).expect("a number")
    };
    assert_eq!(count_differing(&[]), "0");
    assert_eq!(count_differing(&["--promoter", "stable"]), "1", "n4 votes in the first round too");
    assert_eq!(count_differing(&["--json", r#"{"RedundancyZoneTag": "zone"}"#]), "1", "n4 votes in neither");
}

fn run_replay(files: &[&str], flags: &[&str]) -> Outcome {
    run(&args::<ReplayArgs>(&[files, flags].concat())).expect("replayed")
}

/// Consecutive rounds, one per line, two seconds apart. Each passes its health history to the next.
fn consecutive_rounds(mut builder: Situation, rounds: u64, from_unix_ms: u64) -> String {
    let mut lines = String::new();
    let start = builder.inputs.now;
    for round in 0..rounds {
        builder.inputs.now = start + Duration::from_secs(2 * round);
        let result = Round::decide(&builder.inputs, &StablePromoter);
        let record = Record { inputs: builder.inputs.clone(), step: result.plan.step };
        let record = serde_json::to_string(&record).expect("valid JSON");
        let unix_ms = from_unix_ms + 2_000 * round;
        let _ = writeln!(lines, "{{\"unix_ms\":{unix_ms},{}", &record[1..]);
        builder.inputs.history = result.history;
    }
    lines
}

/// A non-voter whose last contact is always 150 ms, due for promotion in the third round.
fn slow_nonvoter_rounds(from_unix_ms: u64) -> String {
    let mut builder =
        Situation::new("n1").voter("n2").nonvoter("n3").healthy_for("n3", Duration::from_secs(6));
    let stats = builder.inputs.view.stats.get_mut(&"n3".into()).expect("a member");
    stats.last_contact = Some(Duration::from_millis(150));
    consecutive_rounds(builder, 5, from_unix_ms)
}

#[test]
fn replay_applies_given_last_contact_threshold() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("rounds.jsonl");
    std::fs::write(&file, slow_nonvoter_rounds(0)).expect("write succeeds");
    let file = file.to_str().expect("valid UTF-8");
    assert_eq!(run_replay(&[file], &[]).code, 0);
    // One slow response makes it suspect, the second makes it unhealthy.
    let stricter = run_replay(&[file], &["--last-contact-threshold", "100ms"]);
    assert!(text(&stricter).contains("recorded: promote server n3"), "{}", text(&stricter));
    assert!(text(&stricter).contains("n3 does not vote: last contact 150ms ago"), "{}", text(&stricter));
    assert!(text(&stricter).starts_with("1970-01-01T00:00:04Z: "), "{}", text(&stricter));
}

#[test]
fn replay_reads_directory_with_truncated_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let lines = slow_nonvoter_rounds(0);
    let (first, rest) = lines.split_at(lines.find('\n').expect("at least one line") + 1);
    let gzip = |text: &str| {
        let mut file = GzEncoder::new(Vec::new(), Compression::default());
        file.write_all(text.as_bytes()).and_then(|()| file.flush()).expect("writing to memory cannot fail");
        file.get_ref().clone()
    };
    std::fs::write(dir.path().join("1.jsonl.gz"), gzip(first)).expect("write succeeds");
    std::fs::write(dir.path().join("2.jsonl.gz"), gzip(rest)).expect("write succeeds");
    let outcome = run_replay(&[dir.path().to_str().expect("valid UTF-8")], &[]);
    assert_eq!(text(&outcome), "5 rounds, 0 would have acted differently\n");
}

#[test]
fn replay_fetches_recent_rounds_from_all_servers() {
    let now = unix_ms();
    let recent = slow_nonvoter_rounds(now);
    let recorder = FakeServer::start(move |request| match request.target.as_str() {
        "/v1/agent/autopilot/rounds" => (
            200,
            format!(
                r#"[{{"Name":"5","BegunUnixMs":5,"WrittenUnixMs":6}},{{"Name":"7","BegunUnixMs":7,"WrittenUnixMs":{now}}}]"#
            ),
        ),
        _ => (200, recent.clone()),
    });
    let member = |name: &str, address: &str| {
        format!(r#"{{"Name":"{name}","Status":1,"Tags":{{"http_addr":"{address}"}}}}"#)
    };
    let members =
        format!("[{},{}]", member("n1", &recorder.address()), member("n2", &unused_address().to_string()));
    let seed = FakeServer::start(move |_| (200, members.clone()));
    let outcome = run_replay(&[], &["--since", "1h", "--http-addr", &seed.address()]);
    assert_eq!(text(&outcome), "5 rounds, 0 would have acted differently\n");
    assert_eq!(
        recorder.requests(),
        ["GET /v1/agent/autopilot/rounds", "GET /v1/agent/autopilot/rounds/7"],
        "only files written within the period are fetched"
    );
    let warning = outcome.stderr.expect("a warning about the unreachable server");
    assert!(warning.starts_with("skipped the rounds of n2: cannot reach"), "{warning}");
}

#[test]
fn replay_without_rounds_exits_with_1() {
    let members = serde_json::json!([{"Name": "n1", "Status": 1, "Tags": {"http_addr": unused_address()}}]);
    let seed = FakeServer::start(move |_| (200, members.to_string()));
    let outcome = run_replay(&[], &["--since", "1h", "--http-addr", &seed.address()]);
    assert_eq!((text(&outcome), outcome.code), ("0 rounds, 0 would have acted differently\n", 1));
    let warning = outcome.stderr.expect("a warning that nothing was replayed");
    assert!(warning.contains("skipped the rounds of n1") && warning.contains("no rounds"), "{warning}");
}
