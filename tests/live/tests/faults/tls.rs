//! Servers that reach each other over TLS, and one that does not.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use live_tests::agent::run;
use live_tests::{Agent, Cluster, wait};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

/// What every server's certificate carries.
const NAME: &str = "raft.example";

/// An authority, and a certificate of it for each server in the same folder.
struct Certificates {
    folder: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Certificates {
    fn new() -> Self {
        let folder = TempDir::new().expect("a temporary folder");
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let own = params.self_signed(&key).expect("signed");
        fs::write(folder.path().join("ca.pem"), own.pem()).expect("written");
        Self { folder, issuer: Issuer::new(params, key) }
    }

    /// The flags of a server with a certificate of its own, which says that it is this one.
    fn flags(&self, id: &str) -> Vec<String> {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec![NAME.to_owned(), id.to_owned()]).expect("names");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        let file = |name: &str| self.folder.path().join(name);
        let (cert_file, key_file) = (file(&format!("{id}.pem")), file(&format!("{id}-key.pem")));
        fs::write(&cert_file, certificate.pem()).expect("written");
        fs::write(&key_file, key.serialize_pem()).expect("written");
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
fn servers_over_tls_survive_a_loss_and_one_without_stays_outside() {
    let certificates = Certificates::new();
    let mut cluster =
        Cluster::start_placed(3, |_, agent| agent.flags.extend(certificates.flags(&agent.name)));
    cluster.serves("over TLS");

    let mut plain = TcpStream::connect(&cluster.agents[0].raft).expect("it listens");
    plain.set_read_timeout(Some(Duration::from_secs(20))).expect("a limit");
    plain.write_all(&[0; 64]).expect("sent");
    let mut answer = Vec::new();
    plain.read_to_end(&mut answer).expect("it is closed in order");
    assert_eq!(answer.first(), Some(&0x15), "an alert: {answer:x?}");

    let lost = cluster.leader();
    cluster.agents[lost].kill();
    cluster.serves("two of three");
    cluster.restart(lost);
    cluster.settle();

    let outside = cluster.add("plain", &[]);
    wait("the reason in the leader's log", || {
        let log = cluster.agents[cluster.leader()].log_tail();
        if log.contains("may not speak TLS") { Ok(()) } else { Err(log) }
    });
    let members = cluster.members(cluster.leader()).expect("it says");
    assert!(!members.iter().any(|member| member.id == "plain" && member.voter), "{members:?}");
    cluster.agents[outside].kill();
    cluster.serves("as before");
}

#[test]
fn a_server_with_the_certificate_of_another_does_not_start() {
    let certificates = Certificates::new();
    let mut agent = Agent::new(certificates.folder.path(), "n4");
    agent.flags = certificates.flags("n1");
    let output = run(&mut agent.command());
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && text.contains("was issued for n1, but this server has the id n4"),
        "{text}"
    );
}

#[test]
fn files_for_tls_that_cannot_be_used_stop_a_start() {
    let certificates = Certificates::new();
    let mut flags = certificates.flags("n1");
    flags[1] = flags[3].clone();
    let mut agent = Agent::new(certificates.folder.path(), "n1");
    agent.flags = flags;
    let output = run(&mut agent.command());
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{text}");
    assert!(text.contains("raft.tls: no certificate in") && text.contains("n1-key.pem"), "{text}");
}
