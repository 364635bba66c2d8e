//! A remote node, run through an `ssh` child process. It exits when its standard input closes: when the connection
//! drops, this process exits, or the node is stopped.

use std::process::Stdio;
use std::time::Duration;

use starling_runtime::command::command_name;
use starling_runtime::secret::ClusterSecret;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::SshError;
use super::shell::{Ssh, exit_reason};
use crate::node::banner::IS_READY;
use crate::node::run_loop::LISTENING;
use crate::output::print::eprint_line;
use crate::process::cached_copy::STARTED_BY_ENV;
use crate::text::shell::shell_quote;
use crate::text::table_format::sanitize;

/// The keep-alive interval. A node exits after a minute without a keep-alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node may take to exit before its connection is closed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum line length in bytes. Longer lines are split.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// The maximum number of events per node.
pub(super) const EVENTS_MAX: usize = 2;

/// A node's event, with the node's number.
#[derive(Debug)]
pub(super) struct NodeEvent {
    pub(super) node: usize,
    pub(super) kind: NodeEventKind,
}

/// The events of a node.
#[derive(Debug)]
pub(super) enum NodeEventKind {
    /// The node has started, and listens on these addresses.
    Ready(Vec<String>),
    /// The node exited, for this reason.
    Ended(String),
}

/// A remote node. Dropping this closes its standard input.
#[derive(Debug)]
pub(super) struct RemoteNode {
    pub(super) host: String,
    stop_tx: oneshot::Sender<()>,
    output_task: JoinHandle<()>,
}

impl RemoteNode {
    /// Starts a node on a host, tagging its events with this index. `program` is already shell-quoted.
    pub(super) fn start(
        ssh: &Ssh,
        host: &str,
        program: &str,
        args: &[String],
        secret: &ClusterSecret,
        node: usize,
        events: mpsc::Sender<NodeEvent>,
    ) -> Result<RemoteNode, SshError> {
        let mut child = ssh.command(host).stdout(Stdio::null()).spawn().map_err(SshError::NoSsh)?;
        let args: Vec<String> = args.iter().map(|arg| shell_quote(arg)).collect();
        let input = format!(
            "IFS= read -r STARLING_SECRET; export STARLING_SECRET {STARTED_BY_ENV}={}; exec {program} {}\n{}\n",
            shell_quote(command_name()),
            args.join(" "),
            secret.to_text()
        );
        let (stop_tx, stop_rx) = oneshot::channel();
        if let Some(stdin) = child.stdin.take() {
            tokio::spawn(keep_alive(stdin, input, stop_rx));
        }
        let output_task = tokio::spawn(forward_output(child, host.to_owned(), node, events));
        Ok(RemoteNode { host: host.to_owned(), stop_tx, output_task })
    }

    /// Stops the node, and waits for it to exit.
    pub(super) async fn stop(self) {
        let RemoteNode { stop_tx, mut output_task, .. } = self;
        drop(stop_tx);
        if timeout(STOP_TIMEOUT, &mut output_task).await.is_err() {
            // This drops the `ssh`, which is killed then.
            output_task.abort();
        }
    }
}

/// Writes the node's input, and then keep-alives until the other end of `stop_rx` is dropped.
async fn keep_alive(mut stdin: ChildStdin, input: String, mut stop_rx: oneshot::Receiver<()>) {
    let mut written = stdin.write_all(input.as_bytes()).await;
    while written.is_ok() && timeout(KEEP_ALIVE_INTERVAL, &mut stop_rx).await.is_err() {
        written = stdin.write_all(b"\n").await;
    }
}

/// Forwards a node's output, prefixed with its host name, and reports when it is ready and when it exits.
async fn forward_output(mut child: Child, host: String, node: usize, events: mpsc::Sender<NodeEvent>) {
    let (mut addrs, mut last_line, mut bytes) = (Vec::new(), String::new(), Vec::new());
    let mut is_ready = false;
    if let Some(stderr) = child.stderr.take() {
        let mut stderr = BufReader::new(stderr);
        while (&mut stderr).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).await.is_ok_and(|length| length > 0) {
            let line = String::from_utf8_lossy(&bytes).trim_end().to_owned();
            bytes.clear();
            eprint_line(format_args!("{host}: {}", sanitize(&line)));
            if let Some(addr) = line.strip_prefix(LISTENING) {
                addrs.push(addr.to_owned());
            } else if !is_ready && is_ready_line(&line) {
                is_ready = true;
                // The receiver is gone only when the command ends.
                let _ = events.send(NodeEvent { node, kind: NodeEventKind::Ready(std::mem::take(&mut addrs)) }).await;
            }
            if !line.is_empty() {
                last_line = line;
            }
        }
    }
    let status = child.wait().await.ok();
    let _ = events.send(NodeEvent { node, kind: NodeEventKind::Ended(exit_reason(status, &last_line)) }).await;
}

/// True for a node's readiness message, but not for a log line.
fn is_ready_line(line: &str) -> bool {
    ["scheduler ", "worker "].iter().any(|role| line.starts_with(role)) && line.contains(IS_READY)
}
