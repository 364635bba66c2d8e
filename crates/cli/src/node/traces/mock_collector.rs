//! An HTTP server for tests, which records requests and gives prepared responses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Instant;

use reqwest::Url;

/// In place of a response, closes the connection.
pub(super) const HANG_UP: &str = "";

pub(super) struct MockCollector {
    pub(super) url: Url,
    requests: Receiver<Request>,
}

pub(super) struct Request {
    pub(super) at: Instant,
    pub(super) head: String,
    pub(super) body: String,
}

impl MockCollector {
    /// Each response is a status with optional headers. Further requests succeed.
    pub(super) fn start(responses: &'static [&'static str]) -> MockCollector {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let (sender, requests) = sync_channel(16);
        std::thread::spawn(move || {
            for response in responses.iter().copied().chain(std::iter::repeat("200 OK")) {
                let (mut stream, _) = listener.accept().unwrap();
                sender.send(read_request(&stream)).unwrap();
                if response != HANG_UP {
                    write!(stream, "HTTP/1.1 {response}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").unwrap();
                }
            }
        });
        MockCollector { url, requests }
    }

    /// The requests since the last call.
    pub(super) fn requests(&self) -> Vec<Request> {
        self.requests.try_iter().collect()
    }
}

fn read_request(stream: &TcpStream) -> Request {
    let mut reader = BufReader::new(stream);
    let (mut head, mut body) = (String::new(), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert!(reader.read_line(&mut head).unwrap() > 0, "the request is truncated");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    reader.take(length.parse().unwrap()).read_to_string(&mut body).unwrap();
    Request { at: Instant::now(), head, body }
}
