//! Answers of many megabytes: they arrive whole or are seen to be broken, and whoever reads them, or does not, disturbs nobody.

use std::io::Read;
use std::net::TcpStream;
use std::thread;

use live_tests::Cluster;
use live_tests::http::{begin, get, put, read_list};

/// Values stored, each of [`VALUE_BYTES`]: more than the buffers of all connections on the way hold together.
const VALUES: usize = 64;
const VALUE_BYTES: usize = 512 * 1024;

/// Sends a request for everything and reads nothing yet.
fn ask_for_all(cluster: &Cluster, at: usize) -> TcpStream {
    begin(&cluster.agents[at].http, "/v1/kv/?recurse").expect("it takes requests")
}

#[test]
#[ignore = "slow"]
fn long_answers_are_whole_or_seen_to_be_broken_and_cost_nobody_anything() {
    let cluster = Cluster::start(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for number in 0..VALUES {
        let url = cluster.agents[leader].url(&format!("/v1/kv/long/{number:03}"));
        assert_eq!(put(&url, &vec![b'v'; VALUE_BYTES]).and_then(|answer| answer.ok()), Ok("true".to_owned()));
    }
    // They never read.
    let silent = [leader, follower, leader, follower].map(|at| ask_for_all(&cluster, at));
    let whole = VALUES * VALUE_BYTES / 3 * 4;
    thread::scope(|scope| {
        let cluster = &cluster;
        let readers =
            [leader, follower].map(|at| scope.spawn(move || read_list(&mut ask_for_all(cluster, at))));
        for number in 0..20 {
            assert_eq!(cluster.write(follower, "meanwhile", &number.to_string()), Ok(()));
        }
        for reader in readers {
            let (ended, size) = reader.join().expect("it reads");
            assert!(ended && size > whole, "{size} bytes");
        }
    });
    assert_eq!(cluster.leader(), leader);
    let url = cluster.agents[follower].url("/v1/kv/long/?keys");
    let names = get(&url).map(|answer| answer.json());
    assert_eq!(names.map(|names| names.as_array().map(Vec::len)), Ok(Some(VALUES)));

    // The server that the follower hands the answer on from dies in the middle.
    let mut broken = ask_for_all(&cluster, follower);
    broken.read_exact(&mut vec![0; 100_000]).expect("a beginning");
    let mut cluster = cluster;
    cluster.agents[leader].kill();
    let (ended, size) = read_list(&mut broken);
    assert!(!ended && size < whole, "{size} bytes");
    drop(silent);
}
