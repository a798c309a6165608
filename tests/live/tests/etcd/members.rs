//! etcd processes on loopback. The binary is the one that `ETCD` names, or `etcd` on the path.

use std::process::{Command, Stdio};

use live_tests::agent::free_port;
use live_tests::http::request;
use live_tests::process::Process;
use live_tests::wait_for;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(super) struct Member {
    pub(super) name: String,
    pub(super) client: String,
    pub(super) peer: String,
    /// Passed last, so they override the defaults.
    pub(super) flags: Vec<String>,
    /// The strace process that blocks disk syncs until it is dropped. It must be dropped before the member can be
    /// reaped.
    pub(super) tracer: Option<Process>,
    pub(super) process: Option<Process>,
}

/// Up to four members, `n0` to `n3`.
pub(super) struct Etcd {
    pub(super) members: Vec<Member>,
    pub(super) dir: TempDir,
}

fn program() -> Command {
    Command::new(std::env::var_os("ETCD").unwrap_or_else(|| "etcd".into()))
}

pub(super) fn url() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

/// Sends one write to a client URL.
pub(super) fn try_write(client: &str) -> Result<(), String> {
    request("POST", &format!("{client}/v3/kv/put"), br#"{"key":"YQ=="}"#)?.ok().map(drop)
}

impl Etcd {
    /// Allocates addresses, without starting any member.
    pub(super) fn new() -> Self {
        let version = program().arg("--version").output().expect("etcd is installed (Debian: etcd-server)");
        let unsupported = regex::Regex::new(r"etcd Version: 3\.([0-3]\.|5\.1?\d\s|6\.[0-3]\s)").unwrap();
        assert!(
            !unsupported.is_match(&String::from_utf8_lossy(&version.stdout)),
            "autopilot promotes no learner on this etcd; name another in ETCD"
        );
        let member = |number| Member {
            name: format!("n{number}"),
            client: url(),
            peer: url(),
            flags: Vec::new(),
            tracer: None,
            process: None,
        };
        Self { members: (0..4).map(member).collect(), dir: tempfile::tempdir().unwrap() }
    }

    pub(super) fn with_three_voters() -> Self {
        Self::new().bootstrap(3)
    }

    /// Starts a new cluster of the first `count` members.
    pub(super) fn bootstrap(mut self, count: usize) -> Self {
        (0..count).for_each(|member| self.start(member, count, "new"));
        (0..count).for_each(|member| drop(self.call_until_ok(member, "kv/range", &json!({ "key": "YQ==" }))));
        self
    }

    /// Starts `member` in a cluster of the first `count` members. `state` is etcd's `--initial-cluster-state`.
    pub(super) fn start(&mut self, member: usize, count: usize, state: &str) {
        let all: Vec<String> =
            self.members[..count].iter().map(|it| format!("{}={}", it.name, it.peer)).collect();
        let Member { name, client, peer, flags, process, .. } = &mut self.members[member];
        let mut command = program();
        command.current_dir(self.dir.path()).args(["--name", name, "--bcrypt-cost", "4", "--pre-vote"]);
        command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
        command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        command.args(["--initial-cluster", &all.join(","), "--initial-cluster-state", state]).args(flags);
        *process = Some(Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()));
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.members[member].tracer = None;
        self.members[member].process = None;
    }

    /// Blocks every sync of the member.
    pub(super) fn hang_disk(&mut self, member: usize) {
        let Member { name, tracer, process, .. } = &mut self.members[member];
        let log = self.dir.path().join(format!("{name}.strace"));
        let mut strace = Command::new("strace");
        strace.args(["-f", "-p", &process.as_ref().unwrap().0.id().to_string()]);
        strace.args(["-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=600s"]);
        strace.stderr(std::fs::File::create(&log).unwrap());
        *tracer = Some(Process(strace.spawn().expect("strace is installed")));
        wait_for("strace to attach", || {
            let output = std::fs::read_to_string(&log).unwrap();
            if output.contains("attached") { Ok(()) } else { Err(output) }
        });
    }

    pub(super) fn call(&self, member: usize, path: &str, body: &Value) -> Result<Value, String> {
        let url = format!("{}/v3/{path}", self.members[member].client);
        serde_json::from_str(&request("POST", &url, body.to_string().as_bytes())?.ok()?)
            .map_err(|it| it.to_string())
    }

    pub(super) fn call_until_ok(&self, member: usize, path: &str, body: &Value) -> Value {
        wait_for(path, || self.call(member, path, body))
    }

    /// Makes `n3` a learner, without starting it.
    pub(super) fn add_learner(&self) {
        self.call_until_ok(
            0,
            "cluster/member/add",
            &json!({ "peerURLs": [self.members[3].peer], "isLearner": true }),
        );
        self.wait_for_members("n0 n1 n2 (n3)");
    }

    pub(super) fn join_learner(&mut self) {
        self.add_learner();
        self.start(3, 4, "existing");
    }

    /// Returns the member list according to `member`, with learners in parentheses.
    pub(super) fn member_list(&self, member: usize) -> String {
        let list = self.call_until_ok(member, "cluster/member/list", &json!({}));
        let label = |member: &Member| {
            let listed = list["members"].as_array()?.iter().find(|it| it["peerURLs"][0] == member.peer)?;
            Some(if listed["isLearner"] == true { format!("({})", member.name) } else { member.name.clone() })
        };
        self.members.iter().filter_map(label).collect::<Vec<_>>().join(" ")
    }

    /// Waits until each running initial member among `members` reports exactly this list.
    pub(super) fn wait_for_members(&self, members: &str) {
        for member in (0..3)
            .filter(|it| self.members[*it].process.is_some() && members.contains(&self.members[*it].name))
        {
            wait_for(members, || match self.member_list(member) {
                listed if listed == members => Ok(()),
                listed => Err(listed),
            });
        }
    }

    pub(super) fn status(&self, member: usize) -> Value {
        self.call_until_ok(member, "maintenance/status", &json!({}))
    }

    pub(super) fn is_leader(&self, member: usize) -> bool {
        let status = self.status(member);
        status["leader"] == status["header"]["member_id"]
    }
}
