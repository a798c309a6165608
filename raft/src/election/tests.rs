//! One server and what it makes of what it is told. Whole elections are in `tests/simulation/tests/election`.

use std::time::Duration;

use raft_types::Time;
use serde_json::{from_str, to_string};

use super::*;

/// The texts are those of holster's own tests.
#[test]
fn requests_and_answers_have_the_json_of_holster() {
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
fn json_of_another_version_is_refused_with_a_reason_or_read_without_what_is_new() {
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
struct One {
    core: ElectionCore,
    now: Time,
    effects: Vec<Effect>,
}

impl One {
    fn of_three() -> Self {
        let core = ElectionCore::new(ElectionConfig::new("n1", ["n1", "n2", "n3"]), 1, Time::ZERO).unwrap();
        Self { core, now: Time::ZERO, effects: Vec::new() }
    }

    /// One whose request for votes is on its way.
    fn candidate() -> Self {
        let mut one = Self::of_three();
        while !one.effects.iter().any(|effect| matches!(effect, Effect::Send { .. })) {
            one.now = one.core.next_wake();
            one.give(Input::Tick);
        }
        one
    }

    fn give(&mut self, input: Input) {
        self.core.step(self.now, input, &mut self.effects);
    }

    fn ask(&mut self, request: Request) -> Response {
        self.effects.clear();
        self.give(Input::Request(request));
        let response = self.effects.iter().find_map(|effect| match effect {
            Effect::Respond(response) => Some(response.clone()),
            Effect::Send { .. } => None,
        });
        response.unwrap()
    }

    fn wants_followers(&self) -> bool {
        let heartbeat =
            |effect: &Effect| matches!(effect, Effect::Send { request: Request::Heartbeat { .. }, .. });
        self.effects.iter().any(heartbeat)
    }

    fn answered(&mut self, asked: &str, sent: Time, response: Response) -> Role {
        self.give(Input::Response { from: asked.to_owned(), sent, response });
        self.core.state().role
    }
}

fn vote(candidate: &str, term: u64) -> Response {
    Response::Vote { candidate: candidate.to_owned(), term, granted: true }
}

fn heard(from: &str, term: u64) -> Response {
    Response::Heartbeat { from: from.to_owned(), term }
}

#[test]
fn only_answers_to_what_was_asked_make_a_leader() {
    let mut one = One::candidate();
    let asked = one.now;
    for (peer, response) in [
        ("n2", vote("n3", 1)),              // of another server
        ("n2", vote("n2", 0)),              // of an earlier vote
        ("n9", vote("n9", 1)),              // of a stranger
        ("n2", heard("n2", 1)),             // to another request
        ("n2", vote("n2", u64::MAX)),       // of no election
        ("n2", Response::ResetElection {}), // to another request
    ] {
        one.answered(peer, asked, response.clone());
        assert!(!one.wants_followers(), "{response:?}");
    }
    assert_eq!(one.answered("n2", asked, vote("n2", 1)), Role::Candidate, "nobody follows it yet");
    assert!(one.wants_followers());
    let won = one.now;
    one.now = won + Duration::from_millis(1);
    for (peer, sent, response) in [
        ("n2", won, heard("n3", 1)),
        ("n2", won, vote("n2", 1)),
        ("n9", won, heard("n9", 1)),
        ("n2", won - Duration::from_millis(1), heard("n2", 1)),
        ("n2", one.now + Duration::from_millis(1), heard("n2", 1)),
    ] {
        assert_eq!(one.answered(peer, sent, response.clone()), Role::Candidate, "{response:?}");
    }
    assert_eq!(one.answered("n2", won, heard("n2", 1)), Role::Leader);
}

#[test]
fn a_list_of_peers_that_makes_no_sense_is_refused_with_its_reason() {
    let mut one = One::of_three();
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
        assert_eq!(one.ask(Request::SetPeers { peers }), Response::Refused { error });
        assert_eq!(one.core.state().peers, ["n1", "n2", "n3"]);
    }
}

#[test]
fn timeouts_out_of_bounds_are_refused_by_name() {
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
fn nobody_else_can_have_a_server_forget_its_leader() {
    let mut one = One::of_three();
    let heartbeat = |from: &str, term| Request::Heartbeat { from: from.to_owned(), term };
    assert!(matches!(one.ask(heartbeat("n2", 3)), Response::Refused { .. }), "it may have promised another");
    for (from, term) in [(None, 3), (Some("n3"), 3), (Some("n2"), 2)] {
        one.ask(Request::ResetElection { from: from.map(str::to_owned), term });
        assert_eq!(one.core.state().leader.as_deref(), Some("n2"), "{from:?} {term}");
    }
    for request in [heartbeat("n3", 4), heartbeat("n9", 4), heartbeat("n1", 4), heartbeat("n2", u64::MAX)] {
        let response = one.ask(request.clone());
        assert!(matches!(response, Response::Refused { .. }), "{request:?} {response:?}");
    }
    let ask = Request::Vote { candidate: String::from("n3"), term: 9 };
    assert!(matches!(one.ask(ask), Response::Vote { granted: false, .. }));
    assert_eq!(one.core.state().leader.as_deref(), Some("n2"));
    one.ask(Request::ResetElection { from: Some(String::from("n2")), term: 3 });
    assert_eq!(one.core.state().leader, None);
}

#[test]
fn who_has_left_takes_no_part() {
    let mut one = One::of_three();
    one.give(Input::Stop);
    assert_eq!((one.core.state().role, one.core.next_wake()), (Role::Shutdown, Time::NEVER));
    let ask = Request::Vote { candidate: String::from("n2"), term: 1 };
    assert_eq!(one.ask(ask), Response::Refused { error: String::from("n1 has left the election") });
    assert!(matches!(one.ask(Request::GetState {}), Response::GetState(_)));
}
