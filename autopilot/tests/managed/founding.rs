//! `form_or_join`. The package `sequences` adds crashes and lost disks.

use super::*;

const FOUNDERS: [(&str, &str); 3] = [("n1", "n1"), ("n2", "n2"), ("n3", "n3")];

fn form(
    server: &ManagedRaft,
    founders: &'static [(&str, &str)],
) -> tokio::task::JoinHandle<Result<(), ManagedError>> {
    let server = server.clone();
    tokio::spawn(async move { server.form_or_join(founders.iter().copied(), &[("rack", "a")]).await })
}

async fn assert_waits(server: &ManagedRaft, cause: &str) {
    sleep_secs(5).await;
    let error = server.health().await.unwrap_err().to_string();
    assert!(error.contains(cause) && !server.raft().has_state(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn founders_wait_for_each_other_and_all_vote_at_once() {
    let mut machines = Machines::default();
    let [n1, n2, n4] = [machines.start("n1").await, machines.start("n2").await, machines.start("n4").await];
    let calls = [&n1, &n2, &n4].map(|server| form(server, &FOUNDERS));
    assert_waits(&n1, "needs every founder: n3 at n3: cannot reach n3").await;

    let n3 = machines.start("n3").await;
    assert_waits(&n1, "n3 has not been given a list").await;
    let call = form(&n3, &[("n1", "n1"), ("n3", "n3")]);
    assert_waits(&n1, "n3 was given another list, n1=n1 n3=n3").await;
    assert_waits(&n3, "n1 was given another list").await;
    call.abort();

    n3.form_or_join(FOUNDERS.into_iter().rev(), &[]).await.unwrap();
    for call in calls {
        call.await.unwrap().unwrap();
    }
    let members = n1.raft().configuration().configuration;
    assert_eq!((members.voters_count(), members.servers().len()), (3, 4));
    wait_for(&n4, |state| rack(state, "n1").is_some() && rack(state, "n4").is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn founder_must_have_its_listed_id_and_address() {
    let mut machines = Machines::default();
    let [n1, n2] = [machines.start_at("n1", "elsewhere").await, machines.start("n2").await];
    form(&n1, &[("n1", "n1")]);
    assert_waits(&n1, "n1 advertises elsewhere, but is listed with n1").await;
    let _other = machines.start_at("other", "n3").await;
    form(&n2, &[("n2", "n2"), ("n3", "n3")]);
    assert_waits(&n2, "needs every founder").await;
    for list in [&[][..], &[("n1", "a"), ("n1", "b")], &[("n1", "a"), ("n2", "a")]] {
        assert_eq!(
            n1.form_or_join(list.iter().copied(), &[]).await.unwrap_err().code(),
            Some("invalid-request")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn wiped_founders_create_no_cluster_beside_one_that_has_data() {
    let mut machines = Machines::default();
    let [n1, n2, n3] = machines.three().await;
    let mut wiped = Vec::new();
    for server in [n1, n2] {
        server.raft().shutdown().await;
        machines.disks.remove(server.raft().id().as_str());
        wiped.push(machines.start(server.raft().id().as_str()).await);
    }
    for server in [&wiped[0], &wiped[1], &n3] {
        form(server, &FOUNDERS);
    }
    assert_waits(&wiped[0], "n3 belongs to a cluster").await;
    assert!(!wiped[1].raft().has_state());
}

#[tokio::test(start_paused = true)]
async fn founder_waits_while_the_others_reject_it() {
    let (mut machines, ports) = Machines::with_ports();
    let n1 = machines.start("n1").await;
    ports.fail_with("n2", || std::io::Error::new(std::io::ErrorKind::PermissionDenied, "wrong secret"));
    let call = form(&n1, &FOUNDERS[..2]);
    assert_waits(&n1, "wrong secret").await;
    let n2 = machines.start("n2").await;
    form(&n2, &FOUNDERS[..2]);
    timeout(Duration::from_secs(30), call).await.unwrap().unwrap().unwrap();
}

async fn formed(machines: &mut Machines) -> [ManagedRaft; 3] {
    let servers = [machines.start("n1").await, machines.start("n2").await, machines.start("n3").await];
    for call in servers.each_ref().map(|server| form(server, &FOUNDERS)) {
        call.await.unwrap().unwrap();
    }
    servers
}

async fn with_new_disk(machines: &mut Machines, server: &ManagedRaft) -> ManagedRaft {
    server.raft().shutdown().await;
    machines.disks.remove(server.raft().id().as_str());
    machines.start(server.raft().id().as_str()).await
}

#[tokio::test(start_paused = true)]
async fn wiped_sole_founder_creates_no_cluster_beside_its_members() {
    // The member is a non-voter, which never campaigns.
    let mut machines = Machines::default();
    let [n1, n2] = [machines.start("n1").await, machines.start("n2").await];
    for server in [&n1, &n2] {
        form(server, &FOUNDERS[..1]).await.unwrap().unwrap();
    }
    let wiped = with_new_disk(&mut machines, &n1).await;
    form(&wiped, &FOUNDERS[..1]);
    sleep_secs(60).await;
    assert_waits(&wiped, "n2 at n2 has called n1").await;
}

#[tokio::test(start_paused = true)]
async fn disks_that_are_replaced_one_after_another_keep_the_quorum() {
    let mut machines = Machines::default();
    let mut servers = formed(&mut machines).await;
    for position in [2, 0, 1, 0] {
        wait_for(&servers[position], |state| state.failure_tolerance == 1).await;
        servers[position].stop().await.unwrap();
        servers[position] = with_new_disk(&mut machines, &servers[position]).await;
        let server = &servers[position];
        timeout(Duration::from_secs(120), form(server, &FOUNDERS)).await.unwrap().unwrap().unwrap();
        let metrics = server.raft().current_metrics();
        assert!(metrics.configuration.is_voter_as(server.raft().id(), metrics.incarnation));
        server.propose("ping").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn server_is_ready_only_as_a_member_with_a_leader() {
    let mut machines = Machines::default();
    let [n1, _n2, n3] = formed(&mut machines).await;
    let n4 = machines.start("n4").await;
    let is_ready =
        async |server: &ManagedRaft| timeout(Duration::from_secs(30), server.ready()).await.is_ok();
    machines.network.isolate("n3");
    assert_eq!([is_ready(&n3).await, is_ready(&n4).await, is_ready(&n1).await], [false, false, true]);
    n4.join(["n1"], &[]).await.unwrap();
    assert!(is_ready(&n4).await);
}

#[tokio::test(start_paused = true)]
async fn neither_a_mistyped_address_nor_another_name_leads_into_a_cluster() {
    let mut machines = Machines::default();
    let [n1, _n2, _n3] = formed(&mut machines).await;
    let mistyped = machines.start("m1").await;
    form(&mistyped, &[("m1", "m1"), ("m2", "n2")]);
    sleep_secs(30).await;
    assert_waits(&mistyped, "needs every founder").await;

    let builder = ManagedRaft::builder(machines.parts("n4", "n4", Ping));
    let named = builder.cluster_name("staging").start().await.unwrap();
    assert_eq!(named.form_or_join(FOUNDERS, &[]).await.unwrap_err().code(), Some("other-cluster"));
    assert_eq!(n1.raft().configuration().configuration.servers().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn cluster_says_that_its_founders_are_gone_and_further_addresses_find_it() {
    let mut machines = Machines::default();
    let [n1, n2] = [machines.start("n1").await, machines.start("n2").await];
    for server in [&n1, &n2] {
        form(server, &FOUNDERS[..1]).await.unwrap().unwrap();
    }
    let has_finding =
        async || n2.health().await.is_ok_and(|it| it.findings.iter().any(|it| it.code == "founders-gone"));
    assert!(!has_finding().await);
    wait_until("the departure", async || n1.leave().await == Ok(LeaveResponse::Left)).await;
    wait_until("the finding", has_finding).await;

    let builder = ManagedRaft::builder(machines.parts("n3", "n3", Ping));
    let n3 = builder.join_addresses(["n2"]).start().await.unwrap();
    timeout(Duration::from_secs(60), form(&n3, &FOUNDERS[..1])).await.unwrap().unwrap().unwrap();
}
