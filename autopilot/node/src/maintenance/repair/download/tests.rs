//! Downloads from a source that misbehaves.

use autopilot_operator::http::Source;
use raft::{Configuration, LogIndex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::config::SecurityConfig;
use crate::maintenance::repair::transfer::SnapshotStream;
use crate::network::security::Security;

fn state() -> Vec<u8> {
    (0..200_000_u32).flat_map(u32::to_le_bytes).collect()
}

/// `alter` changes each response body, and returns whether the connection is closed afterwards.
async fn download(
    size: u64,
    patience: Duration,
    alter: fn(&mut Vec<u8>) -> bool,
) -> Result<Vec<u8>, Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let from = Peer { id: None, http: listener.local_addr()? };
    // The source shares the download's thread, so work for each request would delay its responses to probes.
    let state = Bytes::from(state());
    let serve = async {
        let mut open = Vec::new();
        loop {
            let (mut socket, mut request, mut body) = (listener.accept().await?.0, [0; 1000], Vec::new());
            let length = socket.read(&mut request).await?;
            let target = str::from_utf8(&request[..length])?.split(' ').nth(1).unwrap_or_default();
            let offset =
                target.split_once("term=2&index=9&offset=").map_or(Ok(0), |(_, offset)| offset.parse())?;
            let meta = SnapshotMeta {
                last: EntryId::new(2, 9),
                configuration: Configuration::default(),
                configuration_index: LogIndex(1),
                size,
                annex: Default::default(),
            };
            let mut stream = SnapshotStream::new((meta, Box::new(io::Cursor::new(state.clone()))), offset)?;
            while target.starts_with(PATH) && stream.write(&mut body)? {}
            let head =
                format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
            let closes = body.is_empty() || alter(&mut body);
            let _ = socket.write_all(&[head.as_bytes(), &body].concat()).await;
            open.extend((!closes).then_some(socket));
        }
    };
    let (SecurityConfig { tokens, limits, .. }, directory) =
        (SecurityConfig::default(), tempfile::tempdir()?);
    let peers = PeerClient::new(Arc::new(Security::new(tokens, limits)), Arc::default());
    let store = async |_, state: StateReader| {
        Ok(crate::system::files::unblock(|| io::BufReader::new(state).bytes().collect()).await?)
    };
    let download = Download { peers, budget: Budget::new(directory.path()), cluster: None, from, patience };
    tokio::select! {
        stored = download.run(SnapshotKind::Current, store) => stored,
        failed = serve => failed,
    }
}

const SIZE: u64 = 800_000;
const LONG: Duration = Duration::from_secs(60);

#[tokio::test]
async fn broken_connections_resume() {
    let cut = |body: &mut Vec<u8>| {
        body.truncate(300_000);
        true
    };
    assert!(download(SIZE, LONG, cut).await.unwrap() == state());
}

#[tokio::test]
async fn flipped_bit_fails() {
    let flip = |body: &mut Vec<u8>| {
        body[5000] ^= 1;
        true
    };
    assert!(download(SIZE, LONG, flip).await.unwrap_err().text.contains("checksum"));
}

#[tokio::test]
async fn hanging_source_times_out() {
    let hang = |body: &mut Vec<u8>| body.pop().is_none();
    assert!(download(SIZE, Duration::from_millis(500), hang).await.unwrap_err().timed_out);
}

#[tokio::test]
async fn space_is_checked_first() {
    assert!(download(1 << 60, LONG, |_| true).await.unwrap_err().text.contains("free some disk space"));
}
