//! Task traces, as received by an OpenTelemetry collector on loopback.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};

use serde_json::Value;
use starling::ConnectOptions;
use starling_integration_tests::processes::{ProcessCluster, TEST_TIMEOUT};
use starling_integration_tests::tasks;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

/// A collector that keeps the spans which it receives.
struct Collector {
    url: String,
    spans: Arc<(Mutex<Vec<Value>>, Condvar)>,
}

impl Collector {
    fn start() -> Collector {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let spans: Arc<(Mutex<Vec<Value>>, Condvar)> = Arc::default();
        let received = Arc::clone(&spans);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let received = Arc::clone(&received);
                std::thread::spawn(move || serve(&stream, &received));
            }
        });
        Collector { url, spans }
    }

    /// Waits for this many spans.
    fn wait_for(&self, count: usize) -> Vec<Value> {
        let (spans, changed) = &*self.spans;
        let is_incomplete = |spans: &mut Vec<Value>| spans.len() < count;
        let (spans, waited) = changed.wait_timeout_while(spans.lock().unwrap(), TEST_TIMEOUT, is_incomplete).unwrap();
        assert!(!waited.timed_out(), "expected {count} spans, received {spans:#?}");
        spans.clone()
    }
}

/// Answers the requests of a connection until it is closed.
fn serve(stream: &TcpStream, received: &(Mutex<Vec<Value>>, Condvar)) {
    let (mut reader, mut writer) = (BufReader::new(stream), stream);
    while let Some(body) = next_body(&mut reader) {
        let request: Value = serde_json::from_slice(&body).unwrap();
        let spans = request["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().unwrap().clone();
        received.0.lock().unwrap().extend(spans);
        received.1.notify_all();
        writer.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").unwrap();
    }
}

/// The body of the next request; `None` if the connection is closed.
fn next_body(reader: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut length = 0;
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).ok()? == 0 {
            return None;
        }
        match line.trim_end().split_once(':') {
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => length = value.trim().parse().ok()?,
            // An empty line ends the header.
            None if line.trim().is_empty() => break,
            _ => {}
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some(body)
}

/// The ids of the trace and of the span.
fn key(span: &Value) -> (&str, &str) {
    (span["traceId"].as_str().unwrap(), span["spanId"].as_str().unwrap())
}

/// The names of a span and of its ancestors, which must all be in its trace.
fn path(span: &Value, spans: &BTreeMap<(&str, &str), &Value>) -> String {
    let text = |field: &str| span[field].as_str().unwrap();
    match text("parentSpanId") {
        "" => text("name").to_owned(),
        parent => format!("{} > {}", path(spans[&(key(span).0, parent)], spans), text("name")),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_on_two_workers_is_one_trace_whose_spans_link_up() {
    let collector = Collector::start();
    let endpoint = ["--otlp-endpoint", &collector.url];
    let mut processes = ProcessCluster::start_with(NODE, 0, &endpoint.map(OsStr::new)).unwrap();
    for name in ["one", "two"] {
        processes.start_worker(&[&endpoint[..], &["--name", name]].concat()).unwrap();
    }
    let options = ConnectOptions { name: Some("nightly".to_owned()), ..ConnectOptions::default() };
    let cluster = processes.connect_with(options).await.unwrap();
    let part = cluster.submit(tasks::bytes::task(1_000_u64, 1_u8).workers(["one"]));
    let sum = cluster.submit(tasks::sum_bytes::task(&part, &part).workers(["two"]));
    assert_eq!(sum.result().await.unwrap(), 2_000);

    let spans = tokio::task::spawn_blocking(move || collector.wait_for(6)).await.unwrap();
    let by_id = spans.iter().map(|span| (key(span), span)).collect();
    let mut paths: Vec<String> = spans.iter().map(|span| path(span, &by_id)).collect();
    paths.sort();
    let expected = [
        "nightly",
        "nightly > starling_integration_tests::tasks::bytes",
        "nightly > starling_integration_tests::tasks::bytes > run starling_integration_tests::tasks::bytes",
        "nightly > starling_integration_tests::tasks::sum_bytes",
        "nightly > starling_integration_tests::tasks::sum_bytes > fetch an input",
        "nightly > starling_integration_tests::tasks::sum_bytes > run starling_integration_tests::tasks::sum_bytes",
    ];
    assert_eq!(paths, expected);
}
