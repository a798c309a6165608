//! Tests of the terminal display of `autopilot dev`.

use autopilot_operator::duration::GoDuration;

use super::*;
use crate::tests::with_fields;

fn server_info(name: &str, process_status: ProcessStatus) -> ServerInfo {
    ServerInfo {
        name: name.to_owned(),
        id: format!("id-{name}"),
        label: None,
        http: format!("127.0.0.1:80{}", &name[1..]),
        pid: 42,
        process_status,
    }
}

fn reason(code: &str, text: &str) -> Reason {
    with_fields!(Reason { code: code.to_owned(), text: text.to_owned() })
}

fn member(name: &str, status: &str, stable_for: &str) -> ServerState {
    with_fields!(ServerState {
        id: format!("id-{name}"),
        name: name.to_owned(),
        status: status.to_owned(),
        healthy: true,
        stable_for: duration::parse(stable_for).ok().map(GoDuration)
    })
}

fn sample() -> (Vec<ServerInfo>, AutopilotState) {
    let server_infos = vec![
        server_info("n1", ProcessStatus::Killed),
        server_info("n2", ProcessStatus::Running),
        server_info("n3", ProcessStatus::Running),
        server_info("n4", ProcessStatus::Running),
        server_info("n5", ProcessStatus::Running),
        server_info("n6", ProcessStatus::Exited("exit status: 1".to_owned())),
    ];
    let mut unhealthy = member("n3", "voter", "");
    unhealthy.healthy = false;
    unhealthy.reasons = vec![reason("last-contact", "silent for 3s")];
    let mut waiting = member("n4", "non-voter", "1.234567s");
    waiting.blocked_by = Some(reason("probation", "probation, 1.8s left of 3s"));
    let members = [member("n1", "voter", "1m2s"), member("n2", "leader", "61s"), unhealthy, waiting];
    let state = with_fields!(AutopilotState {
        healthy: true,
        failure_tolerance: 1,
        servers: members.into_iter().map(|member| (member.id.clone(), member)).collect()
    });
    (server_infos, state)
}

#[test]
fn table_and_explanations_describe_each_server() {
    let (server_infos, state) = sample();
    assert_eq!(
        table(&server_infos, Some(&state)).text(Palette::PLAIN),
        "\
Server  Role      Voter  Health     Stable for  HTTP                  PID
n1      dead      yes    unknown    1m02s       -                     -
n2      leader    yes    healthy    1m01s       http://127.0.0.1:802  42
n3      follower  yes    unhealthy  -           http://127.0.0.1:803  42
n4      follower  no     healthy    1.2s        http://127.0.0.1:804  42
n5      -         -      -          -           http://127.0.0.1:805  42
n6      dead      -      -          -           -                     -
"
    );
    let plan =
        ["promote server n4 at 127.0.0.1:4 in 1.8s: healthy for 3.0s, as long as required (default policy)"];
    let plan = plan.map(str::to_owned);
    let mut frame_input = frame_input(&server_infos, &state, &[], &[]);
    frame_input.plan = Some(&plan);
    assert_eq!(
        detail_lines(&frame_input, Palette::PLAIN, 80),
        [
            "n1      killed; autopilot has not removed it yet",
            "n3      unhealthy: silent for 3s",
            "n4      not promoted yet: probation, 1.8s left of 3s",
            "n5      not a member yet",
            "n6      exit status: 1; removed from the cluster",
            "Next    promote server n4 at 127.0.0.1:4 in 1.8s: healthy for 3.0s, as long as",
            "        required (default policy)",
        ]
    );
    frame_input.plan = Some(&[]);
    let lines = detail_lines(&frame_input, Palette::PLAIN, 80);
    assert_eq!(lines.last().map(String::as_str), Some("Next    no changes planned"));
}

#[test]
fn table_fits_eighty_columns() {
    let mut server = server_info("n1", ProcessStatus::Running);
    server.http = "127.0.0.1:65535".to_owned();
    server.pid = 4_194_304;
    let mut member = member("n1", "voter", "59m59s");
    member.healthy = false;
    let state = with_fields!(AutopilotState { servers: [(member.id.clone(), member)].into_iter().collect() });
    let widest = table(&[server], Some(&state)).text(Palette::PLAIN).lines().map(|l| l.chars().count()).max();
    assert!(widest.is_some_and(|widest| widest <= 80), "{widest:?}");
}

#[test]
fn label_replaces_the_pid_column() {
    let (mut server_infos, state) = sample();
    server_infos.truncate(2);
    server_infos.iter_mut().for_each(|server| server.label = Some(Label::Version("1.10.0")));
    server_infos[1].http = "127.0.0.1:65535".to_owned();
    assert_eq!(
        table(&server_infos, Some(&state)).text(Palette::PLAIN),
        "\
Server  Version  Role    Voter  Health   Stable for  HTTP
n1      1.10.0   dead    yes    unknown  1m02s       -
n2      1.10.0   leader  yes    healthy  1m01s       http://127.0.0.1:65535
"
    );
}

#[test]
fn standby_is_not_shown_as_pending() {
    let mut standby = member("n2", "non-voter", "5s");
    standby.node_type = "zone-standby".into();
    standby.redundancy_zone = "b".into();
    standby.blocked_by = Some(with_fields!(Reason {
        code: NONVOTER_BY_POLICY.into(),
        text: "not selected by the policy".into()
    }));
    let first_explanation = |member: &ServerState| {
        explain_server(&server_info("n2", ProcessStatus::Running), Some(member), true).remove(0).0
    };
    assert_eq!(first_explanation(&standby), "standby for zone b");
    standby.node_type = "voter".into();
    assert_eq!(first_explanation(&standby), "non-voter by policy");
    standby.blocked_by = Some(with_fields!(Reason { code: "probation".into(), text: "2s left".into() }));
    assert_eq!(first_explanation(&standby), "not promoted yet: 2s left");
}

#[test]
fn stopped_server_is_not_shown_as_dead() {
    let (_, state) = sample();
    let text = table(&[server_info("n2", ProcessStatus::Stopped)], Some(&state)).text(Palette::PLAIN);
    assert!(text.ends_with("n2      stopped  yes    unknown  1m01s       -     -\n"), "{text}");
}

#[test]
fn explanations_without_state_use_process_status() {
    let (server_infos, _) = sample();
    let lines = explanations(&server_infos, None, Palette::PLAIN, 80);
    assert_eq!(lines.last().map(String::as_str), Some("n6      exit status: 1"));
}

fn timeline(count: u64) -> Vec<TimelineEntry> {
    (1..=count)
        .map(|at| TimelineEntry {
            at: Duration::from_secs(at),
            origin: Origin::Dev,
            text: format!("moment {at}"),
        })
        .collect()
}

fn frame_input<'a>(
    server_infos: &'a [ServerInfo],
    state: &'a AutopilotState,
    timeline: &'a [TimelineEntry],
    hints: &'a [String],
) -> FrameInput<'a> {
    FrameInput {
        title: "autopilot dev",
        at: Duration::from_millis(12_345),
        server_infos,
        state: Some(state),
        plan: None,
        problem: None,
        timeline,
        hints,
    }
}

#[test]
fn frame_fits_the_terminal() {
    let (server_infos, state) = sample();
    let timeline = timeline(30);
    let hints = vec!["hint".to_owned()];
    let frame_input = frame_input(&server_infos, &state, &timeline, &hints);
    for height in 0..40 {
        for width in [0, 1, 10, 80, 300] {
            let lines = frame(&frame_input, Palette::PLAIN, width, height);
            assert!(lines.len() <= height.saturating_sub(1).max(1), "{width} x {height}");
            assert!(lines.iter().all(|line| line.chars().count() <= width), "{width} x {height}");
        }
    }
}

#[test]
fn frame_shows_newest_entries_and_hints() {
    let (server_infos, state) = sample();
    let timeline = timeline(30);
    let hints = vec!["hint".to_owned()];
    let lines = frame(&frame_input(&server_infos, &state, &timeline, &hints), Palette::PLAIN, 80, 24);
    assert_eq!(lines[0], "autopilot dev  12.3s  healthy, failure tolerance is 1");
    assert_eq!(lines[lines.len() - 3..], ["   30.00s  moment 30", "", "hint"]);
    assert_eq!(lines.len(), 23);
    assert!(lines.contains(&"n4      not promoted yet: probation, 1.8s left of 3s".to_owned()), "{lines:?}");
    let short = frame(&frame_input(&server_infos, &state, &timeline, &hints), Palette::PLAIN, 80, 14);
    assert_eq!(short.last().map(String::as_str), Some("   30.00s  moment 30"), "hints are dropped first");
}

#[test]
fn headline_reports_missing_leader() {
    let (server_infos, state) = sample();
    let mut frame_input = frame_input(&server_infos, &state, &[], &[]);
    frame_input.problem = Some("n2: it is \u{1b}gone");
    let lines = frame(&frame_input, Palette::PLAIN, 80, 40);
    assert_eq!(lines[0], "autopilot dev  12.3s  no leader reachable (n2: it is \u{fffd}gone)");
    frame_input.problem = None;
    frame_input.state = None;
    assert_eq!(frame(&frame_input, Palette::PLAIN, 80, 40)[0], "autopilot dev  12.3s  no leader yet");
}

#[test]
fn autopilot_events_are_prefixed() {
    let entry = TimelineEntry {
        at: Duration::from_millis(1_500),
        origin: Origin::Autopilot,
        text: "promoted n4".into(),
    };
    assert_eq!(entry.line(Palette::PLAIN, 80), "    1.50s  autopilot: promoted n4");
    assert_eq!(entry.line(Palette::PLAIN, 10), "    1.50s…");
}
