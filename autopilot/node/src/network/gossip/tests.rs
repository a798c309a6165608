//! Gossip over real UDP sockets.

use super::*;
use crate::testing::support::{TIMEOUT, private_address};

async fn start(name: &str, join: &[SocketAddr], dir: &Path) -> Members {
    start_at(private_address(), name, join, dir).await
}

async fn start_at(address: SocketAddr, name: &str, join: &[SocketAddr], dir: &Path) -> Members {
    let socket = GossipSocket::bind(address, None).await.expect("bind");
    let join: Vec<String> = join.iter().map(ToString::to_string).collect();
    Members::start(socket, profile(name), &join, &dir.join(name)).await.expect("start")
}

fn profile(name: &str) -> Profile {
    Profile {
        id: format!("id-{name}"),
        name: name.to_owned(),
        datacenter: "dc1".into(),
        zone: "a".into(),
        expect: 3,
        ..Profile::default()
    }
}

/// Starts a server that already belongs to the cluster with this id, without join addresses.
async fn start_in(cluster: u64, name: &str, dir: &Path) -> Members {
    start_with_state(cluster, private_address(), name, dir).await
}

async fn start_with_state(cluster: u64, address: SocketAddr, name: &str, dir: &Path) -> Members {
    let socket = GossipSocket::bind(address, None).await.expect("bind");
    let [generation_file, peers_path] =
        ["generation", "peers"].map(|kind| dir.join(format!("{name}-{kind}")));
    let persisted = PersistedState {
        cluster: Some(ClusterId(cluster)),
        generation_file: &generation_file,
        peers_path: Some(&peers_path),
    };
    Members::start_with_state(socket, profile(name), Arc::default(), persisted).await.expect("start")
}

/// Waits until `observer` sees exactly these members and statuses. The timeout only bounds a failing test.
async fn wait_for_members(observer: &Members, expected: &[(&str, Liveness)]) {
    let mut list = observer.watch();
    let matches = |list: &MemberList| {
        list.iter().map(|m| (m.profile.name.clone(), m.liveness)).collect::<Vec<_>>()
            == expected.iter().map(|(name, liveness)| ((*name).to_owned(), *liveness)).collect::<Vec<_>>()
    };
    let waiting = list.wait_for(matches);
    if tokio::time::timeout(TIMEOUT, waiting).await.is_err() {
        panic!("{} sees {:#?}, expected {expected:?}", observer.own_id(), observer.list());
    }
}

#[tokio::test]
async fn members_join_fail_leave_and_return() {
    use Liveness::{Alive, Failed, Left};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    let c = start("c", &[a.address()], dir.path()).await;
    for observer in [&a, &b, &c] {
        wait_for_members(observer, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;
    }
    assert_eq!(a.member("id-b").expect("known").profile.zone, "a", "metadata is gossiped");

    c.stop().await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive), ("c", Failed)]).await;
    wait_for_members(&b, &[("a", Alive), ("b", Alive), ("c", Failed)]).await;

    assert!(a.force_leave("id-c"));
    assert!(!a.force_leave("id-b"), "a live member cannot be forced to leave");
    wait_for_members(&b, &[("a", Alive), ("b", Alive), ("c", Left)]).await;

    let c = start("c", &[b.address()], dir.path()).await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;

    b.leave().await;
    wait_for_members(&a, &[("a", Alive), ("b", Left), ("c", Alive)]).await;
    wait_for_members(&c, &[("a", Alive), ("b", Left), ("c", Alive)]).await;
}

#[tokio::test]
async fn pruned_member_disappears_after_raft_removal() {
    use Liveness::{Alive, Left};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    let c = start("c", &[a.address()], dir.path()).await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;
    let raft = |ids: &[&str]| ids.iter().map(|id| ((*id).to_owned(), a.address())).collect();
    a.follow_raft(None, raft(&["id-a", "id-b", "id-c"])).await;
    c.stop().await;
    for observer in [&a, &b] {
        wait_for_members(observer, &[("a", Alive), ("b", Alive), ("c", Liveness::Failed)]).await;
    }
    assert!(!a.mark_left("id-b", true), "a live member cannot be pruned");
    assert!(a.mark_left("id-c", true));
    wait_for_members(&b, &[("a", Alive), ("b", Alive)]).await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive), ("c", Left)]).await;
    assert!(a.list().iter().all(|member| member.profile.meta.is_empty()), "{:?}", a.list());
    a.follow_raft(None, raft(&["id-a", "id-b"])).await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive)]).await;
    assert_eq!(a.known_peer("id-c"), None);

    let _c = start("c", &[b.address()], dir.path()).await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;
}

#[tokio::test]
async fn profile_change_propagates_without_a_failure() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    wait_for_members(&b, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    let mut list = b.watch();
    let generation = a.member("id-a").expect("the local member").generation();
    a.set_bootstrapped();
    loop {
        let observed = list.borrow_and_update().iter().find(|m| m.profile.name == "a").cloned();
        let observed = observed.expect("the member stays listed");
        assert_eq!((observed.liveness, observed.generation()), (Liveness::Alive, generation));
        if observed.profile.bootstrapped {
            break;
        }
        tokio::time::timeout(TIMEOUT, list.changed()).await.expect("a change").expect("gossip runs");
    }
}

#[tokio::test]
async fn join_rejects_unresponsive_own_and_invalid_addresses() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[], dir.path()).await;
    let silent = GossipSocket::bind(private_address(), None).await.expect("bind");
    let unresponsive = silent.address().to_string();
    // Nothing can respond, so the clock may skip the timeout.
    tokio::time::pause();
    let result = a.join(&unresponsive).await;
    tokio::time::resume();
    assert!(
        matches!(result, Err(JoinError::NoAnswer { address, .. }) if address == silent.address()),
        "{result:?}"
    );
    assert!(matches!(a.join(&a.address().to_string()).await, Err(JoinError::Own { .. })));
    assert!(matches!(a.join("no port").await, Err(JoinError::Unresolvable { .. })));
    let other_family = a.join("[::1]:8301").await;
    assert!(matches!(other_family, Err(JoinError::Unresolvable { .. })), "{other_family:?}");
    assert_eq!(a.join(&b.address().to_string()).await, Ok(b.address()));
}

#[tokio::test]
async fn oversized_identity_is_rejected_at_start() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let bind = GossipSocket::bind(private_address(), None);
    let meta = (0..3).map(|n| (format!("key{n}"), "x".repeat(250))).collect();
    let profile = Profile { id: "a".into(), meta, ..Profile::default() };
    let file = dir.path().join("generation");
    let large = Members::start(bind.await.expect("bind"), profile, &[], &file).await;
    assert!(matches!(large, Err(GossipError::TooLarge { .. })), "{large:?}");
}

#[tokio::test]
async fn unresolvable_join_name_is_skipped() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    assert!(a.is_joined(), "there are no join targets");
    let socket = GossipSocket::bind(private_address(), None).await.expect("bind");
    let profile =
        Profile { id: "id-b".into(), name: "b".into(), datacenter: "dc1".into(), ..Profile::default() };
    let join = ["no port".to_owned(), a.address().to_string()];
    let b = Members::start(socket, profile, &join, &dir.path().join("b")).await.expect("start");
    wait_for_members(&b, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    assert!(b.is_joined());
}

#[tokio::test]
async fn is_joined_requires_a_live_join_target() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let silent = GossipSocket::bind(private_address(), None).await.expect("bind");
    let a = start("a", &[silent.address()], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    wait_for_members(&b, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    assert!(b.is_joined());
    wait_for_members(&a, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    a.joins.clone().wait_for(Option::is_some).await.expect("the join address resolves");
    assert!(!a.is_joined(), "only a join target counts, not a peer that joined this server");
}

/// The server has a new disk, and its clock is no longer ahead. Returns its old member entry and its new one.
async fn wipe_server(keeps_address: bool) -> (MemberView, MemberView) {
    use Liveness::{Alive, Failed};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    std::fs::write(dir.path().join("b"), format!("{}", u64::MAX / 2)).expect("write");
    let b = start("b", &[a.address()], dir.path()).await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive)]).await;
    let old = a.member("id-b").expect("known");
    b.stop().await;
    wait_for_members(&a, &[("a", Alive), ("b", Failed)]).await;
    std::fs::remove_file(dir.path().join("b")).expect("the file exists");
    let address = if keeps_address { old.gossip } else { private_address() };
    let b = start_at(address, "b", &[a.address()], dir.path()).await;
    for observer in [&a, &b] {
        wait_for_members(observer, &[("a", Alive), ("b", Alive)]).await;
    }
    let new = a.member("id-b").expect("known");
    assert_eq!(new.gossip, b.address());
    (old, new)
}

#[tokio::test]
async fn wiped_server_with_slow_clock_rejoins() {
    let (old, new) = wipe_server(true).await;
    assert!(new.generation() > old.generation());
}

#[tokio::test]
async fn live_identity_beats_dead_one_with_higher_generation() {
    let (old, new) = wipe_server(false).await;
    assert_ne!(new.gossip, old.gossip);
}

#[tokio::test]
async fn join_across_clusters_is_rejected() {
    use Liveness::Alive;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (a, b) = (start_in(1, "a", dir.path()).await, start_in(1, "b", dir.path()).await);
    a.join(&b.address().to_string()).await.expect("the same cluster");
    let (c, d) = (start_in(2, "c", dir.path()).await, start_in(2, "d", dir.path()).await);
    c.join(&d.address().to_string()).await.expect("the same cluster");

    let error = c.join(&a.address().to_string()).await.expect_err("two clusters");
    let [one, two] = [1, 2].map(ClusterId);
    assert_eq!(error, JoinError::OtherCluster { theirs: one, own: two });
    let text = error.to_string();
    assert!(text.contains(&one.to_string()) && text.contains(&two.to_string()), "{text}");
    assert!(a.join(&d.address().to_string()).await.is_err(), "the reverse join fails too");

    // A server without a cluster knows both clusters and gossips about each to the other.
    let new = start("new", &[a.address()], dir.path()).await;
    new.join(&c.address().to_string()).await.expect("a server without a cluster may join");
    wait_for_members(&new, &[("a", Alive), ("b", Alive), ("c", Alive), ("d", Alive), ("new", Alive)]).await;
    wait_for_members(&b, &[("a", Alive), ("b", Alive), ("new", Alive)]).await;
    wait_for_members(&d, &[("c", Alive), ("d", Alive), ("new", Alive)]).await;

    new.follow_raft(Some(two), Vec::new()).await;
    for observer in [&c, &d, &new] {
        wait_for_members(observer, &[("c", Alive), ("d", Alive), ("new", Alive)]).await;
        let mut clusters = observer.published.clusters.clone();
        clusters.wait_for(|clusters| clusters.get("id-new") == Some(&Some(two))).await.expect("gossip runs");
    }
    for observer in [&a, &b] {
        wait_for_members(observer, &[("a", Alive), ("b", Alive)]).await;
    }
    assert!(new.list().iter().all(|member| member.profile.meta.is_empty()), "{:?}", new.list());
}

#[tokio::test]
async fn persisted_peers_reconnect_after_full_restart() {
    use Liveness::{Alive, Left};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let names = ["a", "b", "c"];
    let mut servers = Vec::new();
    for name in names {
        servers.push(start_in(1, name, dir.path()).await);
    }
    let leaving = start_in(1, "d", dir.path()).await;
    for other in [&servers[1], &servers[2], &leaving] {
        other.join(&servers[0].address().to_string()).await.expect("the join succeeds");
    }
    for server in &servers {
        wait_for_members(server, &[("a", Alive), ("b", Alive), ("c", Alive), ("d", Alive)]).await;
    }
    leaving.leave().await;
    for server in &servers {
        wait_for_members(server, &[("a", Alive), ("b", Alive), ("c", Alive), ("d", Left)]).await;
    }
    let addresses: Vec<SocketAddr> = servers.iter().map(Members::address).collect();
    for server in servers {
        server.stop().await;
    }
    // One server also loses its file; the others still know its address.
    std::fs::write(dir.path().join("a-peers"), "{\"Format\"").expect("written");
    let mut servers = Vec::new();
    for (name, address) in names.into_iter().zip(addresses) {
        servers.push(start_with_state(1, address, name, dir.path()).await);
    }
    for server in &servers {
        wait_for_members(server, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;
    }
}

#[tokio::test]
async fn restarted_member_reconnects_without_join_addresses() {
    use Liveness::{Alive, Failed, Left};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (a, b) = (start_in(1, "a", dir.path()).await, start_in(1, "b", dir.path()).await);
    a.join(&b.address().to_string()).await.expect("the join succeeds");
    let address = b.address();
    b.stop().await;
    wait_for_members(&a, &[("a", Alive), ("b", Failed)]).await;
    let b = start_with_state(1, address, "b", dir.path()).await;
    for observer in [&a, &b] {
        wait_for_members(observer, &[("a", Alive), ("b", Alive)]).await;
    }
    b.leave().await;
    wait_for_members(&a, &[("a", Alive), ("b", Left)]).await;
    let b = start_with_state(1, address, "b", dir.path()).await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive)]).await;
    wait_for_members(&b, &[("a", Alive), ("b", Alive)]).await;
}

#[tokio::test]
async fn gossip_without_the_key_is_ignored() {
    use Liveness::Alive;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let keyring =
        |byte| Keyring::new(vec![Key::from_bytes([byte; 32])], PlaintextMode::Refuse).expect("one key");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    wait_for_members(&a, &[("a", Alive), ("b", Alive)]).await;
    assert!(a.set_keyring(keyring(1)) && b.set_keyring(keyring(1)) && !b.set_keyring(keyring(1)));

    let keyless = start("open", &[], dir.path()).await;
    let other = start("other", &[], dir.path()).await;
    other.set_keyring(keyring(2));
    let [to_a, to_open, to_other] = [&a, &keyless, &other].map(|member| member.address().to_string());
    let joins = tokio::join!(keyless.join(&to_a), other.join(&to_a), a.join(&to_open), a.join(&to_other));
    for result in [joins.0, joins.1, joins.2, joins.3] {
        assert!(matches!(result, Err(JoinError::NoAnswer { .. })), "{result:?}");
    }
    assert_eq!((keyless.list().len(), other.list().len()), (1, 1));
    for member in [&a, &b] {
        wait_for_members(member, &[("a", Alive), ("b", Alive)]).await;
    }
    other.set_keyring(keyring(1));
    other.join(&a.address().to_string()).await.expect("the keys match");
}

#[test]
fn generation_always_increases() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("generation");
    std::fs::write(&file, format!("{}", u64::MAX / 2)).expect("write");
    let first = next_generation(&file).expect("writable");
    let second = next_generation(&file).expect("writable");
    assert!(first > u64::MAX / 2 && second > first);
}

#[tokio::test]
async fn stop_left_in_closed_queue_returns() {
    let dir = tempfile::tempdir().expect("a directory");
    let (requests, mut queue) = mpsc::channel(1);
    let members = Members { requests, ..start("a", &[], dir.path()).await };
    // This leaves the request in the queue, as a send does that races with the end of the task.
    let both = async { tokio::join!(biased; members.stop(), async { queue.close() }) };
    tokio::time::timeout(TIMEOUT, both).await.expect("the stop returns");
}
