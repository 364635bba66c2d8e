//! Distributed tracing: the spans of jobs and tasks, for export to a trace collector.
//!
//! Each job is one trace. The leader emits a span per task attempt, and workers emit spans for execution and input
//! fetches. Span ids are hashes of job ids, task ids and attempts, so spans from all nodes link up without propagating
//! a trace context.
//!
//! The exporter reads spans from a bounded queue. While the queue is full, new spans are dropped.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::RwLock;
use sha2::{Digest, Sha256};
use starling_core::ids::{Attempt, JobId, TaskId, Time};
use tokio::sync::mpsc;

/// The largest number of spans that wait to be exported.
pub const SPANS_WAITING_MAX: usize = 64 * 1024;

/// The queue for the nodes of this process.
static PROCESS_QUEUE: RwLock<Option<Spans>> = RwLock::new(None);

/// What a span describes. Its trace id and span id are derived from this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A job, which is the root of its trace.
    Job(JobId),
    /// One attempt of a task, from submission to completion.
    Try(TaskId, Attempt),
    /// The run of the task's function on a worker.
    Run(TaskId, Attempt),
    /// The fetch of an input (the last field) for this attempt of a task.
    Fetch(TaskId, Attempt, TaskId),
}

impl Subject {
    /// The id of the trace, the same for all spans of a job.
    pub fn trace(self) -> [u8; 16] {
        let job = match self {
            Subject::Job(job) => job,
            Subject::Try(task, _) | Subject::Run(task, _) | Subject::Fetch(task, ..) => task.job,
        };
        hash(&[job.0])
    }

    /// The id of the span, which no other span of the trace has.
    pub fn id(self) -> [u8; 8] {
        match self {
            Subject::Job(job) => hash(&[0, job.0]),
            Subject::Try(task, attempt) => hash(&[1, task.job.0, task.index, attempt.0]),
            Subject::Run(task, attempt) => hash(&[2, task.job.0, task.index, attempt.0]),
            Subject::Fetch(task, attempt, input) => {
                let part = input.part_number().map_or(0, |number| number.wrapping_add(1));
                hash(&[3, task.job.0, task.index, attempt.0, input.index, part])
            }
        }
    }

    /// The subject of the span to which this one belongs; `None` for a job.
    pub fn parent(self) -> Option<Subject> {
        match self {
            Subject::Job(_) => None,
            Subject::Try(task, _) => Some(Subject::Job(task.job)),
            Subject::Run(task, attempt) | Subject::Fetch(task, attempt, _) => Some(Subject::Try(task, attempt)),
        }
    }
}

/// The first bytes of a hash of these numbers.
fn hash<const N: usize>(numbers: &[u32]) -> [u8; N] {
    let mut hash = Sha256::new();
    for number in numbers {
        hash.update(number.to_be_bytes());
    }
    let hash: [u8; 32] = hash.finalize().into();
    std::array::from_fn(|index| hash[index])
}

/// The value of a span attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttributeValue {
    /// A string.
    Text(String),
    /// A number.
    Number(u64),
}

/// A finished span. Times are in microseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The subject.
    pub subject: Subject,
    /// The display name, such as a function name.
    pub name: Cow<'static, str>,
    /// The start time.
    pub begin_us: u64,
    /// The end time.
    pub end_us: u64,
    /// The span's attributes.
    pub attributes: Vec<(&'static str, AttributeValue)>,
    /// The span's events: names and timestamps.
    pub events: Vec<(&'static str, u64)>,
    /// The reason for a failure; `None` if there was none.
    pub failure: Option<String>,
}

/// Converts the times of an actor, which count from its start, to microseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct UnixClock {
    origin_us: u64,
}

impl UnixClock {
    /// The clock for times that count from `started`.
    pub fn since(started: Instant) -> UnixClock {
        let now = crate::unix_time::now();
        UnixClock { origin_us: now.saturating_sub(started.elapsed()).as_micros() as u64 }
    }

    /// This time in microseconds since 1970.
    pub fn us(self, time: Time) -> u64 {
        self.origin_us.saturating_add(time.0)
    }
}

/// The sending side of the span queue. It never blocks.
#[derive(Clone, Debug)]
pub struct Spans {
    queue: mpsc::Sender<Span>,
    lost: Arc<AtomicU64>,
}

impl Spans {
    /// Creates a queue with its two ends.
    pub fn queue() -> (Spans, SpanReceiver) {
        Spans::queue_of(SPANS_WAITING_MAX)
    }

    fn queue_of(capacity: usize) -> (Spans, SpanReceiver) {
        let (queue, spans) = mpsc::channel(capacity);
        let lost: Arc<AtomicU64> = Arc::default();
        (Spans { queue, lost: Arc::clone(&lost) }, SpanReceiver { spans, lost })
    }

    /// Sets the queue for nodes that start in this process from now on. `None` disables tracing for them.
    pub fn install(spans: Option<Spans>) {
        *PROCESS_QUEUE.write() = spans;
    }

    /// The queue for a node that starts now; `None` if nobody exports spans.
    pub fn installed() -> Option<Spans> {
        PROCESS_QUEUE.read().clone()
    }

    /// Adds a span, or counts it as lost if the queue is full.
    pub fn add(&self, span: Span) {
        if self.queue.try_send(span).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The receiving side of the span queue.
#[derive(Debug)]
pub struct SpanReceiver {
    spans: mpsc::Receiver<Span>,
    lost: Arc<AtomicU64>,
}

impl SpanReceiver {
    /// Moves up to `count` spans to the end of `into`, and waits until there is one. Returns their number, which is 0
    /// once all [`Spans`] of the queue are dropped.
    pub async fn take(&mut self, into: &mut Vec<Span>, count: usize) -> usize {
        self.spans.recv_many(into, count).await
    }

    /// The number of spans that did not fit into the queue.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TASK: TaskId = TaskId::new(JobId(7), 3);

    fn span() -> Span {
        let subject = Subject::Job(JobId(7));
        Span {
            subject,
            name: "job".into(),
            begin_us: 1,
            end_us: 2,
            attributes: Vec::new(),
            events: Vec::new(),
            failure: None,
        }
    }

    #[test]
    fn all_spans_of_a_job_are_in_one_trace() {
        let subjects = [Subject::Try(TASK, Attempt(1)), Subject::Run(TASK, Attempt(1)), Subject::Job(JobId(7))];
        assert!(subjects.iter().all(|subject| subject.trace() == subjects[0].trace()));
    }

    #[test]
    fn another_job_has_another_trace() {
        assert_ne!(Subject::Job(JobId(7)).trace(), Subject::Job(JobId(8)).trace());
    }

    #[test]
    fn two_parts_of_an_input_are_fetched_in_two_spans() {
        let fetch = |part| Subject::Fetch(TASK, Attempt(1), TaskId::new(JobId(7), 2).part(part));
        assert_ne!(fetch(0).id(), fetch(1).id());
    }

    #[test]
    fn each_attempt_has_its_own_span() {
        assert_ne!(Subject::Try(TASK, Attempt(1)).id(), Subject::Try(TASK, Attempt(2)).id());
    }

    #[test]
    fn dropped_spans_are_counted() {
        let (spans, receiver) = Spans::queue_of(1);
        (0..3).for_each(|_| spans.add(span()));
        assert_eq!(receiver.lost(), 2);
    }

    #[tokio::test]
    async fn the_queue_ends_with_the_last_sender() {
        let (spans, mut receiver) = Spans::queue_of(2);
        spans.add(span());
        drop(spans);
        let mut received = Vec::new();
        let counts = [receiver.take(&mut received, 9).await, receiver.take(&mut received, 9).await];
        assert_eq!(counts, [1, 0]);
    }
}
