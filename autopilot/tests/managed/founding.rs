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
