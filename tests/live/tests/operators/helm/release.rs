//! Emulates the kubelet: starts the rendered container as a process on loopback.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::http::{Access, Response, request_with};
use live_tests::wait_for;
use serde_json::Value;

use super::kubernetes::{CHART, IMAGE, Kubernetes, NAME, Process, Security, TEST_TIMING, items, named, text};
use crate::operators::expect_success;

/// An installed Helm release whose pods are processes.
pub(super) struct Release<'a> {
    namespace: &'static str,
    pub(super) pods: BTreeMap<usize, Process>,
    /// The IP address of each pod, by its ordinal in the stateful set.
    pub(super) addresses: Vec<String>,
    /// The pod template as installed.
    template: Value,
    pub(super) access: Access,
    /// The number of acknowledged writes.
    written: usize,
    kubernetes: &'a Kubernetes,
}

impl<'a> Release<'a> {
    /// Installs the chart, and starts no pod. Pods use fixed ports, so each test needs its own `subnet`, 0 to 9.
    pub(super) fn install(
        kubernetes: &'a Kubernetes,
        namespace: &'static str,
        subnet: u32,
        security: Security,
    ) -> Self {
        let network = 100 + std::process::id() % 100;
        let addresses: Vec<String> =
            (1..=6).map(|host| format!("127.0.{network}.{}", subnet * 10 + host)).collect();
        let access = kubernetes.create_secrets(&addresses, security);
        let mut install =
            vec!["install", NAME, CHART, IMAGE, TEST_TIMING, "--create-namespace", "--namespace", namespace];
        install.push(security.values());
        let notes = kubernetes.helm(&install);
        assert_eq!(notes.contains("WARNING"), security == Security::Open, "{notes}");
        let template = kubernetes.get(namespace, "statefulset", NAME)["spec"]["template"].clone();
        Self { namespace, pods: BTreeMap::new(), addresses, template, access, written: 0, kubernetes }
    }

    pub(super) fn scale(&self, replicas: usize) {
        let value = format!("--set=replicas={replicas}");
        self.kubernetes.helm(&["upgrade", NAME, CHART, "--reuse-values", &value]);
        let set = self.kubernetes.get(self.namespace, "statefulset", NAME);
        assert_eq!(set["spec"]["replicas"], replicas);
        assert_eq!(set["spec"]["template"], self.template, "scaling must not restart pods");
    }

    pub(super) fn container(&self) -> &Value {
        &self.template["spec"]["containers"][0]
    }

    /// Creates a pod's volumes unless they exist. Returns each mount path and the directory that backs it.
    pub(super) fn mount(&self, pod: &str) -> Vec<(String, String)> {
        let mut paths = Vec::new();
        for mount in items(&self.container()["volumeMounts"]) {
            let volume_dir =
                self.kubernetes.dir.path().join(self.namespace).join(pod).join(text(&mount["name"]));
            if !volume_dir.exists() {
                fs::create_dir_all(&volume_dir).expect("a directory");
                if let Some(volume) = named(&self.template["spec"]["volumes"], &mount["name"]) {
                    self.kubernetes.mount_secret(&volume["secret"], &volume_dir);
                }
            }
            paths.push((text(&mount["mountPath"]).to_owned(), volume_dir.display().to_string()));
        }
        paths
    }

    pub(super) fn start(&mut self, ordinals: Range<usize>) {
        for ordinal in ordinals {
            self.start_pod(ordinal);
        }
    }

    pub(super) fn start_pod(&mut self, ordinal: usize) {
        let (pod, address) = (format!("{NAME}-{ordinal}"), &self.addresses[ordinal]);
        let set = self.kubernetes.get(self.namespace, "statefulset", NAME);
        let headless = self.kubernetes.get(self.namespace, "service", text(&set["spec"]["serviceName"]));
        assert_eq!(headless["spec"]["publishNotReadyAddresses"], true);
        let replicas = set["spec"]["replicas"].as_u64().and_then(|count| usize::try_from(count).ok());
        let peers = self.addresses[..replicas.expect("a number")].join(":8301,");
        let mut replacements = self.mount(&pod);
        replacements.push((format!("{}.{}.svc", text(&headless["metadata"]["name"]), self.namespace), peers));
        replacements.push(("=0.0.0.0".to_owned(), format!("={address}")));

        let mut command = Command::new(binary());
        command.env_clear().current_dir(self.kubernetes.dir.path().join(self.namespace).join(&pod));
        for variable in items(&self.container()["env"]) {
            let source = &variable["valueFrom"];
            let value = match (source["fieldRef"]["fieldPath"].as_str(), source.get("configMapKeyRef")) {
                (Some("metadata.name"), _) => pod.clone(),
                (Some("status.podIP"), _) => address.clone(),
                (_, Some(entry)) => {
                    let map = self.kubernetes.get(self.namespace, "configmap", text(&entry["name"]));
                    text(&map["data"][text(&entry["key"])]).to_owned()
                }
                _ => replace(text(&variable["value"]), &replacements),
            };
            command.env(text(&variable["name"]), &value);
            replacements.push((format!("$({})", text(&variable["name"])), value));
        }
        command.args(items(&self.container()["args"]).iter().map(|arg| replace(text(arg), &replacements)));
        let log = self.kubernetes.dir.path().join(self.namespace).join(format!("{pod}.log"));
        self.pods.insert(ordinal, Process::start(&mut command, log));
    }

    /// Sends the request of a rendered probe, without a token.
    pub(super) fn probe(&self, ordinal: usize, kind: &str) -> Result<Response, String> {
        let get = &self.container()[kind]["httpGet"];
        let port = &named(&self.container()["ports"], &get["port"]).expect("a named port")["containerPort"];
        let scheme = text(&get["scheme"]).to_lowercase();
        let url = format!("{scheme}://{}:{port}{}", self.addresses[ordinal], text(&get["path"]));
        request_with(&Access { token: None, ..self.access.clone() }, "GET", &url, b"")
    }

    pub(super) fn url(&self, ordinal: usize, path: &str) -> String {
        let scheme = if self.access.ca.is_some() { "https" } else { "http" };
        format!("{scheme}://{}:8500{path}", self.addresses[ordinal])
    }

    pub(super) fn request(
        &self,
        ordinal: usize,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<String, String> {
        request_with(&self.access, method, &self.url(ordinal, path), body)?.ok()
    }

    /// Waits until every running pod passes its probes, and the voters are exactly the running pods.
    pub(super) fn wait_until_stable(&self) {
        for &ordinal in self.pods.keys() {
            for kind in ["startupProbe", "livenessProbe", "readinessProbe"] {
                wait_for(&format!("the {kind} of pod {ordinal}"), || self.probe(ordinal, kind)?.ok());
            }
        }
        wait_for("the running pods to be the voters", || {
            let body = self.request(0, "GET", "/v1/operator/raft/configuration", b"")?;
            let configuration: Value = serde_json::from_str(&body).expect("JSON");
            let servers = items(&configuration["Servers"]);
            let votes = |ordinal: &usize| {
                let id = format!("{NAME}-{ordinal}");
                servers.iter().any(|server| server["ID"] == id.as_str() && server["Voter"] == true)
            };
            if servers.len() == self.pods.len() && self.pods.keys().all(votes) {
                return Ok(());
            }
            Err(format!("{body}\n{}", self.request(0, "GET", "/v1/operator/autopilot/explain", b"")?))
        });
    }

    /// Writes a new key through the first pod, and waits for the acknowledgement.
    pub(super) fn write(&mut self) {
        let path = format!("/v1/kv/written/{}", self.written);
        wait_for("an acknowledged write", || self.request(0, "PUT", &path, b"value"));
        self.written += 1;
    }

    pub(super) fn assert_no_write_is_lost(&self) {
        for &ordinal in self.pods.keys() {
            let body = wait_for("the keys", || self.request(ordinal, "GET", "/v1/kv/written/?keys", b""));
            let keys: Vec<String> = serde_json::from_str(&body).expect("a list");
            assert_eq!(keys.len(), self.written, "pod {ordinal}");
        }
    }

    /// Sends SIGTERM to these pods at once, and writes until all have exited.
    pub(super) fn terminate(&mut self, ordinals: &[usize]) {
        let mut stopping: Vec<Process> =
            ordinals.iter().map(|ordinal| self.pods.remove(ordinal).expect("a running pod")).collect();
        let ids = stopping.iter().map(|pod| pod.child.id().to_string());
        expect_success(&run(Command::new("kill").arg("-TERM").args(ids)));
        for pod in &mut stopping {
            let status = wait_for("the pod to exit", || {
                self.write();
                pod.child.try_wait().expect("the process status").ok_or_else(|| "it still runs".to_owned())
            });
            assert!(status.success(), "{status}");
        }
        self.write();
    }
}

pub(super) fn replace(original: &str, replacements: &[(String, String)]) -> String {
    replacements.iter().fold(original.to_owned(), |result, (from, to)| result.replace(from, to))
}
