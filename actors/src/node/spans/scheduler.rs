//! The scheduler's tracing spans: a short one for each job, and one for each task attempt.
//!
//! The span of a job covers the time from its opening to its first submission. So a trace has its root while the job
//! runs, and the spans of the tasks may outlast it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Instant;

use starling_core::ids::{Attempt, ClientId, JobId, TaskId, Time, WorkerId};
use starling_core::protocol::{ClientMessage, ClientReply, Input, WorkerMessage, WorkerOrder};
use starling_core::spec::TaskSpec;
use starling_core::wire::{FromClient, FromWorker, ToClient, ToWorker};
use starling_runtime::spans::{AttributeValue, Span, Spans, Subject, UnixClock};

use super::name_of;

/// The largest number of jobs whose submissions are remembered.
const JOBS_MAX: usize = 1_024;
/// The largest number of submissions that are remembered of each job. The spans of tasks from earlier ones begin when
/// the tasks are assigned.
const SUBMISSIONS_MAX: usize = 4_096;

/// Derives spans from the scheduler's events and effects.
pub(crate) struct SchedulerSpans {
    spans: Spans,
    clock: UnixClock,
    /// The name of the job that the machine is asked to open.
    pending_job_name: Option<String>,
    jobs: BTreeMap<JobId, TracedJob>,
    /// The tasks that are assigned to a worker.
    tasks: HashMap<TaskId, TracedAttempt>,
    /// The names of the workers.
    workers: HashMap<WorkerId, String>,
}

struct TracedJob {
    name: String,
    opened_at: Time,
    /// True if the job's own span was added.
    has_span: bool,
    /// The first task index and the time of each submission, in the order of both.
    submissions: VecDeque<(u32, Time)>,
}

struct TracedAttempt {
    attempt: Attempt,
    worker: WorkerId,
    function: &'static str,
    started_at: Time,
    assigned_at: Time,
}

/// The outcome of an attempt.
enum AttemptOutcome {
    /// The task has finished, with an output of this size.
    Finished(u64),
    Failed(String),
    /// The scheduler has taken the task from its worker, for this reason.
    Withdrawn(&'static str),
}

impl SchedulerSpans {
    /// Creates the observer for a scheduler whose timestamps are relative to `started`.
    pub(crate) fn new(spans: Spans, started: Instant) -> SchedulerSpans {
        SchedulerSpans {
            spans,
            clock: UnixClock::since(started),
            pending_job_name: None,
            jobs: BTreeMap::new(),
            tasks: HashMap::new(),
            workers: HashMap::new(),
        }
    }

    /// Observes an event before the state machine handles it.
    pub(crate) fn event(&mut self, now: Time, event: &Input) {
        match event {
            Input::WorkerJoined { worker, info, .. } => drop(self.workers.insert(*worker, info.name.clone())),
            Input::WorkerLost { worker, .. } => self.fail_attempts_of(now, *worker),
            Input::FromWorker { message: WorkerMessage::ProcessEnded { task, attempt, message, .. }, .. } => {
                self.end(now, *task, *attempt, AttemptOutcome::Failed(format!("failed permanently: {message}")));
            }
            Input::FromClient { message: ClientMessage::Base(message), .. } => match message {
                FromClient::OpenJob { name, .. } => self.pending_job_name = Some(name.clone()),
                // The earlier scheduler has added the job's span.
                FromClient::Resume { job, name, .. } => self.open(now, *job, name.clone(), true),
                FromClient::Submit { job, tasks, .. } => self.submit(now, *job, tasks),
                _ => {}
            },
            Input::FromWorker { message: WorkerMessage::Base(message), .. } => match message {
                FromWorker::Finished { task, attempt, nbytes, .. } => {
                    self.end(now, *task, *attempt, AttemptOutcome::Finished(*nbytes));
                }
                FromWorker::Failed { task, attempt, failure } => {
                    self.end(now, *task, *attempt, AttemptOutcome::Failed(failure.cause.to_string()));
                }
                FromWorker::InputsMissing { task, attempt, .. } => {
                    self.end(now, *task, *attempt, AttemptOutcome::Withdrawn("inputs missing"));
                }
                FromWorker::StealAnswer { task, attempt, given: true } => {
                    self.end(now, *task, *attempt, AttemptOutcome::Withdrawn("given back"));
                }
                _ => {}
            },
            _ => {}
        }
    }

    /// Observes the messages that the state machine produced.
    pub(crate) fn effects(
        &mut self,
        now: Time,
        to_workers: &[(WorkerId, WorkerOrder)],
        to_clients: &[(ClientId, ClientReply)],
    ) {
        for (_, message) in to_clients {
            if let ClientReply::Base(ToClient::JobOpened { job, .. }) = message
                && let Some(name) = self.pending_job_name.take()
            {
                self.open(now, *job, name, false);
            }
        }
        for (worker, order) in to_workers {
            let WorkerOrder::Base(message) = order else { continue };
            match message {
                ToWorker::Compute(assignment) => {
                    let (task, attempt) = (assignment.task, assignment.attempt);
                    // The span of a retry begins with its assignment.
                    let submitted_at = self.submitted_at(task).filter(|_| attempt.number() <= 1);
                    let traced = TracedAttempt {
                        attempt,
                        worker: *worker,
                        function: name_of(assignment.kind),
                        started_at: submitted_at.unwrap_or(now),
                        assigned_at: now,
                    };
                    self.tasks.insert(task, traced);
                }
                ToWorker::Cancel { task, attempt } => {
                    self.end(now, *task, *attempt, AttemptOutcome::Withdrawn("cancelled"))
                }
                _ => {}
            }
        }
    }

    fn open(&mut self, now: Time, job: JobId, name: String, has_span: bool) {
        if self.jobs.len() >= JOBS_MAX {
            self.jobs.pop_first();
        }
        self.jobs.insert(job, TracedJob { name, opened_at: now, has_span, submissions: VecDeque::new() });
    }

    fn submit(&mut self, now: Time, job: JobId, tasks: &[TaskSpec]) {
        let (Some(first), Some(traced)) = (tasks.first(), self.jobs.get_mut(&job)) else { return };
        if traced.submissions.len() >= SUBMISSIONS_MAX {
            traced.submissions.pop_front();
        }
        traced.submissions.push_back((first.task.index, now));
        if std::mem::replace(&mut traced.has_span, true) {
            return;
        }
        let name = if traced.name.is_empty() { format!("job {}", job.0) } else { traced.name.clone() };
        self.spans.add(Span {
            subject: Subject::Job(job),
            name: name.into(),
            begin_us: self.clock.us(traced.opened_at),
            end_us: self.clock.us(now),
            attributes: vec![("starling.job", AttributeValue::Text(job.0.to_string()))],
            events: Vec::new(),
            failure: None,
        });
    }

    /// The time at which a task was submitted, if it is remembered.
    fn submitted_at(&self, task: TaskId) -> Option<Time> {
        let submissions = &self.jobs.get(&task.job)?.submissions;
        let after = submissions.partition_point(|(first, _)| *first <= task.index);
        Some(submissions.get(after.checked_sub(1)?)?.1)
    }

    fn end(&mut self, now: Time, task: TaskId, attempt: Attempt, outcome: AttemptOutcome) {
        // Ignore the result of a stale attempt, as the scheduler does.
        if self.tasks.get(&task).is_none_or(|traced| traced.attempt != attempt) {
            return;
        }
        let Some(traced) = self.tasks.remove(&task) else { return };
        let worker = self.workers.get(&traced.worker).cloned().unwrap_or_default();
        let mut attributes = vec![
            ("starling.task", AttributeValue::Text(task.to_string())),
            ("starling.attempt", AttributeValue::Number(u64::from(attempt.number()))),
            ("starling.worker", AttributeValue::Text(worker)),
        ];
        let failure = match outcome {
            AttemptOutcome::Finished(nbytes) => {
                attributes.push(("starling.output.bytes", AttributeValue::Number(nbytes)));
                None
            }
            AttemptOutcome::Failed(failure) => Some(failure),
            AttemptOutcome::Withdrawn(reason) => {
                attributes.push(("starling.withdrawn", AttributeValue::Text(reason.to_owned())));
                None
            }
        };
        self.spans.add(Span {
            subject: Subject::Try(task, attempt),
            name: traced.function.into(),
            begin_us: self.clock.us(traced.started_at),
            end_us: self.clock.us(now),
            attributes,
            events: vec![("assigned", self.clock.us(traced.assigned_at))],
            failure,
        });
    }

    fn fail_attempts_of(&mut self, now: Time, worker: WorkerId) {
        let on_worker = self.tasks.iter().filter(|(_, traced)| traced.worker == worker);
        let lost: Vec<(TaskId, Attempt)> = on_worker.map(|(task, traced)| (*task, traced.attempt)).collect();
        for (task, attempt) in lost {
            self.end(now, task, attempt, AttemptOutcome::Failed("its worker was lost".to_owned()));
        }
        self.workers.remove(&worker);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_core::ids::{KindId, Term};
    use starling_core::protocol::V11;
    use starling_core::spec::TaskOptions;
    use starling_core::wire::{Assignment, Priority, WorkerInfo};
    use starling_runtime::spans::SpanReceiver;

    use super::*;

    const JOB: JobId = JobId(7);
    const TASK: TaskId = TaskId::new(JOB, 0);
    const WORKER: WorkerId = WorkerId(2);
    const FIRST: Attempt = Attempt(1);

    /// The spans of a scheduler that has given the only task of the job `nightly` to the worker alpha.
    fn with_assigned_task() -> (SchedulerSpans, SpanReceiver) {
        let (spans, span_queue) = Spans::queue();
        let mut spans = SchedulerSpans::new(spans, Instant::now());
        let from_client = |message| Input::FromClient { client: ClientId(1), message: ClientMessage::Base(message) };
        let info = WorkerInfo { name: "alpha".to_owned(), ..WorkerInfo::default() };
        spans.event(Time(0), &Input::WorkerJoined { worker: WORKER, info, protocol: V11 });
        spans.event(Time(10), &from_client(FromClient::OpenJob { name: "nightly".to_owned(), token: 1 }));
        spans.effects(
            Time(10),
            &[],
            &[(ClientId(1), ToClient::JobOpened { token: 1, job: JOB, term: Term(1) }.into())],
        );
        let kind = KindId(5);
        let task = TaskSpec {
            task: TASK,
            kind,
            payload: Bytes::new(),
            inputs: Default::default(),
            options: TaskOptions::default(),
        };
        let submit = FromClient::Submit { job: JOB, token: 2, kinds: Vec::new(), tasks: vec![task] };
        spans.event(Time(20), &from_client(submit));
        spans.effects(Time(30), &[(WORKER, compute(FIRST))], &[]);
        (spans, span_queue)
    }

    fn compute(attempt: Attempt) -> WorkerOrder {
        ToWorker::Compute(Assignment {
            task: TASK,
            attempt,
            kind: KindId(5),
            payload: Bytes::new(),
            inputs: Vec::new(),
            priority: Priority::default(),
            inline_result: false,
            may_be_told_late: false,
            timeout_ms: 0,
            requirements: None,
            part: None,
        })
        .into()
    }

    fn finished(attempt: Attempt) -> Input {
        let message = FromWorker::Finished { task: TASK, attempt, nbytes: 64, run_us: 5, inline: None };
        Input::FromWorker { worker: WORKER, message: message.into() }
    }

    /// The spans after that of the job.
    async fn attempt_spans(spans: SchedulerSpans, mut span_queue: SpanReceiver) -> Vec<Span> {
        drop(spans);
        let mut all = Vec::new();
        while span_queue.take(&mut all, 100).await > 0 {}
        all.split_off(1)
    }

    #[tokio::test]
    async fn the_first_submission_adds_the_span_of_the_job() {
        let (spans, mut span_queue) = with_assigned_task();
        drop(spans);
        let mut all = Vec::new();
        span_queue.take(&mut all, 100).await;
        assert_eq!((all.len(), all[0].subject, &*all[0].name), (1, Subject::Job(JOB), "nightly"));
    }

    #[tokio::test]
    async fn an_attempt_spans_from_submission_to_completion() {
        let (mut spans, span_queue) = with_assigned_task();
        spans.event(Time(90), &finished(FIRST));
        let attempts = attempt_spans(spans, span_queue).await;
        assert_eq!(attempts[0].end_us - attempts[0].begin_us, 70);
    }

    #[tokio::test]
    async fn an_attempt_names_its_worker() {
        let (mut spans, span_queue) = with_assigned_task();
        spans.event(Time(90), &finished(FIRST));
        assert!(
            attempt_spans(spans, span_queue).await[0]
                .attributes
                .contains(&("starling.worker", AttributeValue::Text("alpha".to_owned())))
        );
    }

    #[tokio::test]
    async fn a_lost_worker_fails_the_attempt() {
        let (mut spans, span_queue) = with_assigned_task();
        spans.event(Time(90), &Input::WorkerLost { worker: WORKER, blames_tasks: true });
        assert_eq!(attempt_spans(spans, span_queue).await[0].failure.as_deref(), Some("its worker was lost"));
    }

    #[tokio::test]
    async fn a_retry_begins_with_its_assignment() {
        let (mut spans, span_queue) = with_assigned_task();
        spans.event(Time(50), &Input::WorkerLost { worker: WORKER, blames_tasks: true });
        spans.effects(Time(60), &[(WORKER, compute(Attempt(2)))], &[]);
        spans.event(Time(90), &finished(Attempt(2)));
        let attempts = attempt_spans(spans, span_queue).await;
        assert_eq!(attempts[1].end_us - attempts[1].begin_us, 30);
    }

    #[tokio::test]
    async fn the_result_of_a_stale_attempt_is_ignored() {
        let (mut spans, span_queue) = with_assigned_task();
        spans.effects(Time(60), &[(WORKER, compute(Attempt(2)))], &[]);
        spans.event(Time(90), &finished(FIRST));
        assert!(attempt_spans(spans, span_queue).await.is_empty());
    }
}
