//! The reload command of the package's unit, which has neither a token nor a certificate.

use std::process::{Command, Output};

use live_tests::agent::{binary, run};
use live_tests::http::request_with;
use live_tests::process::printed;
use live_tests::{Agent, Cluster};

use super::Credentials;

const UNIT: &str = include_str!("../../../../autopilot/agent/package/autopilot.service");

fn setting(prefix: &str) -> &'static str {
    UNIT.lines().find_map(|line| line.strip_prefix(prefix)).expect(prefix)
}

/// Runs `ExecReload` in the server's environment, as systemd does.
fn exec_reload(agent: &Agent) -> Output {
    let line = setting("ExecReload=").replace("$$", "$").replace("/usr/bin/autopilot", "\"$BINARY\"");
    let mut command = Command::new("sh");
    command.args(["-c", &line]).envs(agent.env.clone()).env("BINARY", binary());
    run(command.env("MAINPID", agent.pid().expect("a running server").to_string()))
}

#[test]
fn unit_reports_the_result_of_a_reload() {
    let credentials = Credentials::new(&["n1"]);
    let mut cluster = Cluster::start_with(1, |_, agent| credentials.secure(agent));
    let (variable, _) = setting("Environment=").split_once('=').expect("an assignment");
    let socket = credentials.path("reload");
    cluster.agents[0].env.push((variable, socket.clone()));
    // The running server has no socket, like an earlier release.
    assert!(exec_reload(&cluster.agents[0]).status.success());
    cluster.agents[0].wait_for_log("reloaded the configuration");

    // The second start finds the socket of the first.
    for _ in 0..2 {
        cluster.agents[0].kill();
        cluster.restart(0);
    }
    let agent = &mut cluster.agents[0];
    credentials.add_token(&["app", "--read", ""]);
    let output = exec_reload(agent);
    assert!(output.status.success(), "{}", printed(&output));
    let response = request_with(&credentials.access("app"), "GET", &agent.url("/v1/agent/self"), b"");
    assert_eq!(response.expect("a response").status, 200);

    // The second file is valid, so only the running server can reject it.
    for (settings, reason) in [("log_levle = 1", "log_levle"), ("", "token authentication is off")] {
        std::fs::write(credentials.path("agent.toml"), settings).expect("failed to write the file");
        let output = exec_reload(agent);
        assert!(output.status.code() == Some(1) && printed(&output).contains(reason), "{}", printed(&output));
    }
    assert!(agent.terminate().success() && !socket.exists());
}
