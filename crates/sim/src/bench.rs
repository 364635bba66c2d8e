//! A microbenchmark of the scheduler state machine, without network or serialization. Simulated tasks take no time.
//!
//! Only `Scheduler::apply` is timed, over a task's lifecycle: submission, assignment, completion, client notification
//! and release.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::ids::{ClientId, JobId, KindId, NodeId, TaskId, Time, WorkerId};
use starling_core::protocol::{ClientReply, Input, Outputs, WorkerMessage, WorkerOrder};
use starling_core::scheduler::{Config, Scheduler};
use starling_core::spec::{TaskOptions, TaskSpec};
use starling_core::wire::{
    FromClient, FromWorker, KindInfo, PROTOCOL_VERSION, ResultAt, ToClient, ToWorker, WorkerInfo,
};

/// The number of tasks in one submission.
const SUBMIT_TASKS: u32 = 2048;
/// The number of results that the client releases at once.
const RELEASE_TASKS: usize = 2048;
const KIND: KindId = KindId(7);
const CLIENT: ClientId = ClientId(0);

/// A merge graph and the workers that run it: independent tasks, and one final task that depends on all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MergeBench {
    /// The number of tasks without inputs.
    pub tasks: u32,
    /// The number of workers.
    pub workers: u32,
    /// The number of threads of each worker.
    pub threads: u32,
    /// True if a client records a task stream meanwhile.
    pub is_recorded: bool,
}

/// The cost of a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cost {
    /// The scheduler's time for one task, from submission to release, in microseconds.
    pub us_per_task: f64,
    /// The peak growth of resident memory per task, in bytes, before any task is released.
    pub bytes_per_task: f64,
}

impl MergeBench {
    /// Runs the graph once.
    ///
    /// # Errors
    /// If the scheduler loses a task, returns a wrong result or leaks an output.
    pub fn run(self) -> Result<Cost, String> {
        let MergeBench { tasks: task_count, workers, threads, is_recorded } = self;
        let mut driver = BenchDriver::new();
        let job = driver.start(workers, threads)?;
        if is_recorded {
            driver.record();
        }
        // Worker registration is not part of the per-task cost.
        driver.scheduler_time = Duration::ZERO;
        let before = resident_bytes();
        let mut index = 0;
        while index < task_count {
            let end = (index + SUBMIT_TASKS).min(task_count);
            driver.submit(job, (index..end).map(|index| spec(job, index, 0..0)).collect())?;
            index = end;
        }
        driver.submit(job, vec![spec(job, task_count, 0..task_count)])?;
        let submitted = resident_bytes();
        while driver.step() {}
        let memory_growth = submitted.max(resident_bytes()).saturating_sub(before);
        if driver.finished != task_count + 1 {
            return Err(format!("{} of {} tasks have finished", driver.finished, task_count + 1));
        }
        if driver.merge_result.as_deref() != Some(&task_count.to_le_bytes()[..]) {
            return Err("the last task has a wrong result".to_owned());
        }
        driver.release(job, task_count + 1);
        if driver.freed != task_count + 1 {
            return Err(format!("{} of {} outputs were freed", driver.freed, task_count + 1));
        }
        let count = f64::from(task_count + 1);
        Ok(Cost {
            us_per_task: driver.scheduler_time.as_secs_f64() * 1e6 / count,
            bytes_per_task: memory_growth as f64 / count,
        })
    }
}

/// The scheduler state machine with simulated workers and a client.
struct BenchDriver {
    scheduler_state: Scheduler,
    effects: Outputs,
    /// The next messages of the workers.
    inbox: VecDeque<(WorkerId, WorkerMessage)>,
    now: u64,
    scheduler_time: Duration,
    /// The number of `Finished` notifications that the client has received.
    finished: u32,
    freed: u32,
    merge_result: Option<Bytes>,
}

impl BenchDriver {
    fn new() -> BenchDriver {
        let kind = KindInfo { kind: KIND, name: "bench::noop".into(), signature: "() -> u32".into() };
        BenchDriver {
            scheduler_state: Scheduler::new(Config { kinds: vec![kind], ..Config::default() }),
            effects: Outputs::default(),
            inbox: VecDeque::new(),
            now: 0,
            scheduler_time: Duration::ZERO,
            finished: 0,
            freed: 0,
            merge_result: None,
        }
    }

    /// Passes events to the machine and measures its time.
    fn handle(&mut self, events: impl IntoIterator<Item = Input>) {
        let events: Vec<Input> = events.into_iter().collect();
        let started = Instant::now();
        for event in events {
            self.now += 1;
            self.scheduler_state.apply(Time(self.now), event, &mut self.effects);
        }
        self.scheduler_time += started.elapsed();
    }

    /// Lets the workers and a client join. Returns the client's job.
    fn start(&mut self, workers: u32, threads: u32) -> Result<JobId, String> {
        for number in 0..workers {
            let mut node = [0; 32];
            node[..4].copy_from_slice(&number.to_le_bytes());
            let info = WorkerInfo {
                node: NodeId(node),
                name: format!("worker-{number}"),
                nthreads: threads,
                ..WorkerInfo::default()
            };
            self.handle([Input::WorkerJoined { worker: WorkerId(number), info, protocol: PROTOCOL_VERSION }]);
        }
        let open = FromClient::OpenJob { name: "bench".into(), token: 0 };
        self.handle([
            Input::ClientJoined { client: CLIENT },
            Input::FromClient { client: CLIENT, message: open.into() },
        ]);
        let opened = self.effects.to_clients.drain(..).find_map(|(_, message)| match message {
            ClientReply::Base(ToClient::JobOpened { job, .. }) => Some(job),
            _ => None,
        });
        self.effects.to_workers.clear();
        opened.ok_or_else(|| "the scheduler opened no job".to_owned())
    }

    /// Starts the recording of a task stream.
    fn record(&mut self) {
        let message = FromClient::TaskStream { token: 0, since: u64::MAX };
        self.handle([Input::FromClient { client: CLIENT, message: message.into() }]);
        self.effects.to_clients.clear();
    }

    fn submit(&mut self, job: JobId, tasks: Vec<TaskSpec>) -> Result<(), String> {
        let message = FromClient::Submit { job, token: 0, kinds: Vec::new(), tasks };
        self.handle([Input::FromClient { client: CLIENT, message: message.into() }]);
        self.apply_effects();
        let rejected = self.effects.to_clients.drain(..).find_map(|(_, message)| match message {
            ClientReply::Base(ToClient::Rejected { error, .. }) => Some(error),
            _ => None,
        });
        rejected.map_or(Ok(()), |error| Err(error.to_string()))
    }

    /// Passes the waiting messages of the workers to the machine. Returns false if there were none.
    fn step(&mut self) -> bool {
        let messages = std::mem::take(&mut self.inbox);
        let had_messages = !messages.is_empty();
        self.handle(messages.into_iter().map(|(worker, message)| Input::FromWorker { worker, message }));
        self.apply_effects();
        had_messages
    }

    /// Performs the effects of the machine. Every assignment finishes at once.
    fn apply_effects(&mut self) {
        for (worker, message) in self.effects.to_workers.drain(..) {
            let WorkerOrder::Base(message) = message else { continue };
            match message {
                ToWorker::Compute(assignment) => {
                    let output = Bytes::copy_from_slice(&(assignment.inputs.len() as u32).to_le_bytes());
                    let finished = FromWorker::Finished {
                        task: assignment.task,
                        attempt: assignment.attempt,
                        nbytes: 4,
                        run_us: 1,
                        inline: assignment.inline_result.then_some(output),
                    };
                    self.inbox.push_back((worker, finished.into()));
                }
                ToWorker::Free { .. } => self.freed += 1,
                ToWorker::Worker { .. }
                | ToWorker::WorkerGone { .. }
                | ToWorker::Cancel { .. }
                | ToWorker::Steal { .. }
                | ToWorker::Acquire { .. }
                | ToWorker::Leave
                | ToWorker::List { .. } => {}
            }
        }
        self.effects.to_clients.retain(|(_, message)| match message {
            ClientReply::Base(ToClient::Finished { result, .. }) => {
                self.finished += 1;
                if let ResultAt::Inline(bytes) = result {
                    self.merge_result = Some(bytes.clone());
                }
                false
            }
            _ => true,
        });
    }

    fn release(&mut self, job: JobId, count: u32) {
        let all: Vec<TaskId> = (0..count).map(|index| TaskId::new(job, index)).collect();
        for tasks in all.chunks(RELEASE_TASKS) {
            let message = FromClient::Release { tasks: tasks.to_vec() };
            self.handle([Input::FromClient { client: CLIENT, message: message.into() }]);
            self.apply_effects();
        }
    }
}

fn spec(job: JobId, index: u32, inputs: std::ops::Range<u32>) -> TaskSpec {
    TaskSpec {
        task: TaskId::new(job, index),
        kind: KIND,
        payload: Bytes::from_static(b"\x01\x00\x07"),
        inputs: inputs.collect(),
        options: TaskOptions::default(),
    }
}

/// The resident memory of the process, in bytes; 0 if unavailable.
fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split_whitespace().nth(1).and_then(|field| field.parse::<u64>().ok()));
    pages.unwrap_or(0) * 4096
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_merge_goes_from_submission_to_release() {
        for is_recorded in [false, true] {
            let merge = MergeBench { tasks: 5_000, workers: 3, threads: 2, is_recorded };
            assert!(merge.run().unwrap().us_per_task > 0.0);
        }
    }

    #[test]
    fn there_may_be_more_threads_than_tasks() {
        let merge = MergeBench { tasks: 1_500, workers: 1_000, threads: 2, is_recorded: false };
        assert!(merge.run().unwrap().us_per_task > 0.0);
    }
}
