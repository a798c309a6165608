//! A minimal HTTP server for CLI tests: one request per connection, responses from a closure.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::client::Client;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReceivedRequest {
    pub(crate) method: String,
    /// Path and query as sent.
    pub(crate) target: String,
    pub(crate) body: Vec<u8>,
}

/// Runs until the test process exits.
pub(crate) struct FakeServer {
    address: SocketAddr,
    received: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl FakeServer {
    /// Listens on a free port, and responds with the status and body that `handler` returns.
    pub(crate) fn start(handler: impl Fn(&ReceivedRequest) -> (u16, String) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port on loopback");
        let address = listener.local_addr().expect("the port just bound");
        let received = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&received);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if let Some(request) = read_request(&stream) {
                    log.lock().expect("the mutex is not poisoned").push(request.clone());
                    let (status, body) = handler(&request);
                    write_response(&stream, status, &body);
                }
            }
        });
        Self { address, received }
    }

    pub(crate) fn address(&self) -> String {
        self.address.to_string()
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(&self.address(), Duration::from_secs(60)).expect("a valid loopback address")
    }

    /// All requests so far, as `METHOD target`.
    pub(crate) fn requests(&self) -> Vec<String> {
        let received = self.received.lock().expect("the mutex is not poisoned");
        received.iter().map(|request| format!("{} {}", request.method, request.target)).collect()
    }

    pub(crate) fn last_body(&self) -> Vec<u8> {
        let received = self.received.lock().expect("the mutex is not poisoned");
        received.iter().rfind(|request| request.method != "GET").expect("a request").body.clone()
    }
}

fn read_request(stream: &TcpStream) -> Option<ReceivedRequest> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let mut words = line.split_whitespace();
    let (method, target) = (words.next()?.to_owned(), words.next()?.to_owned());
    let mut length = 0;
    loop {
        let mut header = String::new();
        reader.read_line(&mut header).ok()?;
        let Some((name, value)) = header.split_once(':') else { break };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse().ok()?;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some(ReceivedRequest { method, target, body })
}

fn write_response(mut stream: &TcpStream, status: u16, body: &str) {
    let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    // Some tests disconnect on purpose.
    let _ = stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body.as_bytes()));
}
