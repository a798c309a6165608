//! What comes before the first request of a connection: TLS where this server has it, and who is there.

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

use crate::security::caller::Visitor;
use crate::security::certificates::Certificates;

/// The first byte of whoever begins TLS; HTTP begins with a letter.
const HANDSHAKE: u8 = 0x16;
/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Stream = Either<TcpStream, Box<Revocable<TlsStream<TcpStream>>>>;

/// How somebody has come in.
pub(super) enum Entry {
    /// As it should be.
    Welcome(Stream, Visitor),
    /// Without TLS where that is needed. It hears so.
    Plain(Stream),
}

/// Cancel safe, in that the connection ends.
pub(super) async fn open(
    stream: TcpStream,
    from: IpAddr,
    certificates: Option<&Certificates>,
) -> io::Result<Entry> {
    let visitor = Visitor { from, server: false };
    let Some(certificates) = certificates else {
        return Ok(Entry::Welcome(Either::Left(stream), visitor));
    };
    let mut first = [0];
    stream.peek(&mut first).await?;
    let current = certificates.current();
    if first[0] != HANDSHAKE {
        let stream = Either::Left(stream);
        return Ok(match current.config.optional {
            true => Entry::Welcome(stream, visitor),
            false => Entry::Plain(stream),
        });
    }
    let accepting = TlsAcceptor::from(Arc::clone(&current.https)).accept(stream);
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting).await??;
    let shown = stream.get_ref().1.peer_certificates();
    let server = shown.and_then(<[_]>::first).is_some_and(|certificate| {
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|parsed| verify_server_name(&parsed, &current.config.name).is_ok())
    });
    let revocation = certificates.revocation(shown.unwrap_or_default().to_vec());
    Ok(Entry::Welcome(
        Either::Right(Box::new(Revocable::new(stream, revocation))),
        Visitor { server, ..visitor },
    ))
}
