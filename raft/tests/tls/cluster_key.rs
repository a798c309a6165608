//! Mutual TLS from a cluster key: strangers, the steps of a change, and what may listen beyond loopback.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use raft::transport::tls::rustls::pki_types::CertificateDer;
use raft::transport::tls::rustls::pki_types::pem::PemObject;
use raft::transport::tls::{ClusterKey, KeyError, Keyring, Plaintext};
use raft::transport::{StreamLayer, TcpLayer, TcpOptions, TcpTransport};
use raft::{Configuration, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::logs::capture_thread;
use crate::support::{
    Endpoint, RaftExt, Stores, TestServer, no_elections, round_trip, tcp_options, wait_until, with_timeout,
};

const ONES: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

fn key() -> ClusterKey {
    ClusterKey::generate().unwrap()
}

async fn transport(keyring: &Keyring) -> TcpTransport {
    TcpTransport::bind_with_key("127.0.0.1:0", keyring, tcp_options()).await.unwrap()
}

async fn endpoint(id: &str, keys: &[ClusterKey], plaintext: Plaintext) -> Endpoint {
    Endpoint::start(id, transport(&Keyring::new(keys, plaintext).unwrap()).await)
}

#[tokio::test]
async fn stranger_exchanges_no_request_and_both_sides_say_why() {
    let (logs, ours, theirs) = (capture_thread(), key(), key());
    let mut member = endpoint("member", std::slice::from_ref(&ours), Plaintext::Refuse).await;
    let mut other = endpoint("other", std::slice::from_ref(&theirs), Plaintext::Refuse).await;
    let mut plain = Endpoint::plain("plain").await;

    let error = other.send_expecting_failure(&member.peer).await.to_string();
    assert!(error.contains(&format!("does not have this server's cluster key, {}", theirs.id())), "{error}");
    let keys = format!("the peer has the cluster key {}, and this server has {}", theirs.id(), ours.id());
    wait_until("the warning", || logs.contains(&[&keys])).await;
    let error = plain.send_expecting_failure(&member.peer).await.to_string();
    assert!(error.contains("takes only TLS"), "{error}");
    wait_until("the warning", || logs.contains(&["the peer has no cluster key"])).await;

    member.send_expecting_failure(&other.peer).await;
    let error = member.send_expecting_failure(&plain.peer).await.to_string();
    assert!(error.contains("check that it has the cluster key"), "{error}");
    wait_until("the warning", || logs.contains(&["looks like a TLS handshake"])).await;
    for endpoint in [&mut member, &mut other, &mut plain] {
        assert!(endpoint.inbox.try_recv().is_err(), "a request reached {}", endpoint.peer.id);
    }
}

/// The steps of docs/operations/security.md.
fn steps(old: &ClusterKey, new: &ClusterKey) -> [(Vec<ClusterKey>, Plaintext); 6] {
    let (old, new) = (|| old.clone(), || new.clone());
    [
        (vec![old()], Plaintext::Send),
        (vec![old()], Plaintext::Accept),
        (vec![old()], Plaintext::Refuse),
        (vec![old(), new()], Plaintext::Refuse),
        (vec![new(), old()], Plaintext::Refuse),
        (vec![new()], Plaintext::Refuse),
    ]
}

#[tokio::test]
async fn adjacent_steps_interoperate() {
    let mut previous = Endpoint::plain("open").await;
    for (number, (keys, plaintext)) in steps(&key(), &key()).into_iter().enumerate() {
        let mut next = endpoint(&format!("step-{number}"), &keys, plaintext).await;
        round_trip(&mut previous, &mut next).await;
        round_trip(&mut next, &mut previous).await;
        previous = next;
    }
}

#[tokio::test]
async fn connection_closes_once_its_key_or_plaintext_is_refused() {
    let (old, new) = (key(), key());
    for plaintext in [Plaintext::Send, Plaintext::Refuse] {
        let keyring = || Keyring::new(std::slice::from_ref(&old), plaintext).unwrap();
        let bind = async |keyring: &Keyring| keyring.layer(TcpLayer::bind("127.0.0.1:0").await.unwrap());
        let changed = keyring();
        let (server, client) = (bind(&changed).await, bind(&keyring()).await);
        let peer = raft::core::Peer::new("server", server.bound_address().to_string());
        let dial = async {
            let mut stream = client.dial(&peer).await.unwrap();
            stream.write_all(b"ab").await.and(stream.flush().await).unwrap();
            stream
        };
        let (_dialled, accepted) = tokio::join!(dial, async { server.accept().await.unwrap().opening.await });
        let mut accepted = accepted.unwrap();

        changed.replace(&[new.clone(), old.clone()], plaintext).unwrap();
        assert_eq!(accepted.read_u16().await.unwrap().to_be_bytes(), *b"ab");
        let remove = async { changed.replace(std::slice::from_ref(&new), Plaintext::Refuse).unwrap() };
        let (read, ()) = tokio::join!(biased; with_timeout("the end", accepted.read_u8()), remove);
        assert_eq!(read.unwrap_err().kind(), ErrorKind::ConnectionAborted);
        assert!(accepted.write_all(b"c").await.is_err());
    }
}

#[tokio::test]
async fn forwarded_writes_succeed_while_a_key_is_enabled_and_rotated() {
    let steps = steps(&key(), &key());
    let keyrings = [(); 2].map(|()| Keyring::new(&steps[0].0, steps[0].1).unwrap());
    let mut servers = Vec::new();
    for (id, keyring) in ["leader", "follower"].into_iter().zip(&keyrings) {
        let transport = transport(keyring).await;
        servers.push(
            TestServer::start(id, Stores::default(), |it| it.config(no_elections()).transport(transport))
                .await,
        );
    }
    let (leader, follower) = (&servers[0].raft, &servers[1].raft);
    let members = vec![
        Server::voter("leader", leader.address().clone()),
        Server::nonvoter("follower", follower.address().clone()),
    ];
    leader.bootstrap(Configuration::new(members)).await.unwrap();
    leader.wait_until_ready().await;
    wait_until("the follower", || follower.current_metrics().leader.is_some()).await;

    let (written, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let write = async || {
        while !is_done.load(Relaxed) {
            follower.propose_to_leader("write").await.unwrap();
            written.fetch_add(1, Relaxed);
        }
    };
    let change = async {
        for (keys, plaintext) in &steps {
            for keyring in &keyrings {
                keyring.replace(keys, *plaintext).unwrap();
                let before = written.load(Relaxed);
                wait_until("more writes", || written.load(Relaxed) > before + 20).await;
            }
        }
        is_done.store(true, Relaxed);
    };
    tokio::join!(write(), write(), write(), change);
    assert_eq!(servers[0].commands().len(), written.load(Relaxed));
}

#[tokio::test]
async fn port_beyond_loopback_needs_a_required_key_or_insecure() {
    let options = |insecure| TcpOptions { advertise: Some("a.example:1".into()), insecure, ..tcp_options() };
    let error = TcpTransport::bind("0.0.0.0:0", options(false)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(error.to_string().contains("bind_with_key") && error.to_string().contains("insecure"), "{error}");
    TcpTransport::bind("0.0.0.0:0", options(true)).await.unwrap();

    let keys = [key()];
    for plaintext in [Plaintext::Send, Plaintext::Accept, Plaintext::Refuse] {
        let keyring = Keyring::new(&keys, plaintext).unwrap();
        let bound = TcpTransport::bind_with_key("0.0.0.0:0", &keyring, options(false)).await;
        assert_eq!(bound.is_ok(), plaintext == Plaintext::Refuse);
        let reopened = keyring.replace(&keys, Plaintext::Accept);
        assert_eq!(matches!(reopened, Err(KeyError::Reopening)), plaintext == Plaintext::Refuse);
    }
}

#[tokio::test]
async fn insecure_does_not_weaken_a_key() {
    let (keyring, options) =
        (Keyring::new(&[key()], Plaintext::Refuse), TcpOptions { insecure: true, ..tcp_options() });
    let transport = TcpTransport::bind_with_key("127.0.0.1:0", &keyring.unwrap(), options).await.unwrap();
    let member = Endpoint::start("member", transport);
    Endpoint::plain("plain").await.send_expecting_failure(&member.peer).await;
}

/// Servers of different releases, and the certificates that clients have stored, depend on these values. They were computed
/// with another implementation of HKDF and P-256.
#[test]
fn derivation_never_changes() {
    let key: ClusterKey = ONES.parse().unwrap();
    assert_eq!((key.reveal().as_str(), format!("{key:?}").as_str()), (ONES, "ClusterKey(d207de6ab86b)"));
    assert_eq!(key.derive("gossip")[..4], [135, 211, 203, 227]);
    let certificate = key.certificate();
    assert_eq!(certificate, key.certificate());
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    assert!(der.windows(8).any(|bytes| bytes == [226, 119, 14, 195, 207, 216, 51, 153]), "the public key");
}

#[test]
fn file_holds_only_whole_keys_and_errors_do_not_repeat_them() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |text: &str| {
        std::fs::write(&file, text).unwrap();
        ClusterKey::read_all(&file).map_err(|error| error.to_string())
    };
    let other = key();
    let both = read(&format!("\u{feff}{ONES}\r\n\r\n# next\r\n {}\r\n", other.reveal()));
    assert_eq!(both, Ok(vec![ONES.parse().unwrap(), other]));
    for invalid in ["correct horse battery staple", "c2hvcnQgc2VjcmV0", &ONES[4..]] {
        let error = read(&format!("{ONES}\n{invalid}")).unwrap_err();
        assert!(
            error.contains("line 2") && error.contains("32 random bytes") && !error.contains(invalid),
            "{error}"
        );
    }
    for count in [0, 9] {
        assert!(read(&format!("{ONES}\n").repeat(count)).unwrap_err().contains("1 to 8"));
    }
    assert!(!ClusterKey::read_all(ONES).unwrap_err().to_string().contains(ONES));
    #[cfg(unix)]
    {
        std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
        assert!(read(ONES).unwrap_err().contains("chmod 600"));
    }
}
