//! Responses of many megabytes arrive complete or are visibly truncated, and slow readers do not affect other clients.

use std::io::Read;
use std::net::TcpStream;
use std::thread;

use live_tests::Cluster;
use live_tests::http::{get, put, read_list, send_get};

/// The number of values of [`VALUE_BYTES`] each. Together they exceed all socket buffers along the way.
const VALUES: usize = 64;
const VALUE_BYTES: usize = 512 * 1024;

/// Requests all keys, without reading the response.
fn request_all_keys(cluster: &Cluster, server: usize) -> TcpStream {
    send_get(&cluster.agents[server].http, "/v1/kv/?recurse").expect("failed to send the request")
}

#[test]
fn large_responses_stream_without_blocking_writes() {
    let cluster = Cluster::start(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for number in 0..VALUES {
        let url = cluster.agents[leader].url(&format!("/v1/kv/long/{number:03}"));
        assert_eq!(
            put(&url, &vec![b'v'; VALUE_BYTES]).and_then(|response| response.ok()),
            Ok("true".to_owned())
        );
    }
    // These clients never read.
    let stalled = [leader, follower, leader, follower].map(|server| request_all_keys(&cluster, server));
    let full_size = VALUES * VALUE_BYTES / 3 * 4;
    thread::scope(|scope| {
        let cluster = &cluster;
        let readers = [leader, follower]
            .map(|server| scope.spawn(move || read_list(&mut request_all_keys(cluster, server))));
        for number in 0..20 {
            assert_eq!(cluster.write(follower, "meanwhile", &number.to_string()), Ok(()));
        }
        for reader in readers {
            let (complete, size) = reader.join().expect("a reader panicked");
            assert!(complete && size > full_size, "{size} bytes");
        }
    });
    assert_eq!(cluster.leader(), leader);
    let url = cluster.agents[follower].url("/v1/kv/long/?keys");
    let names = get(&url).map(|response| response.json());
    assert_eq!(names.map(|names| names.as_array().map(Vec::len)), Ok(Some(VALUES)));

    // The leader dies during two responses. The follower serves its own.
    let [mut truncated, mut intact] = [leader, follower].map(|server| request_all_keys(&cluster, server));
    for stream in [&mut truncated, &mut intact] {
        stream.read_exact(&mut vec![0; 100_000]).expect("the start of the response");
    }
    let mut cluster = cluster;
    cluster.agents[leader].kill();
    let (complete, size) = read_list(&mut truncated);
    assert!(!complete && size < full_size, "{size} bytes");
    assert!(read_list(&mut intact).0);
    drop(stalled);
}
