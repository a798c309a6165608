//! Every path that the agent crate exported in release 0.1.0-beta still resolves. Many of these names are deprecated
//! aliases, and only their existence matters here.

#![allow(unused_imports, reason = "the imports are the test")]

use autopilot_agent::address::{
    Address as _, AddressError as _, GOSSIP_PORT as _, HTTP_PORT as _, RAFT_PORT as _, gossip as _, ip as _,
    listen as _,
};
use autopilot_agent::config::{
    AgentArgs as _, AgentConfig as _, AutopilotSection as _, ConfigError as _, LogLevel as _,
    PromoterKind as _, RaftSection as _, RaftTls as _, Settings as _, Span as _,
};
use autopilot_agent::duration::{DurationError as _, GoDuration as _, Span as _, format as _, parse as _};
use autopilot_agent::gossip::{
    DATAGRAM_BYTES_MAX as _, GossipError as _, GossipSocket as _, IDENTITY_BYTES_MAX as _, Identity as _,
    JoinError as _, Liveness as _, MemberList as _, MemberView as _, Members as _, Profile as _,
};
use autopilot_agent::http::duration as _;
use autopilot_agent::kv::command::{
    AutopilotSettings as _, Command as _, DecodeError as _, KEY_BYTES_MAX as _, LEDGER_BYTES_MAX as _,
    Made as _, Outcome as _, VALUE_BYTES_MAX as _,
};
use autopilot_agent::kv::store::{
    Entry as _, KeptLedger as _, KvMachine as _, KvStore as _, Reading as _, Versioned as _,
};
use autopilot_agent::kv::transaction::{
    Failure as _, Found as _, OPERATIONS_MAX as _, Operation as _, RESULT_BYTES_MAX as _,
    TransactionOutcome as _,
};
use autopilot_agent::kv::{
    AutopilotSettings as _, Command as _, Entry as _, KeptLedger as _, KvMachine as _, KvStore as _,
    Made as _, Operation as _, Outcome as _, TransactionOutcome as _, Versioned as _,
};
use autopilot_agent::typed::plain as _;
use autopilot_agent::{
    Addresses as _, Agent as _, Setup as _, StartError as _, command_line as _, log_to_stderr as _,
    members as _, run as _, run_with as _, run_with_reloads as _,
};

#[tokio::test]
async fn agent_runs_on_a_spawned_task() {
    let (dir, any_port) = (tempfile::tempdir().expect("a directory"), ([127, 0, 0, 1], 0).into());
    let config = autopilot_agent::config::AgentConfig {
        data_dir: dir.path().into(),
        raft_addr: any_port,
        http_addr: any_port,
        gossip_addr: any_port,
        ..Default::default()
    };
    #[allow(clippy::disallowed_methods, reason = "programs spawn it")]
    let task = tokio::spawn(autopilot_agent::run(config, async {}));
    task.await.expect("no panic").expect("a clean start and stop");
}
