//! A minimal HTTP/1.1 client with keep-alive. Responses must have a `Content-Length`.

use load::Error;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub struct Connection {
    stream: BufReader<TcpStream>,
    /// The `X-Consul-Index` of the last read.
    pub index: u64,
}

impl Connection {
    pub async fn open(address: &str) -> Result<Self, Error> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), index: 0 })
    }

    /// Returns the response body. Any status other than 200 is an error.
    pub async fn send(&mut self, method: &str, path: &str, body: &[u8]) -> Result<Vec<u8>, Error> {
        let head =
            format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
        self.stream.write_all(&[head.as_bytes(), body].concat()).await?;

        let (mut status, mut header, mut length) = (String::new(), String::new(), None);
        self.stream.read_line(&mut status).await?;
        loop {
            header.clear();
            if self.stream.read_line(&mut header).await? == 0 {
                return Err("connection closed".into());
            }
            let Some((name, value)) = header.split_once(':') else { break };
            if name.eq_ignore_ascii_case("content-length") {
                length = Some(value.trim().parse()?);
            } else if name.eq_ignore_ascii_case("x-consul-index") {
                self.index = value.trim().parse()?;
            }
        }
        let mut response = vec![0; length.ok_or("response without Content-Length")?];
        self.stream.read_exact(&mut response).await?;
        if status.split(' ').nth(1) != Some("200") {
            return Err(format!("{}: {}", status.trim(), String::from_utf8_lossy(&response)).into());
        }
        Ok(response)
    }
}
