//! Connection setup: the TLS handshake, if configured, and the peer's identity.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use raft::internals::current_keys;
use raft::transport::tls::Revocation;
use raft::transport::tls::rustls::client::verify_server_name;
use raft::transport::tls::rustls::server::ParsedCertificate;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::network::security::Security;
use crate::network::security::caller::Remote;
use crate::network::security::certificates::Certificates;

/// The first byte of a TLS handshake; HTTP starts with a letter.
const HANDSHAKE: u8 = 0x16;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

pub(super) enum Accepted {
    /// The connection must be closed once the revocation completes.
    Ready(Stream, Remote, Option<Revocation>),
    /// Plaintext where TLS is required. The client gets an error.
    TlsRequired(Stream),
}

/// Sets up a connection. Cancelling closes it.
pub(super) async fn open(stream: TcpStream, from: IpAddr, security: &Security) -> io::Result<Accepted> {
    let mut first = [0];
    if security.certificates.is_some() || current_keys(&security.keyring).plaintext().is_some() {
        stream.peek(&mut first).await?;
    }
    // A reload may have changed the keys during the wait.
    let keys = current_keys(&security.keyring);
    if first[0] != HANDSHAKE {
        let is_accepted = match &security.certificates {
            Some(certificates) => certificates.current().config.optional,
            None => keys.accepts_plaintext(),
        };
        let (stream, remote) = (Either::Left(stream), Remote { from, server: false });
        return Ok(match is_accepted {
            true => Accepted::Ready(stream, remote, Some(keys.plaintext_revocation())),
            false => Accepted::TlsRequired(stream),
        });
    }
    let (stream, server, revocation) = match &security.certificates {
        Some(certificates) => timeout(HANDSHAKE_TIMEOUT, with_certificates(stream, certificates)).await??,
        None => {
            let (stream, revocation) = timeout(HANDSHAKE_TIMEOUT, keys.accept_client(stream)).await??;
            (stream, revocation.is_some(), revocation)
        }
    };
    Ok(Accepted::Ready(Either::Right(Box::new(stream)), Remote { from, server }, revocation))
}

/// Also returns whether the peer is a server.
async fn with_certificates(
    stream: TcpStream,
    certificates: &Certificates,
) -> io::Result<(TlsStream<TcpStream>, bool, Option<Revocation>)> {
    let current = certificates.current();
    let stream = TlsAcceptor::from(Arc::clone(&current.https)).accept(stream).await?;
    let peer_chain = stream.get_ref().1.peer_certificates();
    let server = peer_chain.and_then(<[_]>::first).is_some_and(|certificate| {
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|parsed| verify_server_name(&parsed, &current.config.name).is_ok())
    });
    let revocation = certificates.revocation(peer_chain.unwrap_or_default().to_vec());
    Ok((stream, server, Some(revocation)))
}
