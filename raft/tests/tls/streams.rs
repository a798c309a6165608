//! Streams whose peer is no longer trusted.

use std::io::{ErrorKind, IoSlice};

use raft::transport::ByteStream;
use raft::transport::tls::Revocable;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex};
use tokio::sync::oneshot;

use crate::support::read_to_end;

#[tokio::test(start_paused = true)]
async fn revoked_stream_can_only_be_shut_down() {
    let ((near, mut far), (revoke, revoked)) = (duplex(64), oneshot::channel::<()>());
    let mut stream = Revocable::new(near, Box::pin(async { revoked.await.unwrap() }));
    far.write_all(b"xy").await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'x');
    let parts = [IoSlice::new(b"cd")];
    assert_eq!([stream.write(b"ab").await.unwrap(), stream.write_vectored(&parts).await.unwrap()], [2, 2]);
    revoke.send(()).unwrap();
    let errors = [
        stream.read_u8().await.err(),
        stream.write_u8(0).await.err(),
        stream.write_vectored(&parts).await.err(),
        stream.flush().await.err(),
    ];
    assert_eq!(errors.map(|error| error.unwrap().kind()), [ErrorKind::ConnectionAborted; 4]);
    assert!(format!("{stream:?}").contains("revoked: true"));
    stream.shutdown().await.unwrap();
    assert_eq!(read_to_end(far).await, b"abcd");
    assert!(stream.is_write_vectored());
    assert!(!Revocable::new(ByteStream::new(stream), Box::pin(async {})).is_write_vectored());
}
