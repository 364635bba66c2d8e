//! The spans of a worker: the fetches of a task's inputs, and the run of its function.

use std::collections::HashMap;
use std::time::Instant;

use starling_core::ids::{NodeId, TaskId, Time};
use starling_core::worker::{Effect, Event, Execution, Outcome};
use starling_runtime::spans::{AttributeValue, Span, Spans, Subject, UnixClock};

use super::name_of;

/// The maximum number of tracked fetches, including replicas that no task consumes.
const FETCHES_MAX: usize = 64 * 1024;

/// Derives spans from the worker's events and effects.
pub(crate) struct WorkerSpans {
    spans: Spans,
    clock: UnixClock,
    /// The worker's name.
    worker: String,
    /// The inputs that are being fetched, or were fetched and are not consumed yet.
    fetches: HashMap<TaskId, TracedFetch>,
    /// The functions of the tasks that were handed to the threads.
    running: HashMap<TaskId, &'static str>,
}

struct TracedFetch {
    started_at: Time,
    /// The node that was asked; `None` if several were.
    from: Option<NodeId>,
    /// The time of the end, and the input's size in bytes.
    completion: Option<(Time, u64)>,
}

impl WorkerSpans {
    /// Creates the observer for `worker`, whose timestamps are relative to `started`.
    pub(crate) fn new(spans: Spans, started: Instant, worker: String) -> WorkerSpans {
        let clock = UnixClock::since(started);
        WorkerSpans { spans, clock, worker, fetches: HashMap::new(), running: HashMap::new() }
    }

    /// Observes an event before the state machine handles it.
    pub(crate) fn event(&mut self, now: Time, event: &Event) {
        match event {
            Event::Fetched { outcome, .. } => {
                outcome.iter().for_each(|(task, nbytes)| self.end_fetch(now, *task, *nbytes));
            }
            Event::Sought { task, nbytes } => self.end_fetch(now, *task, *nbytes),
            Event::Executed { task, attempt, run_us, outcome } => {
                let Some(function) = self.running.remove(task) else { return };
                let end_us = self.clock.us(now);
                let mut attributes = self.attributes(*task);
                let failure = match outcome {
                    Outcome::Stored { nbytes, .. } => {
                        attributes.push(("starling.output.bytes", AttributeValue::Number(*nbytes)));
                        None
                    }
                    Outcome::Failed { cause, .. } => Some(cause.to_string()),
                };
                self.spans.add(Span {
                    subject: Subject::Run(*task, *attempt),
                    name: format!("run {function}").into(),
                    begin_us: end_us.saturating_sub(*run_us),
                    end_us,
                    attributes,
                    events: Vec::new(),
                    failure,
                });
            }
            Event::TakenBack { task, execution: Some(_), .. } => drop(self.running.remove(task)),
            _ => {}
        }
    }

    /// Observes an effect before it is performed.
    pub(crate) fn effect(&mut self, now: Time, effect: &Effect) {
        match effect {
            Effect::Fetch { node, tasks, .. } => {
                tasks.iter().for_each(|task| self.begin_fetch(now, *task, Some(*node)));
            }
            Effect::Seek { task, .. } => self.begin_fetch(now, *task, None),
            Effect::Execute(execution) => self.execute(execution),
            Effect::Free { task } => drop(self.fetches.remove(task)),
            _ => {}
        }
    }

    fn begin_fetch(&mut self, now: Time, input: TaskId, from: Option<NodeId>) {
        if self.fetches.len() < FETCHES_MAX {
            self.fetches.insert(input, TracedFetch { started_at: now, from, completion: None });
        }
    }

    fn end_fetch(&mut self, now: Time, input: TaskId, nbytes: Option<u64>) {
        match (self.fetches.get_mut(&input), nbytes) {
            (Some(fetch), Some(nbytes)) => fetch.completion = Some((now, nbytes)),
            // The peer did not have the input. Another fetch may follow.
            (Some(_), None) => drop(self.fetches.remove(&input)),
            (None, _) => {}
        }
    }

    /// Adds the fetches of a task that is about to run. A fetch for several tasks belongs to the first one that runs.
    fn execute(&mut self, execution: &Execution) {
        let task = execution.task;
        for input in &execution.inputs {
            let Some(TracedFetch { started_at, from, completion: Some((completion, nbytes)) }) =
                self.fetches.remove(input)
            else {
                continue;
            };
            let mut attributes = self.attributes(task);
            attributes.push(("starling.input", AttributeValue::Text(input.to_string())));
            attributes.push(("starling.input.bytes", AttributeValue::Number(nbytes)));
            attributes.extend(from.map(|node| ("starling.input.node", AttributeValue::Text(node.to_string()))));
            self.spans.add(Span {
                subject: Subject::Fetch(task, execution.attempt, *input),
                name: "fetch an input".into(),
                begin_us: self.clock.us(started_at),
                end_us: self.clock.us(completion),
                attributes,
                events: Vec::new(),
                failure: None,
            });
        }
        self.running.insert(task, name_of(execution.kind));
    }

    fn attributes(&self, task: TaskId) -> Vec<(&'static str, AttributeValue)> {
        vec![
            ("starling.task", AttributeValue::Text(task.to_string())),
            ("starling.worker", AttributeValue::Text(self.worker.clone())),
        ]
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_core::ids::{Attempt, JobId, KindId, WorkerId};
    use starling_runtime::spans::SpanReceiver;

    use super::*;

    const INPUT: TaskId = TaskId::new(JobId(7), 0);
    const TASK: TaskId = TaskId::new(JobId(7), 1);

    fn observer() -> (WorkerSpans, SpanReceiver) {
        let (spans, span_queue) = Spans::queue();
        (WorkerSpans::new(spans, Instant::now(), "alpha".to_owned()), span_queue)
    }

    fn execute(task: TaskId, inputs: &[TaskId]) -> Effect {
        Effect::Execute(Execution {
            task,
            attempt: Attempt(1),
            kind: KindId(5),
            payload: Bytes::new(),
            inputs: inputs.iter().copied().collect(),
            part: None,
            inline_result: false,
            user_priority: 0,
        })
    }

    /// Fetches the input from 10 to 40 us.
    fn fetch(spans: &mut WorkerSpans) {
        let from = WorkerId(1);
        spans.effect(Time(10), &Effect::Fetch { from, node: NodeId([1; 32]), tasks: vec![INPUT] });
        spans.event(Time(40), &Event::Fetched { from, outcome: vec![(INPUT, Some(64))] });
    }

    async fn all(spans: WorkerSpans, mut span_queue: SpanReceiver) -> Vec<Span> {
        drop(spans);
        let mut all = Vec::new();
        while span_queue.take(&mut all, 100).await > 0 {}
        all
    }

    #[tokio::test]
    async fn a_fetch_belongs_to_the_task_that_takes_the_input() {
        let (mut spans, span_queue) = observer();
        fetch(&mut spans);
        spans.effect(Time(50), &execute(TASK, &[INPUT]));
        let subjects: Vec<Subject> = all(spans, span_queue).await.iter().map(|span| span.subject).collect();
        assert_eq!(subjects, [Subject::Fetch(TASK, Attempt(1), INPUT)]);
    }

    #[tokio::test]
    async fn a_fetch_has_the_time_that_it_took() {
        let (mut spans, span_queue) = observer();
        fetch(&mut spans);
        spans.effect(Time(50), &execute(TASK, &[INPUT]));
        let spans = all(spans, span_queue).await;
        assert_eq!(spans[0].end_us - spans[0].begin_us, 30);
    }

    #[tokio::test]
    async fn an_input_that_is_there_is_not_fetched() {
        let (mut spans, span_queue) = observer();
        spans.effect(Time(50), &execute(TASK, &[INPUT]));
        assert!(all(spans, span_queue).await.is_empty());
    }

    #[tokio::test]
    async fn a_run_has_the_time_that_the_thread_measured() {
        let (mut spans, span_queue) = observer();
        spans.effect(Time(50), &execute(TASK, &[]));
        let outcome = Outcome::Stored { nbytes: 8, inline: None };
        spans.event(Time(90), &Event::Executed { task: TASK, attempt: Attempt(1), run_us: 25, outcome });
        let spans = all(spans, span_queue).await;
        assert_eq!(spans[0].end_us - spans[0].begin_us, 25);
    }
}
