//! The end of a handshake that has failed.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::rustls;

/// The first byte of a TLS handshake. No Raft request starts with it.
pub(super) const HANDSHAKE: u8 = 0x16;
/// Byte and time limits for draining a connection after a failed handshake. Closing it with unread data would
/// reset it, and the peer would miss the TLS alert.
const LINGER_BYTES: u64 = 64 << 10;
const LINGER: Duration = Duration::from_secs(1);

/// Drains the connection so that the peer can read the TLS alert.
pub(super) async fn linger(mut plain: impl AsyncRead + AsyncWrite + Unpin) {
    let reading = async {
        plain.shutdown().await?;
        tokio::io::copy(&mut (&mut plain).take(LINGER_BYTES), &mut tokio::io::sink()).await
    };
    // Best effort: the data, errors and a timeout are all ignored.
    let _ = timeout(LINGER, reading).await;
}

/// Wraps a handshake error, adding a hint at the likely cause.
pub(super) fn handshake_error(error: &io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let hint = match (inner, error.kind()) {
        (Some(rustls::Error::InvalidMessage(_)), _) => "; the other side does not seem to speak TLS",
        (None, io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            "; closed by the other side, which may not speak TLS"
        }
        _ => "",
    };
    io::Error::new(error.kind(), format!("no TLS connection: {error}{hint}"))
}
