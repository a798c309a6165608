//! Unmodified `tofu` with its Consul backend.

use std::fs;
use std::process::{Command, Stdio};

use live_tests::agent::run;
use live_tests::{Cluster, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use super::clients::expect_success;
use super::{kv_entry, request};

const CONFIGURATION: &str = r#"
terraform {
  backend "consul" {
    address = "ADDRESS"
    path    = "tofu/state"
  }
}

variable "text" {}

resource "terraform_data" "example" {
  input = var.text
}
"#;

#[test]
#[ignore = "needs OpenTofu"]
fn locked_state_refuses_second_apply_until_force_unlock() {
    let cluster = Cluster::start(3);
    let agent = &cluster.agents[cluster.follower()];
    let dir = TempDir::new().expect("a temporary directory");
    fs::write(dir.path().join("main.tf"), CONFIGURATION.replace("ADDRESS", &agent.http))
        .expect("failed to write the file");
    let tofu = |arguments: &str| {
        let mut command = Command::new("tofu");
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", dir.path()).env("TF_CLI_ARGS", "-no-color");
        command.current_dir(dir.path()).args(arguments.split(' '));
        command
    };
    let stored = || {
        let state = request(agent, "GET", "kv/tofu/state?raw", "").json();
        state["resources"][0]["instances"][0]["attributes"]["input"]["value"].clone()
    };
    let holder = || kv_entry(agent, "tofu/state/.lock")["Session"].as_str().map(str::to_owned);

    expect_success(&mut tofu("init"));
    expect_success(&mut tofu("apply -auto-approve -var text=first"));
    assert_eq!((stored(), holder()), (Value::from("first"), None));

    // This one holds the lock while it waits for approval. It exits if the test fails and the pipe closes.
    let mut command = tofu("apply -var text=unapproved");
    let mut waiting =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("failed to run tofu");
    let session = wait_for("the lock and its description", || {
        let info = request(agent, "GET", "kv/tofu/state/.lockinfo?raw", "");
        info.json()["ID"].as_str().map(str::to_owned).ok_or(info.body)
    });
    let refused = run(&mut tofu("apply -auto-approve -var text=refused"));
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success());
    assert!(error.contains("Error acquiring the state lock") && error.contains(&session), "{error}");
    assert_eq!((stored(), holder()), (Value::from("first"), Some(session.clone())));

    waiting.kill().expect("failed to kill");
    waiting.wait().expect("the exit status");
    expect_success(tofu("force-unlock -force").arg(&session));
    assert_eq!(holder(), None);
    // An apply fails during the lock delay of 5 s. Retry here, because `tofu` ignores `-lock-timeout` if no session
    // holds the lock.
    wait_for("an apply", || {
        let output = run(&mut tofu("apply -auto-approve -var text=second"));
        output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into())
    });
    assert_eq!((stored(), holder()), (Value::from("second"), None));
}
