//! What the web UI reports during outages, without a valid token, and after failed actions.

use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::{Agent, Cluster, wait_for};
use tempfile::TempDir;

use super::browser::Browser;
use super::{check_layout, press, press_and_confirm, wait_for_text};

const HEALTHY: &str = "All is well";

fn open(agent: &Agent) -> Browser {
    let mut browser = Browser::start();
    browser.resize(1280, 900);
    browser.visit(&agent.url("/ui/"));
    browser
}

/// Waits until both the headline and the tab title contain `text`.
fn wait_for_headline(browser: &mut Browser, text: &str) {
    wait_for(text, || {
        let shown = browser.run("[document.querySelector('h1')?.innerText, document.title]");
        let [headline, title] = [0, 1].map(|index| shown[index].as_str().unwrap_or_default());
        if !headline.contains(text) || !title.contains(text) {
            return Err(shown.to_string());
        }
        assert_eq!(title.contains('✓'), text == HEALTHY, "{title}");
        Ok(())
    });
}

fn assert_stale(browser: &mut Browser) {
    let marked = "[...document.querySelectorAll('header, main > section')]\
        .every((part) => /Stale: last updated \\d.* ago/.test(part.innerText))";
    assert_eq!(browser.run(marked), true, "every section shows the age of its data");
    assert_eq!(browser.run("document.body.innerText.includes('✓')"), false);
}

/// Replaces the response to requests whose URL contains `part` with a JavaScript expression, in which `real()` sends
/// the request.
fn intercept(browser: &mut Browser, part: &str, response: &str) {
    browser.run(&format!(
        "window.original ??= fetch; window.fetch = async (url, options) => {{
            const real = () => original(url, options);
            return url.includes('{part}') ? {response} : real();
        }}"
    ));
}

#[test]
#[ignore = "needs Chromium"]
fn outages_are_headlined_and_data_marked_stale() {
    let mut cluster =
        Cluster::start_with(3, |_, agent| agent.flags.push("--cluster-name=billing".to_owned()));
    let mut browser = open(&cluster.agents[0]);
    wait_for_headline(&mut browser, HEALTHY);
    wait_for_text(&mut browser, &["billing"]);

    cluster.agents[1].kill();
    cluster.agents[2].kill();
    wait_for_headline(&mut browser, "No leader");
    assert_stale(&mut browser);
    let outage =
        ["billing", "n2 and n3 are unreachable", "restart the failed servers", "Servers as n1 sees them"];
    wait_for_text(&mut browser, &outage);
    check_layout(&mut browser, "no-leader");

    // Neither this page nor this process has ever seen the missing servers.
    browser.visit("about:blank");
    cluster.agents[0].kill();
    cluster.restart(0);
    browser.visit(&cluster.agents[0].url("/ui/"));
    wait_for_text(&mut browser, &outage);
    assert_eq!(browser.run("document.querySelectorAll('#local .server.bad').length"), 2);
    assert_eq!(browser.run("document.title"), "✕ No leader · billing · autopilot");
    check_layout(&mut browser, "no-quorum");

    cluster.restart(1);
    cluster.restart(2);
    wait_for_headline(&mut browser, HEALTHY);
    assert_eq!(browser.run("document.getElementById('local').checkVisibility()"), false);

    cluster.agents[0].signal("STOP");
    wait_for_headline(&mut browser, "This server is unreachable");
    assert_stale(&mut browser);
    cluster.agents[0].signal("CONT");
    wait_for_headline(&mut browser, HEALTHY);

    cluster.agents[0].kill();
    wait_for_headline(&mut browser, "This server is unreachable");
    assert_stale(&mut browser);
}

/// Edits the state that the page receives.
#[test]
#[ignore = "needs Chromium"]
fn healthy_banner_needs_current_state_without_warnings() {
    let cluster = Cluster::start(1);
    let mut browser = open(&cluster.agents[0]);
    wait_for_headline(&mut browser, HEALTHY);
    for (change, headline) in [
        ("Capacity: {Wanted: 2, Missing: [{Tags: {}}], Terminable: []}", "Needs attention"),
        ("Healthy: false", "Unhealthy"),
        ("Notes: [{Code: 'nospace', Text: 'an alarm'}]", "Needs attention"),
        ("Notes: [{Code: 'out-of-space', Text: 'n1 is full'}]", "Out of disk space"),
    ] {
        let response = format!("Response.json({{...await (await real()).json(), {change}}})");
        intercept(&mut browser, "autopilot/state", &response);
        wait_for_headline(&mut browser, headline);
    }
    let backup = "LastBackup: {TimeUnixMs: 1, Node: '<b>n7'}";
    intercept(
        &mut browser,
        "autopilot/state",
        &format!("Response.json({{...await (await real()).json(), {backup}}})"),
    );
    wait_for("the last backup", || {
        let shown = browser.run("document.body.innerText").to_string();
        (shown.contains("last backup") && shown.contains("on <b>n7")).then_some(()).ok_or(shown)
    });

    // One request hangs, and none fails.
    intercept(
        &mut browser,
        "agent/history",
        "new Promise((resolve) => { window.release = resolve; }).then(real)",
    );
    wait_for_headline(&mut browser, "No current data");
    assert_stale(&mut browser);
    browser.run("window.fetch = original; window.release?.()");
    wait_for_headline(&mut browser, HEALTHY);

    // The tab returns after an hour without timers. The headline changes before any response can arrive.
    let shown = browser.run(
        "const clock = Date.now; Date.now = () => clock() + 3600000;
        document.dispatchEvent(new Event('visibilitychange')); document.querySelector('header').innerText",
    );
    let shown = shown.as_str().expect("valid UTF-8");
    assert!(!shown.contains(HEALTHY) && shown.contains("last updated 1h"), "{shown}");
    wait_for_headline(&mut browser, HEALTHY);
}

#[test]
#[ignore = "needs Chromium"]
fn maintenance_is_shown_as_scheduled_until_it_starts() {
    let cluster = Cluster::start(3);
    for window in ["server=n2&in=2h&for=30m", "in=5h&for=1h"] {
        let path = format!("/v1/operator/autopilot/maintenance?{window}");
        cluster.agents[0].request("PUT", &path, b"").and_then(|response| response.ok()).expect("scheduled");
    }
    let mut browser = open(&cluster.agents[0]);
    wait_for_text(
        &mut browser,
        &["lasts 30m)", "Whole cluster: Maintenance scheduled by operator (starts in "],
    );
    assert_eq!(
        browser.run("document.querySelector('#zones').innerText.includes('Maintenance scheduled')"),
        true
    );
    assert_eq!(browser.run("document.body.innerText.includes('In maintenance')"), false);

    let started = cluster.agents[0].request("PUT", "/v1/operator/autopilot/maintenance?server=n3", b"");
    assert_eq!(started.map(|response| response.status), Ok(200));
    wait_for_text(&mut browser, &["In maintenance by"]);
    check_layout(&mut browser, "maintenance");
}

#[test]
#[ignore = "needs Chromium"]
fn failed_action_distinguishes_not_done_from_unknown() {
    let cluster = Cluster::start(1);
    let mut browser = open(&cluster.agents[0]);
    wait_for_headline(&mut browser, HEALTHY);
    for (response, expected) in [
        (
            "new Response('lost', {status: 500, headers: {'X-Autopilot-Outcome': 'unknown'}})",
            "Outcome unknown",
        ),
        ("new Response('busy', {status: 503, headers: {'X-Autopilot-Not-Applied': '1'}})", "Not done: busy"),
        ("Promise.reject(new TypeError('connection reset'))", "Outcome unknown"),
        ("new Response('conflict', {status: 409})", "Not done: conflict"),
        ("new Response('gateway timeout', {status: 504})", "Outcome unknown"),
    ] {
        intercept(&mut browser, "autopilot/cordon", response);
        press_and_confirm(&mut browser, "Cordon");
        wait_for_text(&mut browser, &[expected]);
    }
}

fn enter_token(browser: &mut Browser, token: &str) {
    assert_eq!(browser.run("document.getElementById('token').checkVisibility()"), true);
    browser.run(&format!("document.getElementById('token').value = '{token}'"));
    press(browser, "Use token");
}

#[test]
#[ignore = "needs Chromium"]
fn missing_insufficient_or_revoked_token_is_requested() {
    let dir = TempDir::new().expect("a temporary directory");
    let create = |arguments: &[&str]| {
        let output =
            run(Command::new(binary()).current_dir(dir.path()).args(["token", "new"]).args(arguments));
        let token = std::fs::read_to_string(dir.path().join(format!("{}.token", arguments[0])));
        (String::from_utf8(output.stdout).expect("valid UTF-8"), token.expect("a token").trim().to_owned())
    };
    let (servers_entry, _) = create(&["servers", "--servers"]);
    let (viewer_entry, viewer) = create(&["viewer"]);
    let (ops_entry, ops) = create(&["ops", "--write", "", "--operate"]);
    let config = dir.path().join("agent.toml");
    std::fs::write(&config, format!("{servers_entry}\n{viewer_entry}\n{ops_entry}"))
        .expect("failed to write the file");
    let cluster = Cluster::start_with(1, |_, agent| {
        agent.flags = vec!["--config".to_owned(), config.display().to_string()];
        agent.access.token = Some(ops.clone());
    });

    let mut browser = open(&cluster.agents[0]);
    wait_for_headline(&mut browser, "A token is required");
    check_layout(&mut browser, "token");
    enter_token(&mut browser, "not a token…");
    wait_for_headline(&mut browser, "The token was rejected");
    enter_token(&mut browser, &viewer);
    wait_for_headline(&mut browser, HEALTHY);

    press_and_confirm(&mut browser, "Cordon");
    wait_for_text(&mut browser, &["Not done: Permission denied"]);
    enter_token(&mut browser, &ops);
    press_and_confirm(&mut browser, "Cordon");
    wait_for_text(&mut browser, &["Cordoned by"]);

    std::fs::write(&config, format!("{servers_entry}\n{viewer_entry}")).expect("failed to write the file");
    cluster.agents[0].signal("HUP");
    wait_for_headline(&mut browser, "The token was rejected");
    assert_stale(&mut browser);
    enter_token(&mut browser, &viewer);
    wait_for_headline(&mut browser, HEALTHY);
}
