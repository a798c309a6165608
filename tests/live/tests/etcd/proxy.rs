//! A TCP proxy that injects faults.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::spawn;

use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct Faults {
    /// Connections whose first request contains one of these strings silently lose their data.
    pub(super) discard: Vec<String>,
    /// Responds to `GET /metrics` with 403.
    pub(super) forbid_metrics: bool,
}

/// Forwards from one `http://` URL to another.
pub(super) fn start(from: &str, to: &str) -> Arc<Mutex<Faults>> {
    let listener = TcpListener::bind(from.trim_start_matches("http://")).unwrap();
    let (to, faults) = (to.trim_start_matches("http://").to_owned(), Arc::default());
    let shared = Arc::downgrade(&faults);
    spawn(move || {
        for client in listener.incoming().flatten() {
            let Some(faults) = shared.upgrade() else { return };
            let Ok(server) = TcpStream::connect(&to) else { continue };
            spawn(move || {
                let mut peeked = [0; 1024];
                let length = client.peek(&mut peeked).unwrap_or(0);
                let first_request = String::from_utf8_lossy(&peeked[..length]);
                std::thread::scope(|scope| {
                    scope.spawn(|| forward(&server, &client, &first_request, &faults));
                    forward(&client, &server, &first_request, &faults);
                });
            });
        }
    });
    faults
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, first_request: &str, faults: &Mutex<Faults>) {
    let _ = to.set_nodelay(true);
    let (mut buffer, mut lost_data) = ([0; 8192], false);
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let data = &buffer[..length];
        if faults.lock().discard.iter().any(|text| first_request.contains(text)) {
            lost_data = true;
        } else if data.starts_with(b"GET /metrics") && faults.lock().forbid_metrics {
            let _ = from.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
        } else if lost_data || to.write_all(data).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
