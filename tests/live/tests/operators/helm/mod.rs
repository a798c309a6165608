//! The Helm chart, against a real Kubernetes control plane. No containers run: `Release` starts each pod's server as a
//! local process.

mod kubernetes;
mod release;
mod scheduling;

use std::fs;
use std::path::Path;

use live_tests::http::{Access, request_with};
use live_tests::wait_for;
use serde_json::json;
use tempfile::TempDir;

use self::kubernetes::{CHART, Kubernetes, NAME, OPEN, Security, tool};
use self::release::Release;
use super::{expect_failure, expect_success};

/// Writes a values file that changes every value, and returns the flag that names it.
fn all_options(dir: &Path) -> &'static str {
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
        "backup": {"interval": "1h30m", "retain": 5, "command": "cp \"$1\" /mnt", "claimName": "backups"},
        "storage": {"size": "1Gi", "className": "fast"},
        "service": {"type": "LoadBalancer", "annotations": {"team": "storage"}},
        "spread": {"zones": "DoNotSchedule", "hosts": "ScheduleAnyway"},
        "user": 1_000_680_000,
        "group": 2000,
        "nameOverride": "kv",
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}},
        "podLabels": {"team": "storage"},
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "rack", "labelSelector": {"matchLabels": {"team": "storage"}}},
        ]}},
        "resources": {"limits": {"memory": "1Gi"}},
        "podAnnotations": {"team": "storage"},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "priorityClassName": "high",
    });
    fs::write(dir.join("all.json"), values.to_string()).expect("a file");
    "--values=all.json"
}

#[test]
#[ignore = "needs helm"]
fn chart_passes_lint_and_refuses_unsafe_values() {
    let dir = TempDir::new().expect("a temporary directory");
    let helm = |args: &[&str]| tool(dir.path(), "helm", args);
    for values in [OPEN, all_options(dir.path())] {
        expect_success(&helm(&["lint", "--strict", CHART, values]));
    }
    let chart = expect_success(&helm(&["show", "chart", CHART]));
    assert!(chart.contains(concat!("appVersion: ", env!("CARGO_PKG_VERSION"), "\n")), "{chart}");

    for (value, reason) in [
        ("image.repository=", "image.repository is required"),
        ("replica=5", "replica"),
        ("replicas=2", "replicas"),
        ("podLabels.app\\.kubernetes\\.io/name=a", "selects its pods"),
        ("user=0", "user"),
        ("backup.claimName=backups", "require backup.interval"),
        ("backup.interval=daily", "interval"),
        ("shutdownWaitSeconds=0", "shutdownWaitSeconds"),
        ("minQuorum=5", "must not exceed replicas"),
        ("replicas=4,maxUnavailable=2", "less than half"),
        ("tokens.secretName=tokens", "requires tls.secretName"),
        ("insecure=false", "set insecure=true"),
        ("insecure=false,clusterKey.secretName=key", "clients need no token"),
        ("insecure=false,tls.secretName=tls,tokens.secretName=tokens", "gossip is unencrypted"),
        (
            "insecure=false,clusterKey.secretName=key,clusterKey.plain=accept,tokens.secretName=t",
            "accept plaintext",
        ),
        ("clusterKey.secretName=key,tls.secretName=tls", "either a cluster key or certificates"),
        ("service.type=LoadBalancer", "requires tokens.secretName"),
        ("extraArgs={--bootstrap-expect=1}", "the chart sets it"),
        ("extraArgs={-node-id,n1}", "the chart sets it"),
        ("extraArgs={--tls-verify-clients}", "no client certificate"),
    ] {
        let error = expect_failure(&helm(&["template", NAME, CHART, OPEN, "--set", value]));
        assert!(error.contains(reason), "{value}: {error}");
    }
    let rendered = expect_success(&helm(&["template", "test", CHART, all_options(dir.path())]));
    for line in [
        "name: test-kv\n",
        "claimName: \"backups\"",
        "--backup-interval=1h30m",
        "fsGroup: 2000",
        "partition: 2",
        "topologyKey: rack",
        "        team: storage",
    ] {
        assert!(rendered.contains(line), "{line}: {rendered}");
    }
    let rendered = expect_success(&helm(&["template", NAME, CHART, OPEN, "--set=user=null"]));
    assert!(
        rendered.contains("type: OnDelete")
            && !rendered.contains("runAsUser")
            && !rendered.contains("fsGroup:")
    );
    let error = expect_failure(&helm(&["template", &"a".repeat(43), CHART, OPEN]));
    assert!(error.contains("at most 52"), "{error}");
}

#[test]
#[ignore = "needs helm, kubectl, kube-apiserver and etcd"]
fn api_server_validates_the_manifests() {
    let kubernetes = Kubernetes::start();
    for values in [OPEN, all_options(kubernetes.dir.path())] {
        let manifests = kubernetes.helm(&["template", "test", CHART, values]);
        let accepted = expect_success(&kubernetes.dry_run(&manifests));
        assert_eq!(accepted.matches("created (server dry run)").count(), 5, "{accepted}");

        let error =
            expect_failure(&kubernetes.dry_run(&manifests.replace("readinessProbe", "readynessProbe")));
        assert!(error.contains("unknown field") && error.contains("readynessProbe"), "{error}");
        let error = expect_failure(&kubernetes.dry_run(&manifests.replace("drop: [ALL]", "drop: []")));
        assert!(error.contains("would violate PodSecurity"), "{error}");
    }
}

#[test]
#[ignore = "needs helm, kubectl, kube-apiserver and etcd"]
fn release_with_certificates_serves() {
    let kubernetes = Kubernetes::start();
    let mut release = Release::install(&kubernetes, "store", 9, Security::Certificates);
    release.start(0..3);
    release.wait_until_stable();
    release.write();
}

#[test]
#[ignore = "needs helm, kubectl, kube-apiserver and etcd"]
fn secured_release_scales_without_losing_quorum() {
    let kubernetes = Kubernetes::start();
    let mut release = Release::install(&kubernetes, "store", 0, Security::ClusterKey);
    release.start(0..3);
    release.wait_until_stable();
    release.write();
    let anonymous = Access { token: None, ..release.access.clone() };
    let refused = request_with(&anonymous, "PUT", &release.url(0, "/v1/kv/key"), b"value");
    assert_eq!(refused.expect("a response").status, 403);

    release.scale(6);
    release.start(3..6);
    release.wait_until_stable();

    release.scale(3);
    release.terminate(&[3, 4, 5]);
    release.wait_until_stable();
    release.assert_no_write_is_lost();

    // The stopped servers no longer count, so the three that remain tolerate a crash.
    release.pods.remove(&2);
    release.write();

    // These pods find the volumes that they left behind.
    release.scale(6);
    release.start(2..6);
    release.wait_until_stable();
    release.assert_no_write_is_lost();
}

#[test]
#[ignore = "needs helm, kubectl, kube-apiserver and etcd"]
fn scale_up_during_outage_forms_no_second_cluster() {
    let kubernetes = Kubernetes::start();
    let mut release = Release::install(&kubernetes, "store", 1, Security::Open);
    release.start(0..3);
    release.wait_until_stable();
    release.write();
    release.pods.clear();

    release.scale(6);
    release.start(3..6);
    for (&ordinal, pod) in &release.pods {
        wait_for("the new pods to see each other and keep waiting", || {
            let log = fs::read_to_string(&pod.log).expect("a log");
            let waits = log.contains("bootstrap needs 6 servers") && log.contains("start 3 more");
            if waits { Ok(()) } else { Err(log) }
        });
        assert_eq!(release.probe(ordinal, "livenessProbe").expect("a response").status, 200);
        assert_eq!(release.probe(ordinal, "readinessProbe").expect("a response").status, 503);
    }

    release.start(0..3);
    release.wait_until_stable();
    release.assert_no_write_is_lost();
}

#[test]
#[ignore = "needs helm, kubectl, kube-apiserver and etcd"]
fn reused_address_does_not_merge_releases() {
    let kubernetes = Kubernetes::start();
    let mut production = Release::install(&kubernetes, "store", 2, Security::Open);
    production.start(0..3);
    production.wait_until_stable();
    production.write();

    // The new pod has both the name and the address of the stopped one, and waits alone for a while.
    let mut staging = Release::install(&kubernetes, "staging", 3, Security::Open);
    production.pods.remove(&2);
    std::mem::swap(&mut production.addresses[2], &mut staging.addresses[2]);
    staging.start(2..3);
    wait_for("the new pod to refuse the other release", || {
        let log = fs::read_to_string(&staging.pods[&2].log).expect("a log");
        let refused = log.contains("its cluster_name is") && log.contains("as a server of its cluster");
        if refused { Ok(()) } else { Err(log) }
    });
    staging.start(0..2);
    production.start(2..3);
    staging.wait_until_stable();
    production.wait_until_stable();
    production.assert_no_write_is_lost();
    for ordinal in 0..3 {
        let read = request_with(&staging.access, "GET", &staging.url(ordinal, "/v1/kv/written/0?stale"), b"");
        assert_eq!(read.expect("a response").status, 404);
    }
}
