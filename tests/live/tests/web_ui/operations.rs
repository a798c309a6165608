//! The web UI during a failure and an upgrade, and behind a reverse proxy.

use std::process::{Command, Stdio};

use live_tests::agent::free_port;
use live_tests::http::get;
use live_tests::process::Process;
use live_tests::{Agent, Cluster, wait_for};

use super::browser::Browser;
use super::{check_layout, get_overrides, page_text, press_and_confirm, wait_for_text};

fn open(url: &str) -> Browser {
    let mut browser = Browser::start();
    browser.resize(1280, 900);
    browser.visit(url);
    browser
}

fn configure(cluster: &Cluster, settings: &str) {
    let path = "/v1/operator/autopilot/configuration";
    wait_for("the new settings", || cluster.agents[0].request("PUT", path, settings.as_bytes())?.ok());
}

#[test]
#[ignore = "needs Chromium"]
fn failed_server_is_shown_before_and_after_removal() {
    let mut cluster = Cluster::start(3);
    let (leader, failed) = (cluster.leader(), cluster.follower());
    let name = cluster.agents[failed].name.clone();
    let mut browser = open(&cluster.agents[leader].url("/ui/"));
    wait_for_text(&mut browser, &["All is well: failure tolerance is 1"]);

    cluster.agents[failed].kill();
    wait_for_text(&mut browser, &[&format!("Quorum at risk: {name} is down, failure tolerance is 0")]);
    wait_for_text(
        &mut browser,
        &["Failed: no response for ", &format!("Cannot remove {name}: would leave 2 voters")],
    );
    assert_eq!(browser.run("document.getElementById('banner').className"), "bad");
    assert_eq!(browser.run("document.querySelector('figcaption strong').innerText"), "0", "the plot agrees");
    check_layout(&mut browser, "degraded");

    cluster.add("n4", &[]);
    wait_for_text(&mut browser, &["Recently removed", "All is well: failure tolerance is 1"]);
    assert_eq!(browser.run("document.querySelector('#removed h4').innerText"), name);
    check_layout(&mut browser, "replaced");
}

#[test]
#[ignore = "needs Chromium"]
fn standbys_and_upgrade_progress_are_shown() {
    let prepare = |agent: &mut Agent, number: usize, build: &str| {
        let zone = ["eu-a", "eu-b", "eu-c"][(number - 1) % 3];
        agent.flags = ["--zone", zone, "--meta", &format!("build={build}")].map(str::to_owned).to_vec();
    };
    let mut cluster = Cluster::start_with(3, |number, agent| prepare(agent, number, "1.0.0"));
    configure(
        &cluster,
        r#"{"RedundancyZoneTag": "zone", "UpgradeVersionTag": "build",
            "ServerStabilizationTime": "2s", "LastContactThreshold": "5s"}"#,
    );
    for number in 4..=6 {
        cluster.add_with(&format!("n{number}"), &[], |agent| prepare(agent, number, "1.0.0"));
    }
    let mut browser = open(&cluster.agents[0].url("/ui/"));
    // On a busy machine, a standby may have replaced one of the initial voters.
    wait_for("a standby for each of three voters", || {
        let voters: Vec<_> = cluster.members(0)?.into_iter().filter(|member| member.voter).collect();
        let text = page_text(&mut browser);
        let has_standbys = voters.iter().all(|voter| text.contains(&format!("Standby for {}", voter.id)));
        if voters.len() == 3 && has_standbys && text.contains("All is well: ") { Ok(()) } else { Err(text) }
    });
    check_layout(&mut browser, "healthy");
    assert_eq!(browser.run("document.getElementById('upgrade').hidden"), true);

    cluster.add_with("n7", &[], |agent| prepare(agent, 7, "1.1.0"));
    wait_for_text(
        &mut browser,
        &["All is well: ", "Upgrade to 1.1.0: ", "0 of 3 voters on 1.1.0", "1 of 7 servers on 1.1.0"],
    );
    check_layout(&mut browser, "upgrading");
}

#[test]
#[ignore = "needs Chromium and nginx"]
fn page_works_behind_nginx_under_sub_path() {
    let cluster = Cluster::start(3);
    let (port, upstream, dir) = (free_port(), &cluster.agents[0].http, cluster.dir());
    // By default nginx replaces the Host header with the upstream's address.
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off;
            client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
            server {{ listen 127.0.0.1:{port}; location /raft/ {{ proxy_pass http://{upstream}/; }} }}
        }}"
    );
    std::fs::write(dir.join("nginx.conf"), config).expect("failed to write the file");
    let mut nginx = Command::new("nginx");
    nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir).stdin(Stdio::null());
    let _nginx = Process::start(&mut nginx);
    let url = format!("http://127.0.0.1:{port}/raft/ui");
    wait_for("nginx", || get(&url)?.ok());

    let mut browser = open(&url.replace("://", "://user:password@"));
    wait_for_text(&mut browser, &["All is well: "]);
    press_and_confirm(&mut browser, "Drain");
    wait_for_text(&mut browser, &["Draining n1.", "Drained by "]);
    let overrides = get_overrides(&cluster);
    assert_eq!(overrides["Drained"][0]["Server"], "n1");
}
