//! Waiting for nested tasks: tasks submitted by other tasks, for which this client holds no futures.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::ids::{JobId, NodeId};
use starling_core::wire::{JobSummary, SubmitError};
use starling_runtime::executor::{block_on, current_task};
use starling_runtime::task::{Call, ClientError, Entries, Linked, TaskArgs, TaskDef, TaskResult, inventory};
use starling_runtime::value::Value;

use super::Cluster;
use crate::job::FailureClaim;
use crate::node_client::NODE_JOB_PREFIX;

/// The initial and maximum interval between polls for unfinished tasks.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(500)];

/// The task that runs [`submitted_by_tasks`]. Nodes know a task by its name and signature, so both have to stay the
/// same even if the function moves.
static SUBMITTED_BY_TASKS: TaskDef = TaskDef {
    name: "starling_actors::cluster::nested::submitted_by_tasks",
    signature: "()->Result<(JobId,u32,bool),Box<dynError+Send+Sync>>",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(run), items: None },
};

inventory::submit! { Linked(&SUBMITTED_BY_TASKS) }

fn run(_: &mut TaskArgs) -> Result<Value, FailureCause> {
    submitted_by_tasks().into_outcome().map(Value::live)
}

/// The job of this node's tasks, the number of tasks that they have submitted, and whether the scheduler has accepted
/// them all. When this returns, the scheduler knows these tasks.
fn submitted_by_tasks() -> Result<(JobId, u32, bool), Box<dyn Error + Send + Sync>> {
    let cluster = Cluster::current()?;
    let (count, _) = cluster.client.submitted();
    // A round trip, so that the scheduler has processed every earlier message.
    block_on(cluster.jobs())?;
    let (_, are_accepted) = cluster.client.submitted();
    Ok((cluster.job(), count, are_accepted))
}

/// The task that runs [`take_nested_failure`].
static TAKE_NESTED_FAILURE: TaskDef = TaskDef {
    name: "starling_client::cluster::nested::take_nested_failure",
    signature: "(FailureClaim)->Result<Option<TaskFailure>,Box<dynError+Send+Sync>>",
    version: 0,
    json: None,
    entries: || Entries {
        call: Arc::new(|args| take_nested_failure(&args.owned(0)?).into_outcome().map(Value::live)),
        items: None,
    },
};

inventory::submit! { Linked(&TAKE_NESTED_FAILURE) }

/// A failure among the fire-and-forget tasks that this node's tasks have submitted for a client.
fn take_nested_failure(claim: &FailureClaim) -> Result<Option<TaskFailure>, Box<dyn Error + Send + Sync>> {
    Ok(Cluster::current()?.client.take_unawaited_failure(claim))
}

impl Cluster {
    /// Waits for this client's tasks and, recursively, for all tasks that they submitted through [`Cluster::current`].
    /// This suits work that discovers more work, like a crawl.
    ///
    /// All tasks of a node share one client. So this also waits for tasks that the tasks of other clients submit, for
    /// as long as they do. It does not wait for detached jobs. It runs a small task on every worker at least three
    /// times.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{Call, ClientError};
    /// # async fn run(cluster: Cluster, visit: fn(&str) -> Call<()>) -> Result<(), ClientError> {
    /// // Each task submits a fire-and-forget task for every link that it finds.
    /// cluster.submit(visit("https://example.org")).result().await?;
    /// cluster.wait_for_nested().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Failed`] once all tasks have ended, if a [fire-and-forget](Cluster::fire_and_forget) task of this
    /// client or of its tasks has failed since the last wait. Other tasks report their failures through their futures.
    ///
    /// [`ClientError::BadOptions`] inside a task, which would wait for itself. [`ClientError::SchedulerLost`] if no
    /// scheduler can be found. Otherwise the error of one of the small tasks.
    pub async fn wait_for_nested(&self) -> Result<(), ClientError> {
        if current_task().is_some() {
            let problem = "inside a task it would wait for itself: call it in the program that has submitted that task";
            return Err(ClientError::BadOptions { name: "wait_for_nested", problem: problem.to_owned() });
        }
        // Termination detection: if two successive counts of submitted tasks are equal, and all of these tasks finished
        // in between, no task remains that could submit more.
        let mut previous = None;
        loop {
            let submitted = self.submitted_by_tasks().await?;
            let are_accepted = submitted.values().all(|(.., are_accepted)| *are_accepted);
            if previous.as_ref() == Some(&submitted) {
                return self.report_failure(submitted.values().map(|(job, ..)| *job).collect()).await;
            }
            let jobs: Vec<JobId> = submitted.values().map(|(job, ..)| *job).chain([self.job()]).collect();
            self.wait_for_jobs(&jobs).await?;
            previous = (are_accepted && self.client.submitted().1).then_some(submitted);
        }
    }

    /// Runs [`submitted_by_tasks`] on each worker. A worker that is lost in the meantime is omitted, because it submits
    /// no further tasks.
    async fn submitted_by_tasks(&self) -> Result<BTreeMap<NodeId, (JobId, u32, bool)>, ClientError> {
        let mut by_node = BTreeMap::new();
        for (node, submitted) in self.run(Call::<(JobId, u32, bool)>::new(&SUBMITTED_BY_TASKS)).await? {
            match submitted {
                Ok(submitted) => {
                    by_node.insert(node, submitted);
                }
                Err(ClientError::NoSuchWorker { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(by_node)
    }

    /// Fails if a fire-and-forget task of this client's work has failed. The nodes forget all such failures.
    async fn report_failure(&self, node_jobs: Vec<JobId>) -> Result<(), ClientError> {
        let claim = self.client.failure_claim(node_jobs);
        let mut failure = self.client.take_unawaited_failure(&claim);
        let call = Call::<Option<TaskFailure>>::new(&TAKE_NESTED_FAILURE).arg::<FailureClaim>(claim);
        for taken in self.run(call).await?.into_values() {
            match taken {
                Ok(taken) => failure = failure.or(taken),
                // The worker is lost, or runs 0.5.0 and so has kept no failures.
                Err(
                    ClientError::NoSuchWorker { .. }
                    | ClientError::Rejected(SubmitError::UnknownKinds(_))
                    | ClientError::Failed(TaskFailure { cause: FailureCause::UnknownKind, .. }),
                ) => {}
                Err(error) => return Err(error),
            }
        }
        failure.map_or(Ok(()), |failure| Err(ClientError::Failed(failure)))
    }

    /// Waits until these jobs have no unfinished tasks, and no task of a lost node's job can run.
    async fn wait_for_jobs(&self, jobs: &[JobId]) -> Result<(), ClientError> {
        let [mut interval, interval_max] = POLL_INTERVALS;
        let is_busy = |job: &JobSummary| (jobs.contains(&job.job) && has_work(job)) || is_running_for_lost_node(job);
        while self.jobs().await?.iter().any(is_busy) {
            tokio::time::sleep(interval).await;
            interval = (interval * 2).min(interval_max);
        }
        Ok(())
    }
}

fn has_work(job: &JobSummary) -> bool {
    job.waiting + job.queued + job.no_worker + job.processing > 0
}

/// The fire-and-forget tasks that a node's tasks have submitted outlive the node. Those that no worker may run do not
/// count, since they may be restricted to that node.
fn is_running_for_lost_node(job: &JobSummary) -> bool {
    let is_orphaned = !job.has_client && !job.is_detached && job.name.starts_with(NODE_JOB_PREFIX);
    is_orphaned && job.queued + job.processing > 0
}
