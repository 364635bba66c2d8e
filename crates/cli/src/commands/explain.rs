//! `node explain`, which gives the reason for the state of one task, or of a job's stuck and longest tasks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use futures::{StreamExt, stream};
use starling_actors::{Cluster, Scope};
use starling_core::ids::{JobId, KindId, TaskId};
use starling_core::task_state::TaskState;
use starling_link::{Hello, question};
use starling_runtime::command::command_name;

use crate::cluster::connect::connect;
use crate::cluster::connection::ConnectionOptions;
use crate::cluster::local_node::or_local;
use crate::config::parse::{parse_job, parse_task};
use crate::error::CliError;
use crate::node::resume_message::INTERNAL_PREFIX;
use crate::output::print::print;
use crate::process::runtime::block_on;
use crate::text::units;

/// The largest number of tasks under one heading, and the number from which they are chosen.
const LISTED_MAX: usize = 5;
const EXAMINED_MAX: u32 = 4_096;
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// The options of `node explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainOptions {
    /// A job's number as `node jobs` prints it, or a task's id as errors and logs print it: JOB.INDEX, such as
    /// 3141592653.17.
    #[arg(value_name = "JOB|TASK", value_parser = parse_subject)]
    subject: Subject,

    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(Clone, Copy, Debug)]
enum Subject {
    Job(JobId),
    Task(TaskId),
}

fn parse_subject(text: &str) -> Result<Subject, String> {
    if text.contains('.') { parse_task(text).map(Subject::Task) } else { parse_job(text).map(Subject::Job) }
}

pub(crate) fn explain(options: &ExplainOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(&or_local(&options.connection).await?).await?;
        let text = match options.subject {
            Subject::Job(job) => explain_job(&cluster, job).await,
            Subject::Task(task) => explain_task(&cluster, task).await,
        };
        cluster.shutdown().await;
        print(format_args!("{}", text?))
    })
}

async fn explain_task(cluster: &Cluster, task: TaskId) -> Result<String, CliError> {
    Ok(cluster.explain_task(task).await?.to_string())
}

async fn explain_job(cluster: &Cluster, job: JobId) -> Result<String, CliError> {
    let jobs = cluster.job_outcomes().await?;
    // This command's own job is not listed.
    let listed = jobs.iter().find(|(summary, _)| summary.job == job && job != cluster.job());
    let (summary, outcomes) = listed.ok_or(CliError::UnknownJob(job))?;
    let mut text = format!(
        "job {} ({}): {} without a worker, {} queued, {} running, {} waiting, {} done, {} failed, {} cancelled, \
         {} never ran",
        job.0,
        summary.name,
        summary.no_worker,
        summary.queued,
        summary.processing,
        summary.waiting,
        outcomes.succeeded,
        outcomes.failed,
        outcomes.cancelled,
        outcomes.never_ran
    );
    let mut sections = vec![
        ("stuck, since no worker may run them", examples(cluster, job, TaskState::NoWorker).await?),
        ("running, the longest first", longest_running(cluster, job).await?),
        ("queued", examples(cluster, job, TaskState::Queued).await?),
    ];
    // Waiting tasks are only a consequence of those above.
    if sections.iter().all(|(_, entries)| entries.is_empty()) {
        sections.push(("waiting", examples(cluster, job, TaskState::Waiting).await?));
    }
    sections.push(("failed", examples(cluster, job, TaskState::Erred).await?));
    sections.push(("the longest of its recently finished tasks", longest_finished(cluster, job).await));
    for (heading, entries) in sections.iter().filter(|(_, entries)| !entries.is_empty()) {
        text += &format!("\n\n{heading}:");
        for line in entries.iter().flat_map(|entry| entry.lines()) {
            text += &format!("\n  {line}");
        }
    }
    Ok(format!("{text}\n\n`{} explain {}.INDEX` explains any other task", command_name(), job.0))
}

/// Explains some tasks in a state. Each function gets its turn, so that a thousand alike do not hide another.
async fn examples(cluster: &Cluster, job: JobId, state: TaskState) -> Result<Vec<String>, CliError> {
    let (mut tasks, _) = cluster.tasks_in(state, Some(job), EXAMINED_MAX).await?;
    tasks.sort();
    let mut functions = BTreeSet::new();
    let (firsts, others): (Vec<_>, Vec<_>) = tasks.into_iter().partition(|(_, name)| functions.insert(name.clone()));
    // The queued tasks of one function have one reason.
    let others = others.into_iter().filter(|_| state != TaskState::Queued);
    let mut entries = Vec::new();
    for (task, _) in firsts.into_iter().chain(others).take(LISTED_MAX) {
        entries.push(explain_task(cluster, task).await?);
    }
    Ok(entries)
}

/// Only workers know when a task has started. Tasks follow that have not, or whose worker does not say.
async fn longest_running(cluster: &Cluster, job: JobId) -> Result<Vec<String>, CliError> {
    let mut assigned = cluster.processing(Scope::All).await?;
    assigned.values_mut().for_each(|tasks| tasks.retain(|(task, _)| task.job == job));
    assigned.retain(|_, tasks| !tasks.is_empty());
    let hello = Hello::RunningTasks { job };
    let ask = |node| question::ask_within::<Vec<(TaskId, u64)>>(WORKER_TIMEOUT, cluster.mesh(), node, &hello);
    let answers = stream::iter(assigned.keys().copied()).map(ask).buffer_unordered(CONCURRENT_REQUESTS_MAX);
    let times_us: BTreeMap<TaskId, u64> = answers.collect::<Vec<_>>().await.into_iter().flatten().flatten().collect();
    let mut tasks: Vec<TaskId> = assigned.into_values().flatten().map(|(task, _)| task).collect();
    tasks.sort_by_key(|task| (Reverse(times_us.get(task)), *task));
    let mut entries = Vec::new();
    for task in tasks.into_iter().take(LISTED_MAX) {
        let time = times_us.get(&task).map(|time_us| format!("for {}: ", units::duration(*time_us)));
        entries.push(time.unwrap_or_default() + &explain_task(cluster, task).await?);
    }
    Ok(entries)
}

/// Empty if the scheduler does not show this client its task stream.
async fn longest_finished(cluster: &Cluster, job: JobId) -> Vec<String> {
    let Ok(mut page) = cluster.task_stream(0).await else { return Vec::new() };
    // During a recording, the scheduler has more than one page.
    let page_len = page.records.len() as u64;
    if page.first + page_len < page.end {
        page = cluster.task_stream(page.end - page_len).await.unwrap_or(page);
    }
    let names: BTreeMap<KindId, String> = page.kinds.into_iter().collect();
    let name_of = |kind| names.get(&kind).map_or("", String::as_str);
    page.records.retain(|record| record.task.job == job && !name_of(record.kind).starts_with(INTERNAL_PREFIX));
    page.records.sort_by_key(|record| Reverse(record.run_us));
    let entries = page.records.iter().take(LISTED_MAX).map(|record| {
        let name = name_of(record.kind);
        let worker = page.workers.iter().find(|worker| worker.worker == record.worker);
        let place = worker.map(|worker| format!(" on worker {}", worker.name)).unwrap_or_default();
        format!("task {name} ({}) took {}{place}", record.task, units::duration(record.run_us))
    });
    entries.collect()
}
