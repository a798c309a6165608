//! Servers whose disk was lost, or replaced by an older copy of itself (decision 13): what was acknowledged is not outvoted
//! by who forgot it, and the cluster becomes whole without anybody's hand.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use live_tests::agent::{binary, run};
use live_tests::http::get;
use live_tests::{Agent, Cluster, wait};

/// What a server says when it finds that it has no past, or has lost it.
const STARTED_OVER: &str = "this server is new to the cluster or has lost its data";

/// What was acknowledged.
type Acknowledged = BTreeMap<String, String>;

/// Writes so many keys, each until it is acknowledged.
fn write(cluster: &Cluster, through: usize, name: &str, count: usize, acknowledged: &mut Acknowledged) {
    for number in 0..count {
        let (key, value) = (format!("{name}/{number}"), format!("value {number}"));
        wait("an acknowledged write", || cluster.write(through, &key, &value));
        acknowledged.insert(key, value);
    }
}

/// Every running server holds every one of these.
fn holds_all(cluster: &Cluster, acknowledged: &Acknowledged) {
    for from in cluster.running() {
        for (key, value) in acknowledged {
            let found = wait("an acknowledged key", || cluster.read_local(from, key));
            assert_eq!(&found, value, "{key} at {}", cluster.agents[from].name);
        }
    }
}

/// The leader that a server names, as an address in quotes.
fn named_leader(cluster: &Cluster, asked: usize) -> Result<String, String> {
    Ok(get(&cluster.agents[asked].url("/v1/status/leader"))?.ok()?.trim().to_owned())
}

/// Whoever led is forgotten, and for longer than many elections take nobody leads, and nobody acknowledges anything.
fn nobody_leads(cluster: &Cluster) {
    const NOBODY: &str = "\"\"";
    for asked in cluster.running() {
        wait("the old leader to be forgotten", || match named_leader(cluster, asked)? {
            leader if leader == NOBODY => Ok(()),
            leader => Err(leader),
        });
    }
    for _ in 0..50 {
        for asked in cluster.running() {
            let leader = wait("who leads", || named_leader(cluster, asked));
            assert_eq!(leader, NOBODY, "{} follows somebody", cluster.agents[asked].name);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    for asked in cluster.running() {
        let written = cluster.write(asked, "never", "nobody may acknowledge this");
        assert!(written.is_err(), "{} acknowledges what no quorum holds", cluster.agents[asked].name);
    }
}

/// The only one that remembers everything leads.
fn leads_again(cluster: &Cluster, which: usize) {
    wait("the one that remembers to lead", || {
        let members = cluster.members(which)?;
        let leads = members.iter().any(|member| member.leader && member.id == cluster.agents[which].name);
        if leads { Ok(()) } else { Err(format!("{members:?}")) }
    });
}

/// How often a server's log says this.
fn times_said(cluster: &Cluster, which: usize, what: &str) -> usize {
    let log = cluster.folder().join(format!("{}.log", cluster.agents[which].name));
    fs::read_to_string(log).expect("its log").matches(what).count()
}

/// How often a server has said that it starts over.
fn starts_over(cluster: &Cluster, which: usize) -> usize {
    times_said(cluster, which, STARTED_OVER)
}

/// Kills one server, deletes its data, and starts it again.
fn wipe(cluster: &mut Cluster, which: usize) {
    cluster.agents[which].kill();
    fs::remove_dir_all(&cluster.agents[which].data).expect("its data");
    cluster.restart(which);
}

/// A leader, the follower that the story is about, and the third.
fn three(cluster: &Cluster) -> (usize, usize, usize) {
    let leader = cluster.leader();
    let others: Vec<usize> = cluster.running().into_iter().filter(|which| *which != leader).collect();
    (leader, others[0], others[1])
}

/// Nobody takes servers out because they are down.
fn keep_the_dead(cluster: &Cluster, asked: usize) {
    let mut command = Command::new(binary());
    command.args(["operator", "autopilot", "set-config", "--cleanup-dead-servers=false"]);
    command.args(["--http-addr", &cluster.agents[asked].http]);
    let done = run(&mut command);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

/// All is well again, also with the server in question needed for every commit.
fn is_whole(cluster: &mut Cluster, subject: usize, third: usize, acknowledged: &mut Acknowledged) {
    cluster.settle();
    holds_all(cluster, acknowledged);
    cluster.agents[third].kill();
    wait("a write that needs the one that is back", || cluster.write(subject, "needed", "it votes"));
    acknowledged.insert("needed".to_owned(), "it votes".to_owned());
    cluster.restart(third);
    cluster.settle();
    holds_all(cluster, acknowledged);
    cluster.serves("all-three");
}

#[test]
#[ignore = "slow"]
fn d12_a_wiped_voter_beside_a_quorum_is_let_in_again_by_itself() {
    let mut cluster = Cluster::start(3);
    let (leader, subject, third) = three(&cluster);
    let mut acknowledged = Acknowledged::new();
    write(&cluster, leader, "before", 20, &mut acknowledged);
    let before = starts_over(&cluster, subject);
    wipe(&mut cluster, subject);
    write(&cluster, leader, "meanwhile", 20, &mut acknowledged);
    wait("the wiped server to find that it is one", || {
        if starts_over(&cluster, subject) > before { Ok(()) } else { Err("it does not say so".to_owned()) }
    });
    is_whole(&mut cluster, subject, third, &mut acknowledged);
}

/// Only the leader and the voter that is wiped hold what was acknowledged last. When both have gone, the wiped one and the
/// third are two of three, and must elect nobody until one comes back that remembers.
#[test]
#[ignore = "slow"]
fn d12_a_wiped_voter_elects_nobody_before_it_is_let_in_again() {
    let mut cluster = Cluster::start(3);
    let (leader, subject, third) = three(&cluster);
    keep_the_dead(&cluster, leader);
    let mut acknowledged = Acknowledged::new();
    write(&cluster, leader, "before", 5, &mut acknowledged);
    cluster.agents[third].kill();
    write(&cluster, leader, "without-the-third", 20, &mut acknowledged);
    cluster.agents[subject].kill();
    cluster.agents[leader].kill();
    fs::remove_dir_all(&cluster.agents[subject].data).expect("its data");
    cluster.restart(subject);
    cluster.restart(third);
    nobody_leads(&cluster);
    cluster.restart(leader);
    leads_again(&cluster, leader);
    is_whole(&mut cluster, subject, third, &mut acknowledged);
}

/// It was started first, alone, and is started again the same way: with nobody to join. Of three voters it is still one by then, of
/// four it was removed.
#[test]
#[ignore = "slow"]
fn a_founder_with_a_wiped_disk_comes_back_into_the_cluster_that_it_formed() {
    for others in [&["n2", "n3"][..], &["n2", "n3", "n4"]] {
        let mut cluster = Cluster::start(1);
        for name in others {
            cluster.add(name, &[]);
        }
        cluster.settle();
        let mut acknowledged = Acknowledged::new();
        write(&cluster, 0, "before", 5, &mut acknowledged);
        cluster.agents[0].kill();
        wait("the others to go on without it", || {
            let members = cluster.members(1)?;
            let (stays, leads) =
                (members.iter().any(|member| member.id == "n1"), members.iter().any(|member| member.leader));
            if leads && stays == (others.len() == 2) { Ok(()) } else { Err(format!("{members:?}")) }
        });
        fs::remove_dir_all(&cluster.agents[0].data).expect("its data");
        cluster.agents[0].start(&["--bootstrap-expect", "1"]);
        cluster.settle();
        holds_all(&cluster, &acknowledged);
        assert_eq!(times_said(&cluster, 0, "bootstrapped a new cluster"), 1, "only at its first start");
    }
}

fn copy_all(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from).expect("a folder") {
        let path = entry.expect("an entry").path();
        let target: PathBuf = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_all(&path, &target);
        } else {
            fs::copy(&path, &target).expect("a copy");
        }
    }
}

/// An older copy is found out where a server that led, and saw what the copy lacks acknowledged, speaks to it first. From then
/// on it is like a wiped one.
#[test]
#[ignore = "slow"]
fn d12_an_older_copy_is_found_out_by_the_leader_and_elects_nobody() {
    let mut cluster = Cluster::start(3);
    let (leader, subject, third) = three(&cluster);
    keep_the_dead(&cluster, leader);
    let mut acknowledged = Acknowledged::new();
    write(&cluster, leader, "before", 10, &mut acknowledged);
    cluster.agents[subject].kill();
    let (data, copy) = (cluster.agents[subject].data.clone(), cluster.folder().join("copy"));
    copy_all(&data, &copy);
    cluster.restart(subject);
    cluster.settle();
    assert_eq!(cluster.leader(), leader, "a follower's restart deposes nobody");
    cluster.agents[third].kill();
    write(&cluster, leader, "after-the-copy", 30, &mut acknowledged);
    let last = "after-the-copy/29".to_owned();
    wait("the follower holds it", || cluster.read_local(subject, &last));

    let before = starts_over(&cluster, subject);
    cluster.agents[subject].kill();
    fs::remove_dir_all(&data).expect("its data");
    copy_all(&copy, &data);
    cluster.restart(subject);
    wait("the older copy to be found out", || {
        if starts_over(&cluster, subject) > before { Ok(()) } else { Err("it does not say so".to_owned()) }
    });
    // The third lacks the same: the two of them are two of three, and one of them has forgotten.
    cluster.agents[leader].kill();
    cluster.restart(third);
    nobody_leads(&cluster);
    cluster.restart(leader);
    leads_again(&cluster, leader);
    is_whole(&mut cluster, subject, third, &mut acknowledged);
}

/// As a machine that is made from an image of another one comes with its data.
#[test]
#[ignore = "slow"]
fn a_copy_of_a_running_server_stops_and_the_first_one_goes_on() {
    let cluster = Cluster::start(3);
    let subject = cluster.follower();
    let first = &cluster.agents[subject];
    let folder = cluster.folder().join("image");
    let mut copy = Agent::new(&folder, &first.name);
    copy_all(&first.data, &copy.data);
    copy.start(&["--join", &cluster.agents[cluster.leader()].gossip]);
    assert!(!copy.ended().success());
    let said = copy.log_tail();
    assert!(said.contains(&format!("{} at {} has the same id", first.name, first.http)), "{said}");
    cluster.settle();
    cluster.serves("without the copy");
}
