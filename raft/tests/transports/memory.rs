//! The in-memory network, with and without injected faults.

use std::io::{self, Read};
use std::time::Duration;

use raft::core::{Request, Response};
use raft::transport::{Incoming, MemoryNetwork};
use raft::{ClusterId, EntryId, LogIndex, Term};
use tokio::time::sleep;

use super::{Node, SMALL, snapshot};

fn two_nodes(capacity: usize) -> (MemoryNetwork, [Node; 2]) {
    let network = MemoryNetwork::new();
    let nodes = ["a", "b"].map(|id| Node::start(id, Box::new(network.transport(id)), capacity));
    (network, nodes)
}

#[tokio::test(start_paused = true)]
async fn each_outcome_of_a_request_is_reported_after_the_latency() {
    for latency in [0, 5] {
        let (network, [mut a, mut b]) = two_nodes(1);
        if latency > 0 {
            network.inject_faults(1, 5..=5, 0);
        }
        (0..2).for_each(|_| a.send(SMALL));
        a.expect_failure("too many requests", latency).await;
        a.expect_failure("timed out", 2000 + latency).await;
        drop(b.responder().await);
        a.send(SMALL);
        drop(b.responder().await);
        a.expect_failure("connection lost", latency).await;
        a.send(SMALL);
        b.responder().await.refuse(Some(ClusterId(7)));
        a.expect_failure("this server belongs to another cluster: 0000000000000007", latency).await;
        a.send(SMALL);
        b.responder().await.respond(Response::TimeoutNow);
        assert_eq!(a.outcome().await, (Ok(Response::TimeoutNow), latency));
        b.transport.shutdown();
        b.send(SMALL);
        a.send(SMALL);
        a.expect_failure("cannot reach b", latency).await;
        assert!(b.inbox.is_closed() && b.inbox.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn messages_are_lost_at_the_given_rate_but_appends_stay_in_order() {
    for (permille, sent, arriving, succeeding) in
        [(0, 1500, 1500..=1500, 1500..=1500), (500, 200, 80..=120, 30..=70)]
    {
        let (network, [mut a, mut b]) = two_nodes(1500);
        network.inject_faults(1, 1..=50, permille);
        for term in (0..sent).map(Term) {
            a.send(Request::Append {
                term,
                prev: EntryId::default(),
                entries: Vec::new(),
                commit: LogIndex(0),
            });
        }
        sleep(Duration::from_millis(1900)).await;
        let (mut terms, mut successes) = (Vec::new(), 0);
        while let Ok(Incoming::Request { request, responder, .. }) = b.inbox.try_recv() {
            terms.push(request.term());
            responder.respond(Response::TimeoutNow);
        }
        for _ in 0..sent {
            successes += i32::from(a.outcome().await.0.is_ok());
        }
        assert!(terms.is_sorted());
        assert!(
            arriving.contains(&terms.len()) && succeeding.contains(&successes),
            "{} {successes}",
            terms.len()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn unreadable_snapshot_ends_with_its_error() {
    struct Unreadable;
    impl Read for Unreadable {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::Other.into())
        }
    }
    let (_, [a, mut b]) = two_nodes(2);
    for request in [SMALL, snapshot(1)] {
        a.send_snapshot(request, Box::new(Unreadable), None);
    }
    let Incoming::Snapshot { mut state, .. } = b.next().await else { panic!("expected a snapshot") };
    assert!(matches!([state.recv().await, state.recv().await], [Some(Err(_)), None]));
    assert!(b.inbox.is_empty());
}
