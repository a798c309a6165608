//! A real Kubernetes control plane, without kubelets.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use live_tests::agent::{binary, free_port, run};
use live_tests::http::Access;
use live_tests::wait_for;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::operators::{expect_failure, expect_success};

pub(super) const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../autopilot/agent/package/helm");
pub(super) const IMAGE: &str = "--set=image.repository=autopilot";
/// The fewest values with which the chart renders.
pub(super) const OPEN: &str = "--set=image.repository=autopilot,insecure=true";

/// How a release is secured.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Security {
    Open,
    ClusterKey,
    Certificates,
}

impl Security {
    pub(super) const fn values(self) -> &'static str {
        match self {
            Self::Open => OPEN,
            Self::ClusterKey => "--set=clusterKey.secretName=key,tokens.secretName=tokens",
            Self::Certificates => {
                "--set=tls.secretName=tls,gossip.secretName=gossip,tokens.secretName=tokens"
            }
        }
    }
}
/// As in the other tests, autopilot acts sooner than by default, and a slow server does not count as failed.
pub(super) const TEST_TIMING: &str = "--set=extraArgs={--autopilot-server-stabilization-time=2s,\
    --autopilot-reconcile-interval=1s,--autopilot-last-contact-threshold=2s,--raft-election-timeout=2s,\
    --raft-heartbeat-interval=200ms}";
/// The name of the release and of its objects.
pub(super) const NAME: &str = "autopilot";

/// A child process that is killed on drop, and shows its log if the test fails.
pub(super) struct Process {
    pub(super) child: Child,
    pub(super) log: PathBuf,
}

impl Process {
    pub(super) fn start(command: &mut Command, log: PathBuf) -> Self {
        let file = File::create(&log).expect("a log file");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file).spawn();
        Self { child: child.unwrap_or_else(|error| panic!("{command:?}: {error}")), log }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(20)..].join("\n");
            eprintln!("--- {} ---\n{tail}", self.log.display());
        }
    }
}

/// Runs a tool in this directory, isolated from the user's own clusters and settings.
pub(super) fn tool(dir: &Path, program: impl AsRef<Path>, args: &[&str]) -> Output {
    let mut command = Command::new(program.as_ref());
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("HOME", dir).env("KUBECONFIG", dir.join("kubeconfig"));
    run(command.current_dir(dir).args(args))
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}"))
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("not a list: {value}"))
}

pub(super) fn named<'a>(list: &'a Value, name: &Value) -> Option<&'a Value> {
    list.as_array()?.iter().find(|item| item["name"] == *name)
}

/// An API server with its etcd, and a namespace that warns about violations of the restricted Pod Security Standard.
pub(super) struct Kubernetes {
    processes: Vec<Process>,
    pub(super) dir: TempDir,
}

impl Kubernetes {
    pub(super) fn start() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let root = dir.path();
        let [client, peer] = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
        let mut etcd = Command::new(std::env::var_os("ETCD").unwrap_or_else(|| "etcd".into()));
        etcd.current_dir(root).args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        etcd.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        etcd.arg(format!("--initial-cluster=default={peer}"));
        let etcd = Process::start(&mut etcd, root.join("etcd.log"));

        expect_success(&tool(root, binary(), &["tls", "init", "--dir=api", "api=127.0.0.1"]));
        fs::write(root.join("users.csv"), "test-token,admin,1,system:masters\n").expect("a file");
        let port = free_port();
        let mut api = Command::new("kube-apiserver");
        api.current_dir(root).args([format!("--etcd-servers={client}"), format!("--secure-port={port}")]);
        api.args([
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--disable-admission-plugins=TaintNodesByCondition",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--token-auth-file=users.csv",
            "--tls-cert-file=api/api.pem",
            "--tls-private-key-file=api/api-key.pem",
            "--service-account-issuer=https://127.0.0.1",
            "--service-account-key-file=api/api.pem",
            "--service-account-signing-key-file=api/api-key.pem",
        ]);
        let api = Process::start(&mut api, root.join("kube-apiserver.log"));
        let server = format!("https://127.0.0.1:{port}");
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": server, "certificate-authority": "api/ca.pem"}}],
            "users": [{"name": "test", "user": {"token": "test-token"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "store"}}],
            "current-context": "test",
        });
        fs::write(root.join("kubeconfig"), config.to_string()).expect("a file");

        let kubernetes = Self { processes: vec![api, etcd], dir };
        wait_for("the API server", || {
            let output = kubernetes.kubectl(&["get", "--raw=/readyz"]);
            if output.status.success() { Ok(()) } else { Err(expect_failure(&output)) }
        });
        expect_success(&kubernetes.kubectl(&["create", "namespace", "store"]));
        expect_success(&kubernetes.kubectl(&[
            "label",
            "namespace",
            "store",
            "pod-security.kubernetes.io/warn=restricted",
        ]));
        kubernetes
    }

    /// Adds the scheduler and the controllers that a stateful set needs.
    pub(super) fn start_controllers(&mut self) {
        let controllers = "--controllers=statefulset,persistentvolume-binder,serviceaccount";
        for (program, flags) in [("kube-scheduler", None), ("kube-controller-manager", Some(controllers))] {
            let mut command = Command::new(program);
            command.current_dir(self.dir.path()).args(flags);
            command.args(["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]);
            self.processes.push(Process::start(&mut command, self.dir.path().join(format!("{program}.log"))));
        }
    }

    pub(super) fn create(&self, object: &Value) {
        fs::write(self.dir.path().join("object.json"), object.to_string()).expect("a file");
        expect_success(&self.kubectl(&["create", "--filename=object.json"]));
    }

    pub(super) fn kubectl(&self, args: &[&str]) -> Output {
        tool(self.dir.path(), "kubectl", args)
    }

    pub(super) fn helm(&self, args: &[&str]) -> String {
        expect_success(&tool(self.dir.path(), "helm", args))
    }

    /// Returns an object, or null.
    pub(super) fn get(&self, namespace: &str, kind: &str, name: &str) -> Value {
        let output = self.kubectl(&[
            "get",
            kind,
            name,
            "--namespace",
            namespace,
            "--ignore-not-found",
            "--output=json",
        ]);
        serde_json::from_str(&expect_success(&output)).unwrap_or_default()
    }

    pub(super) fn dry_run(&self, manifests: &str) -> Output {
        fs::write(self.dir.path().join("manifests.yaml"), manifests).expect("a file");
        self.kubectl(&["apply", "--dry-run=server", "--warnings-as-errors", "--filename=manifests.yaml"])
    }

    /// Creates the Secrets that [`Security::values`] names, and returns an operator's access.
    pub(super) fn create_secrets(&self, pods: &[String], security: Security) -> Access {
        if security == Security::Open {
            return Access::default();
        }
        let root = self.dir.path();
        for (ordinal, address) in pods.iter().enumerate() {
            expect_success(&tool(
                root,
                binary(),
                &["tls", "init", "--dir=tls", &format!("{NAME}-{ordinal}={address}")],
            ));
        }
        fs::remove_file(root.join("tls/ca-key.pem")).expect("the CA's key");
        fs::write(root.join("keys"), expect_success(&tool(root, binary(), &["keygen"]))).expect("a file");
        let entry =
            expect_success(&tool(root, binary(), &["token", "new", "ops", "--write", "", "--operate"]));
        fs::write(root.join("tokens.toml"), entry).expect("a file");
        fs::create_dir(root.join("key")).expect("a directory");
        expect_success(&tool(root, binary(), &["key", "new", "key/cluster.key"]));
        let certificate = expect_success(&tool(root, binary(), &["key", "cert", "key/cluster.key"]));
        fs::write(root.join("key/ca.pem"), certificate).expect("a file");
        for (name, source) in [("key", "key"), ("tls", "tls"), ("gossip", "keys"), ("tokens", "tokens.toml")]
        {
            expect_success(&self.kubectl(&["create", "secret", "generic", name, "--from-file", source]));
        }
        let token = fs::read_to_string(root.join("ops.token")).expect("a token").trim().to_owned();
        let ca = if security == Security::ClusterKey { "key/ca.pem" } else { "tls/ca.pem" };
        Access { ca: Some(root.join(ca)), token: Some(token), headers: Vec::new() }
    }

    /// Writes a Secret in the kubelet's layout: each file is a link through `..data` into a versioned directory.
    pub(super) fn mount_secret(&self, source: &Value, root: &Path) {
        let version = "..2026_01_01_00_00_00.1";
        let mode = source["defaultMode"].as_u64().and_then(|mode| u32::try_from(mode).ok()).expect("a mode");
        assert_eq!(mode, 0o644);
        fs::create_dir(root.join(version)).expect("a directory");
        symlink(version, root.join("..data")).expect("a link");
        let secret = self.get("store", "secret", text(&source["secretName"]));
        for (key, value) in secret["data"].as_object().expect("files") {
            let file = root.join(version).join(key);
            fs::write(&file, STANDARD.decode(text(value)).expect("base64")).expect("a file");
            fs::set_permissions(&file, Permissions::from_mode(mode)).expect("a mode");
            symlink(Path::new("..data").join(key), root.join(key)).expect("a link");
        }
    }
}
