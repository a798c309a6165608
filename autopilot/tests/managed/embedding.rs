//! The builder, and what a surrounding program sees: metrics and rejections.

use std::io;

use autopilot::Config;
use metrics_exporter_prometheus::PrometheusBuilder;

use super::*;

#[tokio::test(start_paused = true)]
async fn builder_applies_its_settings_and_reports_to_the_servers_recorder() {
    let mut machines = Machines::default();
    let (mut servers, mut metrics) = (Vec::new(), Vec::new());
    for id in ["n1", "n2", "n3", "n4"] {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics.push(recorder.handle());
        let executor = Executor::tasks(|_| Duration::ZERO).with_recorder(recorder);
        let builder = ManagedRaft::builder(machines.parts(id, id, Ping).executor(executor));
        let config = Config { server_stabilization_time: Duration::from_secs(1), ..Config::default() };
        let server =
            builder.config(config).unwrap().dead_after(Duration::from_secs(20)).start().await.unwrap();
        server.form_or_join([("n1", "n1")], &[("rack", id)]).await.unwrap();
        servers.push(server);
    }
    sleep_secs(8).await;
    let has = |server: usize, line: &str| metrics[server].render().lines().any(|it| it.starts_with(line));
    for line in ["autopilot_healthy 1", "autopilot_failure_tolerance 1", "autopilot_steps{kind=\"promoted\""]
    {
        assert!(has(0, line) && !has(1, line), "{line} in {}", metrics[0].render());
    }

    servers[3].raft().shutdown().await;
    sleep_secs(9).await;
    let state = servers[0].health().await.unwrap().state;
    assert_eq!(state.servers[&id("n4")].node_status, autopilot::NodeStatus::Alive);
    assert_eq!(rack(&state, "n4").as_deref(), Some("n4"));
    assert!(has(0, "autopilot_healthy 0"));
    servers[0].raft().shutdown().await;
    sleep_secs(1).await;
    assert!(has(0, "autopilot_healthy NaN"));

    let invalid = Config { last_contact_threshold: Duration::ZERO, ..Config::default() };
    ManagedRaft::builder(machines.parts("n5", "n5", Ping)).config(invalid).unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn join_fails_if_the_layer_is_rejected_but_waits_for_a_firewall() {
    let (mut machines, ports) = Machines::with_ports();
    let n2 = machines.start("n2").await;
    ports.fail_with("n1", || io::Error::new(io::ErrorKind::PermissionDenied, "401"));
    assert!(matches!(n2.join(["n1"], &[]).await, Err(ManagedError::Rejected { .. })));
    if cfg!(unix) {
        ports.fail_with("n1", || io::Error::from_raw_os_error(1));
        sleep_secs(1).await;
        timeout(Duration::from_secs(30), n2.join(["n1"], &[])).await.unwrap_err();
    }
}
