//! Tests of the replay, over files and against a fake server.

use std::io::Write as _;

use autopilot::StablePromoter;
use autopilot::core::Round;
use autopilot::testing::Situation;
use clap::Parser;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::*;
use crate::cli::fake::Fake;

fn text(outcome: &Outcome) -> &str {
    std::str::from_utf8(&outcome.out).expect("text")
}

/// A failed voter under the reference configuration, which removes it immediately.
fn night() -> Situation {
    Situation::plain("n1").voter("n2").voter("n3").failed("n3")
}

#[derive(Debug, Parser)]
struct Line {
    #[command(flatten)]
    args: ReplayArgs,
}

#[test]
fn replay_tells_which_rounds_would_have_done_something_else() {
    let inputs = night().inputs;
    let step = Round::run(&inputs, &StablePromoter).plan.step;
    assert!(step.is_some());
    let file = std::env::temp_dir().join(format!("autopilot-records-{}.jsonl", std::process::id()));
    let line = serde_json::to_string(&Record { inputs, step }).expect("JSON");
    std::fs::write(&file, line + "\n").expect("written");
    let with = |flags: &[&str]| replayed(&[file.to_str().expect("text")], flags);
    let same = with(&[]);
    assert_eq!((text(&same), same.code), ("1 rounds, 0 would have acted differently\n", 0));
    let stricter = with(&["--min-quorum", "3"]);
    assert_eq!(stricter.code, 2);
    assert!(
        text(&stricter).contains("recorded: remove failed voter n3; replayed: nothing"),
        "{}",
        text(&stricter)
    );
    assert!(text(&stricter).contains("min-quorum: would leave 2 voters"), "{}", text(&stricter));
    let grouped = with(&["--json", r#"{"Removal": {"OnlyWhenReplaced": true}}"#, "--format", "json"]);
    assert_eq!(grouped.code, 2);
    let differ: Vec<ReplayedRound> = serde_json::from_str(text(&grouped)).expect("rounds");
    assert!(differ.len() == 1 && differ[0].replayed.is_none(), "{differ:?}");
    std::fs::write(&file, "{}\n").expect("written");
    let line = Line::try_parse_from(["replay", file.to_str().expect("text")]).expect("good flags");
    let error = run(&line.args).expect_err("not a record").to_string();
    std::fs::remove_file(&file).expect("removed");
    assert!(error.contains("line 1 of"), "{error}");
}

#[test]
fn replay_decides_each_round_under_its_own_policy_unless_told_otherwise() {
    let mut situation = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4");
    for (id, zone) in [("n1", "a"), ("n2", "b"), ("n3", "c"), ("n4", "c")] {
        situation = situation.meta(id, "zone", zone);
    }
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    for rules in [r#"{"RedundancyZoneTag":"zone"}"#, "{}"] {
        let promoter = serde_json::from_str::<Rules>(rules).expect("good rules").promoter();
        let record = Record {
            inputs: situation.inputs.clone(),
            step: Round::run(&situation.inputs, &promoter).plan.step,
        };
        assert_eq!(record.step.is_some(), rules == "{}", "n4 stands by for its zone");
        let record = serde_json::to_string(&record).expect("JSON");
        writeln!(file, "{{\"rules\":{rules},{}", &record[1..]).expect("written");
    }
    let differ = |flags: &[&str]| {
        let outcome = replayed(&[file.path().to_str().expect("text")], flags);
        let (_, count) = text(&outcome).rsplit_once("2 rounds, ").expect("both");
        count.split(' ').next().map(str::to_owned).expect("a number")
    };
    assert_eq!(differ(&[]), "0");
    assert_eq!(differ(&["--promoter", "stable"]), "1", "n4 votes in the first round too");
    assert_eq!(differ(&["--json", r#"{"RedundancyZoneTag": "zone"}"#]), "1", "n4 votes in neither");
}

fn replayed(files: &[&str], flags: &[&str]) -> Outcome {
    let line = Line::try_parse_from([&["replay"], files, flags].concat()).expect("good flags");
    run(&line.args).expect("replayed")
}

/// Consecutive rounds that carry their memory forward, one per line, two seconds apart.
fn consecutive(mut situation: Situation, rounds: u64, from_unix_ms: u64) -> String {
    let mut lines = String::new();
    let start = situation.inputs.now;
    for round in 0..rounds {
        situation.inputs.now = start + Duration::from_secs(2 * round);
        let decided = Round::run(&situation.inputs, &StablePromoter);
        let record = Record { inputs: situation.inputs.clone(), step: decided.plan.step };
        let record = serde_json::to_string(&record).expect("JSON");
        let unix_ms = from_unix_ms + 2_000 * round;
        let _ = writeln!(lines, "{{\"unix_ms\":{unix_ms},{}", &record[1..]);
        situation.inputs.memory = decided.memory;
    }
    lines
}

/// A non-voter whose last contact is always 150 ms, due for promotion in the third round.
fn slow(from_unix_ms: u64) -> String {
    let mut situation =
        Situation::new("n1").voter("n2").nonvoter("n3").healthy_for("n3", Duration::from_secs(6));
    let stats = situation.inputs.view.stats.get_mut(&"n3".into()).expect("a member");
    stats.last_contact = Some(Duration::from_millis(150));
    consecutive(situation, 5, from_unix_ms)
}

#[test]
fn replay_judges_health_from_round_to_round_by_the_given_threshold() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("rounds.jsonl");
    std::fs::write(&file, slow(0)).expect("written");
    let file = file.to_str().expect("text");
    assert_eq!(replayed(&[file], &[]).code, 0);
    // One slow response makes it suspect, the second makes it unhealthy.
    let stricter = replayed(&[file], &["--last-contact-threshold", "100ms"]);
    assert!(text(&stricter).contains("recorded: promote server n3"), "{}", text(&stricter));
    assert!(text(&stricter).contains("n3 does not vote: last contact 150ms ago"), "{}", text(&stricter));
    assert!(text(&stricter).starts_with("1970-01-01T00:00:04Z: "), "{}", text(&stricter));
}

#[test]
fn replay_reads_the_folder_of_a_server_that_died_while_writing() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let lines = slow(0);
    let (first, rest) = lines.split_at(lines.find('\n').expect("lines") + 1);
    let zipped = |text: &str| {
        let mut file = GzEncoder::new(Vec::new(), Compression::default());
        file.write_all(text.as_bytes()).and_then(|()| file.flush()).expect("memory");
        file.get_ref().clone()
    };
    std::fs::write(folder.path().join("1.jsonl.gz"), zipped(first)).expect("written");
    std::fs::write(folder.path().join("2.jsonl.gz"), zipped(rest)).expect("written");
    let outcome = replayed(&[folder.path().to_str().expect("text")], &[]);
    assert_eq!(text(&outcome), "5 rounds, 0 would have acted differently\n");
}

#[test]
fn replay_asks_every_server_for_the_rounds_since_then() {
    let now = unix_ms();
    let recent = slow(now);
    let keeper = Fake::start(move |request| match request.target.as_str() {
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
    let members = format!("[{},{}]", member("n1", &keeper.address()), member("n2", "127.0.0.1:1"));
    let asked = Fake::start(move |_| (200, members.clone()));
    let outcome = replayed(&[], &["--since", "1h", "--http-addr", &asked.address()]);
    assert_eq!(text(&outcome), "5 rounds, 0 would have acted differently\n");
    assert_eq!(
        keeper.requests(),
        ["GET /v1/agent/autopilot/rounds", "GET /v1/agent/autopilot/rounds/7"],
        "only what was written since then"
    );
    let complaint = outcome.complaint.expect("one does not answer");
    assert!(complaint.starts_with("skipped the rounds of n2: cannot reach"), "{complaint}");
}

#[test]
fn replay_without_a_round_is_no_yes() {
    let members = r#"[{"Name":"n1","Status":1,"Tags":{"http_addr":"127.0.0.1:1"}}]"#;
    let asked = Fake::start(move |_| (200, members.to_owned()));
    let outcome = replayed(&[], &["--since", "1h", "--http-addr", &asked.address()]);
    assert_eq!((text(&outcome), outcome.code), ("0 rounds, 0 would have acted differently\n", 1));
    let complaint = outcome.complaint.expect("nothing was judged");
    assert!(complaint.contains("skipped the rounds of n1") && complaint.contains("no rounds"), "{complaint}");
}
