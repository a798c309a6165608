//! Calls to the leader: forwarded proposals and services.

use std::sync::Mutex;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft::internals::wire::{
    FrameBuffer, Limits, RequestFrame, RequestPreVoteResponse, ResponseBody, ResponseFrame,
};
use raft::sessions::{Session, SessionError, SessionStateMachine};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Call, CallError, CallOptions, Calls, Config, Executor, Operation, ProposeError, Raft, Service};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::support::{
    Cluster, CommandRecorder, HookedTransport, RaftExt as _, Stores, TestServer, address, no_elections,
    read_to_end, start_single, tcp_options, with_timeout,
};

const IDS: [&str; 3] = ["a", "b", "c"];

fn through(addresses: &[&str]) -> CallOptions {
    let mut options = CallOptions::default();
    options.addresses = addresses.iter().map(|it| address(it).into()).collect();
    options
}

/// Starts three voters with the service `test`, and returns the calls that it receives on `a`, their leader.
async fn with_service(mut cluster: Cluster, configure: fn(Service) -> Service) -> (Cluster, Calls) {
    let mut calls = Vec::new();
    for id in IDS {
        let (service, received) = Service::new("test");
        calls.push(received);
        let machine = CommandRecorder::default();
        cluster.add_with(id, Stores::default(), machine, |builder| builder.service(configure(service))).await;
    }
    let cluster = cluster.with_voters(&[]).await;
    assert_eq!(cluster.leader().await.id, "a");
    (cluster, calls.swap_remove(0))
}

async fn next(calls: &mut Calls) -> Call {
    with_timeout("a call", calls.next()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn any_server_proposes_and_gets_the_response() {
    let cluster = Cluster::bootstrapped(&IDS, Config::default()).await;
    for (position, id) in IDS.into_iter().enumerate() {
        let applied = cluster[id]
            .raft
            .propose_to_leader(raft::Proposal::new(id).with_extensions("extension"))
            .await
            .unwrap();
        assert_eq!(applied.response, position.to_string());
        assert_eq!(cluster["a"].raft.entry(applied.id.index).await.unwrap().extensions, "extension");
    }
    assert_eq!(cluster["a"].commands(), IDS);
    assert!(matches!(cluster["b"].raft.propose("x").await, Err(ProposeError::NotLeader { .. })));
}

#[tokio::test(start_paused = true)]
async fn proposal_follows_a_transfer_and_a_failover() {
    let cluster = Cluster::bootstrapped(&IDS, Config::default()).await;
    cluster["c"].raft.propose_to_leader("first").await.unwrap();
    let (transfer, during) = tokio::join!(
        cluster["a"].raft.transfer_leadership(Some("b".into())),
        cluster["c"].raft.propose_to_leader("during")
    );
    transfer.unwrap();
    during.unwrap();
    cluster.stop("b").await;
    cluster["c"].raft.propose_to_leader("after").await.unwrap();
    assert_eq!(cluster.leader().await.commands(), ["first", "during", "after"]);
}

#[tokio::test(start_paused = true)]
async fn outcomes_are_true_under_message_loss_and_partitions() {
    let cluster = Cluster::bootstrapped(&IDS, Config::default()).await;
    cluster.network.inject_faults(7, 1..=20, 30);
    let mut proposals = Vec::new();
    for number in 0..600 {
        let server = &cluster[IDS[number % 3]].raft;
        proposals.push(server.spawn(async move |raft| raft.propose_to_leader(number.to_string()).await));
        match number % 100 {
            20 => cluster.network.isolate(cluster.leader().await.raft.address().clone()),
            80 => cluster.network.heal(),
            _ => {}
        }
        sleep(Duration::from_millis(if number % 200 < 100 { 25 } else { 250 })).await;
    }
    let mut results = Vec::new();
    for proposal in proposals {
        results.push(proposal.await.unwrap());
    }
    cluster.network.inject_faults(7, 1..=1, 0);
    cluster["a"].raft.propose_to_leader("last").await.unwrap();
    let commands = cluster.leader().await.commands();
    let mut seen = [0; 3];
    for (number, result) in results.iter().enumerate() {
        let times = commands.iter().filter(|it| **it == number.to_string()).count();
        let (kind, allowed) = match result {
            Ok(_) => (0, 1..=1),
            Err(error) if error.may_be_applied() => (1, 0..=1),
            Err(_) => (2, 0..=0),
        };
        assert!(allowed.contains(&times), "{number} was applied {times} times after {result:?}");
        seen[kind] += 1;
    }
    assert!(seen.iter().all(|count| *count > 0), "every outcome should occur: {seen:?}");
}

async fn with_sessions() -> Cluster {
    let mut cluster = Cluster::in_memory(no_elections());
    for id in IDS {
        let machine = CommandRecorder::default();
        let wrap = |builder: raft::RaftBuilder| builder.wrap_state_machine(SessionStateMachine::new);
        cluster.add_with(id, Stores::default(), machine, wrap).await;
    }
    cluster.with_voters(&[]).await
}

#[tokio::test(start_paused = true)]
async fn repeated_session_request_does_not_deny_an_earlier_attempt() {
    let cluster = with_sessions().await;
    let follower = &cluster["b"].raft;
    let mut session = Session::open_on_leader(follower).await.unwrap();
    cluster.network.cut(address("a"), address("b"));
    let request = session.request("once");
    // The caller gives up, and the next attempts do not reach the leader.
    tokio::time::timeout(Duration::from_millis(10), request.send_to_leader(follower)).await.unwrap_err();
    cluster.network.cut(address("b"), address("a"));
    std::assert_matches!(
        request.send_to_leader(follower).await,
        Err(SessionError::Propose(ProposeError::OutcomeUnknown { .. }))
    );
    assert_eq!(cluster["a"].commands(), ["once"]);

    let error = session.request("never").send_to_leader(follower).await.unwrap_err();
    assert!(matches!(error, SessionError::Propose(ProposeError::NotForwarded(_))), "{error}");
}

#[tokio::test(start_paused = true)]
async fn forwarded_write_returns_once_it_is_applied_here_or_says_that_it_is_not() {
    let mut cluster = Cluster::in_memory(Config::default());
    for (id, millis) in [("a", 0), ("b", 300), ("c", 5000)] {
        let delay = move |it| Duration::from_millis(if it == Operation::Apply { millis } else { 0 });
        let slow = |builder: raft::RaftBuilder| builder.executor(Executor::tasks(delay));
        cluster.add_with(id, Stores::default(), CommandRecorder::default(), slow).await;
    }
    let cluster = cluster.with_voters(&[]).await;
    sleep(Duration::from_secs(30)).await;
    for (id, expected) in [("a", true), ("b", true), ("c", false)] {
        let applied = cluster[id].raft.propose_to_leader(id).await.unwrap();
        assert_eq!([applied.applied_locally, cluster[id].commands().contains(&id.to_owned())], [expected; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn token_resumes_a_session_on_another_server_until_it_is_closed() {
    let cluster = with_sessions().await;
    let write = async |server: &str, token: &str, command: &'static str| {
        let mut session: Session = token.parse()?;
        let response = session.request(command).send_to_leader(&cluster[server].raft).await?.response;
        Ok::<_, SessionError>((response, session.to_string()))
    };
    let token = Session::open_on_leader(&cluster["b"].raft).await.unwrap().to_string();
    let (response, next) = write("b", &token, "first").await.unwrap();
    assert_eq!(write("c", &token, "first").await, Ok((response, next.clone())));
    let (_, last) = write("a", &next, "second").await.unwrap();
    assert_eq!(cluster["a"].commands(), ["first", "second"]);

    let session: Session = last.parse().unwrap();
    cluster.network.isolate(address("c"));
    std::assert_matches!(
        write("c", &next, "second").await,
        Err(SessionError::Propose(ProposeError::OutcomeUnknown { .. }))
    );
    session.close(&cluster["b"].raft).await.expect("a member that is down does not matter");
    assert_eq!(write("b", &last, "third").await, Err(SessionError::Expired));

    for invalid in ["", "s1-1-2", "s1-1-2-0", "s1-1-2-3-4", "s2-1-2-3", "s1-1-2-ffffffffffffffff"] {
        assert_eq!(invalid.parse::<Session>().unwrap_err(), SessionError::InvalidToken, "{invalid}");
    }
    assert_eq!("s1-a-b-c".parse::<Session>().unwrap().to_string(), "s1-a-b-c");
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_repeated_only_in_a_session() {
    let cluster = with_sessions().await;
    let follower = &cluster["b"].raft;
    let mut session = Session::open_on_leader(follower).await.unwrap();
    cluster.network.cut(address("a"), address("b"));
    std::assert_matches!(follower.propose_to_leader("plain").await, Err(ProposeError::OutcomeUnknown { .. }));

    let request = session.request("in a session");
    let heal = async {
        sleep(Duration::from_secs(3)).await;
        cluster.network.heal();
    };
    let (response, ()) = tokio::join!(request.send_to_leader(follower), heal);
    assert_eq!(response.unwrap().response, "1");
    assert_eq!(cluster["a"].commands(), ["plain", "in a session"]);
}

#[tokio::test(start_paused = true)]
async fn transport_without_calls_fails_on_either_side() {
    for (lacking, expected) in [("a", "a at a:1 takes no calls"), ("b", "does not implement")] {
        let mut cluster = Cluster::in_memory(Config::default());
        let transport = HookedTransport::new(&cluster.network, lacking);
        for id in ["a", "b"] {
            let configure = |builder: raft::RaftBuilder| {
                if id == lacking { builder.transport(transport.clone()) } else { builder }
            };
            cluster.add_with(id, Stores::default(), CommandRecorder::default(), configure).await;
        }
        let cluster = cluster.with_voters(&[]).await;
        let error = cluster["b"].raft.propose_to_leader("x").await.unwrap_err();
        assert!(matches!(error, ProposeError::NotForwarded(CallError::Unsupported { .. })), "{error:?}");
        assert!(error.to_string().contains(expected) && !error.may_be_applied(), "{error}");
        cluster["a"].raft.propose_to_leader("the leader needs no transport").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn service_call_is_repeated_only_if_declined() {
    let (cluster, mut calls) = with_service(Cluster::in_memory(Config::default()), |it| it).await;
    let call = |request: &'static str| {
        cluster["b"].raft.spawn(async move |it| it.call_leader("test", request).await)
    };

    let response = call("declined");
    next(&mut calls).await.decline("not now");
    let repeated = next(&mut calls).await;
    assert_eq!((repeated.caller().id.as_str(), repeated.request()), ("b", &Bytes::from("declined")));
    repeated.respond("now");
    assert_eq!(response.await.unwrap().unwrap(), "now");

    let response = call("dropped");
    drop(next(&mut calls).await);
    assert!(response.await.unwrap().unwrap_err().may_be_executed());

    // The service takes this one only after its timeout, and so never sees it.
    assert!(call("late").await.unwrap().unwrap_err().may_be_executed());
    sleep(Duration::from_secs(1)).await;
    let _response = call("next");
    assert_eq!(next(&mut calls).await.request(), "next");

    let missing = cluster["b"].raft.call_leader("other", "").await;
    assert!(matches!(missing, Err(CallError::Unsupported { .. })), "{missing:?}");
    let large = cluster["b"].raft.call_leader("test", vec![0; 9 << 20]).await;
    assert!(matches!(large, Err(CallError::TooLarge { .. })), "{large:?}");
}

#[tokio::test(start_paused = true)]
async fn new_server_reaches_only_an_open_service_and_another_cluster_none() {
    let (closed, _calls) = with_service(Cluster::in_memory(Config::default()), |it| it).await;
    let new = closed.start("d", Stores::default()).await.raft;
    let error = new.call_leader_with("test", "", &through(&["b"])).await.unwrap_err();
    assert!(matches!(&error, CallError::Unavailable { cause } if cause.contains("configuration")), "{error}");

    let (open, mut calls) =
        with_service(Cluster::in_memory(Config::default()), Service::open_to_new_servers).await;
    let new = open.start("d", Stores::default()).await.raft;
    let response = new.spawn(async |it| it.call_leader_with("test", "", &through(&["down", "b"])).await);
    let call = next(&mut calls).await;
    assert!(call.is_from_new_server());
    call.respond("welcome");
    assert_eq!(response.await.unwrap().unwrap(), "welcome");

    // Its own cluster has no leader, so it asks the others.
    let foreign = open.start("e", Stores::default()).await.raft;
    foreign.bootstrap(crate::support::voters(&["e", "b"])).await.unwrap();
    let error = foreign.call_leader_with("test", "", &through(&["a"])).await.unwrap_err();
    assert!(
        matches!(&error, CallError::Rejected { reason } if reason.contains("another cluster")),
        "{error}"
    );
}

#[tokio::test]
async fn slow_call_holds_up_neither_proposals_nor_raft_over_tcp() {
    let cluster = Cluster::over_tcp(no_elections(), tcp_options());
    let (cluster, mut calls) = with_service(cluster, |it| it).await;
    let follower = &cluster["b"].raft;
    let slow = follower.spawn(async |raft| raft.call_leader("test", vec![7; 1 << 20]).await);
    let call = next(&mut calls).await;
    let proposals =
        Vec::from_iter((0..200).map(|number| {
            follower.spawn(async move |raft| raft.propose_to_leader(number.to_string()).await)
        }));
    let mut positions = Vec::new();
    for proposal in proposals {
        positions.push(String::from_utf8(proposal.await.unwrap().unwrap().response.into()).unwrap());
    }
    let commands = cluster["a"].commands();
    for (number, position) in positions.iter().enumerate() {
        assert_eq!(
            commands[position.parse::<usize>().unwrap()],
            number.to_string(),
            "each gets its own response"
        );
    }
    let request = call.request().clone();
    call.respond(request);
    assert_eq!(slow.await.unwrap().unwrap(), vec![7; 1 << 20]);

    let cut_off = follower.spawn(async |raft| raft.call_leader("test", "").await);
    let _call = next(&mut calls).await;
    cluster.stop("a").await;
    assert!(cut_off.await.unwrap().unwrap_err().may_be_executed());
}

async fn new_tcp_server() -> Raft {
    let transport = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.unwrap();
    TestServer::start("new", Stores::default(), |builder| builder.transport(transport)).await.raft
}

/// Accepts a connection, and responds to its first request as a server without calls does. Returns that request, and the
/// bytes that follow it.
async fn respond_like_an_earlier_release(
    listener: &TcpListener,
    opening: &Mutex<Vec<u8>>,
) -> (RequestFrame, Vec<u8>) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut frames = FrameBuffer::new(Limits::default());
    let request = loop {
        let mut bytes = BytesMut::new();
        assert!(stream.read_buf(&mut bytes).await.unwrap() > 0);
        opening.lock().unwrap().extend_from_slice(&bytes);
        frames.space().extend_from_slice(&bytes);
        if let Some(request) = frames.take_request().unwrap() {
            break request;
        }
    };
    let mut response = BytesMut::new();
    ResponseFrame::ok(ResponseBody::RequestPreVote(RequestPreVoteResponse::default())).encode(&mut response);
    stream.write_all(&response).await.unwrap();
    (request, [frames.take_bytes(usize::MAX).to_vec(), read_to_end(stream).await].concat())
}

#[tokio::test]
async fn server_without_calls_receives_only_a_harmless_pre_vote() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = through(&[&listener.local_addr().unwrap().to_string()]);
    let (caller, opening) = (new_tcp_server().await, Mutex::new(Vec::new()));
    let (result, (request, rest)) = tokio::join!(
        caller.call_leader_with("test", "", &options),
        respond_like_an_earlier_release(&listener, &opening)
    );
    assert!(matches!(result, Err(CallError::Unsupported { .. })), "{result:?}");
    assert!(matches!(request, RequestFrame::RequestPreVote(ref it) if it.term == 0), "{request:?}");
    assert_eq!(rest, b"");

    // After the same opening, a server with calls survives whatever follows, and proposes none of it.
    let (machine, opening) = (CommandRecorder::default(), opening.lock().unwrap().clone());
    let transport = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.unwrap();
    let builder = Stores::default().builder("a", machine.clone()).config(no_elections());
    let leader = start_single(builder.transport(transport)).await;
    let proposal_of_a_new_server = b"\x01\xaf\x01\x01\0\0\0\0\0\0\0\0\0\0\0\0x";
    let proposal_of_another_cluster = b"\x01\xaf\x01\0\x07\0\0\0\0\0\0\0\0\0\0\0x";
    for garbage in [
        &b"\xc1\xc1"[..],
        b"\xa1x\x01",
        b"\x01\xdb\xff\xff\xff\xff",
        b"\x01\xa3\x01\0\0",
        proposal_of_a_new_server,
        proposal_of_another_cluster,
    ] {
        let mut stream = TcpStream::connect(leader.address().as_str()).await.unwrap();
        stream.write_all(&[&opening, garbage].concat()).await.unwrap();
        let _ = stream.shutdown().await;
        read_to_end(stream).await;
    }
    leader.propose("still works").await.unwrap();
    assert_eq!(machine.commands(), ["still works"]);
}

#[tokio::test(start_paused = true)]
async fn follower_refuses_proposals_beyond_its_memory_limit() {
    let cluster = Cluster::bootstrapped(&IDS, no_elections()).await;
    let follower = &cluster["b"].raft;
    follower.propose_to_leader("first").await.unwrap();
    // The requests are lost, so the leader's own limits play no part.
    cluster.network.inject_faults(1, 1..=1, 1000);
    let command = Bytes::from(vec![0; 8 << 20]);
    let proposals = [(); 9].map(|()| {
        follower.spawn(|raft| {
            let command = command.clone();
            async move { raft.propose_to_leader(command).await }
        })
    });
    let mut overloaded = 0;
    for proposal in proposals {
        overloaded += usize::from(proposal.await.unwrap() == Err(ProposeError::Overloaded));
    }
    assert_eq!(overloaded, 1);
}
