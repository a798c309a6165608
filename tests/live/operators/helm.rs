//! The Helm chart, against a real Kubernetes API server. No pods run: the tests play the kubelet and start the rendered
//! container as a process on loopback.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::ops::Range;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use live_tests::agent::{binary, free_port, run};
use live_tests::http::{Access, Answer, request_with};
use live_tests::wait;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{complaint, done};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../autopilot/agent/package/helm");
const IMAGE: &str = "--set=image.repository=autopilot";
const SECURED: &str = "--set=tls.secretName=tls,gossip.secretName=gossip,tokens.secretName=tokens";
/// Shortens the waits for promotions and removals.
const HURRIED: &str =
    "--set=extraArgs={--autopilot-server-stabilization-time=2s,--autopilot-reconcile-interval=1s}";
/// The name of the release and of its objects.
const NAME: &str = "autopilot";

/// A child process that is killed on drop, and shows its log if the test fails.
struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    fn start(command: &mut Command, log: PathBuf) -> Self {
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

/// Runs a tool in this folder, isolated from the user's own clusters and settings.
fn tool(folder: &Path, program: impl AsRef<Path>, args: &[&str]) -> Output {
    let mut command = Command::new(program.as_ref());
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("HOME", folder).env("KUBECONFIG", folder.join("kubeconfig"));
    run(command.current_dir(folder).args(args))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}"))
}

fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("not a list: {value}"))
}

fn named<'a>(list: &'a Value, name: &Value) -> Option<&'a Value> {
    list.as_array()?.iter().find(|item| item["name"] == *name)
}

/// An API server with its etcd, and a namespace that warns about violations of the restricted Pod Security Standard.
struct Kubernetes {
    _processes: [Process; 2],
    folder: TempDir,
}

impl Kubernetes {
    fn start() -> Self {
        let folder = TempDir::new().expect("a temporary folder");
        let at = folder.path();
        let [client, peer] = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
        let mut etcd = Command::new(std::env::var_os("ETCD").unwrap_or_else(|| "etcd".into()));
        etcd.current_dir(at).args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        etcd.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        etcd.arg(format!("--initial-cluster=default={peer}"));
        let etcd = Process::start(&mut etcd, at.join("etcd.log"));

        done(&tool(at, binary(), &["tls", "init", "--dir=api", "api=127.0.0.1"]));
        fs::write(at.join("users.csv"), "test-token,admin,1,system:masters\n").expect("a file");
        let port = free_port();
        let mut api = Command::new("kube-apiserver");
        api.current_dir(at).args([format!("--etcd-servers={client}"), format!("--secure-port={port}")]);
        api.args([
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--token-auth-file=users.csv",
            "--tls-cert-file=api/api.pem",
            "--tls-private-key-file=api/api-key.pem",
            "--service-account-issuer=https://127.0.0.1",
            "--service-account-key-file=api/api.pem",
            "--service-account-signing-key-file=api/api-key.pem",
        ]);
        let api = Process::start(&mut api, at.join("kube-apiserver.log"));
        let server = format!("https://127.0.0.1:{port}");
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": server, "certificate-authority": "api/ca.pem"}}],
            "users": [{"name": "test", "user": {"token": "test-token"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "store"}}],
            "current-context": "test",
        });
        fs::write(at.join("kubeconfig"), config.to_string()).expect("a file");

        let this = Self { _processes: [api, etcd], folder };
        wait("the API server", || {
            let output = this.kubectl(&["get", "--raw=/readyz"]);
            if output.status.success() { Ok(()) } else { Err(complaint(&output)) }
        });
        done(&this.kubectl(&["create", "namespace", "store"]));
        done(&this.kubectl(&["label", "namespace", "store", "pod-security.kubernetes.io/warn=restricted"]));
        this
    }

    fn kubectl(&self, args: &[&str]) -> Output {
        tool(self.folder.path(), "kubectl", args)
    }

    fn helm(&self, args: &[&str]) -> String {
        done(&tool(self.folder.path(), "helm", args))
    }

    fn get(&self, kind: &str, name: &str) -> Value {
        serde_json::from_str(&done(&self.kubectl(&["get", kind, name, "--output=json"]))).expect("JSON")
    }

    fn dry_run(&self, manifests: &str) -> Output {
        fs::write(self.folder.path().join("manifests.yaml"), manifests).expect("a file");
        self.kubectl(&["apply", "--dry-run=server", "--warnings-as-errors", "--filename=manifests.yaml"])
    }

    /// Creates the Secrets that [`SECURED`] names, and returns an operator's access.
    fn create_secrets(&self, pods: &[String]) -> Access {
        let at = self.folder.path();
        for (ordinal, address) in pods.iter().enumerate() {
            done(&tool(at, binary(), &["tls", "init", "--dir=tls", &format!("{NAME}-{ordinal}={address}")]));
        }
        fs::remove_file(at.join("tls/ca-key.pem")).expect("the CA's key");
        fs::write(at.join("keys"), done(&tool(at, binary(), &["keygen"]))).expect("a file");
        let entry = done(&tool(at, binary(), &["token", "new", "ops", "--write", "", "--operate"]));
        fs::write(at.join("tokens.toml"), entry).expect("a file");
        for (name, source) in [("tls", "tls"), ("gossip", "keys"), ("tokens", "tokens.toml")] {
            done(&self.kubectl(&["create", "secret", "generic", name, "--from-file", source]));
        }
        let token = fs::read_to_string(at.join("ops.token")).expect("a token").trim().to_owned();
        Access { ca: Some(at.join("tls/ca.pem")), token: Some(token), headers: Vec::new() }
    }

    /// Writes a Secret in the kubelet's layout: each file is a link through `..data` into a versioned folder.
    fn mount_secret(&self, source: &Value, at: &Path) {
        let version = "..2026_01_01_00_00_00.1";
        let mode = source["defaultMode"].as_u64().and_then(|mode| u32::try_from(mode).ok()).expect("a mode");
        assert_eq!(mode, 0o644);
        fs::create_dir(at.join(version)).expect("a folder");
        symlink(version, at.join("..data")).expect("a link");
        let secret = self.get("secret", text(&source["secretName"]));
        for (key, value) in secret["data"].as_object().expect("files") {
            let file = at.join(version).join(key);
            fs::write(&file, STANDARD.decode(text(value)).expect("base64")).expect("a file");
            fs::set_permissions(&file, Permissions::from_mode(mode)).expect("a mode");
            symlink(Path::new("..data").join(key), at.join(key)).expect("a link");
        }
    }
}

/// An installed release whose pods are processes.
struct Release {
    pods: BTreeMap<usize, Process>,
    /// The address of each ordinal.
    addresses: Vec<String>,
    /// The pod template as installed.
    template: Value,
    access: Access,
    /// The number of acknowledged writes.
    written: usize,
    kubernetes: Kubernetes,
}

impl Release {
    /// Installs the chart, and starts no pod. Pods use fixed ports, so each test needs its own `subnet`, 0 or 1.
    fn install(subnet: u32, secured: bool) -> Self {
        let kubernetes = Kubernetes::start();
        let network = 100 + std::process::id() % 100;
        let addresses: Vec<String> =
            (1..=6).map(|host| format!("127.0.{network}.{}", subnet * 10 + host)).collect();
        let access = if secured { kubernetes.create_secrets(&addresses) } else { Access::default() };
        let mut install = vec!["install", NAME, CHART, IMAGE, HURRIED];
        install.extend(secured.then_some(SECURED));
        let notes = kubernetes.helm(&install);
        assert_eq!(notes.contains("WARNING"), !secured, "{notes}");
        let template = kubernetes.get("statefulset", NAME)["spec"]["template"].clone();
        Self { pods: BTreeMap::new(), addresses, template, access, written: 0, kubernetes }
    }

    fn scale(&self, replicas: usize) {
        let value = format!("--set=replicas={replicas}");
        self.kubernetes.helm(&["upgrade", NAME, CHART, "--reuse-values", &value]);
        let set = self.kubernetes.get("statefulset", NAME);
        assert_eq!(set["spec"]["replicas"], replicas);
        assert_eq!(set["spec"]["template"], self.template, "scaling must not restart pods");
    }

    fn container(&self) -> &Value {
        &self.template["spec"]["containers"][0]
    }

    /// Creates a pod's volumes unless they exist. Returns each mount path and the folder that stands for it.
    fn mount(&self, pod: &str) -> Vec<(String, String)> {
        let mut paths = Vec::new();
        for mount in items(&self.container()["volumeMounts"]) {
            let at = self.kubernetes.folder.path().join(pod).join(text(&mount["name"]));
            if !at.exists() {
                fs::create_dir_all(&at).expect("a folder");
                if let Some(volume) = named(&self.template["spec"]["volumes"], &mount["name"]) {
                    self.kubernetes.mount_secret(&volume["secret"], &at);
                }
            }
            paths.push((text(&mount["mountPath"]).to_owned(), at.display().to_string()));
        }
        paths
    }

    fn start(&mut self, ordinals: Range<usize>) {
        for ordinal in ordinals {
            self.start_pod(ordinal);
        }
    }

    fn start_pod(&mut self, ordinal: usize) {
        let (pod, address) = (format!("{NAME}-{ordinal}"), &self.addresses[ordinal]);
        let set = self.kubernetes.get("statefulset", NAME);
        let headless = self.kubernetes.get("service", text(&set["spec"]["serviceName"]));
        assert_eq!(headless["spec"]["publishNotReadyAddresses"], true);
        let replicas = set["spec"]["replicas"].as_u64().and_then(|count| usize::try_from(count).ok());
        let peers = self.addresses[..replicas.expect("a number")].join(":8301,");
        let mut replacements = self.mount(&pod);
        replacements.push((format!("{}.store.svc", text(&headless["metadata"]["name"])), peers));
        replacements.push(("=0.0.0.0".to_owned(), format!("={address}")));

        let mut command = Command::new(binary());
        command.env_clear().current_dir(self.kubernetes.folder.path().join(&pod));
        for variable in items(&self.container()["env"]) {
            let source = &variable["valueFrom"];
            let value = match (source["fieldRef"]["fieldPath"].as_str(), source.get("configMapKeyRef")) {
                (Some("metadata.name"), _) => pod.clone(),
                (Some("status.podIP"), _) => address.clone(),
                (_, Some(entry)) => {
                    let map = self.kubernetes.get("configmap", text(&entry["name"]));
                    text(&map["data"][text(&entry["key"])]).to_owned()
                }
                _ => replace(text(&variable["value"]), &replacements),
            };
            command.env(text(&variable["name"]), &value);
            replacements.push((format!("$({})", text(&variable["name"])), value));
        }
        command.args(items(&self.container()["args"]).iter().map(|arg| replace(text(arg), &replacements)));
        let log = self.kubernetes.folder.path().join(format!("{pod}.log"));
        self.pods.insert(ordinal, Process::start(&mut command, log));
    }

    /// Sends the request of a rendered probe, without a token.
    fn probe(&self, ordinal: usize, kind: &str) -> Result<Answer, String> {
        let get = &self.container()[kind]["httpGet"];
        let port = &named(&self.container()["ports"], &get["port"]).expect("a named port")["containerPort"];
        let scheme = text(&get["scheme"]).to_lowercase();
        let url = format!("{scheme}://{}:{port}{}", self.addresses[ordinal], text(&get["path"]));
        request_with(&Access { token: None, ..self.access.clone() }, "GET", &url, b"")
    }

    fn url(&self, ordinal: usize, path: &str) -> String {
        let scheme = if self.access.ca.is_some() { "https" } else { "http" };
        format!("{scheme}://{}:8500{path}", self.addresses[ordinal])
    }

    fn ask(&self, ordinal: usize, method: &str, path: &str, body: &[u8]) -> Result<String, String> {
        request_with(&self.access, method, &self.url(ordinal, path), body)?.ok()
    }

    /// Waits until every running pod passes its probes, and the members are as many as the pods and all vote.
    fn settle(&self) {
        for &ordinal in self.pods.keys() {
            for kind in ["startupProbe", "livenessProbe", "readinessProbe"] {
                wait(&format!("the {kind} of pod {ordinal}"), || self.probe(ordinal, kind)?.ok());
            }
        }
        wait("the running pods to be the voters", || {
            let body = self.ask(0, "GET", "/v1/operator/raft/configuration", b"")?;
            let configuration: Value = serde_json::from_str(&body).expect("JSON");
            let servers = items(&configuration["Servers"]);
            let votes = |ordinal: &usize| {
                let id = format!("{NAME}-{ordinal}");
                servers.iter().any(|server| server["ID"] == id.as_str() && server["Voter"] == true)
            };
            if servers.len() == self.pods.len() && self.pods.keys().all(votes) { Ok(()) } else { Err(body) }
        });
    }

    /// Writes a new key through the first pod, and waits for the acknowledgement.
    fn write(&mut self) {
        let path = format!("/v1/kv/written/{}", self.written);
        wait("an acknowledged write", || self.ask(0, "PUT", &path, b"value"));
        self.written += 1;
    }

    fn assert_no_write_is_lost(&self) {
        for &ordinal in self.pods.keys() {
            let body = wait("the keys", || self.ask(ordinal, "GET", "/v1/kv/written/?keys", b""));
            let keys: Vec<String> = serde_json::from_str(&body).expect("a list");
            assert_eq!(keys.len(), self.written, "pod {ordinal}");
        }
    }

    /// Sends SIGTERM to these pods at once, and writes until all have exited.
    fn terminate(&mut self, ordinals: &[usize]) {
        let mut stopping: Vec<Process> =
            ordinals.iter().map(|ordinal| self.pods.remove(ordinal).expect("a running pod")).collect();
        let ids = stopping.iter().map(|pod| pod.child.id().to_string());
        done(&run(Command::new("kill").arg("-TERM").args(ids)));
        for pod in &mut stopping {
            let status = wait("the pod to exit", || {
                self.write();
                pod.child.try_wait().expect("a child").ok_or_else(|| "it still runs".to_owned())
            });
            assert!(status.success(), "{status}");
        }
        self.write();
    }
}

fn replace(original: &str, replacements: &[(String, String)]) -> String {
    replacements.iter().fold(original.to_owned(), |result, (from, to)| result.replace(from, to))
}

/// Writes a values file that changes every value, and returns the flag that names it.
fn all_options(folder: &Path) -> &'static str {
    let values = json!({
        "image": {"repository": "autopilot", "tag": "1", "pullPolicy": "Always", "pullSecrets": ["pull"]},
        "replicas": 7,
        "minQuorum": 5,
        "maxUnavailable": 2,
        "shutdownWaitSeconds": 300,
        "tls": {"secretName": "tls"},
        "gossip": {"secretName": "gossip"},
        "tokens": {"secretName": "tokens"},
        "log": {"level": "debug", "json": false},
        "bind": "::",
        "extraArgs": ["--datacenter=eu", "--meta", "rack=a"],
        "storage": {"size": "1Gi", "className": "fast"},
        "service": {"type": "LoadBalancer", "annotations": {"team": "storage"}},
        "spread": {"zones": "DoNotSchedule", "hosts": "ScheduleAnyway"},
        "user": 1_000_680_000,
        "resources": {"limits": {"memory": "1Gi"}},
        "podAnnotations": {"team": "storage"},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "priorityClassName": "high",
    });
    fs::write(folder.join("all.json"), values.to_string()).expect("a file");
    "--values=all.json"
}

#[test]
#[ignore = "needs helm"]
fn the_chart_passes_lint_and_refuses_unsafe_values() {
    let folder = TempDir::new().expect("a temporary folder");
    let helm = |args: &[&str]| tool(folder.path(), "helm", args);
    for values in [IMAGE, all_options(folder.path())] {
        done(&helm(&["lint", "--strict", CHART, values]));
    }
    let chart = done(&helm(&["show", "chart", CHART]));
    assert!(chart.contains(concat!("appVersion: ", env!("CARGO_PKG_VERSION"), "\n")), "{chart}");

    for (value, reason) in [
        ("image.repository=", "image.repository is required"),
        ("replica=5", "replica"),
        ("replicas=2", "replicas"),
        ("user=0", "user"),
        ("shutdownWaitSeconds=0", "shutdownWaitSeconds"),
        ("minQuorum=5", "must not exceed replicas"),
        ("replicas=4,maxUnavailable=2", "less than half"),
        ("tokens.secretName=tokens", "requires tls.secretName"),
        ("service.type=LoadBalancer", "requires tokens.secretName"),
        ("extraArgs={--bootstrap-expect=1}", "the chart sets it"),
        ("extraArgs={-node-id,n1}", "the chart sets it"),
        ("extraArgs={--tls-verify-clients}", "no client certificate"),
    ] {
        let error = complaint(&helm(&["template", NAME, CHART, IMAGE, "--set", value]));
        assert!(error.contains(reason), "{value}: {error}");
    }
    let error = complaint(&helm(&["template", &"a".repeat(43), CHART, IMAGE]));
    assert!(error.contains("at most 52"), "{error}");
}

#[test]
#[ignore = "needs helm, kubectl, kube-apiserver and etcd"]
fn the_api_server_accepts_the_manifests_and_refuses_a_misspelt_field() {
    let kubernetes = Kubernetes::start();
    for values in [IMAGE, all_options(kubernetes.folder.path())] {
        let manifests = kubernetes.helm(&["template", "test", CHART, values]);
        let accepted = done(&kubernetes.dry_run(&manifests));
        assert_eq!(accepted.matches("created (server dry run)").count(), 5, "{accepted}");

        let error = complaint(&kubernetes.dry_run(&manifests.replace("readinessProbe", "readynessProbe")));
        assert!(error.contains("unknown field") && error.contains("readynessProbe"), "{error}");
        let error = complaint(&kubernetes.dry_run(&manifests.replace("drop: [ALL]", "drop: []")));
        assert!(error.contains("would violate PodSecurity"), "{error}");
    }
}

#[test]
#[ignore = "needs helm, kubectl, kube-apiserver and etcd"]
fn a_secured_release_scales_up_and_down_without_losing_the_quorum() {
    let mut release = Release::install(0, true);
    release.start(0..3);
    release.settle();
    release.write();
    let anonymous = Access { token: None, ..release.access.clone() };
    let refused = request_with(&anonymous, "PUT", &release.url(0, "/v1/kv/key"), b"value");
    assert_eq!(refused.expect("a response").status, 403);

    release.scale(6);
    release.start(3..6);
    release.settle();

    release.scale(3);
    release.terminate(&[3, 4, 5]);
    release.settle();
    release.assert_no_write_is_lost();

    // The stopped servers no longer count, so the three that remain tolerate a crash.
    release.pods.remove(&2);
    release.write();

    // These pods find the volumes that they left behind.
    release.scale(6);
    release.start(2..6);
    release.settle();
    release.assert_no_write_is_lost();
}

#[test]
#[ignore = "needs helm, kubectl, kube-apiserver and etcd"]
fn the_pods_of_a_scale_up_form_no_second_cluster_while_the_old_ones_are_down() {
    let mut release = Release::install(1, false);
    release.start(0..3);
    release.settle();
    release.write();
    release.pods.clear();

    release.scale(6);
    release.start(3..6);
    for (&ordinal, pod) in &release.pods {
        wait("the new pods to see each other and keep waiting", || {
            let log = fs::read_to_string(&pod.log).expect("a log");
            let waits = log.contains("bootstrap needs 6 servers") && log.contains("start 3 more");
            if waits { Ok(()) } else { Err(log) }
        });
        assert_eq!(release.probe(ordinal, "livenessProbe").expect("a response").status, 200);
        assert_eq!(release.probe(ordinal, "readinessProbe").expect("a response").status, 503);
    }

    release.start(0..3);
    release.settle();
    release.assert_no_write_is_lost();
}
