//! Connection setup: the TLS handshake, if configured, and the peer's identity.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use raft::transport::tls::Revocable;
use raft::transport::tls::rustls::client::verify_server_name;
use raft::transport::tls::rustls::server::ParsedCertificate;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::network::security::caller::Remote;
use crate::network::security::certificates::Certificates;

/// The first byte of a TLS handshake; HTTP starts with a letter.
const HANDSHAKE: u8 = 0x16;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Stream = Either<TcpStream, Box<Revocable<TlsStream<TcpStream>>>>;

pub(super) enum Accepted {
    Ready(Stream, Remote),
    /// Plaintext where TLS is required. The client gets an error.
    TlsRequired(Stream),
}

/// Sets up a connection. Cancelling closes it.
pub(super) async fn open(
    stream: TcpStream,
    from: IpAddr,
    certificates: Option<&Certificates>,
) -> io::Result<Accepted> {
    let remote = Remote { from, server: false };
    let Some(certificates) = certificates else {
        return Ok(Accepted::Ready(Either::Left(stream), remote));
    };
    let mut first = [0];
    stream.peek(&mut first).await?;
    let current = certificates.current();
    if first[0] != HANDSHAKE {
        let stream = Either::Left(stream);
        return Ok(match current.config.optional {
            true => Accepted::Ready(stream, remote),
            false => Accepted::TlsRequired(stream),
        });
    }
    let accepting = TlsAcceptor::from(Arc::clone(&current.https)).accept(stream);
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting).await??;
    let peer_chain = stream.get_ref().1.peer_certificates();
    let server = peer_chain.and_then(<[_]>::first).is_some_and(|certificate| {
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|parsed| verify_server_name(&parsed, &current.config.name).is_ok())
    });
    let revocation = certificates.revocation(peer_chain.unwrap_or_default().to_vec());
    Ok(Accepted::Ready(
        Either::Right(Box::new(Revocable::new(stream, revocation))),
        Remote { server, ..remote },
    ))
}
