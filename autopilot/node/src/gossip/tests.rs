use super::*;

async fn start(name: &str, join: &[SocketAddr], dir: &Path) -> Members {
    start_at("127.0.0.1:0".parse().expect("address"), name, join, dir).await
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

/// Starts a server with data of this cluster and no join addresses.
async fn start_in(cluster: u64, name: &str, dir: &Path) -> Members {
    start_again(cluster, "127.0.0.1:0".parse().expect("address"), name, dir).await
}

async fn start_again(cluster: u64, address: SocketAddr, name: &str, dir: &Path) -> Members {
    let socket = GossipSocket::bind(address, None).await.expect("bind");
    let [life_file, places_file] = ["life", "places"].map(|kind| dir.join(format!("{name}-{kind}")));
    let past =
        Past { cluster: Some(ClusterId(cluster)), life_file: &life_file, places_file: Some(&places_file) };
    Members::start_again(socket, profile(name), &[], past).await.expect("start")
}

/// Waits until `observer` sees exactly these members and statuses. The timeout only bounds a failing test.
async fn sees(observer: &Members, expected: &[(&str, Liveness)]) {
    let mut list = observer.watch();
    let matches = |list: &MemberList| {
        list.iter().map(|m| (m.profile.name.clone(), m.liveness)).collect::<Vec<_>>()
            == expected.iter().map(|(name, liveness)| ((*name).to_owned(), *liveness)).collect::<Vec<_>>()
    };
    let waiting = list.wait_for(matches);
    if tokio::time::timeout(Duration::from_secs(60), waiting).await.is_err() {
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
        sees(observer, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;
    }
    assert_eq!(a.member("id-b").expect("known").profile.zone, "a", "metadata travels");

    c.stop().await;
    sees(&a, &[("a", Alive), ("b", Alive), ("c", Failed)]).await;
    sees(&b, &[("a", Alive), ("b", Alive), ("c", Failed)]).await;

    assert!(a.force_leave("id-c"));
    assert!(!a.force_leave("id-b"), "it lives");
    sees(&b, &[("a", Alive), ("b", Alive), ("c", Left)]).await;

    let c = start("c", &[b.address()], dir.path()).await;
    sees(&a, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;

    b.leave().await;
    sees(&a, &[("a", Alive), ("b", Left), ("c", Alive)]).await;
    sees(&c, &[("a", Alive), ("b", Left), ("c", Alive)]).await;
}

#[tokio::test]
async fn who_is_to_be_forgotten_is_gone_everywhere_once_raft_has_let_it_go() {
    use Liveness::{Alive, Left};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    let c = start("c", &[a.address()], dir.path()).await;
    sees(&a, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;
    let raft = |ids: &[&str]| ids.iter().map(|id| ((*id).to_owned(), a.address())).collect();
    a.follow_raft(None, raft(&["id-a", "id-b", "id-c"])).await;
    c.stop().await;
    for observer in [&a, &b] {
        sees(observer, &[("a", Alive), ("b", Alive), ("c", Liveness::Failed)]).await;
    }
    assert!(!a.send_away("id-b", true), "it lives");
    assert!(a.send_away("id-c", true));
    sees(&b, &[("a", Alive), ("b", Alive)]).await;
    sees(&a, &[("a", Alive), ("b", Alive), ("c", Left)]).await;
    assert!(a.list().iter().all(|member| member.profile.meta.is_empty()), "{:?}", a.list());
    a.follow_raft(None, raft(&["id-a", "id-b"])).await;
    sees(&a, &[("a", Alive), ("b", Alive)]).await;
    assert_eq!(a.place("id-c"), None);

    let _c = start("c", &[b.address()], dir.path()).await;
    sees(&a, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;
}

#[tokio::test]
async fn a_changed_profile_reaches_the_others_without_a_failure() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    sees(&b, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    let mut list = b.watch();
    let life = a.member("id-a").expect("itself").life;
    a.set_bootstrapped();
    loop {
        let seen = list.borrow_and_update().iter().find(|m| m.profile.name == "a").cloned();
        let seen = seen.expect("never forgotten");
        assert_eq!((seen.liveness, seen.life), (Liveness::Alive, life));
        if seen.profile.bootstrapped {
            break;
        }
        list.changed().await.expect("gossip runs");
    }
}

#[tokio::test]
async fn joining_nobody_or_oneself_is_refused_and_joining_someone_works() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[], dir.path()).await;
    let silent = GossipSocket::bind("127.0.0.1:0".parse().expect("address"), None).await.expect("bind");
    let nobody = silent.address().to_string();
    let refused = a.join(&nobody).await.expect_err("nobody there").to_string();
    assert!(refused.contains(&nobody), "{refused}");
    assert!(matches!(a.join(&a.address().to_string()).await, Err(JoinError::Own { .. })));
    assert!(matches!(a.join("no port").await, Err(JoinError::Unresolvable { .. })));
    let other_family = a.join("[::1]:8301").await.expect_err("unreachable").to_string();
    assert!(other_family.contains("IPv4"), "{other_family}");
    assert_eq!(a.join(&b.address().to_string()).await, Ok(b.address()));
}

#[tokio::test]
async fn an_identity_that_does_not_fit_is_refused_at_start() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let bind = GossipSocket::bind("127.0.0.1:0".parse().expect("address"), None);
    let meta = (0..3).map(|n| (format!("key{n}"), "x".repeat(250))).collect();
    let profile = Profile { id: "a".into(), meta, ..Profile::default() };
    let file = dir.path().join("life");
    let large = Members::start(bind.await.expect("bind"), profile, &[], &file).await;
    assert!(matches!(large, Err(GossipError::TooLarge { .. })), "{large:?}");
}

#[tokio::test]
async fn a_name_that_cannot_be_resolved_stops_neither_the_start_nor_the_others() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    assert!(a.is_joined(), "there is nobody to join");
    let socket = GossipSocket::bind("127.0.0.1:0".parse().expect("address"), None).await.expect("bind");
    let profile =
        Profile { id: "id-b".into(), name: "b".into(), datacenter: "dc1".into(), ..Profile::default() };
    let join = ["name.invalid:8301".to_owned(), a.address().to_string()];
    let b = Members::start(socket, profile, &join, &dir.path().join("b")).await.expect("start");
    sees(&b, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    assert!(b.is_joined());
}

#[tokio::test]
async fn a_server_is_not_joined_before_one_of_those_that_it_is_to_join_answers() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let silent = GossipSocket::bind("127.0.0.1:0".parse().expect("address"), None).await.expect("bind");
    let a = start("a", &[silent.address()], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    sees(&b, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    assert!(b.is_joined());
    sees(&a, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    a.joins.clone().wait_for(Option::is_some).await.expect("it is an address");
    assert!(!a.is_joined(), "the other one came by itself, and may know as little");
}

/// The server has a new disk and, lacking a clock battery, starts in the past.
#[tokio::test]
async fn a_wiped_server_with_a_slow_clock_is_known_again_at_once() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    std::fs::write(dir.path().join("b"), format!("{}", u64::MAX / 2)).expect("write");
    let b = start("b", &[a.address()], dir.path()).await;
    let address = b.address();
    sees(&a, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    let before = a.member("id-b").expect("known").life;
    b.stop().await;
    sees(&a, &[("a", Liveness::Alive), ("b", Liveness::Failed)]).await;
    std::fs::remove_file(dir.path().join("b")).expect("there");
    let b = start_at(address, "b", &[a.address()], dir.path()).await;
    sees(&a, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    sees(&b, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    assert!(a.member("id-b").expect("known").life > before, "it is another life");
}

/// The server has a new disk and address, and its clock is no longer ahead.
#[tokio::test]
async fn a_server_that_lives_comes_before_an_earlier_life_with_a_higher_number() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start("a", &[], dir.path()).await;
    std::fs::write(dir.path().join("b"), format!("{}", u64::MAX / 2)).expect("write");
    let b = start("b", &[a.address()], dir.path()).await;
    sees(&a, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    b.stop().await;
    sees(&a, &[("a", Liveness::Alive), ("b", Liveness::Failed)]).await;
    std::fs::remove_file(dir.path().join("b")).expect("there");
    let b = start("b", &[a.address()], dir.path()).await;
    sees(&a, &[("a", Liveness::Alive), ("b", Liveness::Alive)]).await;
    assert_eq!(a.member("id-b").expect("known").gossip, b.address());
}

#[tokio::test]
async fn a_server_of_another_cluster_is_refused_and_both_sides_stay_as_they_were() {
    use Liveness::Alive;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (a, b) = (start_in(1, "a", dir.path()).await, start_in(1, "b", dir.path()).await);
    a.join(&b.address().to_string()).await.expect("of one cluster");
    let (c, d) = (start_in(2, "c", dir.path()).await, start_in(2, "d", dir.path()).await);
    c.join(&d.address().to_string()).await.expect("of one cluster");

    let refused = c.join(&a.address().to_string()).await.expect_err("two clusters");
    let [one, two] = [1, 2].map(ClusterId);
    assert_eq!(refused, JoinError::OtherCluster { theirs: one, own: two });
    let text = refused.to_string();
    assert!(text.contains(&one.to_string()) && text.contains(&two.to_string()), "{text}");
    assert!(a.join(&d.address().to_string()).await.is_err(), "the other way round");

    // A server without a cluster knows both clusters and gossips about each to the other.
    let new = start("new", &[a.address()], dir.path()).await;
    new.join(&c.address().to_string()).await.expect("it has no data");
    sees(&new, &[("a", Alive), ("b", Alive), ("c", Alive), ("d", Alive), ("new", Alive)]).await;
    sees(&b, &[("a", Alive), ("b", Alive), ("new", Alive)]).await;
    sees(&d, &[("c", Alive), ("d", Alive), ("new", Alive)]).await;

    new.follow_raft(Some(two), Vec::new()).await;
    for observer in [&c, &d, &new] {
        sees(observer, &[("c", Alive), ("d", Alive), ("new", Alive)]).await;
        let mut clusters = observer.published.clusters.clone();
        clusters.wait_for(|clusters| clusters.get("id-new") == Some(&Some(two))).await.expect("gossip runs");
    }
    for observer in [&a, &b] {
        sees(observer, &[("a", Alive), ("b", Alive)]).await;
    }
    assert!(new.list().iter().all(|member| member.profile.meta.is_empty()), "{:?}", new.list());
}

#[tokio::test]
async fn servers_that_were_joined_by_command_find_each_other_after_a_power_cut() {
    use Liveness::{Alive, Left};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let names = ["a", "b", "c"];
    let mut servers = Vec::new();
    for name in names {
        servers.push(start_in(1, name, dir.path()).await);
    }
    let leaver = start_in(1, "d", dir.path()).await;
    for other in [&servers[1], &servers[2], &leaver] {
        other.join(&servers[0].address().to_string()).await.expect("there");
    }
    for server in &servers {
        sees(server, &[("a", Alive), ("b", Alive), ("c", Alive), ("d", Alive)]).await;
    }
    leaver.leave().await;
    for server in &servers {
        sees(server, &[("a", Alive), ("b", Alive), ("c", Alive), ("d", Left)]).await;
    }
    let addresses: Vec<SocketAddr> = servers.iter().map(Members::address).collect();
    for server in servers {
        server.stop().await;
    }
    // One server also loses its file; the others still know its address.
    std::fs::write(dir.path().join("a-places"), "{\"Format\"").expect("written");
    let mut servers = Vec::new();
    for (name, address) in names.into_iter().zip(addresses) {
        servers.push(start_again(1, address, name, dir.path()).await);
    }
    for server in &servers {
        sees(server, &[("a", Alive), ("b", Alive), ("c", Alive)]).await;
    }
}

#[tokio::test]
async fn a_member_that_is_cut_off_finds_the_others_again_when_nobody_looks_for_it() {
    use Liveness::{Alive, Failed, Left};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (a, b) = (start_in(1, "a", dir.path()).await, start_in(1, "b", dir.path()).await);
    a.join(&b.address().to_string()).await.expect("there");
    let address = b.address();
    b.stop().await;
    sees(&a, &[("a", Alive), ("b", Failed)]).await;
    let b = start_again(1, address, "b", dir.path()).await;
    for observer in [&a, &b] {
        sees(observer, &[("a", Alive), ("b", Alive)]).await;
    }
    b.leave().await;
    sees(&a, &[("a", Alive), ("b", Left)]).await;
    let b = start_again(1, address, "b", dir.path()).await;
    sees(&a, &[("a", Alive), ("b", Alive)]).await;
    sees(&b, &[("a", Alive), ("b", Alive)]).await;
}

#[tokio::test]
async fn who_has_no_key_learns_nothing_and_changes_nothing() {
    use Liveness::Alive;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let keyring = |byte| Keyring::new(vec![Key::of([byte; 32])], Plain::Refuse).expect("one key");
    let a = start("a", &[], dir.path()).await;
    let b = start("b", &[a.address()], dir.path()).await;
    sees(&a, &[("a", Alive), ("b", Alive)]).await;
    assert!(a.set_keyring(keyring(1)) && b.set_keyring(keyring(1)) && !b.set_keyring(keyring(1)));

    let (open, other) = (start("open", &[], dir.path()).await, start("other", &[], dir.path()).await);
    other.set_keyring(keyring(2));
    let [to_a, to_open, to_other] = [&a, &open, &other].map(|member| member.address().to_string());
    let joins = tokio::join!(open.join(&to_a), other.join(&to_a), a.join(&to_open), a.join(&to_other));
    for refused in [joins.0, joins.1, joins.2, joins.3] {
        let text = refused.expect_err("no common key").to_string();
        assert!(text.contains("the same gossip keys"), "{text}");
    }
    assert_eq!((open.list().len(), other.list().len()), (1, 1));
    for member in [&a, &b] {
        sees(member, &[("a", Alive), ("b", Alive)]).await;
    }
    other.set_keyring(keyring(1));
    other.join(&a.address().to_string()).await.expect("it has the key");
}

#[test]
fn lives_only_grow() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("life");
    std::fs::write(&file, format!("{}", u64::MAX / 2)).expect("write");
    let first = next_life(&file).expect("writable");
    let second = next_life(&file).expect("writable");
    assert!(first > u64::MAX / 2 && second > first);
}
