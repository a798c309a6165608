//! Two `ManagedRaft` servers in this process, beside one server of hashicorp/raft.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use autopilot::error::ManagedError;
use autopilot::{ManagedRaft, StablePromoter};
use bytes::Bytes;
use live_tests::agent::free_port;
use live_tests::{TIMEOUT, wait_for};
use parking_lot::Mutex;
use raft::core::Entry;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{CallError, Config, ProposeError, Raft, Role, SnapshotWriter, StateMachine};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::cluster::{Implementation, Member};

/// The distinct commands, each followed by a space as in the Go server's `dump`.
#[derive(Clone, Default)]
struct Commands(Arc<Mutex<BTreeSet<String>>>);

impl StateMachine for Commands {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.0.lock().extend(commands.iter().map(|it| format!("{} ", String::from_utf8_lossy(&it.data))));
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        unreachable!("the log stays short")
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        unreachable!("the log stays short")
    }
}

async fn start(id: &str, commands: Commands) -> ManagedRaft {
    let address = format!("127.0.0.1:{}", free_port());
    let config = Config { election_timeout: Duration::from_secs(5), ..Config::default() };
    let parts = Raft::builder(id, commands)
        .config(config)
        // A call that waited for this timeout, instead of failing at once, would count as a hang.
        .call_timeout(TIMEOUT * 2)
        .log_store(MemoryLog::new())
        .snapshots(MemorySnapshots::default())
        .transport(TcpTransport::bind(address.as_str(), TcpOptions::default()).await.expect("a free port"));
    ManagedRaft::start(parts, StablePromoter).await.expect("the server starts")
}

fn complete<T>(runtime: &Runtime, call: impl Future<Output = T>) -> T {
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, call).await.expect("the call returns") })
}

fn leads(server: &ManagedRaft) -> bool {
    server.raft().current_metrics().role == Role::Leader
}

/// Returns the log lines about a message that the Go server could not read. A closed connection has the same prefix.
fn unreadable_messages(go: &Member) -> Vec<String> {
    let log = std::fs::read_to_string(go.log()).expect("a log file");
    let lines = log.lines().filter(|it| it.contains("failed to decode") || it.contains("unexpected command"));
    lines
        .filter(|it| !it.contains("connection reset") && !it.contains("broken pipe"))
        .map(Into::into)
        .collect()
}

#[test]
#[ignore = "needs Go"]
fn managed_servers_work_beside_hashicorp_and_send_it_nothing_unreadable() {
    let (runtime, dir) = (Runtime::new().expect("a runtime"), TempDir::new().expect("a temporary directory"));
    let replicas = [Commands::default(), Commands::default()];
    let n1 = complete(&runtime, start("n1", replicas[0].clone()));
    let n2 = complete(&runtime, start("n2", replicas[1].clone()));
    let mut go = Member::new(dir.path(), "n3".to_owned(), Implementation::Hashicorp);
    go.start(Some(&format!("n1={},n2={},n3={}", n1.raft().address(), n2.raft().address(), go.address)));

    // The loops repeat their calls because a busy machine can cause an election at any time.
    wait_for("calls to fail under the Go leader", || {
        for server in [&n1, &n2].into_iter().filter(|it| leads(it)) {
            let _ = complete(&runtime, server.raft().transfer_leadership(Some("n3".into())));
        }
        let joined = complete(&runtime, n1.join([go.address.as_str()], &[]));
        let proposed = complete(&runtime, n1.propose("a=1"));
        match (joined, proposed, complete(&runtime, n1.health())) {
            (
                Ok(()),
                Err(ProposeError::NotForwarded(CallError::Unsupported { reason })),
                Err(ManagedError::Unsupported { reason: other }),
            ) if reason.contains("hashicorp/raft") && other.contains("hashicorp/raft") => Ok(()),
            results => Err(format!("{results:?}")),
        }
    });

    let write_through_follower = |command: &'static str| {
        wait_for("a write through a follower", || {
            let _ = go.send("transfer n1");
            let follower = if leads(&n2) { &n1 } else { &n2 };
            complete(&runtime, follower.propose(command)).map_err(|error| error.to_string())
        });
    };
    write_through_follower("a=1");
    wait_for("the finding in place of a ledger", || {
        let _ = go.send("transfer n1");
        let findings = complete(&runtime, n2.health()).map_err(|error| error.to_string())?.findings;
        let is_raised = findings.iter().any(|it| it.code == "ledger-wrapper" && it.text.contains("n3"));
        is_raised.then_some(()).ok_or_else(|| format!("{findings:?}"))
    });
    // A ledger record would precede this write, and the Go server would list it as a key.
    write_through_follower("b=2");
    wait_for("the replicas to agree", || {
        let dump = |replica: &Commands| replica.0.lock().iter().cloned().collect::<String>();
        let dumps = [dump(&replicas[0]), dump(&replicas[1]), go.send("dump")?];
        (dumps == ["a=1 b=2 "; 3]).then_some(()).ok_or_else(|| format!("{dumps:?}"))
    });

    assert_eq!(unreadable_messages(&go), [""; 0]);
    // That proves nothing unless the log would show such a message.
    let mut stream = TcpStream::connect(&go.address).expect("a connection");
    stream.write_all(&[0xff]).expect("a write");
    wait_for("an unknown RPC type in the log", || {
        unreadable_messages(&go).pop().ok_or_else(|| "none".to_owned())
    });
}
