//! Certificates issued with OpenSSL, and OpenSSL as a client.

use std::process::{Command, Output};

use live_tests::agent::{binary, run};
use live_tests::{Agent, wait_for};

use super::Credentials;

/// A shell function: `issue NAME SIGNER EXTENSIONS [DAYS [KEY-OPTIONS]]` writes NAME.pem and NAME-key.pem. In the
/// tests, `ca` is the root certificate, `mid` an intermediate one and `n1` the server's.
const FUNCTIONS: &str = r#"
umask 077
CA='basicConstraints=critical,CA:TRUE'
NAMES='subjectAltName=DNS:autopilot.internal,DNS:n1,IP:127.0.0.1'
issue() {
  openssl genpkey ${5:--algorithm EC -pkeyopt ec_paramgen_curve:P-256} -out $1-key.pem
  printf "$3" > extensions
  if [ $1 = $2 ]; then signer="-signkey $1-key.pem"; else signer="-CA $2.pem -CAkey $2-key.pem"; fi
  openssl req -new -key $1-key.pem -subj "/O=Example/CN=$1" |
    openssl x509 -req $signer -days ${4:-365} ${3:+-extfile extensions} -out $1.pem
}
"#;

fn shell(credentials: &Credentials, script: &str) -> Output {
    let output = run(Command::new("sh")
        .current_dir(credentials.path(""))
        .args(["-ec", &format!("{FUNCTIONS}{script}")]));
    assert!(output.status.success(), "{script}: {output:?}");
    output
}

fn generate(script: &str) -> Credentials {
    let credentials = Credentials(tempfile::tempdir().expect("a temporary directory"));
    shell(&credentials, script);
    credentials
}

fn autopilot(credentials: &Credentials, arguments: &[&str]) -> Result<(), String> {
    let output = run(Command::new(binary()).current_dir(credentials.path("")).args(arguments));
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

fn validate(credentials: &Credentials, section: &str, prefix: &str) -> Result<(), String> {
    let files = format!("{prefix}cert = 'n1.pem'\n{prefix}key = 'n1-key.pem'\n{prefix}ca = 'ca.pem'");
    std::fs::write(credentials.path("agent.toml"), format!("node_id = 'n1'\n[{section}]\n{files}"))
        .expect("failed to write the file");
    autopilot(credentials, &["validate", "agent.toml"])
}

#[test]
#[ignore = "needs OpenSSL"]
fn unusable_certificates_are_refused_with_a_remedy() {
    let p521 = "'-algorithm EC -pkeyopt ec_paramgen_curve:P-521'";
    let encrypted = "issue n1 ca $NAMES; mv n1-key.pem k; openssl pkey -in k -out n1-key.pem -aes128 -passout pass:secret";
    for (script, reason) in [
        ("issue n1 ca \"$NAMES\\nextendedKeyUsage=serverAuth\"", "serverAuth, clientAuth"),
        ("issue n1 ca \"$NAMES\\nextendedKeyUsage=clientAuth\"", "serverAuth, clientAuth"),
        ("issue n1 ca ''", "v3 certificate"),
        (&format!("issue n1 ca $NAMES 365 {p521}"), "P-521"),
        (&format!("issue ca ca $CA 365 {p521}; issue n1 ca $NAMES"), "P-521"),
        (encrypted, "is encrypted; decrypt it"),
        (&format!("{encrypted} -traditional"), "is encrypted; decrypt it"),
        ("issue mid ca $CA; issue n1 mid $NAMES; cat mid.pem n1.pem > c; mv c n1.pem", "wrong order"),
        ("issue mid ca $CA; issue n1 mid $NAMES", "missing intermediate"),
    ] {
        let credentials = generate(&format!("issue ca ca $CA; {script}"));
        for (section, prefix) in [("tls", ""), ("raft", "tls_")] {
            let error = validate(&credentials, section, prefix).expect_err(script);
            // OpenSSL 3.2 and later make a v3 certificate without names instead of a v1 one.
            assert!(
                error.contains(reason)
                    || (reason.starts_with("v3") && error.contains("does not contain the name")),
                "{script}: {error}"
            );
        }
    }
}

#[test]
#[ignore = "needs OpenSSL"]
fn tls_init_uses_existing_ca_or_writes_nothing() {
    for key in ["", "365 '-algorithm RSA'", "365 '-algorithm ED25519'"] {
        let credentials = generate(&format!(
            "issue other other $CA; issue ca ca $CA {key}; cat other.pem ca.pem > c; mv c ca.pem"
        ));
        assert_eq!(autopilot(&credentials, &["tls", "init", "n1"]), Ok(()), "{key}");
        assert_eq!(validate(&credentials, "tls", ""), Ok(()), "{key}");
        shell(&credentials, "openssl verify -CAfile ca.pem n1.pem");
    }
    for (script, reason) in [
        (
            "issue ca ca $CA; issue other other $CA; mv other-key.pem ca-key.pem",
            "is not the key of any certificate",
        ),
        ("issue ca ca $NAMES", "lacks CA:TRUE"),
        ("issue ca ca $CA; openssl ec -in ca-key.pem -out k; mv k ca-key.pem", "PKCS #8"),
    ] {
        let credentials = generate(script);
        let error = autopilot(&credentials, &["tls", "init", "n1"]).expect_err(script);
        assert!(error.contains(reason) && !credentials.path("n1-key.pem").exists(), "{script}: {error}");
    }
}

#[test]
#[ignore = "needs OpenSSL"]
fn earliest_chain_expiry_is_reported_and_tls12_is_served() {
    for (ca, mid) in [(365, 2), (2, 365)] {
        let credentials = generate(&format!(
            "issue ca ca $CA {ca}; issue mid ca $CA {mid}; issue n1 mid $NAMES; cat mid.pem >> n1.pem
             issue unrelated unrelated $CA 1; cat unrelated.pem >> ca.pem"
        ));
        let mut agent = Agent::new(&credentials.path(""), "n1");
        agent.flags = credentials.tls_flags("n1");
        agent.access.ca = Some(credentials.path("ca.pem"));
        agent.start(&["--bootstrap-expect", "1"]);
        let seconds: f64 = wait_for("the metric", || {
            let text = agent.request("GET", "/v1/agent/metrics?format=prometheus", b"")?.ok()?;
            text.lines()
                .find_map(|line| line.strip_prefix("consul_agent_tls_cert_expiry ")?.parse().ok())
                .ok_or(text.clone())
        });
        assert!((1.9..=2.0).contains(&(seconds / 86_400.0)), "{seconds}");
        shell(
            &credentials,
            &format!("openssl s_client -tls1_2 -verify_return_error -CAfile ca.pem -connect {}", agent.http),
        );
    }
}
