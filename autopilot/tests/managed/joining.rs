//! What the handle does after `join` has returned.

use raft::Operation;

use super::*;

fn is_member(leader: &ManagedRaft, server: &str) -> bool {
    leader.raft().configuration().configuration.server(&id(server)).is_some()
}

async fn removals(leader: &ManagedRaft) -> usize {
    let audit = leader.supervisor().current().unwrap().audit().await.unwrap();
    audit.iter().filter(|it| it.what == autopilot::EventKind::Removed).count()
}

#[tokio::test(start_paused = true)]
async fn server_that_is_unreachable_at_first_joins_later_and_is_removed_only_once() {
    let (mut machines, ports) = Machines::with_ports();
    let [n1, _n2, _n3] = machines.three().await;
    ports.set_closed("n4", true);
    let n4 = machines.start("n4").await;
    n4.join(["n1"], &[("rack", "d")]).await.unwrap();
    sleep_secs(200).await;
    assert_eq!((is_member(&n1, "n4"), removals(&n1).await), (false, 1));
    for error in
        [n4.health().await.unwrap_err().to_string(), n4.propose("ping").await.unwrap_err().to_string()]
    {
        assert!(
            error.contains("the leader n1 cannot call this server") && error.contains("cannot reach n4"),
            "{error}"
        );
    }

    ports.set_closed("n4", false);
    wait_for(&n4, |state| state.voters.len() == 4 && rack(state, "n4").is_some()).await;
    n4.propose("ping").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn handle_never_undoes_a_removal() {
    for is_reachable in [true, false] {
        let (mut machines, ports) = Machines::with_ports();
        let [n1, _n2, _n3] = machines.three().await;
        ports.set_closed("n4", !is_reachable);
        let n4 = machines.start("n4").await;
        n4.join(["n1"], &[]).await.unwrap();
        sleep_secs(3).await;
        if is_reachable {
            // This leaves no tombstone, so only the handle keeps the server out.
            n1.raft().remove_server(id("n4"), None).await.unwrap();
        } else {
            n1.supervisor().current().unwrap().remove_server("n4").await.unwrap();
        }
        ports.set_closed("n4", false);
        sleep_secs(20).await;
        assert!(!is_member(&n1, "n4"), "{is_reachable}");
    }
}

#[tokio::test(start_paused = true)]
async fn write_and_health_work_while_the_first_snapshot_arrives() {
    let mut machines = Machines::default();
    let [n1, _n2, _n3] = machines.three().await;
    n1.raft().snapshot().await.unwrap();
    n1.raft().compact_log().await;
    machines.delay("n4", Operation::Store, Duration::from_secs(25));
    let n4 = machines.start("n4").await;
    n4.join(["n1"], &[]).await.unwrap();
    n4.propose("ping").await.unwrap();
    n4.health().await.unwrap();
    assert!(n4.raft().configuration().configuration.is_empty());
}

#[tokio::test(start_paused = true)]
async fn tags_of_a_refused_join_are_stored_once_after_the_admission() {
    let mut machines = Machines::default();
    let [n1, _n2, n3] = machines.three().await;
    n3.join(["n1"], &[("rack", "old")]).await.unwrap();
    n3.leave().await.unwrap();
    let n3 = machines.start("n3").await;
    assert_eq!(n3.join(["n1"], &[("rack", "new")]).await.unwrap_err().code(), Some("kept-out"));
    sleep_secs(20).await;
    assert!(!is_member(&n1, "n3"));

    n1.add_server("n3", "n3").await.unwrap();
    wait_for(&n1, |state| state.voters.len() == 3).await;
    assert_eq!(rack(&n1.health().await.unwrap().state, "n3").as_deref(), Some("new"));
    machines.ledgers["n1"].set_tags(n1.raft(), "n3", [("rack", "later")]).await.unwrap();
    sleep_secs(20).await;
    assert_eq!(rack(&n1.health().await.unwrap().state, "n3").as_deref(), Some("later"));
}

#[tokio::test(start_paused = true)]
async fn tags_given_under_a_leader_without_the_handle_are_stored_by_the_next() {
    let mut machines = Machines::default();
    let old = machines.parts("n1", "n1", LedgerStateMachine::new(Ping).0).start().await.unwrap();
    let n2 = machines.start("n2").await;
    old.bootstrap(Configuration::new(vec![Server::voter("n1", "n1"), Server::voter("n2", "n2")]))
        .await
        .unwrap();
    n2.join(["n1"], &[("rack", "b")]).await.unwrap();
    sleep_secs(20).await;
    old.transfer_leadership(None).await.unwrap();
    wait_for(&n2, |state| rack(state, "n2").is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn join_dials_a_name_again_until_it_leads_to_a_member() {
    let (mut machines, ports) = Machines::with_ports();
    let _servers = machines.three().await;
    let [n4, _n5] = [machines.start("n4").await, machines.start("n5").await];
    ports.add_name("servers", &["n4", "n5", "n2"]);
    timeout(Duration::from_secs(30), n4.join(["servers"], &[])).await.unwrap().unwrap();
}
