//! Tests the operator API of `autopilot watch etcd --listen`, including overrides.

use std::process::Command;

use base64::prelude::*;
use live_tests::agent::{binary, free_port, run};
use live_tests::doc_examples::document;
use live_tests::http::{Access, get, request_with};
use live_tests::rolling::{RESTART_HOOK, RollingRestart};
use live_tests::wait_for;

use super::members::{Etcd, try_write};
use super::watcher::Watcher;

fn listen(etcd: &Etcd, flags: &str) -> (Watcher, String) {
    let address = format!("127.0.0.1:{}", free_port());
    (Watcher::start(etcd, &format!("--listen {address} {flags}")), address)
}

/// Repeats a command of `operator autopilot` until it exits with this code and prints this text.
fn wait_for_cli(address: &str, command: &str, code: i32, text: &str) {
    wait_for(&format!("{command} to print {text:?}"), || {
        let mut cli = Command::new(binary());
        let output =
            run(cli.args(["operator", "autopilot"]).args(command.split(' ')).args(["--http-addr", address]));
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("valid UTF-8");
        if output.status.code() == Some(code) && printed.contains(text) { Ok(()) } else { Err(printed) }
    });
}

fn followers(etcd: &Etcd) -> Vec<usize> {
    (0..3).filter(|member| !etcd.is_leader(*member)).collect()
}

#[test]
#[ignore = "needs etcd"]
fn api_is_read_only_without_act() {
    let etcd = Etcd::with_three_voters();
    std::fs::write(etcd.dir.path().join("zones"), "n0=a\nn1=b\n").expect("failed to write the file");
    let (_watcher, address) = listen(&etcd, "--zones-file zones");
    wait_for_cli(&address, "health", 0, "n2 has no zone");
    std::fs::write(etcd.dir.path().join("zones"), "n0=a\nn1=b\nn2=b\n").expect("failed to write the file");
    wait_for_cli(&address, "state", 0, "b: 2 of 2 voters healthy, 0 on standby; must not be lost");

    let index = etcd.status(0)["raftIndex"].clone();
    wait_for_cli(&address, "explain n1", 0, "[healthy]");
    let peers = get(&format!("http://{address}/v1/operator/raft/configuration")).expect("a response").json();
    assert_eq!(peers["Servers"].as_array().map(Vec::len), Some(3));
    assert_eq!(get(&format!("http://{address}/v1/kv/a")).map(|response| response.status), Ok(501));
    wait_for_cli(&address, "plan", 0, "No changes needed");
    wait_for_cli(&address, "set-config --min-quorum 2 --dry-run", 0, "MinQuorum: 0 -> 2");
    wait_for_cli(&address, "set-config --min-quorum 2", 1, "from its flags");
    wait_for_cli(
        &address,
        &format!("safe-to-stop n{}", followers(&etcd)[0]),
        1,
        "look healthy enough, but without a write it is not proven",
    );
    for command in ["cordon n1", "pause", "maintenance n1", "rolling-restart --exec true"] {
        wait_for_cli(&address, command, 1, "runs without --act");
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
#[ignore = "needs etcd"]
fn overrides_and_approvals_survive_watcher_failover() {
    let mut etcd = Etcd::with_three_voters();
    let (mut first, active) = listen(&etcd, "--act");
    first.wait_for_output("acting");
    let (mut second, backup) = listen(&etcd, "--act --format json");
    let [one, other] = followers(&etcd)[..] else { panic!("two followers") };
    wait_for_cli(&backup, "pause", 1, &format!("(API at {active}) holds the lock"));
    wait_for_cli(&active, &format!("drain n{one}"), 1, "cannot demote voters");
    wait_for_cli(&active, "pause --why repairs", 0, "Paused");
    etcd.join_learner();
    wait_for_cli(&active, "cordon n3", 0, "Cordoned");
    wait_for_cli(&active, "events", 0, "cordoned");
    wait_for_cli(&backup, "orders", 0, "repairs");
    wait_for_cli(&active, &format!("safe-to-stop n{one}"), 0, "Safe");

    drop(first);
    second.wait_for_output("acting");
    // The member whose stop was approved still counts as down, so a second stop is refused with `stop-hold`.
    wait_for_cli(&backup, &format!("safe-to-stop n{other}"), 1, "[stop-hold]");
    wait_for_cli(&backup, "orders", 0, "repairs");
    wait_for_cli(&backup, "resume", 0, "Resumed");
    wait_for_cli(&backup, "explain n3", 0, "[cordoned]");
    second.wait_for_polls();
    assert_eq!(etcd.member_list(0), "n0 n1 n2 (n3)");
    wait_for_cli(&backup, "uncordon n3", 0, "Uncordoned");
    etcd.wait_for_members("n0 n1 n2 n3");
}

#[test]
#[ignore = "needs etcd"]
fn rolling_restart_and_defrag_visit_members_in_turn() {
    let mut etcd = Etcd::with_three_voters();
    let (_watcher, address) = listen(&etcd, "--act");
    wait_for_cli(&address, "health", 0, "");
    // On a busy machine, the first requests for a member's metrics time out, and no restart could be verified.
    for member in 0..3 {
        wait_for("the member's start time", || {
            let status = get(&format!("http://{address}/v1/operator/autopilot/restart?server=n{member}"))?;
            if status.status == 200 && status.json()["Generation"].is_u64() {
                Ok(())
            } else {
                Err(status.body)
            }
        });
    }
    let (mut run, mut restarted) = (RollingRestart::start(&address, RESTART_HOOK, &[]), Vec::new());
    while let Some(name) = run.next_server() {
        let member: usize = name[1..].parse().expect("a member's name");
        assert!(!etcd.is_leader(member));
        etcd.kill(member);
        wait_for("a write without it", || try_write(&etcd.members[(member + 1) % 3].client));
        etcd.start(member, 3, "existing");
        run.proceed();
        restarted.push(member);
    }
    run.expect_exit_code(0);
    restarted.sort_unstable();
    assert_eq!(restarted, [0, 1, 2]);

    // etcd refuses to defragment a learner.
    wait_for_cli(&address, "pause", 0, "Paused");
    etcd.join_learner();
    wait_for_cli(&address, "explain n3", 0, "[healthy]");
    let guide = document("docs/guides/engines.md");
    let (_, block) = guide.split_once("```sh defragment").expect("the example");
    let defrag = block.split('\'').nth(1).expect("the command of --exec");
    let output = RollingRestart::start(&address, defrag, &["--no-restart"]).expect_exit_code(0);
    wait_for_cli(&address, "resume", 0, "Resumed");
    for member in &etcd.members[..3] {
        assert!(
            output.contains(&format!("Finished defragmenting etcd member[{}]", member.client)),
            "{output}"
        );
    }
    wait_for_cli(&address, "orders", 0, "No operator overrides");

    let member = etcd.status(0)["header"]["member_id"].clone();
    etcd.call_until_ok(
        0,
        "maintenance/alarm",
        &serde_json::json!({ "action": "ACTIVATE", "memberID": member, "alarm": "NOSPACE" }),
    );
    wait_for_cli(&address, "health", 2, "NOSPACE");
    assert!(
        RollingRestart::start(&address, defrag, &["--no-restart"])
            .expect_exit_code(1)
            .contains("etcdctl defrag --cluster")
    );
}

#[test]
#[ignore = "needs etcd"]
fn api_uses_and_reloads_tls_and_tokens() {
    let etcd = Etcd::new().bootstrap(1);
    let dir = etcd.dir.path();
    let cli =
        |arguments: &str| run(Command::new(binary()).current_dir(dir).args(arguments.split(' '))).stdout;
    cli("tls init watcher");
    std::fs::write(dir.join("api.toml"), cli("token new viewer")).expect("failed to write the file");
    let (mut watcher, address) = listen(
        &etcd,
        "--act --config api.toml --tls-ca ca.pem --tls-cert watcher.pem --tls-key watcher-key.pem",
    );
    let assert_status = |token: &str, method: &str, path: &str, status: u16| {
        let token =
            std::fs::read_to_string(dir.join(format!("{token}.token"))).ok().map(|it| it.trim().to_owned());
        let access = Access { ca: Some(dir.join("ca.pem")), token, ..Access::default() };
        wait_for(path, || {
            let response = request_with(&access, method, &format!("https://{address}{path}"), b"")?;
            if response.status == status { Ok(()) } else { Err(response.body) }
        });
    };
    let (state, pause) = ("/v1/operator/autopilot/state", "/v1/operator/autopilot/pause");
    assert_status("", "GET", "/readyz", 200);
    assert_status("", "GET", state, 403);
    assert_status("viewer", "GET", state, 200);
    assert_status("", "GET", "/metrics", 403);
    assert_status("viewer", "PUT", pause, 403);

    std::fs::write(dir.join("api.toml"), "").expect("failed to write the file");
    watcher.wait_for_output("the previous settings stay in use");
    assert_status("", "GET", state, 403);
    std::fs::write(dir.join("api.toml"), cli("token new ops --operate")).expect("failed to write the file");
    for file in ["ca.pem", "ca-key.pem", "watcher.pem", "watcher-key.pem"] {
        std::fs::remove_file(dir.join(file)).expect("failed to remove");
    }
    cli("tls init watcher");
    assert_status("ops", "PUT", pause, 200);
    assert_status("viewer", "GET", state, 403);
}

/// A cluster that was copied from another one contains the lock key of that cluster's watcher, without a lease.
#[test]
#[ignore = "needs etcd"]
fn copied_lock_is_taken_and_overrides_add_no_revisions() {
    let etcd = Etcd::new().bootstrap(1);
    let [key, value] =
        ["/autopilot/lock", "a watcher of the original cluster"].map(|text| BASE64_STANDARD.encode(text));
    etcd.call_until_ok(0, "kv/put", &serde_json::json!({ "key": key, "value": value }));
    let (mut watcher, address) = listen(&etcd, "--act --format json");
    watcher.wait_for_output("acting");
    wait_for_cli(&address, "cordon n0", 0, "Cordoned");
    wait_for_cli(&address, "pause", 0, "Paused");
    wait_for("an idle watcher to create no revision", || {
        let before = etcd.status(0)["header"]["revision"].clone();
        watcher.wait_for_polls();
        (etcd.status(0)["header"]["revision"] == before).then_some(()).ok_or_else(String::new)
    });
    let before = etcd.status(0)["header"]["revision"].clone();
    wait_for_cli(&address, "pause", 0, "Paused");
    assert_ne!(etcd.status(0)["header"]["revision"], before, "an extended pause is stored");
}
