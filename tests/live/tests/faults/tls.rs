//! Raft over TLS, and a server without TLS.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use live_tests::agent::run;
use live_tests::{Agent, Cluster, wait_for};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

/// The name that every server certificate contains.
const NAME: &str = "raft.example";

/// A CA and the server certificates that it issued, in one directory.
struct Certificates {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Certificates {
    fn new() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = params.self_signed(&key).expect("failed to sign");
        fs::write(dir.path().join("ca.pem"), ca.pem()).expect("failed to write the file");
        Self { dir, issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for `id`, and returns the flags that use it.
    fn flags(&self, id: &str) -> Vec<String> {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec![NAME.to_owned(), id.to_owned()]).expect("names");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &self.issuer).expect("failed to sign");
        let file = |name: &str| self.dir.path().join(name);
        let (cert_file, key_file) = (file(&format!("{id}.pem")), file(&format!("{id}-key.pem")));
        fs::write(&cert_file, certificate.pem()).expect("failed to write the file");
        fs::write(&key_file, key.serialize_pem()).expect("failed to write the file");
        let path = |path: &Path| path.to_str().expect("a UTF-8 path").to_owned();
        [
            ("--raft-tls-cert", path(&cert_file)),
            ("--raft-tls-key", path(&key_file)),
            ("--raft-tls-ca", path(&file("ca.pem"))),
            ("--raft-tls-name", NAME.to_owned()),
            ("--raft-tls-ids", "true".to_owned()),
        ]
        .into_iter()
        .flat_map(|(flag, value)| [flag.to_owned(), value])
        .collect()
    }
}

#[test]
fn tls_cluster_fails_over_and_excludes_plaintext_server() {
    let certificates = Certificates::new();
    let mut cluster = Cluster::start_with(3, |_, agent| agent.flags.extend(certificates.flags(&agent.name)));
    cluster.assert_writes_replicate("over TLS");

    let mut plain = TcpStream::connect(&cluster.agents[0].raft).expect("failed to connect");
    plain.set_read_timeout(Some(Duration::from_secs(20))).expect("failed to set the timeout");
    plain.write_all(&[0; 64]).expect("failed to send");
    let mut response = Vec::new();
    plain.read_to_end(&mut response).expect("a clean close");
    assert_eq!(response.first(), Some(&0x15), "expected a TLS alert: {response:x?}");

    let killed = cluster.leader();
    cluster.agents[killed].kill();
    cluster.assert_writes_replicate("two of three");
    cluster.restart(killed);
    cluster.wait_until_stable();

    let plaintext = cluster.add("plain", &[]);
    wait_for("the reason in the leader's log", || {
        let log = cluster.agents[cluster.leader()].log_tail();
        if log.contains("may not speak TLS") { Ok(()) } else { Err(log) }
    });
    let members = wait_for("the members", || cluster.members(cluster.leader()));
    assert!(!members.iter().any(|member| member.id == "plain" && member.voter), "{members:?}");
    cluster.agents[plaintext].kill();
    cluster.assert_writes_replicate("as before");
}

#[test]
fn another_servers_certificate_fails_startup() {
    let certificates = Certificates::new();
    let mut agent = Agent::new(certificates.dir.path(), "n4");
    agent.flags = certificates.flags("n1");
    let output = run(&mut agent.command());
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && text.contains("was issued for n1, but this server has the id n4"),
        "{text}"
    );
}
