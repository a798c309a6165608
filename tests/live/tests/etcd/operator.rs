//! The operator API of `watch etcd --listen`.

use std::process::Command;

use base64::prelude::*;
use live_tests::agent::{binary, free_port, run};
use live_tests::http::{Access, get, request_with};
use live_tests::rolling::{HANDOVER, RollingRestart};
use live_tests::wait;

use super::members::{Etcd, commits};
use super::watcher::Watcher;

fn listen(etcd: &Etcd, flags: &str) -> (Watcher, String) {
    let address = format!("127.0.0.1:{}", free_port());
    (Watcher::start(etcd, &format!("--listen {address} {flags}")), address)
}

/// Repeats a command of `operator autopilot` until it exits with this code and prints this text.
fn expect(address: &str, command: &str, code: i32, text: &str) {
    wait(&format!("{command} to print {text:?}"), || {
        let mut cli = Command::new(binary());
        let output =
            run(cli.args(["operator", "autopilot"]).args(command.split(' ')).args(["--http-addr", address]));
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        if output.status.code() == Some(code) && printed.contains(text) { Ok(()) } else { Err(printed) }
    });
}

fn followers(etcd: &Etcd) -> Vec<usize> {
    (0..3).filter(|member| !etcd.leads(*member)).collect()
}

#[test]
#[ignore = "slow: runs etcd"]
fn without_act_the_api_shows_everything_and_writes_nothing() {
    let etcd = Etcd::of_three();
    std::fs::write(etcd.folder.path().join("zones"), "n0=a\nn1=b\n").expect("written");
    let (_watcher, address) = listen(&etcd, "--zones-file zones");
    expect(&address, "health", 0, "n2 has no zone");
    std::fs::write(etcd.folder.path().join("zones"), "n0=a\nn1=b\nn2=b\n").expect("written");
    expect(&address, "state", 0, "b: 2 of 2 voters healthy, 0 on standby; must not be lost");

    let index = etcd.status(0)["raftIndex"].clone();
    expect(&address, "explain n1", 0, "[healthy]");
    let peers = get(&format!("http://{address}/v1/operator/raft/configuration")).expect("a response").json();
    assert_eq!(peers["Servers"].as_array().map(Vec::len), Some(3));
    assert_eq!(get(&format!("http://{address}/v1/kv/a")).map(|response| response.status), Ok(501));
    expect(&address, "plan", 0, "No changes needed");
    expect(&address, "set-config --min-quorum 2 --dry-run", 0, "MinQuorum: 0 -> 2");
    expect(&address, "set-config --min-quorum 2", 1, "from its flags");
    expect(
        &address,
        &format!("safe-to-stop n{}", followers(&etcd)[0]),
        1,
        "look healthy enough, but without a write it is not proven",
    );
    for command in ["cordon n1", "pause", "maintenance n1", "rolling-restart --exec true"] {
        expect(&address, command, 1, "runs without --act");
    }
    assert_eq!(etcd.status(0)["raftIndex"], index);

    let metrics = get(&format!("http://{address}/v1/agent/metrics?format=prometheus")).expect("metrics").body;
    for line in [
        "autopilot_etcd_member_healthy{member=\"n1\"} 1",
        "db_quota_bytes{member=\"n2\"} 2147483648",
        "autopilot_etcd_alarm 0",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
        assert!(get(&format!("http://{address}/metrics")).expect("metrics").body.contains(line), "{line}");
    }
    assert!(get(&format!("http://{address}/ui/")).expect("the page").body.contains("page.js"));
}

#[test]
#[ignore = "slow: runs etcd"]
fn overrides_and_approvals_survive_a_change_of_the_active_watcher() {
    let mut etcd = Etcd::of_three();
    let (mut first, active) = listen(&etcd, "--act");
    first.says("acting");
    let (mut second, standby) = listen(&etcd, "--act --format json");
    let [one, other] = followers(&etcd)[..] else { panic!("two followers") };
    expect(&standby, "pause", 1, &format!("(API at {active}) holds the lock"));
    expect(&active, &format!("drain n{one}"), 1, "cannot demote voters");
    expect(&active, "pause --why repairs", 0, "Paused");
    etcd.join();
    expect(&active, "cordon n3", 0, "Cordoned");
    expect(&active, "events", 0, "cordoned");
    expect(&standby, "orders", 0, "repairs");
    expect(&active, &format!("safe-to-stop n{one}"), 0, "Safe");

    drop(first);
    second.says("acting");
    expect(&standby, &format!("safe-to-stop n{other}"), 1, "[stop-hold]");
    expect(&standby, "orders", 0, "repairs");
    expect(&standby, "resume", 0, "Resumed");
    expect(&standby, "explain n3", 0, "[cordoned]");
    second.goes_on();
    assert_eq!(etcd.listed_by(0), "n0 n1 n2 (n3)");
    expect(&standby, "uncordon n3", 0, "Uncordoned");
    etcd.wait_for("n0 n1 n2 n3");
}

#[test]
#[ignore = "slow: runs etcd"]
fn members_are_restarted_and_defragmented_one_at_a_time() {
    let mut etcd = Etcd::of_three();
    let (_watcher, address) = listen(&etcd, "--act");
    expect(&address, "health", 0, "");
    let (mut run, mut restarted) = (RollingRestart::start(&address, HANDOVER, &[]), Vec::new());
    while let Some(name) = run.request() {
        let member: usize = name[1..].parse().expect("a member's name");
        assert!(!etcd.leads(member));
        etcd.kill(member);
        wait("a write without it", || commits(&etcd.members[(member + 1) % 3].client));
        etcd.start(member, 3, "existing");
        run.proceed();
        restarted.push(member);
    }
    run.exits(0);
    restarted.sort_unstable();
    assert_eq!(restarted, [0, 1, 2]);

    // etcd refuses to defragment a learner.
    expect(&address, "pause", 0, "Paused");
    etcd.join();
    expect(&address, "explain n3", 0, "[healthy]");
    let documented =
        include_str!("../../../../docs/guides/engines.md").lines().find(|line| line.ends_with(" defrag'"));
    let defrag = documented.and_then(|line| line.split('\'').nth(1)).expect("a command");
    let output = RollingRestart::start(&address, defrag, &["--no-restart"]).exits(0);
    expect(&address, "resume", 0, "Resumed");
    for member in &etcd.members[..3] {
        assert!(
            output.contains(&format!("Finished defragmenting etcd member[{}]", member.client)),
            "{output}"
        );
    }
    expect(&address, "orders", 0, "No operator overrides");

    let member = etcd.status(0)["header"]["member_id"].clone();
    etcd.insist(
        0,
        "maintenance/alarm",
        &serde_json::json!({ "action": "ACTIVATE", "memberID": member, "alarm": "NOSPACE" }),
    );
    expect(&address, "health", 2, "NOSPACE");
    assert!(
        RollingRestart::start(&address, defrag, &["--no-restart"])
            .exits(1)
            .contains("etcdctl defrag --cluster")
    );
}

#[test]
#[ignore = "slow: runs etcd"]
fn the_api_uses_the_agents_tls_and_tokens_and_reloads_them() {
    let etcd = Etcd::new().found(1);
    let folder = etcd.folder.path();
    let make =
        |arguments: &str| run(Command::new(binary()).current_dir(folder).args(arguments.split(' '))).stdout;
    make("tls init watcher");
    std::fs::write(folder.join("api.toml"), make("token new viewer")).expect("written");
    let (mut watcher, address) = listen(
        &etcd,
        "--act --config api.toml --tls-ca ca.pem --tls-cert watcher.pem --tls-key watcher-key.pem",
    );
    let responds = |token: &str, method: &str, path: &str, status: u16| {
        let token = std::fs::read_to_string(folder.join(format!("{token}.token")))
            .ok()
            .map(|it| it.trim().to_owned());
        let access = Access { ca: Some(folder.join("ca.pem")), token, ..Access::default() };
        wait(path, || {
            let response = request_with(&access, method, &format!("https://{address}{path}"), b"")?;
            if response.status == status { Ok(()) } else { Err(response.body) }
        });
    };
    let (state, pause) = ("/v1/operator/autopilot/state", "/v1/operator/autopilot/pause");
    responds("", "GET", "/readyz", 200);
    responds("", "GET", state, 403);
    responds("viewer", "GET", state, 200);
    responds("", "GET", "/metrics", 403);
    responds("viewer", "PUT", pause, 403);

    std::fs::write(folder.join("api.toml"), "").expect("written");
    watcher.says("the previous settings stay in use");
    responds("", "GET", state, 403);
    std::fs::write(folder.join("api.toml"), make("token new ops --operate")).expect("written");
    for file in ["ca.pem", "ca-key.pem", "watcher.pem", "watcher-key.pem"] {
        std::fs::remove_file(folder.join(file)).expect("removed");
    }
    make("tls init watcher");
    responds("ops", "PUT", pause, 200);
    responds("viewer", "GET", state, 403);
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_copied_lock_is_taken_and_overrides_add_no_revisions() {
    let etcd = Etcd::new().found(1);
    let [key, value] =
        ["/autopilot/lock", "a watcher of the source"].map(|text| BASE64_STANDARD.encode(text));
    etcd.insist(0, "kv/put", &serde_json::json!({ "key": key, "value": value }));
    let (mut watcher, address) = listen(&etcd, "--act --format json");
    watcher.says("acting");
    expect(&address, "cordon n0", 0, "Cordoned");
    expect(&address, "pause", 0, "Paused");
    wait("an idle watcher to create no revision", || {
        let before = etcd.status(0)["header"]["revision"].clone();
        watcher.goes_on();
        (etcd.status(0)["header"]["revision"] == before).then_some(()).ok_or_else(String::new)
    });
    let before = etcd.status(0)["header"]["revision"].clone();
    expect(&address, "pause", 0, "Paused");
    assert_ne!(etcd.status(0)["header"]["revision"], before, "an extended pause is stored");
}
