//! Overrides on a real cluster. A removed server is notified, and an invalid override is refused.

use live_tests::http::{get, request};
use live_tests::{Cluster, wait_for};

use crate::operators::expect_failure;

#[test]
fn removed_server_is_notified_and_needs_readmission() {
    let mut cluster = Cluster::start(3);
    let extra = cluster.add("n4", &[]);
    cluster.wait_until_stable();
    let via = cluster.leader();
    let url = cluster.agents[via].url("/v1/operator/raft/peer?id=n4&by=night%20shift");
    let status =
        |method, url: &str| request(method, url, b"").map(|response| (response.status, response.body));
    wait_for("the removal", || match status("DELETE", &url) {
        Ok((200, _)) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // Move to a leader that did not perform the removal.
    let transfer = request("POST", &cluster.agents[via].url("/v1/operator/raft/transfer-leader"), b"");
    assert_eq!(transfer.map(|response| response.status), Ok(200));
    let notice = wait_for("the removed server to be notified", || {
        let info = get(&cluster.agents[extra].url("/v1/agent/self"))?.json();
        let notice = info["Stats"]["consul"]["removed"].as_str().unwrap_or_default().to_owned();
        if notice.is_empty() { Err(info["Stats"].to_string()) } else { Ok(notice) }
    });
    assert!(notice.starts_with("removed by night shift at "), "{notice}");
    cluster.agents[extra].wait_for_log("this server is no longer a cluster member");
    for _ in 0..10 {
        std::thread::sleep(std::time::Duration::from_millis(200));
        let members = wait_for("the members", || cluster.members(via));
        assert!(members.iter().all(|member| member.id != "n4"), "{members:?}");
    }
    let tombstones = cluster.agents[via].operator(&["tombstones"]).unwrap();
    assert!(tombstones.contains("night shift"), "{tombstones}");
    cluster.agents[via].operator(&["readmit", "n4"]).unwrap();
    cluster.wait_until_stable();
    wait_for("the server to learn of its readmission", || {
        let info = get(&cluster.agents[extra].url("/v1/agent/self"))?.json();
        match info["Stats"]["consul"]["removed"].as_str() {
            Some("") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// Gossip forgets the server when all others restart, but the record of its removal remains.
#[test]
fn readmitting_stopped_server_advises_starting_it() {
    let mut cluster = Cluster::start(3);
    let extra = cluster.add("n4", &[]);
    cluster.wait_until_stable();
    let url = cluster.agents[cluster.leader()].url("/v1/operator/raft/peer?id=n4");
    wait_for("the removal", || request("DELETE", &url, b"").and_then(live_tests::http::Response::ok));
    cluster.agents[extra].kill();
    for agent in &mut cluster.agents[..3] {
        agent.kill();
    }
    for server in 0..3 {
        cluster.restart(server);
    }
    cluster.wait_until_stable();
    let via = cluster.leader();
    let errors = expect_failure(&cluster.agents[via].run_cli(&["operator", "autopilot", "readmit", "n4"]));
    assert!(errors.contains("n4 is not alive; start it"), "{errors}");
}

#[test]
fn invalid_overrides_get_one_line_errors() {
    let cluster = Cluster::start(1);
    for (arguments, code, expected) in [
        (&["cordon", "no-such-server"][..], 1, "no server has the id or name \"no-such-server\""),
        (&["drain", "no-such-server"], 1, "no server has the id or name \"no-such-server\""),
        (&["safe-to-stop", "no-such-server"], 1, "no server has the id or name \"no-such-server\""),
        (&["readmit", "no-such-server"], 1, "no server has the id or name \"no-such-server\""),
        (&["maintenance", "no-such-server"], 1, "no server has the id or name \"no-such-server\""),
        (&["pause", "--for", "9000h"], 1, "at most 365 days"),
        (&["pause", "--for", "0s"], 1, "greater than zero"),
        (&["pause", "--for", "soon"], 2, "is not a duration"),
        (&["set-config", "--json", "{\"Removal\":{\"Budgt\":1}}"], 1, "Budgt"),
    ] {
        let output = cluster.agents[0].run_cli(&[&["operator", "autopilot"], arguments].concat());
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {errors}");
        assert!(errors.contains(expected), "{arguments:?}: {errors}");
        assert!(code == 2 || errors.trim().lines().count() == 1, "{arguments:?}: {errors}");
    }
    let state = get(&cluster.agents[0].url("/v1/operator/autopilot/state")).expect("a response").json();
    assert!(state["DomainTolerance"].is_null(), "no server has a zone");
}
