//! The frame format of the protocol with Python processes. `python/starling/_protocol/wire.py` is the other side.

use std::os::fd::OwnedFd;

use bytes::{Buf, Bytes};

use crate::error::HostError;

/// The version of the protocol.
pub(crate) const PROTOCOL: u32 = 4;
/// The length of a frame's header in bytes.
pub(crate) const HEADER_BYTES: usize = 16;
/// The largest body in bytes.
pub(crate) const BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A special descriptor count: the body may exceed the limit, because `ulimit -f` prevented using shared memory.
const LONG_BODY: u8 = 2;
/// On `Submit`: the client needs no notification when the task finishes.
pub(crate) const SILENT: u16 = 1;

/// On `Return`: the value has several parts, for different dependents.
pub(crate) const PARTS: u16 = 2;

/// On a prefetched task's first frame: the process may write the result to the prefetch buffer.
pub(crate) const QUIET: u16 = 4;

/// On `Waits` (a task is suspended): the task waits for something other than tasks, such as a lock.
pub(crate) const NOT_FOR_TASKS: u16 = 8;

/// On `Waits`: no other task may start in the process during the wait.
pub(crate) const KEEPS_PROCESS: u16 = 16;

/// On `Waits` and its `GoesOn` (the task resumes): the task has seceded, and keeps working.
pub(crate) const SECEDES: u16 = 32;
/// Beside [`SECEDES`]: the task waits for an object store, and [overlaps](crate::overlap) with others.
pub(crate) const FOR_STORE: u16 = 64;

/// On `Return` and `Raised`: the process is forked, and a setup call has changed the environment or the packages with
/// which its libraries were imported.
pub(crate) const OUTDATED_FORK: u16 = 128;

/// On the `Return` of a call of `client.run`: it has destroyed files and changed nothing in its process, so no other
/// process repeats it.
pub(crate) const NOT_REPEATED: u16 = 256;
/// On the `Return` of a call of `client.run`: it has set nothing up, so no task depends on its repetitions.
pub(crate) const NO_DEPENDENTS: u16 = 512;
/// On the `Return` or `Raised` of an `Invoke`: the call has run on the actor's thread, after the earlier ones there.
pub(crate) const SEQUENTIAL: u16 = 1024;

/// The kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Hello = 1,
    Submit = 2,
    Scatter = 3,
    Fetch = 4,
    Release = 5,
    Cancel = 6,
    /// A JSON request from a client.
    Ask = 7,
    Value = 8,
    /// A task has finished, and its output must be fetched separately.
    Ended = 9,
    Failed = 10,
    /// The response to an `Ask`.
    Answer = 11,
    Query = 12,
    /// A batch of small calls that share a common prefix.
    SubmitAll = 13,
    /// The outputs of several tasks.
    Values = 14,
    /// A call for one worker, which needs no slot.
    RunOn = 15,
    Input = 16,
    Run = 17,
    /// Passes a process the span pipe of its prefetch buffer.
    Ahead = 18,
    Return = 19,
    Raised = 20,
    /// The task is suspended.
    Waits = 21,
    /// The suspended task has resumed.
    GoesOn = 22,
    /// Passes a process the profiling socket. On that socket: a profile request or its response.
    Profile = 23,
    /// Passes a process the shared memory of its prefetch buffer.
    Prefetch = 24,
    /// Several inputs.
    Inputs = 25,
    /// Passes a process the pipe whose closing kills it and its subprocesses.
    KeepAlivePipe = 26,
    /// Requests the execution order of a graph.
    Order = 27,
    /// Passes a process the shared library with the NumPy allocator.
    Allocator = 28,
    /// Passes a process the socket on which it borrows shared memory.
    Loans = 29,
    /// Passes a process the shared library with the kernels for blocks of arrays.
    Kernels = 30,
    /// A fused task begins a step, whose number is the body.
    Step = 31,
    /// Passes a process the socket for events and log lines.
    Events = 32,
    /// An actor method call, both from a client and to the actor's process.
    Invoke = 40,
    /// Makes a process release unpicklable results, and what it has loaded from inputs.
    Unpin = 41,
    /// A warning that the client shows to its user.
    Warning = 48,
    /// Sets the priority of the tasks that a thread's next task submits.
    Priority = 49,
    /// Marks tasks whose release lets running calls finish. Only a scheduler of protocol 15 needs marks.
    LetCallsFinish = 50,
    /// Marks tasks that call a known writer.
    LetWritesFinish = 51,
    /// Announces that the next call is one of `client.run`. The body is 1 for a repetition, and otherwise 0.
    SetUp = 52,
}

impl Kind {
    const ALL: [Kind; 39] = [
        Kind::Hello,
        Kind::Submit,
        Kind::Scatter,
        Kind::Fetch,
        Kind::Release,
        Kind::Cancel,
        Kind::Ask,
        Kind::Value,
        Kind::Ended,
        Kind::Failed,
        Kind::Answer,
        Kind::Query,
        Kind::SubmitAll,
        Kind::Values,
        Kind::RunOn,
        Kind::Input,
        Kind::Run,
        Kind::Ahead,
        Kind::Return,
        Kind::Raised,
        Kind::Waits,
        Kind::GoesOn,
        Kind::Profile,
        Kind::Prefetch,
        Kind::Inputs,
        Kind::KeepAlivePipe,
        Kind::Order,
        Kind::Allocator,
        Kind::Loans,
        Kind::Kernels,
        Kind::Step,
        Kind::Events,
        Kind::Invoke,
        Kind::Unpin,
        Kind::Warning,
        Kind::Priority,
        Kind::LetCallsFinish,
        Kind::LetWritesFinish,
        Kind::SetUp,
    ];

    fn from_byte(byte: u8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }

    /// True for the frames in which a process reports on its task. All other frames come from clients.
    pub(crate) fn is_task_report(self) -> bool {
        matches!(self, Kind::Return | Kind::Raised | Kind::Waits | Kind::GoesOn | Kind::Step)
    }
}

/// A received frame.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) flags: u16,
    /// The id of a task or request.
    pub(crate) number: u64,
    pub(crate) body: Bytes,
    /// The shared memory of the value in this frame, or a socket.
    pub(crate) descriptor: Option<OwnedFd>,
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// The length of the body in bytes.
    pub(crate) length: usize,
    pub(crate) kind: Kind,
    pub(crate) has_descriptor: bool,
    pub(crate) flags: u16,
    pub(crate) number: u64,
}

impl Header {
    pub(crate) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&(self.length as u32).to_le_bytes());
        bytes[4] = self.kind as u8;
        let is_long = self.length > BODY_BYTES_MAX && !self.has_descriptor;
        bytes[5] = if is_long { LONG_BODY } else { self.has_descriptor.into() };
        Header::set_flags(&mut bytes, self.flags);
        bytes[8..].copy_from_slice(&self.number.to_le_bytes());
        bytes
    }

    /// Changes the flags of the frame with which `bytes` begin.
    pub(crate) fn set_flags(bytes: &mut [u8], flags: u16) {
        bytes[6..8].copy_from_slice(&flags.to_le_bytes());
    }

    /// Decodes the header at the start of `bytes`; `None` if it is incomplete.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Option<Header>, HostError> {
        if bytes.len() < HEADER_BYTES {
            return Ok(None);
        }
        let length = bytes.get_u32_le() as usize;
        let (kind, descriptors) = (bytes.get_u8(), bytes.get_u8());
        let (flags, number) = (bytes.get_u16_le(), bytes.get_u64_le());
        let kind = Kind::from_byte(kind).ok_or_else(|| HostError::Protocol(format!("a message of kind {kind}")))?;
        if length > BODY_BYTES_MAX && descriptors != LONG_BODY {
            return Err(HostError::Protocol(format!("a message of {length} bytes")));
        }
        Ok(Some(Header { length, kind, has_descriptor: descriptors > 0 && descriptors != LONG_BODY, flags, number }))
    }
}

/// Consumes a `u32` from the front of a body.
pub(crate) fn take_u32(body: &mut Bytes) -> Result<u32, HostError> {
    body.try_get_u32_le().map_err(|_| truncated_error())
}

/// Consumes a `u64` from the front of a body.
pub(crate) fn take_u64(body: &mut Bytes) -> Result<u64, HostError> {
    body.try_get_u64_le().map_err(|_| truncated_error())
}

/// Decodes the bytes as an array of `u64`.
pub(crate) fn numbers(bytes: &[u8]) -> Result<Vec<u64>, HostError> {
    let (numbers, []) = bytes.as_chunks() else { return Err(truncated_error()) };
    Ok(numbers.iter().copied().map(u64::from_le_bytes).collect())
}

/// Consumes `length` bytes from the front of a body.
pub(crate) fn take(body: &mut Bytes, length: usize) -> Result<Bytes, HostError> {
    if length > body.len() { Err(truncated_error()) } else { Ok(body.split_to(length)) }
}

fn truncated_error() -> HostError {
    HostError::Protocol("a truncated message".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_round_trips() {
        let header =
            Header { length: 70_000, kind: Kind::Submit, has_descriptor: true, flags: SILENT, number: 1 << 40 };
        assert_eq!(Header::decode(&header.encode()).unwrap(), Some(header));
    }

    #[test]
    fn an_incomplete_header_decodes_to_none() {
        assert_eq!(Header::decode(&[1; HEADER_BYTES - 1]).unwrap(), None);
    }

    #[test]
    fn an_unknown_kind_is_refused() {
        let mut bytes = Header { length: 0, kind: Kind::Hello, has_descriptor: false, flags: 0, number: 0 }.encode();
        bytes[4] = 99;
        assert_eq!(
            Header::decode(&bytes).unwrap_err().to_string(),
            "the Python process broke the protocol, and sent a message of kind 99"
        );
    }

    #[test]
    fn a_body_that_is_too_long_is_refused() {
        let header =
            Header { length: BODY_BYTES_MAX + 1, kind: Kind::Hello, has_descriptor: true, flags: 0, number: 0 };
        assert!(matches!(Header::decode(&header.encode()), Err(HostError::Protocol(_))));
    }

    #[test]
    fn reading_past_the_end_is_an_error() {
        assert!(take(&mut Bytes::from_static(b"abc"), 4).is_err());
    }
}
