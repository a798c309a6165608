//! Backups, imports and settings of running servers.

use live_tests::wait_for;
use serde_json::json;

use super::Shell;

#[test]
fn backup_is_saved_to_every_kind_of_output() {
    let (shell, _cluster) = Shell::with_cluster(1, "");
    for save in [
        "autopilot snapshot save copy",
        "autopilot snapshot save - > copy",
        "autopilot snapshot save - | cat > copy",
        "autopilot snapshot save /dev/stdout > copy",
        "autopilot snapshot save /dev/stdout | cat > copy",
        "autopilot snapshot save /dev/fd/3 3> copy",
        "ln -s /dev/stdout link; autopilot snapshot save link > copy",
        "mkfifo pipe; timeout 100 cat pipe > copy & autopilot snapshot save pipe; wait",
    ] {
        let text = shell.ok(&format!("{save}; autopilot snapshot inspect copy; rm copy; test ! -e ./-"));
        assert!(text.contains("Saved and verified"), "{save}: {text}");
    }
    shell.fails("autopilot snapshot save - > /dev/full", "cannot write to standard output");
    shell.fails("autopilot snapshot save - --append-filename node", "a stream has no name");
}

#[test]
fn only_a_valid_stream_is_restored() {
    let (shell, _cluster) = Shell::with_cluster(2, "");
    // More than a pipe holds, so that the upload is under way when the damage is found.
    shell.ok("head -c 400000 /dev/urandom | autopilot kv put large -");
    shell.ok("autopilot kv put a old; autopilot snapshot save b.snap; autopilot kv put a new");
    for source in ["head -c -4 b.snap", "cat b.snap b.snap", "(cat b.snap; echo Saved)"] {
        shell.fails(
            &format!("{source} | autopilot snapshot restore -"),
            "standard input: the snapshot is damaged",
        );
        assert_eq!(shell.ok("autopilot kv get a"), "new\n");
    }
    wait_for("the aborted uploads to end", || {
        let output = shell.run("gzip < b.snap | autopilot snapshot restore -");
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
    assert_eq!(shell.ok("autopilot kv get a"), "old\n");
}

#[test]
fn stream_is_shared_only_by_arguments_of_one_kind() {
    let (shell, _cluster) = Shell::with_cluster(1, "");
    shell.fails("cat ops.token | autopilot kv put a - --token-file /dev/stdin", "already read");
    shell.ok("cat n2.pem n2-key.pem | autopilot members --client-cert - --client-key -");
}

#[test]
fn every_imported_key_can_be_read_and_deleted() {
    let (shell, _cluster) = Shell::with_cluster(1, "");
    let keys = [
        "app/port",
        "/app/port",
        "/",
        "//a//b/",
        "..",
        "a/../b",
        " a?b#c%2F+ ",
        "a\nb",
        "-x",
        &"ü".repeat(4096),
    ];
    shell.write("keys.json", &json!(keys.map(|key| json!({ "key": key, "value": "ODA=" }))).to_string());
    shell.fails("autopilot kv import keys.json", "put @ before its name");
    shell.ok("autopilot kv import @keys.json");
    shell.fails("autopilot kv delete --recurse /app/", "name the second without the slash");
    for key in keys {
        assert_eq!(
            shell.ok(&format!("autopilot kv get -- '{key}'; autopilot kv delete -- '{key}' > out")),
            "80\n"
        );
    }
    assert_eq!(shell.ok("autopilot kv export"), "[]\n");
}

#[test]
fn import_waits_for_the_rate_limit() {
    let (shell, _cluster) = Shell::with_cluster(1, "");
    shell.ok("printf '[limits]\nrequests_per_second = 1\n' >> agent.toml; autopilot reload");
    let entries: Vec<_> = (0..600).map(|number| json!({ "key": number.to_string() })).collect();
    shell.write("keys.json", &json!(entries).to_string());
    assert_eq!(shell.ok("autopilot kv import @keys.json").lines().count(), 600);
}

#[test]
fn likely_mistakes_are_reported_by_validate_and_at_the_start() {
    let settings =
        "log_level = 'INFO'\n[meta]\ndatacenter = 'west'\n[[token]]\nname = 'anonymous'\nread = ['app/*']\n";
    let (shell, cluster) = Shell::with_cluster(1, settings);
    for warning in ["datacenter is below [meta]", "not a wildcard"] {
        assert!(shell.ok("autopilot validate --quiet agent.toml").contains(warning));
        cluster.agents[0].wait_for_log(warning);
    }
}

#[test]
fn rejected_renewal_is_a_finding_until_it_is_corrected() {
    let (shell, cluster) = Shell::with_cluster(1, "");
    for (change, is_reported) in
        [("cp n1-key.pem old; cp n2-key.pem n1-key.pem", true), ("cp old n1-key.pem", false)]
    {
        shell.ok(change);
        wait_for("the finding to follow the files", || {
            let health = cluster.agents[0].request("GET", "/v1/operator/autopilot/health", b"")?.ok()?;
            let found =
                ["certificate-rejected", "n1-key.pem does not match"].map(|text| health.contains(text));
            if found == [is_reported; 2] { Ok(()) } else { Err(health) }
        });
    }
}
