//! Events and log lines of Python processes. `python/starling/_worker/events.py` is the other side.
//!
//! They have a socket of their own, so that any thread can send them at any time. Each packet is a [`Message`] in JSON.
//! The socket's buffer is the only queue: a process that sends faster than the cluster logs has to wait.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};
use serde_json::json;
use starling_client::coordination::CoordinationError;
use starling_client::{Cluster, CurrentNode};
use starling_core::coordination::TEXT_BYTES_MAX;
use starling_link::NodeLog;
use starling_runtime::os;
use tokio::net::UnixDatagram;

use crate::worker::PythonWorker;
use crate::{native_calls, start_up, store_traffic};

/// The maximum size of a batch of messages that is logged at once.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// The largest size of the messages in one event of a topic, which leaves room for the JSON around them.
const EVENT_BYTES_MAX: usize = TEXT_BYTES_MAX - 64;
const LOG_LINES_MAX: usize = 1_000;
/// The interval for polling whether a process has exited, on platforms where its socket does not report that.
const EXIT_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Message {
    /// A topic, and a message in base64.
    Event(String, String),
    Log(LogLine),
    NativeCalls(native_calls::Report),
    StoreTraffic(store_traffic::Report),
    Imports(start_up::ImportReport),
    /// Requests an acknowledgement with this number once all earlier messages are logged.
    Flush(u64),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogLine {
    at_ms: u64,
    level: String,
    text: String,
}

/// The last lines that the processes of a worker have logged.
#[derive(Default)]
pub(crate) struct WorkerLog(Mutex<VecDeque<LogLine>>);

impl WorkerLog {
    fn push(&self, line: LogLine) {
        let mut lines = self.0.lock();
        if lines.len() == LOG_LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(line);
    }

    /// These lines and the node's own warnings and errors, oldest first.
    pub(crate) fn lines(&self) -> Vec<LogLine> {
        let node_lines = NodeLog::last_lines(u32::MAX).into_iter().map(|line| {
            let level = if line.is_error { "ERROR" } else { "WARNING" };
            LogLine { at_ms: line.at_ms, level: level.to_owned(), text: line.text }
        });
        let mut lines: Vec<LogLine> = node_lines.chain(self.0.lock().iter().cloned()).collect();
        lines.sort_by_key(|line| line.at_ms);
        lines
    }
}

/// Creates the event socket for a process, and reads it until the process closes it.
pub(crate) fn open(node: &CurrentNode, process: u32) -> io::Result<OwnedFd> {
    let (host_end, child_end) = os::sockets::packet_pair()?;
    tokio::spawn(serve(UnixDatagram::from_std(host_end.into())?, node.clone(), process));
    Ok(child_end)
}

/// Waits for a packet, and returns its length; 0 after the last one.
async fn receive(socket: &UnixDatagram, packet: &mut [u8], process: u32) -> io::Result<usize> {
    if !os::is_portable() {
        return socket.recv(packet).await;
    }
    loop {
        let was_alive = Pid::from_raw(process as i32).is_some_and(|id| test_kill_process(id).is_ok());
        match tokio::time::timeout(EXIT_POLL_INTERVAL, socket.recv(packet)).await {
            Ok(received) => return received,
            Err(_) if was_alive => {}
            Err(_) => return Ok(0),
        }
    }
}

async fn serve(socket: UnixDatagram, node: CurrentNode, process: u32) {
    let (worker, mut packet) = (PythonWorker::of(&node), vec![0; 2 * TEXT_BYTES_MAX]);
    while let Ok(mut length @ 1..) = receive(&socket, &mut packet, process).await {
        let (mut events, mut flush, mut nbytes) = (BTreeMap::<String, Vec<String>>::new(), None, 0);
        while length > 0 {
            match serde_json::from_slice(&packet[..length]) {
                Ok(Message::Event(topic, message)) => events.entry(topic).or_default().push(message),
                Ok(Message::Log(line)) => worker.log.push(line),
                Ok(Message::NativeCalls(report)) => worker.native_calls.receive(&node, report),
                Ok(Message::StoreTraffic(report)) => worker.store_traffic.receive(&node, &report),
                Ok(Message::Imports(report)) => worker.start_up.receive(report),
                Ok(Message::Flush(number)) => flush = Some(number),
                Err(error) => tracing::warn!(%error, "an event of a Python process cannot be read"),
            }
            nbytes += length;
            length = if nbytes < BATCH_BYTES_MAX { socket.try_recv(&mut packet).unwrap_or(0) } else { 0 };
        }
        for (topic, messages) in events {
            if let Err(error) = log_from_node(node.clone(), &topic, &messages).await {
                tracing::warn!(topic, count = messages.len(), %error, "dropped events from tasks");
            }
        }
        if let Some(number) = flush {
            // The process may have exited.
            let _ = socket.send(&number.to_le_bytes()).await;
        }
    }
}

pub(crate) async fn log_from_node(
    node: CurrentNode,
    topic: &str,
    messages: &[String],
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let cluster = tokio::task::spawn_blocking(move || node.cluster()).await??;
    Ok(log(&cluster, topic, messages).await?)
}

/// Logs Python's messages in as few events as possible, because each event costs a Raft round trip.
pub(crate) async fn log(cluster: &Cluster, topic: &str, mut messages: &[String]) -> Result<(), CoordinationError> {
    while !messages.is_empty() {
        let mut nbytes = 0;
        let overflow_index = messages.iter().position(|message| {
            nbytes += message.len() + r#""","#.len();
            nbytes > EVENT_BYTES_MAX
        });
        let (batch, rest) = messages.split_at(overflow_index.unwrap_or(messages.len()).max(1));
        cluster.log_event(topic, &json!({"starling.python": batch})).await?;
        messages = rest;
    }
    Ok(())
}
