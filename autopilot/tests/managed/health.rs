//! What the members report about themselves.

use raft::{Operation, ProposeError, Role};

use super::*;

async fn reasons(asked: &ManagedRaft, server: &str) -> Vec<&'static str> {
    asked.health().await.unwrap().state.servers[&id(server)]
        .health
        .reasons
        .iter()
        .map(|it| it.code())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn server_whose_apply_hangs_is_unhealthy_under_every_leader_until_it_restarts() {
    let mut machines = Machines::default();
    let [n1, n2, n3] = machines.three().await;
    machines.delay("n3", Operation::Apply, Duration::MAX);
    n1.propose("ping").await.unwrap();
    sleep_secs(25).await;
    assert_eq!(reasons(&n1, "n3").await, [""; 0]);
    sleep_secs(20).await;
    assert_eq!(reasons(&n1, "n3").await, ["not-ready"]);
    assert_eq!(n2.stop().await.unwrap_err().code(), Some("quorum-after"));

    n1.raft().transfer_leadership(Some(id("n2"))).await.unwrap();
    sleep_secs(5).await;
    assert_eq!(reasons(&n1, "n3").await, ["not-ready"]);

    n3.raft().shutdown().await;
    machines.delay("n3", Operation::Apply, Duration::ZERO);
    let _n3 = machines.start("n3").await;
    wait_for(&n1, |state| state.failure_tolerance == 1).await;
}

#[tokio::test(start_paused = true)]
async fn long_command_that_every_server_applies_causes_no_report() {
    let mut machines = Machines::default();
    let [n1, _n2, _n3] = machines.three().await;
    for (server, seconds) in [("n1", 100), ("n2", 100), ("n3", 120)] {
        machines.delay(server, Operation::Apply, Duration::from_secs(seconds));
    }
    n1.raft().submit("ping").await.unwrap();
    sleep_secs(1).await;
    machines.delays.lock().clear();
    for _ in 0..150 {
        assert_eq!(n1.health().await.unwrap().state.failure_tolerance, 1);
        sleep_secs(1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn write_in_a_hung_batch_has_an_unknown_outcome() {
    let mut machines = Machines::default();
    let [n1, _n2, _n3] = machines.three().await;
    machines.delay("n1", Operation::Apply, Duration::MAX);
    std::assert_matches!(
        timeout(Duration::from_secs(40), n1.propose("ping")).await,
        Ok(Err(ProposeError::OutcomeUnknown { .. }))
    );
}

#[tokio::test(start_paused = true)]
async fn leader_that_its_followers_cannot_call_gives_way() {
    let (mut machines, ports) = Machines::with_ports();
    let [n1, n2, _n3] = machines.three().await;
    ports.block("n1");
    wait_until("another leader", async || n1.raft().current_metrics().role != Role::Leader).await;
    n2.propose("ping").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_stores_its_ledger_rarely_and_the_next_leader_keeps_its_memory() {
    let mut machines = Machines::default();
    let [n1, n2, _n3] = machines.three().await;
    let n4 = machines.start("n4").await;
    n4.join(["n1"], &[]).await.unwrap();
    n4.leave().await.unwrap();
    sleep_secs(120).await;
    let before = n1.raft().current_metrics().last.index;
    sleep_secs(1500).await;
    let mut records = 0;
    for index in before.0 + 1..=n1.raft().current_metrics().commit_index.0 {
        records +=
            usize::from(n1.raft().entry(raft::LogIndex(index)).await.unwrap().extensions == "APLEDGR1");
    }
    assert!((2..=3).contains(&records), "{records}");

    n1.raft().transfer_leadership(Some(id("n2"))).await.unwrap();
    wait_for(&n2, |state| state.failure_tolerance == 1).await;
    assert_eq!(n2.health().await.unwrap().findings, []);
    assert_eq!(machines.start("n4").await.join(["n2"], &[]).await.unwrap_err().code(), Some("kept-out"));
}
