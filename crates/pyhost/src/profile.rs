//! Statistical profiling of Python tasks. Each process samples itself on request.
//!
//! Requests use a dedicated socket, which the process receives after the handshake. The task socket is unsuitable: the
//! process reads it only between tasks, and the node only during a task.
//!
//! A process needs the GIL to answer. If it does not answer in time, its running task is reported as holding the GIL.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use starling_core::ids::{NodeId, TaskId};
use starling_runtime::profile::{ForeignTasks, ProfileStack, ProfileTable};
use starling_runtime::task::inventory;

use crate::error::HostError;
use crate::frame::Kind;
use crate::pool::PythonHost;
use crate::process::Process;
use crate::socket::{FrameReader, FrameWriter, Received};
use crate::task::PYTHON;

/// The response timeout after the last sample. A task may hold the GIL for a while.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between deadline checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that one sample stands for, in milliseconds.
const SAMPLE_MS: u128 = 10;

inventory::submit! { ForeignTasks { task: &PYTHON, sample } }

/// Samples the tasks of all processes of a node concurrently.
fn sample(node: NodeId, duration: Duration) -> Vec<ProfileStack> {
    let Ok(host) = PythonHost::get() else { return Vec::new() };
    let processes = host.processes_on(node);
    let requests: Vec<(&Arc<Process>, u64)> = processes
        .iter()
        .filter_map(|process| Some((process, process.profiles()?.request_profile(duration).ok()?)))
        .collect();
    let ends_at = Instant::now() + duration;
    let mut stacks = Vec::new();
    for (process, request_id) in requests {
        // After another request, silence no longer shows that the process holds the GIL.
        let Some(mut socket) = process.profiles().filter(|socket| socket.request_id == request_id) else { continue };
        if let Some(table) = socket.read_response(ends_at + RESPONSE_TIMEOUT) {
            stacks.extend(table.into_stacks());
        } else if let Some((task, started_at)) = task_holding_gil(process, &processes) {
            let samples = ends_at.saturating_duration_since(started_at).min(duration).as_millis() / SAMPLE_MS;
            stacks.extend((samples > 0).then(|| ProfileStack::of_unsampled(task, samples as u64)));
        }
    }
    stacks
}

/// The running task of a process that has not answered, and its start. `None` if the process is paused, or if
/// another task shares its GIL and may be the holder.
fn task_holding_gil(process: &Process, all: &[Arc<Process>]) -> Option<(TaskId, Instant)> {
    let busy_threads = all.iter().filter(|other| other.is_thread() && other.is_busy()).count();
    if process.is_overlapping() || (process.is_thread() && busy_threads > 1) {
        return None;
    }
    let is_paused = process.worker.memory.as_ref().is_some_and(|memory| memory.is_paused());
    let latest_start = *process.latest_start.lock();
    latest_start.filter(|_| process.is_busy() && process.is_alive() && !is_paused)
}

/// The answers of a node's processes to a JSON query, which Python's `_worker/stack_history.py` defines. If the query has
/// `lists_unsampled`, a process that holds the GIL is represented by its `task`, and the `seconds` since that started.
pub(crate) fn inspect(host: &PythonHost, node: NodeId, query: &str) -> Value {
    let lists_unsampled =
        serde_json::from_str::<Value>(query).is_ok_and(|query| query.get("lists_unsampled").is_some());
    let processes = host.processes_on(node);
    let mut sockets: Vec<_> = processes.iter().filter_map(|process| Some((process, process.profiles()?))).collect();
    sockets.retain_mut(|(_, socket)| socket.request(Kind::Ask, query.as_bytes()).is_ok());
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut answers = Vec::new();
    for (process, mut socket) in sockets {
        if let Some(body) = socket.read_body(deadline) {
            answers.extend(serde_json::from_slice::<Value>(&body).ok());
        } else if lists_unsampled && let Some((task, started_at)) = task_holding_gil(process, &processes) {
            answers.push(json!({"task": task.to_string(), "seconds": started_at.elapsed().as_secs_f64()}));
        }
    }
    Value::Array(answers)
}

/// The node's end of a process's profiling socket.
pub(crate) struct ProfileSocket {
    writer: FrameWriter,
    reader: FrameReader,
    /// The id of the last request.
    request_id: u64,
}

impl ProfileSocket {
    /// The socket, and the end for the process.
    pub(crate) fn pair() -> io::Result<(ProfileSocket, OwnedFd)> {
        let (host_end, child_end) = UnixStream::pair()?;
        host_end.set_read_timeout(Some(POLL_INTERVAL))?;
        let writer = FrameWriter::new(host_end.try_clone()?);
        Ok((ProfileSocket { writer, reader: FrameReader::new(host_end), request_id: 0 }, child_end.into()))
    }

    /// The answer to a JSON query. `None` on timeout, or if the process has exited.
    pub(crate) fn ask(&mut self, query: &str) -> Option<Bytes> {
        self.request(Kind::Ask, query.as_bytes()).ok()?;
        self.read_body(Instant::now() + RESPONSE_TIMEOUT)
    }

    /// Returns the id of the request.
    fn request_profile(&mut self, duration: Duration) -> io::Result<u64> {
        let ms = u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        self.request(Kind::Profile, &ms.to_le_bytes())?;
        Ok(self.request_id)
    }

    fn request(&mut self, kind: Kind, body: &[u8]) -> io::Result<()> {
        self.request_id += 1;
        self.writer.frame(kind, self.request_id, body, None)?;
        self.writer.flush()
    }

    fn read_response(&mut self, deadline: Instant) -> Option<ProfileTable> {
        parse(&self.read_body(deadline)?).inspect_err(|error| tracing::warn!(%error, "no profile")).ok()
    }

    /// The response to the last request. `None` on timeout, or if the process has exited.
    fn read_body(&mut self, deadline: Instant) -> Option<Bytes> {
        loop {
            let received = self.reader.next();
            match received {
                Ok(Received::Frame(frame)) if frame.number == self.request_id => return Some(frame.body),
                // This is a late response to an earlier request.
                Ok(Received::Frame(_)) => {}
                Ok(Received::TimedOut) if Instant::now() < deadline => {}
                Ok(Received::TimedOut | Received::Eof) | Err(_) => return None,
            }
        }
    }
}

fn parse(body: &[u8]) -> Result<ProfileTable, HostError> {
    serde_json::from_slice(body).map_err(|error| HostError::Protocol(format!("a profile that cannot be read: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends one request to a mock process that returns these responses.
    fn round_trip(responses: &[(u64, &str)]) -> Option<ProfileTable> {
        let (mut socket, child_end) = ProfileSocket::pair().unwrap();
        socket.request_profile(Duration::from_secs(1)).unwrap();
        let mut writer = FrameWriter::new(child_end.into());
        for (number, body) in responses {
            writer.frame(Kind::Profile, *number, body.as_bytes(), None).unwrap();
        }
        writer.flush().unwrap();
        socket.read_response(Instant::now())
    }

    #[test]
    fn an_answer_has_the_stacks_of_the_process() {
        let table = round_trip(&[(1, r#"{"names": ["f", "f (a.py:3)"], "stacks": [[0, [1], 7]]}"#)]).unwrap();
        let expected = ProfileStack { function: "f".to_owned(), frames: vec!["f (a.py:3)".to_owned()], samples: 7 };
        assert_eq!(table.into_stacks(), [expected]);
    }

    #[test]
    fn a_response_to_an_earlier_request_is_skipped() {
        assert_eq!(round_trip(&[(0, r#"{"names": ["f"], "stacks": [[0, [], 1]]}"#)]), None);
    }

    #[test]
    fn an_answer_that_cannot_be_read_is_none() {
        assert_eq!(round_trip(&[(1, "[")]), None);
    }
}
