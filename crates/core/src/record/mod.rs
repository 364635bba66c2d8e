//! The scheduler's event log, or *record*: timestamped events that can be replayed through the same state machine.
//!
//! The machine is deterministic, so its effects and states follow from its events ([`replay`]). Encoded arguments and
//! inline results are left out, because decisions depend only on their presence. A record thus contains no user data
//! but the names of jobs and labels, and a replay gives the same effects except for these bytes.
//!
//! ```text
//! file:    magic, format, protocol, then blocks
//! block:   length (u32), CRC-32 (u32), records          the first block holds the header
//! record:  microseconds since the record before, entry  (postcard)
//! ```
//!
//! Only complete blocks are written. A truncated or corrupt file is read up to the first bad block, and the error
//! gives its offset. Ids are delta-encoded, and functions are written as their index in the header, so that a task
//! takes about 25 bytes from its submission to its release.
//!
//! Nothing here touches a file: [`Encoder`] produces bytes, and [`Reader`] takes them from any `Read`.

mod protocol_10;
pub mod replay;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Read};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::fixed::FixedMap;
use crate::ids::{Attempt, ClientId, JobId, KindId, TaskId, Term, Time, WorkerId};
use crate::protocol::{ClientMessage, Input, InputItem, WorkerMessage, append_callees, callees_of};
use crate::scheduler::{Config, Scheduler};
use crate::spec::{TaskOptions, TaskSpec};
use crate::wire::{FromClient, FromWorker, INLINE_RESULT_BYTES_MAX, KindInfo, PROTOCOL_VERSION};

pub use self::protocol_10::Entry as Protocol10Entry;

/// The first bytes of every record.
pub const MAGIC: [u8; 8] = *b"STARLREC";

/// The version of the format that this module writes. Events are written as on the wire, so a reader also needs a
/// fitting [`PROTOCOL_VERSION`].
pub const FORMAT_VERSION: u32 = 3;

/// The protocols of earlier releases. Their records can be read, since later protocols have only added messages.
const RELEASED_PROTOCOLS: [u32; 8] = [6, 7, 10, 11, 12, 13, 14, 15];

/// The size at which a block is closed, in bytes. A scheduler that is killed while it writes loses at most the open
/// block.
const BLOCK_BYTES: usize = 64 * 1024;

/// The maximum size of a block, in bytes. A block has at least one record, and one event is at most one frame of the
/// mesh.
const BLOCK_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The size of a block's length and checksum, in bytes.
const BLOCK_HEADER_BYTES: usize = 8;

/// The number of bytes below the limit that are reserved for the final entry.
const ENDING_BYTES_MAX: u64 = 64;

/// The scheduler's initial state, which the record starts with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The scheduler's configuration.
    pub config: Config,
    /// The scheduler's election term.
    pub term: Term,
    /// The id of the scheduler's first job.
    pub first_job: JobId,
    /// True if the scheduler has a ledger, and so starts with a recovery.
    pub has_ledger: bool,
    /// The time when the scheduler started, in milliseconds since the Unix epoch, for display; 0 if it is not known.
    pub started_unix_ms: u64,
}

impl Header {
    /// Creates the scheduler as it was before the first event.
    pub fn scheduler(&self) -> Scheduler {
        let scheduler = Scheduler::new(self.config.clone()).in_term(self.term).first_job(self.first_job);
        if self.has_ledger { scheduler.recovering() } else { scheduler }
    }
}

/// The reason why a record ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// The scheduler was stopped.
    Stopped,
    /// The record has reached its size limit.
    LimitReached,
    /// Events came faster than they could be written.
    FellBehind,
    /// One event was larger than a record can hold.
    TooLarge,
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Ending::Stopped => "the scheduler was stopped",
            Ending::LimitReached => "the recording reached its size limit: pass a larger --record-limit",
            Ending::FellBehind => "the disk was too slow for the recording: record to a faster disk",
            Ending::TooLarge => "one event was larger than a recording can hold",
        })
    }
}

/// The reason why a record cannot be read further. Items that were read before the error are valid.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The source of the bytes failed.
    #[error("the recording cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The bytes are not a scheduler's record.
    #[error("this is not a scheduler's recording: it does not begin with {}", String::from_utf8_lossy(&MAGIC))]
    NotARecording,
    /// Another version of the program has written the record.
    #[error(
        "the recording has format {format} and protocol {protocol}, and this node reads format {FORMAT_VERSION} and \
         protocols {} and {PROTOCOL_VERSION}: replay it with a node of the version that wrote it",
        RELEASED_PROTOCOLS.map(|protocol| protocol.to_string()).join(", ")
    )]
    Version {
        /// The record's format version.
        format: u32,
        /// The record's version of the wire protocol.
        protocol: u32,
    },
    /// The record ends in the middle of a block: its scheduler was killed while it wrote, or the copy is incomplete.
    #[error("the recording is truncated at byte {at}")]
    Cut {
        /// The position at which the last whole block ends, in bytes.
        at: u64,
    },
    /// A block does not contain what was written.
    #[error("the recording is damaged in the block at byte {at}: {what}")]
    Damaged {
        /// The position at which the damaged block starts, in bytes.
        at: u64,
        /// A description of the damage.
        what: &'static str,
    },
}

/// Encodes events as the bytes of a record.
#[derive(Debug)]
pub struct Encoder {
    /// The closed blocks, then the open one, which starts with space for its header.
    bytes: Vec<u8>,
    /// The position in `bytes` at which the open block starts.
    open_block_start: usize,
    /// The number of bytes that [`Encoder::take`] has returned.
    flushed_bytes: u64,
    /// The maximum number of bytes in all.
    limit: u64,
    has_ended: bool,
    previous: Time,
    /// The position of each function in the header.
    kinds: FixedMap<KindId, u32>,
    first_job: JobId,
}

impl Encoder {
    /// Creates an encoder that starts with the header and gives at most `limit` further bytes.
    pub fn new(header: &Header, limit: u64) -> Encoder {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes.extend_from_slice(&PROTOCOL_VERSION.to_le_bytes());
        let open_block_start = bytes.len();
        bytes.extend_from_slice(&[0; BLOCK_HEADER_BYTES]);
        let positions = (0..).zip(&header.config.kinds);
        let mut kinds = FixedMap::default();
        for (position, info) in positions {
            kinds.entry(info.kind).or_insert(position);
        }
        let mut encoder = Encoder {
            bytes,
            open_block_start,
            flushed_bytes: 0,
            limit,
            has_ended: false,
            previous: Time(0),
            kinds,
            first_job: header.first_job,
        };
        append(&mut encoder.bytes, header);
        encoder.close_block();
        encoder.limit = limit.saturating_add(encoder.bytes.len() as u64);
        encoder
    }

    /// Appends an event. If the event does not fit, this appends and returns the reason why the record ends. Nothing is
    /// appended after an end.
    pub fn record_input(&mut self, now: Time, input: &Input) -> Option<Ending> {
        if self.has_ended {
            return None;
        }
        let len_before = self.bytes.len();
        let compact_entry = match input {
            Input::FromClient { client, message: ClientMessage::Base(message) } => self.client_entry(*client, message),
            Input::FromWorker { worker, message: WorkerMessage::Base(message) } => self.worker_entry(*worker, message),
            _ => None,
        };
        let entry = compact_entry.unwrap_or(RecordEntry::Input(Cow::Borrowed(input)));
        append(&mut self.bytes, &(now.0.wrapping_sub(self.previous.0), entry));
        let ending = if self.bytes.len() - len_before > BLOCK_BYTES_MAX - BLOCK_BYTES {
            Ending::TooLarge
        } else if self.total() + ENDING_BYTES_MAX > self.limit {
            Ending::LimitReached
        } else {
            self.previous = now;
            if self.bytes.len() - self.open_block_start >= BLOCK_BYTES {
                self.close_block();
            }
            return None;
        };
        self.bytes.truncate(len_before);
        self.end(now, ending);
        Some(ending)
    }

    /// Appends the end, unless the record has one.
    pub fn end(&mut self, now: Time, ending: Ending) {
        if !self.has_ended {
            self.has_ended = true;
            append(&mut self.bytes, &(now.0.wrapping_sub(self.previous.0), RecordEntry::Ended(ending)));
            self.close_block();
        }
    }

    /// The time of the last event.
    pub fn last(&self) -> Time {
        self.previous
    }

    /// True if the record has an end, so that nothing more is appended.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The number of bytes that [`Encoder::take`] would give.
    pub fn pending_bytes(&self) -> usize {
        self.bytes.len() - if self.is_open_block_empty() { BLOCK_HEADER_BYTES } else { 0 }
    }

    /// Closes the open block and moves all bytes since the last call to `into`. The memory of `into` is used for the
    /// next bytes.
    pub fn take(&mut self, into: &mut Vec<u8>) {
        if !self.is_open_block_empty() {
            self.close_block();
        }
        self.bytes.truncate(self.open_block_start);
        self.flushed_bytes += self.bytes.len() as u64;
        into.clear();
        std::mem::swap(&mut self.bytes, into);
        self.open_block_start = 0;
        self.bytes.extend_from_slice(&[0; BLOCK_HEADER_BYTES]);
    }

    /// The number of bytes so far, those that were taken included.
    fn total(&self) -> u64 {
        self.flushed_bytes + self.bytes.len() as u64
    }

    fn is_open_block_empty(&self) -> bool {
        self.bytes.len() == self.open_block_start + BLOCK_HEADER_BYTES
    }

    fn close_block(&mut self) {
        let (head, records) = self.bytes[self.open_block_start..].split_at_mut(BLOCK_HEADER_BYTES);
        head[..4].copy_from_slice(&(records.len() as u32).to_le_bytes());
        head[4..].copy_from_slice(&crc32fast::hash(records).to_le_bytes());
        self.open_block_start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; BLOCK_HEADER_BYTES]);
    }

    /// The short form of a frequent message, without bytes that no decision depends on.
    fn client_entry<'a>(&self, client: ClientId, message: &'a FromClient) -> Option<RecordEntry<'a>> {
        match message {
            // The short form has no place for callees.
            FromClient::Submit { job, token, kinds, tasks }
                if tasks.iter().any(|spec| callees_of(&spec.payload).next().is_some()) =>
            {
                let tasks = tasks.iter().map(without_arguments).collect();
                let message = FromClient::Submit { job: *job, token: *token, kinds: kinds.clone(), tasks }.into();
                Some(RecordEntry::Input(Cow::Owned(Input::FromClient { client, message })))
            }
            FromClient::Submit { job, token, kinds, tasks } => {
                let mut ids = TaskIdCoder { first_job: self.first_job, next: TaskId::new(*job, 0) };
                Some(RecordEntry::Submit {
                    client,
                    job: job.0.wrapping_sub(self.first_job.0),
                    token: *token,
                    kinds: Cow::Borrowed(kinds),
                    tasks: tasks.iter().map(|spec| self.spec(&mut ids, spec)).collect(),
                })
            }
            FromClient::Release { tasks } => {
                let mut ids = TaskIdCoder { first_job: self.first_job, next: TaskId::new(self.first_job, 0) };
                Some(RecordEntry::Release { client, tasks: tasks.iter().map(|task| ids.encode(*task)).collect() })
            }
            _ => None,
        }
    }

    /// As [`Encoder::client_entry`].
    fn worker_entry(&self, worker: WorkerId, message: &FromWorker) -> Option<RecordEntry<'static>> {
        let FromWorker::Finished { task, attempt, nbytes, run_us, inline } = message else { return None };
        (!task.is_part()).then(|| RecordEntry::Finished {
            worker,
            job: task.job.0.wrapping_sub(self.first_job.0),
            index: task.index,
            attempt: *attempt,
            nbytes: *nbytes,
            run_us: *run_us,
            // The scheduler ignores a longer result.
            has_inline: inline.as_ref().is_some_and(|bytes| bytes.len() <= INLINE_RESULT_BYTES_MAX),
        })
    }

    fn spec(&self, ids: &mut TaskIdCoder, spec: &TaskSpec) -> RecordedTask {
        RecordedTask {
            id: ids.encode(spec.task),
            kind: match self.kinds.get(&spec.kind) {
                Some(position) => RecordedKind::Listed(*position),
                None => RecordedKind::Unlisted(spec.kind),
            },
            inputs: spec.inputs.iter().map(|input| spec.task.index.wrapping_sub(*input)).collect(),
            options: Some(&spec.options).filter(|options| **options != TaskOptions::default()).cloned(),
        }
    }
}

/// The task with only its callees as its payload.
fn without_arguments(spec: &TaskSpec) -> TaskSpec {
    let mut payload = Vec::new();
    append_callees(&mut payload, &callees_of(&spec.payload).collect::<Vec<KindId>>());
    TaskSpec { payload: payload.into(), ..spec.clone() }
}

/// Appends a value's encoding. All types that are written here can be encoded.
fn append<T: Serialize>(bytes: &mut Vec<u8>, value: &T) {
    struct VecSink<'a>(&'a mut Vec<u8>);
    impl postcard::ser_flavors::Flavor for VecSink<'_> {
        type Output = ();

        fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
            self.0.push(byte);
            Ok(())
        }

        fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
            self.0.extend_from_slice(bytes);
            Ok(())
        }

        fn finalize(self) -> postcard::Result<()> {
            Ok(())
        }
    }
    let encoded = postcard::serialize_with_flavor(value, VecSink(bytes));
    debug_assert!(encoded.is_ok(), "encoding into memory cannot fail: {encoded:?}");
}

/// One entry as it is written.
#[derive(Debug, Serialize, Deserialize)]
enum RecordEntry<'a> {
    Ended(Ending),
    /// An event that has no short form, up to protocol 10. It is only read.
    #[serde(skip_serializing)]
    Other(protocol_10::Event),
    Submit {
        client: ClientId,
        /// The number of the job, counted from the scheduler's first job, as in all entries.
        job: u32,
        token: u64,
        kinds: Cow<'a, [KindInfo]>,
        tasks: Vec<RecordedTask>,
    },
    Release {
        client: ClientId,
        tasks: Vec<RecordedTaskId>,
    },
    Finished {
        worker: WorkerId,
        job: u32,
        index: u32,
        attempt: Attempt,
        nbytes: u64,
        run_us: u64,
        has_inline: bool,
    },
    /// An input that has no short form. Since protocol 11.
    Input(Cow<'a, Input>),
}

/// A submitted task as it is written.
#[derive(Debug, Serialize, Deserialize)]
struct RecordedTask {
    id: RecordedTaskId,
    kind: RecordedKind,
    /// For each input the difference between the task's index and that of the input.
    inputs: SmallVec<u32, 3>,
    /// The options; `None` for the default ones.
    options: Option<TaskOptions>,
}

#[derive(Debug, Serialize, Deserialize)]
enum RecordedKind {
    /// The function's position in the header.
    Listed(u32),
    Unlisted(KindId),
}

/// The id of a task in a list.
#[derive(Debug, Serialize, Deserialize)]
enum RecordedTaskId {
    /// The task that follows the one before it in the list.
    Next,
    At {
        job: u32,
        index: u32,
    },
    /// A part of an output. Only a faulty peer names one to a scheduler.
    Part {
        job: u32,
        index: u32,
        number: u32,
    },
}

/// Encodes and decodes the task ids of one list.
struct TaskIdCoder {
    first_job: JobId,
    next: TaskId,
}

impl TaskIdCoder {
    fn encode(&mut self, task: TaskId) -> RecordedTaskId {
        let id = if task == self.next {
            RecordedTaskId::Next
        } else {
            let (job, index) = (task.job.0.wrapping_sub(self.first_job.0), task.index);
            match task.part_number() {
                None => RecordedTaskId::At { job, index },
                Some(number) => RecordedTaskId::Part { job, index, number },
            }
        };
        self.next = TaskId::new(task.job, task.index.wrapping_add(1));
        id
    }

    fn decode(&mut self, id: &RecordedTaskId) -> TaskId {
        let task = match id {
            RecordedTaskId::Next => self.next,
            RecordedTaskId::At { job, index } => TaskId::new(JobId(self.first_job.0.wrapping_add(*job)), *index),
            RecordedTaskId::Part { job, index, number } => {
                TaskId::new(JobId(self.first_job.0.wrapping_add(*job)), *index).part(*number)
            }
        };
        self.next = TaskId::new(task.job, task.index.wrapping_add(1));
        task
    }
}

/// Reads a record: first the header, then the items.
#[derive(Debug)]
pub struct Reader<R> {
    bytes: R,
    header: Header,
    /// The block that is being read, the read position in it, and the position at which it starts in the record.
    block: Vec<u8>,
    at: usize,
    block_offset: u64,
    /// The position at which the next block starts.
    next_offset: u64,
    previous: Time,
    /// The version of an earlier protocol, until it is given as the first event.
    earlier_protocol: Option<u32>,
    is_finished: bool,
}

impl<R: Read> Reader<R> {
    /// Reads and checks the header.
    pub fn open(mut bytes: R) -> Result<Reader<R>, ReadError> {
        let mut start = [0; 16];
        let mut filled = 0;
        while filled < start.len() {
            match bytes.read(&mut start[filled..]) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        if filled < MAGIC.len() || start[..8] != MAGIC {
            return Err(ReadError::NotARecording);
        }
        if filled < start.len() {
            return Err(ReadError::Cut { at: 0 });
        }
        let number = |at: usize| u32::from_le_bytes([start[at], start[at + 1], start[at + 2], start[at + 3]]);
        let (format, protocol) = (number(8), number(12));
        if format != FORMAT_VERSION || !(protocol == PROTOCOL_VERSION || RELEASED_PROTOCOLS.contains(&protocol)) {
            return Err(ReadError::Version { format, protocol });
        }
        let offset = start.len() as u64;
        let mut block = Vec::new();
        let Some(next_offset) = read_block(&mut bytes, &mut block, offset)? else {
            return Err(ReadError::Cut { at: offset });
        };
        let header = postcard::from_bytes(&block)
            .map_err(|_| ReadError::Damaged { at: offset, what: "it does not hold a header" })?;
        block.clear();
        Ok(Reader {
            bytes,
            header,
            block,
            at: 0,
            block_offset: next_offset,
            next_offset,
            previous: Time(0),
            earlier_protocol: (protocol < PROTOCOL_VERSION).then_some(protocol),
            is_finished: false,
        })
    }

    /// The scheduler's initial state.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Reads the next item. Returns `None` after an error or the record's end.
    pub fn next_input(&mut self) -> Option<Result<InputItem, ReadError>> {
        if self.is_finished {
            return None;
        }
        let item = self.read().transpose();
        self.is_finished = !matches!(item, Some(Ok(InputItem::Input(..))));
        item
    }

    fn read(&mut self) -> Result<Option<InputItem>, ReadError> {
        if let Some(version) = self.earlier_protocol.take() {
            return Ok(Some(InputItem::Input(Time(0), Input::OfProtocol(version))));
        }
        if self.at == self.block.len() {
            match read_block(&mut self.bytes, &mut self.block, self.next_offset)? {
                None => return Ok(None),
                Some(next_offset) => {
                    (self.block_offset, self.next_offset) = (self.next_offset, next_offset);
                    self.at = 0;
                }
            }
        }
        let unread = &self.block[self.at..];
        let ((elapsed_us, entry), rest) = postcard::take_from_bytes::<(u64, RecordEntry<'_>)>(unread)
            .map_err(|_| self.corruption_error("an entry cannot be decoded"))?;
        self.at = self.block.len() - rest.len();
        let now = Time(self.previous.0.wrapping_add(elapsed_us));
        self.previous = now;
        self.item(now, entry).map(Some)
    }

    /// Converts an entry back to its item.
    fn item(&self, now: Time, entry: RecordEntry<'_>) -> Result<InputItem, ReadError> {
        let first_job = self.header.first_job;
        let job_at = |job: u32| JobId(first_job.0.wrapping_add(job));
        let input = match entry {
            RecordEntry::Ended(ending) => return Ok(InputItem::Ended(now, ending)),
            RecordEntry::Input(input) => input.into_owned(),
            RecordEntry::Other(event) => protocol_10::decode_event(event),
            RecordEntry::Submit { client, job, token, kinds, tasks } => {
                let job = job_at(job);
                let mut ids = TaskIdCoder { first_job, next: TaskId::new(job, 0) };
                let tasks = tasks.into_iter().map(|spec| self.spec(&mut ids, spec)).collect::<Result<_, _>>()?;
                let message = FromClient::Submit { job, token, kinds: kinds.into_owned(), tasks };
                Input::FromClient { client, message: message.into() }
            }
            RecordEntry::Release { client, tasks } => {
                let mut ids = TaskIdCoder { first_job, next: TaskId::new(first_job, 0) };
                let tasks = tasks.iter().map(|id| ids.decode(id)).collect();
                Input::FromClient { client, message: FromClient::Release { tasks }.into() }
            }
            RecordEntry::Finished { worker, job, index, attempt, nbytes, run_us, has_inline } => {
                let task = TaskId::new(job_at(job), index);
                let inline = has_inline.then(Bytes::new);
                let message = FromWorker::Finished { task, attempt, nbytes, run_us, inline };
                Input::FromWorker { worker, message: message.into() }
            }
        };
        Ok(InputItem::Input(now, input))
    }

    fn spec(&self, ids: &mut TaskIdCoder, spec: RecordedTask) -> Result<TaskSpec, ReadError> {
        let task = ids.decode(&spec.id);
        let kind = match spec.kind {
            RecordedKind::Unlisted(kind) => kind,
            RecordedKind::Listed(position) => match self.header.config.kinds.get(position as usize) {
                Some(info) => info.kind,
                None => return Err(self.corruption_error("it names a function that is not in the header")),
            },
        };
        Ok(TaskSpec {
            task,
            kind,
            payload: Bytes::new(),
            inputs: spec.inputs.iter().map(|distance| task.index.wrapping_sub(*distance)).collect(),
            options: spec.options.unwrap_or_default(),
        })
    }

    fn corruption_error(&self, what: &'static str) -> ReadError {
        ReadError::Damaged { at: self.block_offset, what }
    }
}

/// Reads the block that starts at `offset` and returns the position of the next one; `None` if there is no block. The
/// buffer grows with the bytes that are really there, not with the length that the block claims.
fn read_block(bytes: &mut impl Read, block: &mut Vec<u8>, offset: u64) -> Result<Option<u64>, ReadError> {
    block.clear();
    bytes.by_ref().take(BLOCK_HEADER_BYTES as u64).read_to_end(block)?;
    if block.is_empty() {
        return Ok(None);
    }
    let Ok([l0, l1, l2, l3, c0, c1, c2, c3]) = <[u8; BLOCK_HEADER_BYTES]>::try_from(block.as_slice()) else {
        return Err(ReadError::Cut { at: offset });
    };
    let (length, checksum) = (u32::from_le_bytes([l0, l1, l2, l3]), u32::from_le_bytes([c0, c1, c2, c3]));
    if length == 0 || length as usize > BLOCK_BYTES_MAX {
        return Err(ReadError::Damaged { at: offset, what: "its length is impossible" });
    }
    block.clear();
    bytes.by_ref().take(u64::from(length)).read_to_end(block)?;
    if block.len() < length as usize {
        return Err(ReadError::Cut { at: offset });
    }
    if crc32fast::hash(block) != checksum {
        return Err(ReadError::Damaged { at: offset, what: "its checksum is wrong" });
    }
    Ok(Some(offset + (BLOCK_HEADER_BYTES as u64) + u64::from(length)))
}
