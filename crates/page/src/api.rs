//! The response types of the dashboard API. `openapi.json` describes them, and the page in `dashboard/` mirrors them.
//!
//! Times are in milliseconds since 1970 by the clock of the node that serves the dashboard, durations in microseconds,
//! sizes in bytes.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_core::ids::TaskId;
pub use starling_core::outcomes::Outcomes;
use starling_core::protocol::ExchangeStats;
use starling_core::task_state::TaskState;
use starling_core::task_stream::{TaskOutcome, TaskRecord};

/// The whole state of a cluster. The live stream begins with it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Overview {
    /// The time of the last poll.
    pub at_ms: u64,
    /// The nodes and the leader.
    pub cluster: ClusterView,
    /// The workers, keyed by a number that this node assigns and that is stable across failovers.
    pub workers: BTreeMap<u32, WorkerView>,
    /// The jobs by their ids.
    pub jobs: BTreeMap<u32, JobView>,
    /// The functions of the recorded tasks, keyed by an index that this node assigns.
    pub functions: BTreeMap<u32, FunctionView>,
    /// Earlier metrics, oldest first.
    pub history: Vec<Sample>,
    /// The last events, oldest first.
    pub events: Vec<EventView>,
    /// The last bars of the task stream.
    pub bars: Bars,
    /// The fastest transfers of outputs between nodes, the fastest first.
    pub transfers: Vec<Transfer>,
}

/// The data of a performance report: what a cluster did during some work.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Recorded {
    /// The functions, metrics, events, bars and transfers of the recording, and each worker at its peak memory.
    pub overview: Overview,
    /// Task totals per worker, in the same form as per function.
    pub by_worker: BTreeMap<u32, FunctionView>,
    /// The intervals in which each worker fetched or spilled outputs, oldest first.
    pub moves: BTreeMap<u32, Vec<Move>>,
    /// The exchanges that ran during the recording.
    pub exchanges: Vec<ExchangeView>,
    /// True if tasks are missing that ended before another scheduler took over.
    pub is_partial: bool,
}

/// An interval in which a worker fetched or spilled outputs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Move {
    /// The start time.
    pub from: u64,
    /// The end time.
    pub to: u64,
    /// The fetch rate, in bytes per second.
    pub fetch_rate: u64,
    /// The spill rate, in bytes per second.
    pub spill_rate: u64,
}

/// The changes since the last message of the live stream.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Update {
    /// The time of the poll.
    pub at_ms: u64,
    /// The nodes and the leader, if they have changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterView>,
    /// The workers that have changed.
    pub workers: Changes<WorkerView>,
    /// The jobs that have changed.
    pub jobs: Changes<JobView>,
    /// The functions that have changed.
    pub functions: Changes<FunctionView>,
    /// The metrics of this moment.
    pub sample: Sample,
    /// New events.
    pub events: Vec<EventView>,
    /// New bars of the task stream.
    pub bars: Bars,
    /// The fastest transfers, if they have changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfers: Option<Vec<Transfer>>,
}

/// The entries of a map that have changed.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Changes<T> {
    /// New entries, and entries with new values.
    pub set: BTreeMap<u32, T>,
    /// The keys of removed entries.
    pub gone: Vec<u32>,
}

impl<T> Default for Changes<T> {
    fn default() -> Changes<T> {
        Changes { set: BTreeMap::new(), gone: Vec::new() }
    }
}

impl<T: Clone + PartialEq> Changes<T> {
    /// The changes that turn `old` into `new`.
    pub fn between(old: &BTreeMap<u32, T>, new: &BTreeMap<u32, T>) -> Changes<T> {
        let set = new.iter().filter(|(key, value)| old.get(*key) != Some(*value));
        Changes {
            set: set.map(|(key, value)| (*key, value.clone())).collect(),
            gone: old.keys().filter(|key| !new.contains_key(key)).copied().collect(),
        }
    }
}

/// The nodes and leader of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClusterView {
    /// The name of the node that serves the dashboard.
    pub served_by: String,
    /// The release of that node.
    pub version: String,
    /// The latest term.
    pub term: u64,
    /// The leader's name; `None` if there is no leader.
    pub leader: Option<String>,
    /// The nodes, including disconnected voters, ordered by name.
    pub nodes: Vec<NodeView>,
    /// Problems of the voters, and the reason why the scheduler does not answer.
    pub problems: Vec<String>,
    /// True if the workers and jobs are those of an earlier poll, because no scheduler has answered.
    pub is_stale: bool,
    /// The failures that the cluster would not survive.
    pub losses: Vec<String>,
}

/// A node of the mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NodeView {
    /// A prefix of the node's id.
    pub node: String,
    /// The node's name.
    pub name: String,
    /// `scheduler`, `auto`, `worker` or `service`.
    pub role: &'static str,
    /// True if the node leads.
    pub leads: bool,
    /// True if the node is a voter.
    pub votes: bool,
    /// False for a voter that is down or cannot vote.
    pub is_up: bool,
    /// The addresses that others can connect to.
    pub addrs: Vec<String>,
}

/// A worker.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct WorkerView {
    /// The worker's name.
    pub name: String,
    /// A prefix of the id of the worker's node.
    pub node: String,
    /// The name of the worker's machine.
    pub host: String,
    /// The number of tasks that the worker runs at once.
    pub threads: u32,
    /// The number of tasks assigned to the worker.
    pub processing: u64,
    /// The number of tasks that wait for capacity on this worker.
    pub queued: u64,
    /// The expected time to do this worker's tasks on one thread.
    pub backlog_us: u64,
    /// The thread utilization since the last message, from 0 to 1.
    pub busy: f32,
    /// True if the worker starts no tasks because memory is short.
    pub is_paused: bool,
    /// The number of threads that still run abandoned tasks.
    pub threads_abandoned: u32,
    /// The memory limit; 0 for none.
    pub memory_limit: u64,
    /// The size of the outputs in memory.
    pub memory: u64,
    /// The size of the outputs on disk.
    pub on_disk: u64,
    /// The number of outputs.
    pub outputs: u64,
    /// The metrics that the worker reports itself; `None` if it does not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vitals: Option<VitalsView>,
}

/// The process, disk and transfer metrics that a worker reports itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct VitalsView {
    /// The resident memory of the worker's process and its child processes.
    pub process: u64,
    /// The CPU time of these processes, in percent of one core.
    pub cpu_percent: u32,
    /// The memory of these processes above which outputs go to disk; 0 for none.
    pub spill_at: u64,
    /// The memory above which the worker starts no tasks; 0 for none.
    pub pause_at: u64,
    /// The free disk space for spilling; `None` if the worker does not spill.
    pub disk_free: Option<u64>,
    /// The bytes of outputs that the worker has fetched from others since its start.
    pub received: u64,
    /// The bytes of outputs that others have fetched from this worker since its start.
    pub sent: u64,
    /// The bytes that the worker has freed since its start by writing outputs to disk.
    pub spilled: u64,
    /// The number of tasks that have succeeded on the worker since its start.
    pub finished: u64,
    /// The number of attempts that have failed there.
    pub failed: u64,
    /// The run time of all attempts that have ended there.
    pub run_us: u64,
    /// The recent fetch rate, in bytes per second.
    pub fetch_rate: u64,
    /// The recent spill rate, in bytes per second.
    pub spill_rate: u64,
}

/// The outputs that one node has fetched from another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Transfer {
    /// The name of the node that had the outputs.
    pub from: String,
    /// The name of the node that fetched them.
    pub to: String,
    /// The total bytes since the fetching node started.
    pub nbytes: u64,
    /// The recent rate, in bytes per second.
    pub rate: u64,
}

/// An exchange, such as a shuffle or a rechunk. [`ExchangeStats`] describes the totals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ExchangeView {
    /// The first source task, which identifies the exchange.
    pub task: String,
    /// The function of the tasks that receive the partitions.
    pub name: String,
    /// The number of source tasks.
    pub sources: u32,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of partitions that have been received.
    pub partitions_loaded: u32,
    /// The size of these partitions.
    pub nbytes: u64,
    /// The bytes that went from one worker to another.
    pub sent: u64,
    /// The bytes that were written to disk.
    pub spilled: u64,
    /// The size of the largest partition.
    pub largest: u64,
    /// The median size of a partition.
    pub median: u64,
}

impl From<ExchangeStats> for ExchangeView {
    fn from(stats: ExchangeStats) -> ExchangeView {
        ExchangeView {
            task: TaskId::new(stats.job, stats.first_cut).to_string(),
            name: stats.name,
            sources: stats.sources,
            partitions: stats.partitions,
            partitions_loaded: stats.partitions_loaded,
            nbytes: stats.nbytes,
            sent: stats.sent_bytes,
            spilled: stats.spilled_bytes,
            largest: stats.largest_bytes,
            median: stats.median_bytes,
        }
    }
}

/// The number of tasks in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// Tasks that wait for inputs.
    pub waiting: u64,
    /// Tasks that wait for a free worker.
    pub queued: u64,
    /// Tasks that no current worker may run.
    pub no_worker: u64,
    /// Tasks assigned to a worker.
    pub processing: u64,
    /// Tasks whose output is kept.
    pub memory: u64,
    /// Tasks that have failed or were cancelled, and their dependents.
    pub erred: u64,
    /// Tasks whose output is no longer needed.
    pub released: u64,
}

impl Counts {
    /// The sum of these counts.
    pub fn of(states: &[(TaskState, u64)]) -> Counts {
        let mut counts = Counts::default();
        for (state, count) in states {
            *counts.in_state(*state) += count;
        }
        counts
    }

    fn in_state(&mut self, state: TaskState) -> &mut u64 {
        match state {
            TaskState::Waiting => &mut self.waiting,
            TaskState::Queued => &mut self.queued,
            TaskState::NoWorker => &mut self.no_worker,
            TaskState::Processing => &mut self.processing,
            TaskState::Memory => &mut self.memory,
            TaskState::Erred => &mut self.erred,
            TaskState::Released | TaskState::Forgotten => &mut self.released,
        }
    }

    /// The number of tasks that are not finished.
    pub fn unfinished(&self) -> u64 {
        self.waiting + self.queued + self.no_worker + self.processing
    }
}

/// The tasks of a job or of one of its functions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TaskCounts {
    /// The tasks by their current state.
    #[serde(flatten)]
    pub states: Counts,
    /// The tasks that have ended, by their outcome.
    #[serde(flatten)]
    pub outcomes: Outcomes,
}

/// A job.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct JobView {
    /// The job's name; may be empty.
    pub name: String,
    /// True if the job's client is connected.
    pub has_client: bool,
    /// True if the job is detached.
    pub is_detached: bool,
    /// The data sets that belong to the job.
    pub data_sets: Vec<String>,
    /// The job's weight.
    pub weight: u32,
    /// The number of threads that the job uses, estimated over about two seconds.
    pub threads: f64,
    /// The run time of the job's tasks that have finished under the current leader.
    pub run_us: u64,
    /// The job's tasks.
    pub counts: TaskCounts,
    /// The tasks of each function, by the function's name.
    pub functions: BTreeMap<String, TaskCounts>,
}

/// A function, with its recorded tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FunctionView {
    /// The function's name.
    pub name: String,
    /// The number of finished tasks.
    pub finished: u64,
    /// The number of failed attempts.
    pub failed: u64,
    /// The sum of the run times.
    pub run_us: u64,
    /// The longest run time.
    pub run_us_max: u64,
    /// The task that ran longest.
    pub slowest: String,
    /// The sum of the outputs' sizes.
    pub nbytes: u64,
}

impl FunctionView {
    /// Adds an attempt of a task.
    pub fn add(&mut self, record: &TaskRecord) {
        let is_failed = record.outcome != TaskOutcome::Finished;
        self.finished += u64::from(!is_failed);
        self.failed += u64::from(is_failed);
        self.run_us = self.run_us.saturating_add(record.run_us);
        self.nbytes = self.nbytes.saturating_add(record.nbytes);
        if record.run_us > self.run_us_max {
            (self.run_us_max, self.slowest) = (record.run_us, record.task.to_string());
        }
    }
}

/// A sample of the cluster's metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Sample {
    /// The time.
    pub at_ms: u64,
    /// The task completion rate, per second.
    pub rate: f32,
    /// The number of busy threads.
    pub busy: f32,
    /// The number of threads.
    pub threads: u32,
    /// The number of tasks that are not finished.
    pub unfinished: u64,
    /// The size of the outputs in memory.
    pub memory: u64,
    /// The size of the outputs on disk.
    pub on_disk: u64,
    /// The total process memory of the workers that responded.
    pub process: u64,
    /// True if tasks since the previous sample may be missing, because there was no viewer for too long, or no leader.
    pub is_after_gap: bool,
}

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Normal operation.
    Info,
    /// Something may need a person's attention.
    Warning,
    /// Something has failed.
    Error,
}

/// An event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EventView {
    /// The time.
    pub at_ms: u64,
    /// The severity.
    pub level: Level,
    /// A human-readable message.
    pub text: String,
    /// The task that it is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The traceback of a Python task that has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceback: Option<String>,
}

/// Bars of the task stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Bars {
    /// The time origin of the bars.
    pub from_ms: u64,
    /// The bars.
    pub rows: Vec<Bar>,
    /// The number of finished tasks that were dropped from the stream because there were too many.
    pub forgotten: u64,
}

/// A bar of the task stream: one task, or several short ones of the same thread. Serialized as a JSON array.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Bar(
    /// The worker's number.
    pub u32,
    /// The thread, counted from 0.
    pub u32,
    /// The start, in microseconds after [`Bars::from_ms`].
    pub i64,
    /// The duration from start to end.
    pub u64,
    /// The number of the function that took most of this time.
    pub u32,
    /// The number of tasks.
    pub u32,
    /// The run time of these tasks.
    pub u64,
    /// The number of failed attempts among them.
    pub u32,
);

/// A sampling profile of running tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ProfileView {
    /// The number of samples.
    pub samples: u64,
    /// The different stacks, the most frequent first.
    pub stacks: Vec<StackView>,
}

/// A sampled stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct StackView {
    /// The name of the task's function.
    pub function: String,
    /// The functions that it has called, the outermost first.
    pub frames: Vec<String>,
    /// The number of samples with this stack.
    pub samples: u64,
}

/// The state of a task and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExplanationView {
    /// The task.
    pub task: String,
    /// The function's name.
    pub name: String,
    /// A human-readable explanation of the state.
    pub text: String,
    /// The traceback of a Python task that has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceback: Option<String>,
}

/// Some of the tasks in a state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TasksView {
    /// The tasks with their functions.
    pub tasks: Vec<TaskView>,
    /// True if there are more.
    pub more: bool,
}

/// A task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TaskView {
    /// The task.
    pub task: String,
    /// The function's name.
    pub name: String,
}

/// The graph of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GraphView {
    /// The tasks, or the functions of a large job.
    pub nodes: Vec<GraphNodeView>,
    /// The edges: index of the dependency, index of the dependent, and number of such task pairs.
    pub edges: Vec<(u32, u32, u64)>,
}

/// A task of a graph, or all tasks of one function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GraphNodeView {
    /// The function's name.
    pub name: String,
    /// The task; `None` for a function.
    pub task: Option<String>,
    /// The number of tasks in each state.
    pub counts: Counts,
}

/// An actor that holds a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ActorView {
    /// The actor's name.
    pub name: String,
    /// The path of the actor's type.
    pub type_name: String,
    /// The name of the actor's node.
    pub node: Option<String>,
    /// `registered`, `starting`, `running`, `waiting` or `stopping`.
    pub state: &'static str,
    /// The number of times that the actor was restarted.
    pub restarts: u32,
    /// The reason why the actor was restarted, or does not run.
    pub problem: Option<String>,
}

/// The largest single outputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LargestView {
    /// The outputs, the largest first.
    pub outputs: Vec<OutputView>,
    /// True if the list is empty because the workers hold too many outputs to scan.
    pub are_too_many: bool,
}

/// The output of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct OutputView {
    /// The task.
    pub task: String,
    /// The function's name.
    pub name: String,
    /// The size.
    pub nbytes: u64,
    /// The names of the workers that hold it.
    pub holders: Vec<String>,
}

/// The last warnings and errors in the logs of the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LogsView {
    /// The lines, oldest first.
    pub lines: Vec<LogLineView>,
    /// The names of the nodes that did not answer.
    pub silent: Vec<String>,
}

/// A line of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LogLineView {
    /// The node's name.
    pub node: String,
    /// The time, by the clock of that node.
    pub at_ms: u64,
    /// The severity.
    pub level: Level,
    /// The message with its fields.
    pub text: String,
}

/// The round-trip time from the dashboard's node to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RoundTrip {
    /// A prefix of the node's id.
    pub node: String,
    /// The time; `None` if the node did not answer.
    pub round_trip_us: Option<u64>,
}

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The cause, and a remedy.
    pub error: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_name_only_what_has_changed() {
        let changes = Changes::between(&[(1, 'a'), (2, 'b'), (3, 'c')].into(), &[(2, 'b'), (3, 'x'), (4, 'd')].into());
        assert_eq!(changes, Changes { set: [(3, 'x'), (4, 'd')].into(), gone: vec![1] });
    }

    #[test]
    fn a_bar_is_written_as_a_list() {
        assert_eq!(serde_json::to_string(&Bar(1, 2, -3, 4, 5, 6, 7, 0)).unwrap(), "[1,2,-3,4,5,6,7,0]");
    }
}
