//! Unit tests of a single server in the standalone leader election, which replicates no log. Tests of whole elections
//! are in `tests/simulation/tests/election`.

use std::time::Duration;

use raft_types::Time;
use serde_json::{from_str, to_string};

use super::*;

/// The JSON strings come from the tests of mailgun/holster, the Go library whose election protocol this is.
#[test]
fn json_format_matches_holster() {
    let (from, candidate, term) = (String::from("node1"), String::from("node1"), 1);
    let peers = vec![String::from("n0"), String::from("n1")];
    for (request, text) in [
        (
            Request::Heartbeat { from: from.clone(), term },
            r#"{"rpc":"heartbeat","request":{"from":"node1","term":1}}"#,
        ),
        (
            Request::Vote { candidate: candidate.clone(), term },
            r#"{"rpc":"vote","request":{"candidate":"node1","term":1}}"#,
        ),
        (Request::Resign {}, r#"{"rpc":"resign","request":{}}"#),
        (
            Request::SetPeers { peers: peers.clone() },
            r#"{"rpc":"set-peers","request":{"peers":["n0","n1"]}}"#,
        ),
        (Request::GetState {}, r#"{"rpc":"get-state","request":{}}"#),
    ] {
        assert_eq!(to_string(&request).unwrap(), text);
        assert_eq!(from_str::<Request>(text).unwrap(), request);
    }
    let reset = from_str(r#"{"rpc":"reset-election","request":{}}"#);
    assert_eq!(reset.ok(), Some(Request::ResetElection { from: None, term: 0 }));

    let state = State { leader: Some(String::from("n0")), role: Role::Follower, peers };
    for (response, text) in [
        (Response::Heartbeat { from, term }, r#"{"rpc":"heartbeat","response":{"from":"node1","term":1}}"#),
        (
            Response::Vote { candidate, term, granted: true },
            r#"{"rpc":"vote","response":{"candidate":"node1","term":1,"granted":true}}"#,
        ),
        (Response::ResetElection {}, r#"{"rpc":"reset-election","response":{}}"#),
        (Response::Resign { success: true }, r#"{"rpc":"resign","response":{"success":true}}"#),
        (Response::SetPeers {}, r#"{"rpc":"set-peers","response":{}}"#),
        (
            Response::GetState(state),
            r#"{"rpc":"get-state","response":{"leader":"n0","state":"Follower","peers":["n0","n1"]}}"#,
        ),
    ] {
        assert_eq!(to_string(&response).unwrap(), text);
        assert_eq!(from_str::<Response>(text).unwrap(), response);
    }
    let error = String::from("unexpected command");
    let refused = from_str(r#"{"rpc":"vote","response":null,"error":"unexpected command"}"#);
    assert_eq!(refused.ok(), Some(Response::Refused { error }));
}

#[test]
fn unknown_rpcs_fail_and_unknown_fields_are_ignored() {
    let text = r#"{"rpc":"pre-vote","request":{"candidate":"n1"}}"#;
    let error = from_str::<Request>(text).unwrap_err().to_string();
    assert!(error.contains("unknown variant `pre-vote`, expected one of `heartbeat`"), "{error}");
    for text in [r#"{"rpc":"","response":null}"#, r#"{"rpc":"vote","response":{"granted":true}}"#, "[]"] {
        let error = from_str::<Response>(text).unwrap_err().to_string();
        assert!(error.contains("neither an election response nor an error"), "{error}");
    }
    let newer = r#"{"rpc":"vote","request":{"candidate":"n1","term":3,"priority":9},"version":2}"#;
    assert_eq!(from_str(newer).ok(), Some(Request::Vote { candidate: String::from("n1"), term: 3 }));
}

/// One of three servers, and a clock.
struct TestServer {
    core: ElectionCore,
    now: Time,
    effects: Vec<Effect>,
}

impl TestServer {
    fn of_three() -> Self {
        let config = ElectionConfig::new("n1", ["n1", "n2", "n3"]);
        // As in holster, so that the two timeouts can be told apart.
        let leader_quorum_timeout = Duration::from_secs(12);
        Self::new(ElectionConfig { minimum_quorum: 2, leader_quorum_timeout, ..config }, 1)
    }

    fn new(config: ElectionConfig, seed: u64) -> Self {
        let core = ElectionCore::new(config, seed, Time::ZERO).unwrap();
        Self { core, now: Time::ZERO, effects: Vec::new() }
    }

    /// A server that has just sent its vote requests.
    fn candidate() -> Self {
        Self::of_three().campaigning()
    }

    fn campaigning(self) -> Self {
        let mut server = self;
        while !server.effects.iter().any(|effect| matches!(effect, Effect::Send { .. })) {
            server.now = server.core.next_wake();
            server.step(Input::Tick);
        }
        server
    }

    /// The leader of term 1, whose first heartbeat `n2` has just acknowledged.
    fn leader() -> Self {
        Self::candidate().elected()
    }

    fn elected(self) -> Self {
        let mut server = self;
        server.receive("n2", server.now, vote("n2", 1));
        assert_eq!(server.core.leader_term(), None);
        server.receive("n2", server.now, heartbeat_ack("n2", 1));
        server.effects.clear();
        server
    }

    fn advance(&mut self, millis: u64) -> Role {
        let end = self.now + Duration::from_millis(millis);
        while self.now < end {
            self.now = self.core.next_wake().min(end);
            self.step(Input::Tick);
        }
        self.core.state().role
    }

    fn accepts_heartbeat(&mut self, from: &str, term: u64) -> bool {
        matches!(self.handle(Request::Heartbeat { from: from.to_owned(), term }), Response::Heartbeat { .. })
    }

    fn grants_vote(&mut self, candidate: &str, term: u64) -> bool {
        self.handle(Request::Vote { candidate: candidate.to_owned(), term }) == vote("n1", term)
    }

    fn step(&mut self, input: Input) {
        self.core.step(self.now, input, &mut self.effects);
    }

    fn handle(&mut self, request: Request) -> Response {
        self.effects.clear();
        self.step(Input::Request(request));
        let response = self.effects.iter().find_map(|effect| match effect {
            Effect::Respond(response) => Some(response.clone()),
            Effect::Send { .. } => None,
        });
        response.unwrap()
    }

    fn sent_heartbeats(&self) -> bool {
        let heartbeat =
            |effect: &Effect| matches!(effect, Effect::Send { request: Request::Heartbeat { .. }, .. });
        self.effects.iter().any(heartbeat)
    }

    fn receive(&mut self, peer: &str, sent: Time, response: Response) -> Role {
        self.step(Input::Response { from: peer.to_owned(), sent, response });
        self.core.state().role
    }
}

fn vote(candidate: &str, term: u64) -> Response {
    Response::Vote { candidate: candidate.to_owned(), term, granted: true }
}

fn heartbeat_ack(from: &str, term: u64) -> Response {
    Response::Heartbeat { from: from.to_owned(), term }
}

#[test]
fn only_matching_responses_elect_leader() {
    let mut server = TestServer::candidate();
    let requested_at = server.now;
    for (peer, response) in [
        ("n2", vote("n3", 1)),              // from another server
        ("n2", vote("n2", 0)),              // from an earlier term
        ("n9", vote("n9", 1)),              // from an unknown peer
        ("n2", heartbeat_ack("n2", 1)),     // to another request
        ("n2", vote("n2", u64::MAX)),       // with an implausible term
        ("n2", Response::ResetElection {}), // to another request
    ] {
        server.receive(peer, requested_at, response.clone());
        assert!(!server.sent_heartbeats(), "{response:?}");
    }
    assert_eq!(
        server.receive("n2", requested_at, vote("n2", 1)),
        Role::Candidate,
        "no heartbeat is acknowledged yet"
    );
    assert!(server.sent_heartbeats());
    let elected_at = server.now;
    server.now = elected_at + Duration::from_millis(1);
    for (peer, sent, response) in [
        ("n2", elected_at, heartbeat_ack("n3", 1)),
        ("n2", elected_at, vote("n2", 1)),
        ("n9", elected_at, heartbeat_ack("n9", 1)),
        ("n2", elected_at - Duration::from_millis(1), heartbeat_ack("n2", 1)),
        ("n2", server.now + Duration::from_millis(1), heartbeat_ack("n2", 1)),
    ] {
        assert_eq!(server.receive(peer, sent, response.clone()), Role::Candidate, "{response:?}");
    }
    assert_eq!(server.receive("n2", elected_at, heartbeat_ack("n2", 1)), Role::Leader);
}

#[test]
fn invalid_peer_list_is_rejected_with_reason() {
    let mut server = TestServer::of_three();
    for (peers, reason) in [
        (vec![], "the peer list is empty; it must name every server, including n1"),
        (vec!["n2", "n3"], "n1 is not among its peers; to leave the election, stop it"),
        (vec!["n1", "n2", "n2"], "n2 is among the peers twice"),
        (vec!["n1", "n2", ""], "a peer has an empty name"),
    ] {
        let error = ElectionCore::new(ElectionConfig::new("n1", peers.clone()), 1, Time::ZERO).unwrap_err();
        assert_eq!(error.to_string(), reason);
        let peers = peers.into_iter().map(str::to_owned).collect();
        let error = reason.to_owned();
        assert_eq!(server.handle(Request::SetPeers { peers }), Response::Refused { error });
        assert_eq!(server.core.state().peers, ["n1", "n2", "n3"]);
    }
}

#[test]
fn invalid_timeout_is_rejected_by_name() {
    let error = |change: fn(&mut ElectionConfig)| {
        let mut config = ElectionConfig::new("n1", ["n1"]);
        change(&mut config);
        ElectionCore::new(config, 1, Time::ZERO).unwrap_err().to_string()
    };
    let bounds = "must be 10 ms to 365 days";
    assert_eq!(error(|c| c.heartbeat_timeout = Duration::ZERO), format!("heartbeat_timeout {bounds}"));
    assert_eq!(error(|c| c.election_timeout = Duration::MAX), format!("election_timeout {bounds}"));
    assert_eq!(error(|c| c.network_timeout = Duration::ZERO), format!("network_timeout {bounds}"));
    assert_eq!(
        error(|c| c.leader_quorum_timeout = Duration::from_secs(5)),
        "leader_quorum_timeout must be at least heartbeat_timeout"
    );
}

#[test]
fn only_current_leader_can_reset_election() {
    let mut server = TestServer::of_three();
    let heartbeat = |from: &str, term| Request::Heartbeat { from: from.to_owned(), term };
    assert!(
        matches!(server.handle(heartbeat("n2", 3)), Response::Refused { .. }),
        "rejected during the startup delay"
    );
    for (from, term) in [(None, 3), (Some("n3"), 3), (Some("n2"), 2)] {
        server.handle(Request::ResetElection { from: from.map(str::to_owned), term });
        assert_eq!(server.core.state().leader.as_deref(), Some("n2"), "{from:?} {term}");
    }
    for request in [heartbeat("n3", 4), heartbeat("n9", 4), heartbeat("n1", 4), heartbeat("n2", u64::MAX)] {
        let response = server.handle(request.clone());
        assert!(matches!(response, Response::Refused { .. }), "{request:?} {response:?}");
    }
    let request = Request::Vote { candidate: String::from("n3"), term: 9 };
    assert!(matches!(server.handle(request), Response::Vote { granted: false, .. }));
    assert_eq!(server.core.state().leader.as_deref(), Some("n2"));
    server.handle(Request::ResetElection { from: Some(String::from("n2")), term: 3 });
    assert_eq!(server.core.state().leader, None);
}

#[test]
fn stopped_server_rejects_requests() {
    let mut server = TestServer::of_three();
    server.step(Input::Stop);
    assert_eq!((server.core.state().role, server.core.next_wake()), (Role::Shutdown, Time::NEVER));
    let request = Request::Vote { candidate: String::from("n2"), term: 1 };
    assert_eq!(server.handle(request), Response::Refused { error: String::from("n1 has left the election") });
    assert!(matches!(server.handle(Request::GetState {}), Response::GetState(_)));
}

#[test]
fn follower_campaigns_after_its_promise_and_a_sole_server_sooner() {
    for (peers, earliest, latest) in [(&["n1", "n2"][..], 7200, 13_200), (&["n1"], 1200, 2400)] {
        for seed in 0..20 {
            let config = ElectionConfig::new("n1", peers.to_vec());
            let mut server = TestServer::new(
                ElectionConfig { leader_quorum_timeout: config.heartbeat_timeout, ..config },
                seed,
            );
            assert_eq!(server.advance(earliest - 1), Role::Follower);
            assert_ne!(server.advance(latest - earliest + 1), Role::Follower);
        }
    }
}

#[test]
fn promise_lasts_a_fifth_longer_than_the_heartbeat_timeout() {
    let mut server = TestServer::candidate();
    assert!(server.accepts_heartbeat("n2", 1));
    // A pause of the process counts as one tick of 600 ms.
    server.now = server.now + Duration::from_secs(60);
    server.step(Input::Tick);
    for (millis, is_free) in [(6599, false), (1, true)] {
        server.advance(millis);
        assert_eq!(server.accepts_heartbeat("n3", 2), is_free);
    }
}

#[test]
fn leader_sends_three_heartbeats_per_timeout_until_its_quorum_is_lost() {
    let mut server = TestServer::leader();
    server.advance(1999);
    assert_eq!((server.sent_heartbeats(), server.core.next_wake().since(server.now).as_millis()), (false, 1));
    server.advance(1);
    assert_eq!((server.sent_heartbeats(), server.core.leader_term()), (true, Some(1)));
    assert_eq!([9999, 1].map(|millis| server.advance(millis)), [Role::Leader, Role::Follower]);
}

#[test]
fn by_default_leader_steps_down_before_its_followers_promise_ends() {
    let mut server =
        TestServer::new(ElectionConfig::new("n1", ["n1", "n2", "n3"]), 1).campaigning().elected();
    assert_eq!([server.advance(5_999), server.advance(1)].map(|role| role == Role::Leader), [true, false]);
}

#[test]
fn leader_steps_down_if_its_clock_goes_back() {
    let mut server = TestServer::leader();
    server.now = server.now - Duration::from_millis(1);
    server.step(Input::Tick);
    assert_eq!(server.core.state().role, Role::Follower);
}

#[test]
fn leader_yields_to_another_after_a_heartbeat_timeout_without_a_quorum() {
    let mut server = TestServer::leader();
    for (millis, yields) in [(5999, false), (1, true)] {
        server.advance(millis);
        assert_eq!(server.accepts_heartbeat("n3", 2), yields);
    }
    let request = Request::ResetElection { from: Some("n1".into()), term: 2 };
    assert_eq!(server.effects[0], Effect::Send { to: "n2".into(), request });
}

#[test]
fn one_other_peer_gets_the_vote_of_a_plausible_term() {
    let mut server = TestServer::of_three();
    for (candidate, term, is_granted) in [
        ("n1", 1, false),
        ("n9", 1, false),
        ("n2", 1, true),
        ("n2", 1, true),
        ("n3", 1, false),
        ("n3", 2 + (1 << 32), false),
        ("n3", 1 + (1 << 32), true),
    ] {
        assert_eq!(server.grants_vote(candidate, term), is_granted, "{candidate} {term}");
    }
}

#[test]
fn candidate_adopts_a_higher_term_and_postpones_its_campaign_only_once() {
    let mut server = TestServer::candidate();
    assert_eq!((server.receive("n2", server.now, vote("n2", 5)), server.core.term()), (Role::Follower, 5));
    server.advance(7000);
    let requests_votes = |term| {
        assert!(server.grants_vote("n2", term));
        server.advance(100);
        server.core.term() > term
    };
    let rounds = (6..200).position(requests_votes).unwrap();
    assert!((72..=144).contains(&rounds), "{rounds}");
}

#[test]
fn leader_contacts_changed_peers_at_once_and_needs_a_majority_of_them() {
    for (peers, sends, role) in [
        (&["n3", "n2", "n1"][..], false, Role::Leader),
        (&["n1", "n2", "n4"], true, Role::Leader),
        (&["n1", "n2"], true, Role::Leader),
        (&["n1"], false, Role::Follower),
    ] {
        let mut server = TestServer::leader();
        server.handle(Request::SetPeers { peers: peers.iter().map(ToString::to_string).collect() });
        assert_eq!((server.sent_heartbeats(), server.core.state().role), (sends, role), "{peers:?}");
        assert_ne!(server.advance(12_000), Role::Leader, "{peers:?}");
    }
}
