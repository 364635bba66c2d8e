//! A shared-memory ring buffer of task messages, each either claimed by a Python process or recalled by the node.
//!
//! Each message has a span, its position in the buffer, in a pipe. Both sides read from the same end of the pipe, so
//! the kernel gives each span to exactly one of them. Publishing any number of messages takes two system calls.
//!
//! The process may overwrite a message with its answer, without a system call. The node may read concurrently, so an
//! answer starts with its length and a checksum. The length is bit-inverted, so that the length field of an unanswered
//! message is far too large for an answer.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustix::io::ioctl_fionbio;
use starling_runtime::os::atomic_pipe_bytes;
use starling_runtime::value::shared::SharedWriter;

/// The size of the memory in bytes.
const BUFFER_BYTES: u32 = 256 * 1024;
/// The size of a span in bytes.
const SPAN_BYTES: usize = 8;
/// The largest number of spans that are read at once.
const SPANS_MAX: usize = 4096 / SPAN_BYTES;

/// The number of bytes scanned for answers at a time, unless a single message is larger.
const SCAN_BYTES: u32 = 16 * 1024;

/// The byte range of a message in the buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    start: u32,
    end: u32,
}

impl Span {
    fn encode(self) -> [u8; SPAN_BYTES] {
        (u64::from(self.end) << 32 | u64::from(self.start)).to_le_bytes()
    }

    fn decode(bytes: [u8; SPAN_BYTES]) -> Span {
        let packed = u64::from_le_bytes(bytes);
        Span { start: packed as u32, end: (packed >> 32) as u32 }
    }
}

/// The answer at the beginning of these bytes, if the process has written all of it.
pub(crate) fn decode_answer(bytes: &[u8]) -> Option<Bytes> {
    let (header, rest) = bytes.split_first_chunk::<8>()?;
    let header = u64::from_le_bytes(*header);
    let answer = rest.get(..(!header as u32) as usize)?;
    (crc32fast::hash(answer) == (header >> 32) as u32).then(|| Bytes::copy_from_slice(answer))
}

/// The Python process's side of a prefetch buffer.
pub(crate) struct PrefetchFiles {
    pub(crate) memory: OwnedFd,
    pub(crate) spans: OwnedFd,
}

/// The node's side of a prefetch buffer.
pub(crate) struct PrefetchBuffer {
    memory: File,
    writer: PipeWriter,
    reader: PipeReader,
    /// The range in use, from the oldest live message to the end of the newest. It may wrap around.
    used: Option<Span>,
    /// The messages that are not published yet, and their spans.
    pending: Vec<u8>,
    pending_spans: Vec<Span>,
}

impl PrefetchBuffer {
    pub(crate) fn new() -> io::Result<(PrefetchBuffer, PrefetchFiles)> {
        let memory = SharedWriter::create()?.into_file();
        memory.set_len(BUFFER_BYTES.into())?;
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&writer, true)?;
        // This also affects the process, which shares the open file description.
        ioctl_fionbio(&reader, true)?;
        let files = PrefetchFiles { memory: memory.try_clone()?.into(), spans: reader.try_clone()?.into() };
        Ok((
            PrefetchBuffer { memory, writer, reader, used: None, pending: Vec::new(), pending_spans: Vec::new() },
            files,
        ))
    }

    /// Adds a message, which the next [`publish_pending`](PrefetchBuffer::publish_pending) publishes. `None` if the
    /// buffer is full.
    pub(crate) fn put(&mut self, message: &[u8]) -> Option<Span> {
        let length = u32::try_from(message.len()).ok().filter(|length| (1..=BUFFER_BYTES).contains(length))?;
        // The pending spans must fit in one atomic write to the pipe.
        let has_capacity = self.pending_spans.len() < atomic_pipe_bytes() / SPAN_BYTES;
        let start = self.offset_for(length).filter(|_| has_capacity)?;
        let span = Span { start, end: start + length };
        self.used = Some(Span { start: self.used.map_or(start, |used| used.start), end: span.end });
        self.pending.extend_from_slice(message);
        self.pending_spans.push(span);
        Some(span)
    }

    fn offset_for(&self, length: u32) -> Option<u32> {
        let Some(Span { start, end }) = self.used else { return Some(0) };
        if end < start {
            return (end + length < start).then_some(end);
        }
        if end + length <= BUFFER_BYTES {
            return Some(end);
        }
        // The pending messages are written contiguously.
        (length < start && self.pending.is_empty()).then_some(0)
    }

    /// Publishes the pending messages. After an error the process has none of them, and they can be recalled.
    pub(crate) fn publish_pending(&mut self) -> io::Result<()> {
        let Some(first) = self.pending_spans.first() else { return Ok(()) };
        self.memory.write_all_at(&self.pending, first.start.into())?;
        self.write_spans(&self.pending_spans)?;
        self.pending.clear();
        self.pending_spans.clear();
        Ok(())
    }

    /// Republishes recalled messages.
    pub(crate) fn write_spans(&self, spans: &[Span]) -> io::Result<()> {
        let bytes: Vec<u8> = spans.iter().flat_map(|span| span.encode()).collect();
        (&self.writer).write_all(&bytes)
    }

    /// Recalls the unclaimed messages. The process may concurrently claim one from the middle.
    pub(crate) fn recall(&mut self) -> Vec<Span> {
        let mut bytes = [0; SPANS_MAX * SPAN_BYTES];
        let mut spans = Vec::new();
        while let Ok(length @ 1..) = self.reader.read(&mut bytes) {
            spans.extend(bytes[..length].as_chunks().0.iter().copied().map(Span::decode));
        }
        self.pending.clear();
        spans.append(&mut self.pending_spans);
        spans
    }

    /// Reads a recalled message.
    pub(crate) fn message(&self, span: Span) -> io::Result<Vec<u8>> {
        let mut message = vec![0; (span.end - span.start) as usize];
        self.memory.read_exact_at(&mut message, span.start.into())?;
        Ok(message)
    }

    /// The answers to these messages, stopping at the first unanswered one.
    pub(crate) fn answers(&self, spans: impl Iterator<Item = Span>) -> io::Result<Vec<Bytes>> {
        let mut spans = spans.peekable();
        let Some(&Span { start, end }) = spans.peek() else { return Ok(Vec::new()) };
        let scanned = self.message(Span { start, end: (start + SCAN_BYTES).clamp(end, BUFFER_BYTES) })?;
        let answer = |span: Span| decode_answer(scanned.get(span.start.checked_sub(start)? as usize..)?);
        Ok(spans.map_while(answer).collect())
    }

    /// Frees the messages before `oldest`, or all messages if it is `None`.
    pub(crate) fn free_before(&mut self, oldest: Option<Span>) {
        self.used = self.used.zip(oldest).map(|(used, oldest)| Span { start: oldest.start, end: used.end });
    }
}

#[cfg(test)]
impl PrefetchFiles {
    /// Claims the next message, as the process does.
    pub(crate) fn take(&self) -> Option<Vec<u8>> {
        let mut bytes = [0; SPAN_BYTES];
        rustix::io::read(&self.spans, &mut bytes).ok()?;
        let Span { start, end } = Span::decode(bytes);
        let mut message = vec![0; (end - start) as usize];
        rustix::io::pread(&self.memory, &mut message, start.into()).unwrap();
        Some(message)
    }

    /// Writes the first bytes of an answer, as the process does.
    pub(crate) fn answer(&self, span: Span, answer: &[u8], written: usize) {
        let header = [!(answer.len() as u32), crc32fast::hash(answer)].map(u32::to_le_bytes).concat();
        rustix::io::pwrite(&self.memory, &[&header, &answer[..written]].concat(), span.start.into()).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn a_message_is_visible_once_it_is_published() {
        let (mut prefetch, child_files) = PrefetchBuffer::new().unwrap();
        prefetch.put(b"one").unwrap();
        let before = child_files.take();
        prefetch.publish_pending().unwrap();
        assert_eq!((before, child_files.take()), (None, Some(b"one".to_vec())));
    }

    #[test]
    fn unclaimed_messages_are_recalled() {
        let (mut prefetch, child_files) = PrefetchBuffer::new().unwrap();
        let [_, second] = [b"one", b"two"].map(|message| prefetch.put(message).unwrap());
        prefetch.publish_pending().unwrap();
        let third = prefetch.put(b"three").unwrap();
        child_files.take().unwrap();
        assert_eq!(prefetch.recall(), [second, third]);
        prefetch.publish_pending().unwrap();
        assert_eq!(child_files.take(), None);
    }

    #[test]
    fn answers_are_found_up_to_one_that_is_half_written() {
        let (mut prefetch, child_files) = PrefetchBuffer::new().unwrap();
        let spans = [0; 4].map(|_| prefetch.put(&[0; 40]).unwrap());
        prefetch.publish_pending().unwrap();
        let before = prefetch.answers(spans.into_iter()).unwrap();
        for (span, (answer, written)) in spans.into_iter().zip([(b"one", 3), (b"two", 3), (b"six", 2), (b"ten", 3)]) {
            child_files.answer(span, answer, written);
        }
        assert!(before.is_empty());
        assert_eq!(prefetch.answers(spans.into_iter()).unwrap(), ["one", "two"]);
    }

    #[test]
    fn a_full_buffer_rejects_messages() {
        let (mut prefetch, _child_files) = PrefetchBuffer::new().unwrap();
        prefetch.put(&vec![0; BUFFER_BYTES as usize - 2]).unwrap();
        prefetch.publish_pending().unwrap();
        assert_eq!(prefetch.put(b"one"), None);
    }

    #[test]
    fn no_message_is_overwritten_before_it_is_taken() {
        let (mut prefetch, child_files) = PrefetchBuffer::new().unwrap();
        let mut waiting: VecDeque<(Span, Vec<u8>)> = VecDeque::new();
        let (mut seed, mut refused) = (7_u64, 0);
        for step in 0..5_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let random = (seed >> 33) as usize;
            if random % 5 < 3 {
                let message = vec![step as u8; 1 + random % 32 * 1024];
                match prefetch.put(&message) {
                    Some(span) => waiting.push_back((span, message)),
                    None => refused += 1,
                }
            } else if let Some((_, message)) = waiting.pop_front() {
                prefetch.publish_pending().unwrap();
                assert!(child_files.take() == Some(message), "in step {step}");
                prefetch.free_before(waiting.front().map(|(span, _)| *span));
            }
        }
        assert!((100..2_000).contains(&refused), "{refused} were refused");
    }
}
