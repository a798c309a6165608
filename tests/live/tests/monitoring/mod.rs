//! The alerting rules and the scrape configuration of the documentation, checked with Debian's package `prometheus`.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use live_tests::agent::{binary, free_port, run};
use live_tests::doc_examples::document;
use live_tests::http::{Access, get};
use live_tests::process::Process;
use live_tests::{Cluster, wait_for};
use serde_json::Value;
use tempfile::TempDir;

const TARGETS: &str = r#"["10.0.0.1:8500", "10.0.0.2:8500", "10.0.0.3:8500"]"#;

#[test]
fn every_alert_is_tested_and_documented() {
    let (rules, guide) = (document("docs/alerts.yml"), document("docs/operations/monitoring.md"));
    let names: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(!names.is_empty());
    for name in names {
        assert!(
            include_str!("alerts_test.yml").contains(&format!("alertname=\"{name}\"")),
            "{name} has no test"
        );
        assert!(guide.contains(&format!("| `{name}` |")), "{name} is not documented");
    }
}

#[test]
#[ignore = "needs Prometheus"]
fn alerting_rules_pass_their_unit_tests() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/monitoring/alerts_test.yml");
    let output = Command::new("promtool").args(["test", "rules"]).arg(tests).output();
    let output = output.expect("promtool runs; install Debian's package prometheus");
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

/// A Prometheus server that is killed on drop.
struct Prometheus {
    _process: Process,
    address: String,
}

impl Prometheus {
    fn start(dir: &Path) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let process = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(dir)
            .stdin(Stdio::null())
            .stderr(File::create(dir.join("prometheus.log")).expect("a log file"))
            .spawn()
            .expect("prometheus runs; install Debian's package prometheus");
        Self { _process: Process(process), address }
    }

    fn api(&self, path: &str) -> Result<Value, String> {
        let body = get(&format!("http://{}/api/v1/{path}", self.address))?.ok()?;
        serde_json::from_str(&body).map_err(|error| error.to_string())
    }

    /// Waits until a query, already encoded for a URL, returns this value.
    fn wait_for_value(&self, query: &str, value: &str) {
        wait_for(query, || {
            let response = self.api(&format!("query?query={query}"))?;
            if response["data"]["result"][0]["value"][1] == value {
                return Ok(());
            }
            Err(format!("{response}; targets: {}", self.api("targets")?))
        });
    }
}

/// Returns the first code block of this kind in the guide's monitoring section.
fn documented(kind: &str) -> String {
    let guide = document("docs/operations/monitoring.md");
    let (_, block) = guide.split_once(&format!("```{kind}\n")).expect("the block");
    block.split_once("```").expect("the end of the block").0.to_owned()
}

/// Starts three servers with TLS and tokens, including the documented token for Prometheus.
fn secured_cluster(dir: &Path) -> Cluster {
    let script = format!(
        "autopilot() {{ \"$BINARY\" \"$@\"; }}\nautopilot tls init n1 n2 n3\n\
         autopilot token new ops --write '' --operate >> agent.toml\n{}",
        documented("sh monitoring")
    );
    let output = run(Command::new("sh").args(["-ec", &script]).env("BINARY", binary()).current_dir(dir));
    assert!(output.status.success(), "{output:?}");
    let token = fs::read_to_string(dir.join("ops.token")).expect("a token").trim().to_owned();
    Cluster::start_with(3, |number, agent| {
        let (cert, key) = (format!("n{number}.pem"), format!("n{number}-key.pem"));
        for (flag, file) in
            [("--config", "agent.toml"), ("--tls-ca", "ca.pem"), ("--tls-cert", &cert), ("--tls-key", &key)]
        {
            agent.flags.extend([flag.to_owned(), dir.join(file).display().to_string()]);
        }
        agent.access =
            Access { ca: Some(dir.join("ca.pem")), token: Some(token.clone()), ..Access::default() };
    })
}

#[test]
#[ignore = "needs Prometheus"]
fn documented_configuration_scrapes_secured_cluster() {
    let dir = TempDir::new().expect("a temporary directory");
    let mut cluster = secured_cluster(dir.path());
    let configuration = documented("yaml");
    assert!(configuration.contains(TARGETS), "only the test's own servers may be scraped");
    let targets: Vec<&String> = cluster.agents.iter().map(|agent| &agent.http).collect();
    let configuration = configuration.replace(TARGETS, &format!("{targets:?}")).replace("15s", "2s");
    fs::write(dir.path().join("prometheus.yml"), configuration).expect("failed to write the file");
    fs::write(dir.path().join("alerts.yml"), document("docs/alerts.yml")).expect("failed to write the file");

    let prometheus = Prometheus::start(dir.path());
    prometheus.wait_for_value("sum(up)", "3");
    prometheus.wait_for_value("sum(consul_server_isLeader)", "1");
    // The rules recognize a job of any name by this metric.
    prometheus.wait_for_value("count(autopilot_short_of_room)", "3");

    for agent in &mut cluster.agents {
        agent.kill();
    }
    // The alert is pending or firing. The unit tests cover the delay between the two.
    prometheus.wait_for_value("count(ALERTS%7Balertname=%22AllServersDown%22,job=%22autopilot%22%7D)", "1");
}
