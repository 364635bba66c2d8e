//! A ring buffer of a node's recent warnings and errors, and the RPC that fetches them.
//!
//! A process has one log, so nodes that share a process return the same lines.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_runtime::mesh::Mesh;
use starling_runtime::unix_time;
use tokio::time::timeout;

use crate::Hello;

/// The number of lines that a process keeps.
const LINES_MAX: usize = 100;
/// The length in bytes at which a line is truncated.
const TEXT_BYTES_MAX: usize = 1_000;
/// The largest number of nodes that are asked at the same time.
const CONCURRENT_REQUESTS_MAX: usize = 64;
/// The longest wait for one node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The last lines of this process, oldest first.
static RECENT_LINES: Mutex<VecDeque<LogLine>> = Mutex::new(VecDeque::new());

/// A node's response to a log request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLog {
    /// The node.
    pub node: NodeId,
    /// The round-trip time of the request, on an open link.
    pub round_trip: Duration,
    /// The last warnings and errors, oldest first.
    pub lines: Vec<LogLine>,
}

/// A warning or an error in the log of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The time in milliseconds since 1970, by the clock of that node.
    pub at_ms: u64,
    /// True for an error, false for a warning.
    pub is_error: bool,
    /// The message with its fields.
    pub text: String,
}

impl NodeLog {
    /// Appends a line to this process's log. The last 100 lines are kept, each truncated to 1,000 bytes.
    pub fn keep(is_error: bool, text: &str) {
        let at_ms = unix_time::now_ms();
        let text = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let mut recent = RECENT_LINES.lock();
        if recent.len() == LINES_MAX {
            recent.pop_front();
        }
        recent.push_back(LogLine { at_ms, is_error, text });
    }

    /// The last lines of this process, oldest first.
    #[doc(hidden)]
    pub fn last_lines(lines_max: u32) -> Vec<LogLine> {
        let recent = RECENT_LINES.lock();
        recent.iter().skip(recent.len().saturating_sub(lines_max as usize)).cloned().collect()
    }

    /// Fetches the recent lines of these nodes. Nodes that time out are omitted.
    #[doc(hidden)]
    pub fn ask_all<'a>(mesh: &'a Mesh, nodes: &[NodeId], lines_max: u32) -> BoxFuture<'a, Vec<NodeLog>> {
        let request_log = |node: &NodeId| with_timeout(fetch_log(mesh, *node, lines_max)).boxed();
        let requests: Vec<BoxFuture<'a, Option<NodeLog>>> = nodes.iter().map(request_log).collect();
        let answers = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect::<Vec<_>>();
        answers.map(|answers| answers.into_iter().flatten().collect()).boxed()
    }
}

/// Applies the timeout, which starts when the request is first polled.
async fn with_timeout(request: impl Future<Output = Option<NodeLog>>) -> Option<NodeLog> {
    timeout(RESPONSE_TIMEOUT, request).await.ok()?
}

async fn fetch_log(mesh: &Mesh, node: NodeId, lines_max: u32) -> Option<NodeLog> {
    let mut link = Hello::Log { lines_max }.open(mesh, node).await.ok()?;
    // Opening a link takes round trips of its own.
    let sent_at = Instant::now();
    let frame = link.rx.recv().await?;
    let round_trip = sent_at.elapsed();
    Some(NodeLog { node, round_trip, lines: postcard::from_bytes(&frame).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_lines_are_kept_and_truncated() {
        (0..LINES_MAX).for_each(|number| NodeLog::keep(false, &number.to_string()));
        NodeLog::keep(true, &"€".repeat(TEXT_BYTES_MAX));
        let texts = |lines_max| NodeLog::last_lines(lines_max).into_iter().map(|line| line.text).collect::<Vec<_>>();
        assert_eq!(texts(2), ["99".to_owned(), "€".repeat(333)]);
        assert_eq!(texts(u32::MAX).len(), LINES_MAX);
    }
}
