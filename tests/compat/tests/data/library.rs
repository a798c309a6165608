//! The data of the program in `make-library-data.rs`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use autopilot::capacity::{Capacity, CapacityConfig};
use autopilot::core::{Evidence, Replay};
use autopilot::ledger::LedgerStateMachine;
use autopilot::ledger::{Ledger, StoredLedger};
use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{
    ApplicationIntegration, Autopilot, Config, KnownServer, LogIndex, Promoter, PromoterExt, RaftApplication,
    Reason, Server, StablePromoter, Term,
};
use promoter_plugins::{Policies, Upgrade};
use raft::History;
use raft::sessions::{Session, SessionError, SessionStateMachine};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::{LIBRARIES, decode_round, decode_whole, is_before_0_1_5, is_subset, server, store, unpack};

fn ledger_body(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes.splitn(2, |byte| *byte == b'\n').nth(1).expect("a body")).expect("JSON")
}

/// The body of a released ledger. Up to 0.1.6 it has the promoter's memory and the marks a second time, for older releases.
fn body_without_copies(bytes: &[u8]) -> Value {
    let text = String::from_utf8(bytes.to_vec()).expect("text").replace(" (may hold unique writes)", "");
    let mut body = ledger_body(text.as_bytes());
    if body["memory"]["promoter"].is_object() {
        body["memory"]["refused"].as_array_mut().expect("a list").retain(|it| it["server"] != "");
    }
    body
}

#[test]
fn roster_marks_are_read_whole() {
    // Earlier releases stored none.
    for name in &LIBRARIES[2..] {
        let stored = fs::read(unpack(name).path().join("marked-ledger")).expect("the ledger");
        let encoded = Ledger::decode(&stored).expect("a known format").encode();
        let (old, new) = (body_without_copies(&stored), ledger_body(&encoded));
        assert!(is_subset(&old, &new), "{old}\nbecame\n{new}");
        let marked = &new["memory"]["roster"]["n3"];
        assert!(marked["unique_writes"] == "reported" && marked["is_succeeded"] == true, "{new}");
        assert!(is_before_0_1_5(name) || marked["is_reused"] == true, "{new}");
    }
}

/// Checks that a ledger of `make-library-data.rs` is read whole, and starts the next leader with it. The members are n1, n2
/// and so on, with these versions. The voters come first.
async fn take_over(
    path: &Path,
    (voters, versions): (usize, &[&str]),
    application: FakeApplication,
    promoter: impl Promoter,
) -> (FakeCluster, Autopilot) {
    let ledger = fs::read(path).expect("the ledger");
    let (old, new) = (
        body_without_copies(&ledger),
        ledger_body(&Ledger::decode(&ledger).expect("a known format").encode()),
    );
    assert!(is_subset(&old, &new), "{old}\nbecame\n{new}");
    application.set_ledger(Some(StoredLedger { ledger, age: Duration::ZERO, age_min: Duration::ZERO }));
    let members = (1..).zip(versions).map(|(number, version)| {
        let known = KnownServer::alive(format!("n{number}"), format!("n{number}.test:8300"));
        application.know(KnownServer { version: (*version).into(), ..known.clone() });
        let member = if number <= voters { Server::voter } else { Server::nonvoter };
        member(known.id, known.address)
    });
    let cluster = FakeCluster::new(members.collect());
    cluster.edit(|view| view.term = Term(2));
    let builder = Autopilot::builder(cluster.clone(), application).promoter(promoter);
    let autopilot = builder.clock(runtime_clock()).start(Term(2)).await;
    sleep(Duration::from_secs(60)).await;
    (cluster, autopilot)
}

/// The standbys n4 and n5 were listed under a stated size of three.
#[tokio::test(start_paused = true)]
async fn listed_servers_vote_only_once_their_listing_is_old() {
    // Earlier releases stored none of these ledgers.
    for name in &LIBRARIES[3..] {
        let (dir, application) = (unpack(name), FakeApplication::default());
        application.set_capacity(CapacityConfig::default().with_wanted_servers(5));
        let path = dir.path().join("listed-ledger");
        let (cluster, autopilot) = take_over(&path, (3, &["1"; 5]), application, StablePromoter).await;
        assert_eq!(cluster.voters().len(), 3);
        sleep(Capacity::LISTING_LASTS).await;
        assert_eq!(cluster.voters().len(), 5);
        autopilot.stop().await;
    }
}

/// n4 and n5 lost their votes while they were down.
#[tokio::test(start_paused = true)]
async fn demoted_servers_skip_the_stabilization_time() {
    for name in &LIBRARIES[3..] {
        let (dir, application) = (unpack(name), FakeApplication::default());
        let server_stabilization_time = Duration::from_secs(3_600);
        application.set_config(Some(Config { server_stabilization_time, ..Config::default() }));
        let path = dir.path().join("demoted-ledger");
        let (cluster, autopilot) = take_over(&path, (3, &["1"; 5]), application, StablePromoter).await;
        assert_eq!(cluster.voters().len(), 5);
        autopilot.stop().await;
    }
}

/// Two more of the six voters have been upgraded since. Without the stored size, that looks like the cutover of a cluster
/// of three.
#[tokio::test(start_paused = true)]
async fn upgrade_keeps_its_number_of_voters() {
    for name in &LIBRARIES[3..] {
        let (dir, policies) = (unpack(name), Policies::from(Upgrade::default()));
        let (path, versions) = (dir.path().join("upgrade-ledger"), ["1", "1", "1", "2", "2", "2"]);
        let (cluster, autopilot) =
            take_over(&path, (6, &versions), FakeApplication::default(), policies).await;
        // Halfway through, the policy states one voter more.
        assert_eq!((cluster.voters().len(), autopilot.state().voters_wanted()), (6, Some(7)));
        autopilot.stop().await;
    }
}

/// The snapshot holds one tag, mark and departure, and the log after it another of each.
async fn check_history_and_tags(dir: &Path, raft: &raft::Raft, application: &RaftApplication) {
    let old: History = decode_whole(&fs::read_to_string(dir.join("history.json")).expect("the history"));
    let mut new = raft.side().await.expect("a running server").history;
    new.truncate_after(old.last());
    assert_eq!(new, old);
    // Equality ignores the clients' writes. Releases before 0.1.5 know only a range for their number.
    let ((least, most), writes) = (old.writes_from(LogIndex(1)), new.writes_from(LogIndex(1)));
    assert!(least <= writes.0 && writes.1 <= most, "{old:?}\nbecame\n{new:?}");
    raft.add_nonvoter("n2".into(), "n2:1".into(), None).await.expect("a second member");
    let servers = application.known_servers().await.expect("the members");
    let tags: Value = servers.iter().map(|server| json!(*server.meta)).collect();
    assert_eq!(tags, json!([{ "zone": "a" }, { "zone": "b" }]));
}

/// Without its database, the server reads the snapshot and the log in place of the checkpoint.
#[test]
fn replicated_ledger_opens() {
    let runtime = Runtime::new().expect("a runtime");
    for name in LIBRARIES {
        for database in ["state.redb", "new.redb"] {
            let dir = unpack(name);
            let store = store::Store::open(&dir.path().join(database)).expect("the database");
            let (machine, ledger) = LedgerStateMachine::new(store);
            let stored = runtime.block_on(async {
                let raft = server::start(dir.path(), machine).await.expect("the start");
                assert_eq!(raft.propose("key=x").await.expect("a write").response, "3");
                let application = RaftApplication::new(&raft, Duration::MAX).ledger(ledger);
                if name != "library-0.1.2" {
                    check_history_and_tags(dir.path(), &raft, &application).await;
                }
                let stored = application.load_ledger().await;
                raft.shutdown().await;
                stored.expect("no error").expect("a ledger").ledger
            });
            assert_eq!(stored, fs::read(dir.path().join("ledger")).expect("the recorded ledger"));
            let encoded = Ledger::decode(&stored).expect("a known format").encode();
            // It only repeats the promoter's memory.
            let mut old = ledger_body(&stored);
            old["memory"]["refused"] = json!([]);
            assert!(is_subset(&old, &ledger_body(&encoded)));
        }
    }
}

/// Only the transfers in the evidence hold back this promoter.
#[test]
fn evidence_and_reasons_keep_their_meaning() {
    let promoter =
        StablePromoter.extend_with(|_, changes| changes.transfer_to(&"n2".into(), "it is preferred"));
    for name in LIBRARIES {
        let dir = unpack(name);
        let read = |file| fs::read_to_string(dir.path().join(file)).expect("the file");
        decode_whole::<Vec<Reason>>(&read("reasons.json"));
        for (mut record, _) in read("rounds.jsonl").lines().map(decode_round) {
            let differs = |it: &_| Replay::default().decide(it, Config::clone, &promoter).differs();
            assert!(!differs(&record), "{name}: {record:?}");
            record.inputs.evidence = Evidence::default();
            assert!(differs(&record), "{name}");
        }
    }
}

/// n4 has voted for 20 s of its 70. If the new leader began that period again, it would not be over yet.
#[tokio::test(start_paused = true)]
async fn canary_period_continues() {
    // Earlier releases did not store it.
    for name in &LIBRARIES[4..] {
        let mut upgrade = Upgrade::default();
        upgrade.canary = Some(Duration::from_secs(70));
        let mut policies = Policies::from(upgrade);
        policies.target = Some(3);
        let dir = unpack(name);
        let (path, versions) = (dir.path().join("canary-ledger"), ["1", "1", "1", "2", "2", "2"]);
        let (cluster, autopilot) =
            take_over(&path, (4, &versions), FakeApplication::default(), policies).await;
        assert!(cluster.voters().iter().any(|id| id.as_str() == "n5"), "{:?}", cluster.voters());
        autopilot.stop().await;
    }
}

#[test]
fn session_tokens_resume_and_a_closed_session_stays_closed() {
    let runtime = Runtime::new().expect("a runtime");
    // Earlier releases had no tokens.
    for name in &LIBRARIES[4..] {
        for database in ["state.redb", "new.redb"] {
            let archive = unpack(name);
            let dir = archive.path().join("sessions");
            let machine =
                SessionStateMachine::new(store::Store::open(&dir.join(database)).expect("the database"));
            let tokens = fs::read_to_string(dir.join("tokens")).expect("the tokens");
            runtime.block_on(async {
                let raft = server::start(&dir, machine).await.expect("the start");
                let mut retries = Vec::new();
                for (token, command) in tokens.lines().zip(["key=a", "key=b", "key=c"]) {
                    let mut session: Session = token.parse().expect("a token");
                    retries.push(session.request(command).send(&raft).await.map(|it| it.response));
                }
                assert_eq!(
                    retries,
                    [Ok("1".into()), Ok("2".into()), Err(SessionError::Expired)],
                    "{database}"
                );
                assert_eq!(raft.propose("key=d").await.expect("a write").response, "3");
                raft.shutdown().await;
            });
        }
    }
}
