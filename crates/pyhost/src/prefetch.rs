//! A prefetch buffer with messages, each of which is taken either by a Python process or by this one.
//!
//! The messages lie in a memory that both have. For each there is a ticket in a pipe, with its place. Both read from the
//! same end of the pipe, and the system gives a ticket to one of them. Any number of messages is put in by two system
//! calls.
//!
//! The process may answer a message in its place, without a system call. Since this side may read the place at any
//! moment, an answer begins with its length and its checksum. The bits of the length are inverted, so that the length
//! with which a message begins is far too large for an answer.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustix::io::ioctl_fionbio;
use starling_runtime::os::atomic_pipe_bytes;
use starling_runtime::value::shared::SharedWriter;

/// The size of the memory in bytes.
const MEMORY_BYTES: u32 = 256 * 1024;
/// The size of a ticket in bytes.
const TICKET_BYTES: usize = 8;
/// The largest number of tickets that are read at once.
const TICKETS_MAX: usize = 4096 / TICKET_BYTES;

/// The number of bytes that are looked through for answers at a time, unless one message has more.
const LOOKED_AT_BYTES: u32 = 16 * 1024;

/// The place of a message in the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    start: u32,
    end: u32,
}

impl Ticket {
    fn encode(self) -> [u8; TICKET_BYTES] {
        (u64::from(self.end) << 32 | u64::from(self.start)).to_le_bytes()
    }

    fn decode(bytes: [u8; TICKET_BYTES]) -> Ticket {
        let both = u64::from_le_bytes(bytes);
        Ticket { start: both as u32, end: (both >> 32) as u32 }
    }
}

/// The answer at the beginning of these bytes, if the process has written all of it.
pub(crate) fn decode_answer(bytes: &[u8]) -> Option<Bytes> {
    let (head, rest) = bytes.split_first_chunk::<8>()?;
    let head = u64::from_le_bytes(*head);
    let answer = rest.get(..(!head as u32) as usize)?;
    (crc32fast::hash(answer) == (head >> 32) as u32).then(|| Bytes::copy_from_slice(answer))
}

/// The files by which the process takes messages.
pub(crate) struct PrefetchFiles {
    pub(crate) memory: OwnedFd,
    pub(crate) tickets: OwnedFd,
}

/// This process's side of a prefetch buffer.
pub(crate) struct PrefetchBuffer {
    memory: File,
    writer: PipeWriter,
    reader: PipeReader,
    /// The beginning of the oldest message that may be needed, and the end of the newest one, which may lie before it.
    used: Option<Ticket>,
    /// The newest messages, which the process does not have yet, and their tickets.
    gathered: Vec<u8>,
    gathered_tickets: Vec<Ticket>,
}

impl PrefetchBuffer {
    pub(crate) fn new() -> io::Result<(PrefetchBuffer, PrefetchFiles)> {
        let memory = SharedWriter::create()?.into_file();
        memory.set_len(MEMORY_BYTES.into())?;
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&writer, true)?;
        // The process has this setting, too, since it belongs to the end of the pipe.
        ioctl_fionbio(&reader, true)?;
        let files = PrefetchFiles { memory: memory.try_clone()?.into(), tickets: reader.try_clone()?.into() };
        Ok((
            PrefetchBuffer { memory, writer, reader, used: None, gathered: Vec::new(), gathered_tickets: Vec::new() },
            files,
        ))
    }

    /// Adds a message, which the process gets with the next [`hand_over`](PrefetchBuffer::hand_over). `None` if there
    /// is no room.
    pub(crate) fn put(&mut self, message: &[u8]) -> Option<Ticket> {
        let length = u32::try_from(message.len()).ok().filter(|length| (1..=MEMORY_BYTES).contains(length))?;
        // The pipe has to take the gathered tickets whole or not at all.
        let has_room = self.gathered_tickets.len() < atomic_pipe_bytes() / TICKET_BYTES;
        let start = self.place_for(length).filter(|_| has_room)?;
        let ticket = Ticket { start, end: start + length };
        self.used = Some(Ticket { start: self.used.map_or(start, |used| used.start), end: ticket.end });
        self.gathered.extend_from_slice(message);
        self.gathered_tickets.push(ticket);
        Some(ticket)
    }

    fn place_for(&self, length: u32) -> Option<u32> {
        let Some(Ticket { start, end }) = self.used else { return Some(0) };
        if end < start {
            return (end + length < start).then_some(end);
        }
        if end + length <= MEMORY_BYTES {
            return Some(end);
        }
        // The gathered messages are written in one piece.
        (length < start && self.gathered.is_empty()).then_some(0)
    }

    /// Gives the process the messages that were put in. After an error it has none of them, and they can be taken back.
    pub(crate) fn hand_over(&mut self) -> io::Result<()> {
        let Some(first) = self.gathered_tickets.first() else { return Ok(()) };
        self.memory.write_all_at(&self.gathered, first.start.into())?;
        self.write_tickets(&self.gathered_tickets)?;
        self.gathered.clear();
        self.gathered_tickets.clear();
        Ok(())
    }

    /// Gives the process messages again that it had before they were taken back.
    pub(crate) fn write_tickets(&self, tickets: &[Ticket]) -> io::Result<()> {
        let bytes: Vec<u8> = tickets.iter().flat_map(|ticket| ticket.encode()).collect();
        (&self.writer).write_all(&bytes)
    }

    /// Takes the messages back that the process has not taken. It may take one between two of these.
    pub(crate) fn take_back(&mut self) -> Vec<Ticket> {
        let mut bytes = [0; TICKETS_MAX * TICKET_BYTES];
        let mut tickets = Vec::new();
        while let Ok(length @ 1..) = self.reader.read(&mut bytes) {
            tickets.extend(bytes[..length].as_chunks().0.iter().copied().map(Ticket::decode));
        }
        self.gathered.clear();
        tickets.append(&mut self.gathered_tickets);
        tickets
    }

    /// A message that the process had before it was taken back.
    pub(crate) fn message(&self, ticket: Ticket) -> io::Result<Vec<u8>> {
        let mut message = vec![0; (ticket.end - ticket.start) as usize];
        self.memory.read_exact_at(&mut message, ticket.start.into())?;
        Ok(message)
    }

    /// The answers to the first of these messages, up to one that has none.
    pub(crate) fn answers(&self, tickets: impl Iterator<Item = Ticket>) -> io::Result<Vec<Bytes>> {
        let mut tickets = tickets.peekable();
        let Some(&Ticket { start, end }) = tickets.peek() else { return Ok(Vec::new()) };
        let read = self.message(Ticket { start, end: (start + LOOKED_AT_BYTES).clamp(end, MEMORY_BYTES) })?;
        let answer = |ticket: Ticket| decode_answer(read.get(ticket.start.checked_sub(start)? as usize..)?);
        Ok(tickets.map_while(answer).collect())
    }

    /// Uses the room of the messages before this one again, or that of all. Nobody needs them any more.
    pub(crate) fn free_before(&mut self, oldest: Option<Ticket>) {
        self.used = self.used.zip(oldest).map(|(used, oldest)| Ticket { start: oldest.start, end: used.end });
    }
}

#[cfg(test)]
impl PrefetchFiles {
    /// Takes the next message, as the process does.
    pub(crate) fn take(&self) -> Option<Vec<u8>> {
        let mut bytes = [0; TICKET_BYTES];
        rustix::io::read(&self.tickets, &mut bytes).ok()?;
        let Ticket { start, end } = Ticket::decode(bytes);
        let mut message = vec![0; (end - start) as usize];
        rustix::io::pread(&self.memory, &mut message, start.into()).unwrap();
        Some(message)
    }

    /// Writes the first bytes of an answer, as the process does.
    pub(crate) fn answer(&self, ticket: Ticket, answer: &[u8], written: usize) {
        let head = [!(answer.len() as u32), crc32fast::hash(answer)].map(u32::to_le_bytes).concat();
        rustix::io::pwrite(&self.memory, &[&head, &answer[..written]].concat(), ticket.start.into()).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn a_message_is_there_once_it_is_handed_over() {
        let (mut prefetch, its) = PrefetchBuffer::new().unwrap();
        prefetch.put(b"one").unwrap();
        let before = its.take();
        prefetch.hand_over().unwrap();
        assert_eq!((before, its.take()), (None, Some(b"one".to_vec())));
    }

    #[test]
    fn what_the_process_has_not_taken_is_taken_back() {
        let (mut prefetch, its) = PrefetchBuffer::new().unwrap();
        let [_, second] = [b"one", b"two"].map(|message| prefetch.put(message).unwrap());
        prefetch.hand_over().unwrap();
        let third = prefetch.put(b"three").unwrap();
        its.take().unwrap();
        assert_eq!(prefetch.take_back(), [second, third]);
        prefetch.hand_over().unwrap();
        assert_eq!(its.take(), None);
    }

    #[test]
    fn answers_are_found_up_to_one_that_is_half_written() {
        let (mut prefetch, its) = PrefetchBuffer::new().unwrap();
        let tickets = [0; 4].map(|_| prefetch.put(&[0; 40]).unwrap());
        prefetch.hand_over().unwrap();
        let before = prefetch.answers(tickets.into_iter()).unwrap();
        for (ticket, (answer, written)) in tickets.into_iter().zip([(b"one", 3), (b"two", 3), (b"six", 2), (b"ten", 3)])
        {
            its.answer(ticket, answer, written);
        }
        assert!(before.is_empty());
        assert_eq!(prefetch.answers(tickets.into_iter()).unwrap(), ["one", "two"]);
    }

    #[test]
    fn a_full_tray_takes_no_message() {
        let (mut prefetch, _its) = PrefetchBuffer::new().unwrap();
        prefetch.put(&vec![0; MEMORY_BYTES as usize - 2]).unwrap();
        prefetch.hand_over().unwrap();
        assert_eq!(prefetch.put(b"one"), None);
    }

    #[test]
    fn no_message_is_overwritten_before_it_is_taken() {
        let (mut prefetch, its) = PrefetchBuffer::new().unwrap();
        let mut waiting: VecDeque<(Ticket, Vec<u8>)> = VecDeque::new();
        let (mut seed, mut refused) = (7_u64, 0);
        for step in 0..5_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let drawn = (seed >> 33) as usize;
            if drawn % 5 < 3 {
                let message = vec![step as u8; 1 + drawn % 32 * 1024];
                match prefetch.put(&message) {
                    Some(ticket) => waiting.push_back((ticket, message)),
                    None => refused += 1,
                }
            } else if let Some((_, message)) = waiting.pop_front() {
                prefetch.hand_over().unwrap();
                assert!(its.take() == Some(message), "in step {step}");
                prefetch.free_before(waiting.front().map(|(ticket, _)| *ticket));
            }
        }
        assert!((100..2_000).contains(&refused), "{refused} were refused");
    }
}
