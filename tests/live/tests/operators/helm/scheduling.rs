//! The chart under the real scheduler and stateful set controller. Nodes exist only as objects.

use std::collections::BTreeSet;

use live_tests::wait_for;
use serde_json::{Value, json};

use super::kubernetes::{CHART, Kubernetes, NAME, OPEN, tool};
use crate::operators::{expect_failure, expect_success};

fn add_node_and_volume(kubernetes: &Kubernetes, name: &str) {
    let capacity = json!({"cpu": "4", "memory": "8Gi", "pods": "50"});
    kubernetes.create(&json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": "one"}},
        "status": {"capacity": capacity, "allocatable": capacity},
    }));
    kubernetes.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
        "spec": {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}},
    }));
}

/// Waits until a pod has a value at this JSON pointer.
fn pod_field(kubernetes: &Kubernetes, ordinal: usize, pointer: &str) -> Value {
    wait_for(pointer, || {
        let pod = kubernetes.get("store", "pod", &format!("{NAME}-{ordinal}"));
        pod.pointer(pointer).cloned().ok_or_else(|| pod["status"].to_string())
    })
}

/// Waits until the pod is scheduled, reports it as ready, and returns its node.
fn run_pod(kubernetes: &Kubernetes, ordinal: usize) -> String {
    let node = pod_field(kubernetes, ordinal, "/spec/nodeName");
    let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    let (pod, patch) = (format!("{NAME}-{ordinal}"), status.to_string());
    expect_success(&kubernetes.kubectl(&[
        "patch",
        "pod",
        &pod,
        "--subresource=status",
        "--type=merge",
        "--patch",
        &patch,
    ]));
    node.as_str().expect("a name").to_owned()
}

/// Upgrades the release, and returns its notes once the controller has acted on the change.
fn upgrade(kubernetes: &Kubernetes) -> String {
    let notes = kubernetes.helm(&["upgrade", NAME, CHART, "--reuse-values", "--set=image.tag=next"]);
    wait_for("the controller", || {
        let set = kubernetes.get("store", "statefulset", NAME);
        (set["status"]["observedGeneration"] == set["metadata"]["generation"])
            .then_some(())
            .ok_or_else(String::new)
    });
    notes
}

#[test]
#[ignore = "needs helm, kubectl, the Kubernetes control plane and etcd"]
fn drain_and_upgrade_keep_quorum() {
    let mut kubernetes = Kubernetes::start();
    kubernetes.start_controllers();
    ["a", "b", "c"].iter().for_each(|name| add_node_and_volume(&kubernetes, name));
    kubernetes.helm(&["install", NAME, CHART, OPEN]);
    let nodes = [0, 1, 2].map(|ordinal| run_pod(&kubernetes, ordinal));
    assert_eq!(BTreeSet::from(nodes.clone()).len(), 3, "{nodes:?}");

    expect_success(&kubernetes.kubectl(&["cordon", &nodes[0]]));
    expect_success(&kubernetes.kubectl(&[
        "taint",
        "node",
        &nodes[0],
        "node.kubernetes.io/unschedulable:NoSchedule",
    ]));
    expect_success(&kubernetes.kubectl(&["delete", "pod", &format!("{NAME}-0"), "--force", "--wait=false"]));
    assert_eq!(
        pod_field(&kubernetes, 0, "/status/conditions/0/status"),
        "False",
        "the pod must wait for its node"
    );

    assert!(upgrade(&kubernetes).contains("no pod is restarted"));
    for ordinal in [1, 2] {
        assert!(pod_field(&kubernetes, ordinal, "/metadata")["deletionTimestamp"].is_null());
    }

    expect_success(&kubernetes.kubectl(&["uncordon", &nodes[0]]));
    expect_success(&kubernetes.kubectl(&["taint", "node", &nodes[0], "node.kubernetes.io/unschedulable-"]));
    assert_eq!(run_pod(&kubernetes, 0), nodes[0]);
    assert!(!upgrade(&kubernetes).contains("no pod is restarted"));
    pod_field(&kubernetes, 2, "/metadata/deletionTimestamp");

    let rename = ["upgrade", NAME, CHART, "--reuse-values", "--set=fullnameOverride=other"];
    assert!(expect_failure(&tool(kubernetes.dir.path(), "helm", &rename)).contains("empty volumes"));
}
