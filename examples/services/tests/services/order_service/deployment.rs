//! The processes of the order service, with their provider, their logs and their projection.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::TryStreamExt;
use nix::sys::signal::Signal;
use rusqlite::Connection;
use serde::Deserialize;
use serde_json::Value;
use starling::entities::{EntityAdmin, admin_of};
use starling::{Cluster, ClusterSecret, ConnectOptions};
use starling_testing::reserve_port;
use tempfile::TempDir;

use super::provider::Provider;
use crate::service::{SECRET, Service, TEST_TIMEOUT, example};

pub(super) const FIRST_BUILD: &str = "order_service";
pub(super) const NEXT_BUILD: &str = "order_service_next";
/// The number of lines of each log that a failed test prints.
const PRINTED_LINES: usize = 80;

/// An order of either version.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct Order {
    pub(super) status: String,
    pub(super) cents: u64,
    pub(super) placed_at_ms: u64,
    pub(super) charge_id: Option<String>,
    pub(super) note: Option<String>,
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    body: String,
}

impl Response {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }

    pub(super) fn order(&self) -> Order {
        assert!(matches!(self.status, 200 | 202), "{self:?}");
        serde_json::from_str(&self.body).unwrap()
    }
}

pub(super) struct Deployment {
    pub(super) provider: Arc<Provider>,
    charge_retry_seconds: u64,
    secret: ClusterSecret,
    /// The address of each node for other nodes.
    node_addresses: Vec<String>,
    /// The process of each node, while it takes requests.
    processes: Mutex<Vec<Option<Service>>>,
    directory: TempDir,
}

impl Deployment {
    /// Starts the first build on this many nodes.
    pub(super) fn start(node_count: usize, charge_retry_seconds: u64) -> Deployment {
        let deployment = Deployment {
            provider: Provider::start(),
            charge_retry_seconds,
            secret: ClusterSecret::generate(),
            node_addresses: (0..node_count).map(|_| format!("127.0.0.1:{}", reserve_port())).collect(),
            processes: Mutex::new((0..node_count).map(|_| None).collect()),
            directory: tempfile::tempdir().unwrap(),
        };
        deployment.start_all();
        deployment
    }

    pub(super) fn start_all(&self) {
        std::thread::scope(|threads| {
            for node in 0..self.node_addresses.len() {
                threads.spawn(move || self.start_node(node, FIRST_BUILD));
            }
        });
    }

    /// Returns once the node is ready.
    pub(super) fn start_node(&self, node: usize, build: &str) {
        let mut command = Command::new(example(build));
        command.env(SECRET, self.secret.to_text()).env("NO_PROXY", "127.0.0.1");
        command.arg("--data-dir").arg(self.directory.path().join(node.to_string()));
        command.args(["--node", &self.node_addresses[node], "--provider", &self.provider.url]);
        command.arg(format!("--charge-retry-seconds={}", self.charge_retry_seconds));
        if self.node_addresses.len() > 1 {
            command.arg(format!("--join={}", self.node_addresses.join(",")));
        }
        // The middle node follows the feed with each build, while another node has the other build.
        if node == self.node_addresses.len() / 2 {
            command.arg("--projection").arg(self.projection_path());
        }
        command.stderr(File::options().create(true).append(true).open(self.log_path(node)).unwrap());
        let process = Service::run(&mut command);
        wait_for_probe(&process.address, "GET /ready");
        self.processes.lock().unwrap()[node] = Some(process);
    }

    pub(super) fn kill_node(&self, node: usize) {
        self.processes.lock().unwrap()[node] = None;
    }

    pub(super) fn kill_all(&self) {
        let mut processes = self.processes.lock().unwrap();
        processes.iter().flatten().for_each(|process| process.signal(Signal::SIGKILL));
        processes.fill_with(|| None);
    }

    pub(super) fn stop_node(&self, node: usize) {
        wait_for_probe(&self.address(node).unwrap(), "GET /safe-to-stop");
        let process = self.processes.lock().unwrap()[node].take().unwrap();
        process.stop(Signal::SIGTERM);
    }

    fn address(&self, node: usize) -> Option<String> {
        let processes = self.processes.lock().unwrap();
        processes[node % processes.len()].as_ref().map(|process| process.address.clone())
    }

    pub(super) fn request(&self, request: &str) -> Response {
        self.send(0, request, "", "")
    }

    pub(super) fn place(&self, first_node: usize, id: &str, key: &str, body: &Value) -> Response {
        self.send(first_node, &format!("POST /orders/{id}"), &format!("Idempotency-Key: {key}\r\n"), &body.to_string())
    }

    /// Repeats a request on one node after the other, while it fails or meets a build that lacks one of its fields.
    pub(super) fn send(&self, first_node: usize, request: &str, headers: &str, body: &str) -> Response {
        let mut nodes = first_node..;
        retry(request, || {
            let address = self.address(nodes.next().unwrap()).context("the node is down")?;
            let response = exchange(&address, request, headers, body)?;
            anyhow::ensure!(response.status < 500 && !response.body.contains("unknown field `note`"), "{response:?}");
            Ok(response)
        })
    }

    pub(super) fn wait_for_status(&self, id: &str, status: &str) -> Order {
        retry(&format!("the status {status} of {id}"), || {
            let order = self.request(&format!("GET /orders/{id}")).order();
            anyhow::ensure!(order.status == status, "{order:?}");
            Ok(order)
        })
    }

    pub(super) fn administer<T>(&self, operation: impl AsyncFnOnce(EntityAdmin) -> T) -> T {
        let options = ConnectOptions { secret: Some(self.secret.clone()), ..ConnectOptions::default() };
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let cluster = Box::pin(Cluster::connect_with(&self.node_addresses[0], options)).await.unwrap();
            operation(admin_of(&cluster)).await
        })
    }

    pub(super) fn scan(&self) -> BTreeMap<String, Order> {
        let states = self.administer(async |admin| admin.scan_encoded("order").try_collect::<Vec<_>>().await.unwrap());
        states.into_iter().map(|(id, (_, state))| (id, state.decode().unwrap())).collect()
    }

    pub(super) fn projection_path(&self) -> PathBuf {
        self.directory.path().join("orders.db")
    }

    pub(super) fn execute_sql(&self, sql: &str) {
        retry(sql, || Ok(Connection::open(self.projection_path())?.execute_batch(sql)?));
    }

    pub(super) fn wait_for_projection(&self, expected: &BTreeMap<String, Order>) {
        retry("the projection", || {
            let projection = self.read_projection()?;
            anyhow::ensure!(projection == *expected, "it has {projection:?} instead of {expected:?}");
            Ok(())
        });
    }

    fn read_projection(&self) -> anyhow::Result<BTreeMap<String, Order>> {
        let database = Connection::open(self.projection_path())?;
        let mut query = database.prepare("SELECT id, state, status, cents FROM orders")?;
        let mut rows = query.query(())?;
        let mut orders = BTreeMap::<String, Order>::new();
        while let Some(row) = rows.next()? {
            let order: Order = serde_json::from_str(&row.get::<_, String>("state")?)?;
            assert_eq!(row.get::<_, String>("status")?, order.status);
            assert_eq!(u64::from(row.get::<_, u32>("cents")?), order.cents);
            orders.insert(row.get("id")?, order);
        }
        Ok(orders)
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("{node}.log"))
    }

    /// Returns what all processes of each node have logged.
    pub(super) fn read_logs(&self) -> Vec<String> {
        let read_log =
            |node| String::from_utf8_lossy(&std::fs::read(self.log_path(node)).unwrap_or_default()).into_owned();
        (0..self.node_addresses.len()).map(read_log).collect()
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (node, log) in self.read_logs().iter().enumerate() {
                let lines = Vec::from_iter(log.lines());
                eprintln!(
                    "the log of node {node} ends with:\n{}",
                    lines[lines.len().saturating_sub(PRINTED_LINES)..].join("\n")
                );
            }
        }
    }
}

/// Repeats an attempt until it succeeds. The deadline only ends a test that hangs.
fn retry<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> T {
    let deadline = Instant::now() + 3 * TEST_TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "the wait for {what} has timed out: {error:#}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

pub(super) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    retry(what, || condition().then_some(()).context("the condition is false"));
}

fn wait_for_probe(address: &str, request: &str) {
    retry(request, || {
        let response = exchange(address, request, "", "")?;
        anyhow::ensure!(response.status == 200, "{response:?}");
        Ok(())
    });
}

/// Sends one request. Each of the headers ends with its line break.
fn exchange(address: &str, request: &str, headers: &str, body: &str) -> anyhow::Result<Response> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;
    let head = format!("{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}");
    let content = format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all((head + &content).as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("the answer was lost")?;
    Ok(Response { status: head.split(' ').nth(1).context("no status")?.parse()?, body: body.to_owned() })
}
