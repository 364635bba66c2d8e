//! Job commands: `node jobs` and `node cancel` for any job, and `node result` and `node forget` for detached jobs.
//!
//! Cluster access goes through the [`JobsClient`] trait, so that the output can be tested without a cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, ValueEnum};
use serde::Serialize;
use starling_actors::Cluster;
use starling_core::explain::Why;
use starling_core::ids::JobId;
use starling_core::outcomes::Outcomes;
use starling_core::wire::JobSummary;
use starling_pyhost::unneeded_calls::{self, UnneededCall};
use starling_runtime::command::command_name;
use starling_runtime::task::{Call, ClientError, Future, Tasks};
use starling_runtime::value::Value;
use tokio::task::JoinSet;

use crate::cluster::connect::connect;
use crate::cluster::connection::ConnectionOptions;
use crate::cluster::local_node::or_local;
use crate::config::parse::parse_job;
use crate::error::CliError;
use crate::output::print::{eprint_line, print, print_text};
use crate::output::progress::track_results;
use crate::process::runtime::block_on;
use crate::text::table_format::{Align, ListFormat, table};

/// The options of `node jobs`.
#[derive(Debug, Args)]
pub(crate) struct JobsOptions {
    /// Print a table, or one JSON object per line.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: ListFormat,

    #[command(flatten)]
    pub(crate) connection: ConnectionOptions,
}

/// The options of `node result`.
#[derive(Debug, Args)]
pub(crate) struct ResultOptions {
    /// The job's number, as `node submit --detach` and `node jobs` print it.
    #[arg(value_name = "JOB", value_parser = parse_job)]
    pub(crate) job: JobId,

    /// Wait until all results of the job are ready. Without this option, an unfinished job is an error.
    #[arg(long)]
    pub(crate) wait: bool,

    /// Print each result as JSON on its own line, or one JSON object with the job, its tasks and their results.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: ResultOutput,

    #[command(flatten)]
    pub(crate) connection: ConnectionOptions,
}

/// The format of `node result`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResultOutput {
    /// One result per line.
    #[default]
    Lines,
    /// One JSON object for all results.
    Json,
}

/// The options of `node cancel`.
#[derive(Debug, Args)]
pub(crate) struct CancelOptions {
    /// The job's number, as `node jobs` prints it.
    #[arg(value_name = "JOB", value_parser = parse_job)]
    job: JobId,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// The options of `node forget`.
#[derive(Debug, Args)]
pub(crate) struct ForgetOptions {
    /// The job's number, as `node submit --detach` and `node jobs` print it. A job that still runs is cancelled.
    #[arg(value_name = "JOB", value_parser = parse_job)]
    pub(crate) job: JobId,

    #[command(flatten)]
    pub(crate) connection: ConnectionOptions,
}

/// The results of a detached job, or its progress.
pub(crate) enum JobResults {
    /// There is no detached job with this id.
    NoJob,
    /// Some results are missing.
    Unfinished {
        /// The number of finished results.
        done: usize,
        /// The number of results that the job will have.
        of: usize,
    },
    /// The name and the result of each task, in the order in which the tasks were submitted.
    All(Vec<(String, Value)>),
}

/// A job in the list. Its JSON object has the fields of both parts.
#[derive(Clone, Serialize)]
pub(crate) struct ListedJob {
    #[serde(flatten)]
    summary: JobSummary,
    #[serde(flatten)]
    outcomes: Outcomes,
}

/// The operations of a cluster that these commands use.
pub(crate) trait JobsClient {
    /// Submits the call as a detached job. Returns the job's id once the cluster has recorded the job.
    async fn detach(&self, call: Call<Value>) -> Result<JobId, CliError>;
    /// The cluster's jobs in order of their ids.
    async fn jobs(&self) -> Result<Vec<ListedJob>, CliError>;
    /// The results of a detached job. With `wait` it waits for missing ones. A failed task is an error.
    async fn results(&self, job: JobId, wait: bool) -> Result<JobResults, CliError>;
    /// Deletes a detached job and its results. Returns false if there is no such job.
    async fn forget(&self, job: JobId) -> Result<bool, CliError>;
}

/// Runs `node jobs`.
pub(crate) fn jobs(options: &JobsOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(&or_local(&options.connection).await?).await?;
        let formatted = format_jobs(&cluster, options.output).await;
        let unneeded = unneeded_calls::of_cluster(&cluster).await;
        cluster.shutdown().await;
        print_text(&formatted?)?;
        print_unneeded_calls(&unneeded);
        Ok(())
    })
}

/// Notes on standard error which jobs are still finishing Python calls. The scheduler may have forgotten those jobs.
fn print_unneeded_calls(calls: &[UnneededCall]) {
    let mut by_job: BTreeMap<JobId, Vec<&str>> = BTreeMap::new();
    for call in calls {
        let function = Some(call.function()).filter(|name| !name.is_empty());
        by_job.entry(call.job()).or_default().push(function.unwrap_or("a function that holds the GIL"));
    }
    for (JobId(job), functions) in by_job {
        let (count, command) = (count_calls(functions.len()), command_name());
        let names = Vec::from_iter(BTreeSet::from_iter(functions)).join(", ");
        eprint_line(format_args!(
            "job {job} is finishing {count} of {names}: `{command} cancel {job}` kills such calls"
        ));
    }
}

fn count_calls(count: usize) -> String {
    if count == 1 { "1 unneeded call".to_owned() } else { format!("{count} unneeded calls") }
}

/// Runs `node result`.
pub(crate) fn result(options: &ResultOptions) -> Result<(), CliError> {
    if options.wait {
        block_on(show_progress(options))?;
    }
    block_on(async {
        let cluster = connect(&options.connection).await?;
        let formatted = format_results(&cluster, options.job, options.wait, options.output).await;
        cluster.shutdown().await;
        print_text(&formatted?)
    })
}

/// Shows the number of finished results while `node result` waits.
async fn show_progress(options: &ResultOptions) -> Result<(), CliError> {
    let cluster = connect(&options.connection).await?;
    // A job that does not exist is an error of the command itself.
    if let Ok(futures) = cluster.detached::<Value>(options.job).await {
        track_results(&futures).await;
    }
    cluster.shutdown().await;
    Ok(())
}

/// Runs `node cancel`.
pub(crate) fn cancel(&CancelOptions { job, ref connection }: &CancelOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(connection).await?;
        let mut unneeded = unneeded_calls::of_cluster(&cluster).await;
        unneeded.retain(|call| call.job() == job);
        let killed = unneeded.len();
        // A new scheduler does not know that the job has such calls.
        unneeded_calls::kill(&cluster, unneeded).await;
        let cancelled = cluster.cancel_job(job).await;
        // This command's own job is not listed.
        let is_own = job == cluster.job();
        cluster.shutdown().await;
        let cancelled = cancelled?.filter(|_| !is_own);
        if killed > 0 {
            print(format_args!("killed {} of job {}", count_calls(killed), job.0))?;
        }
        match cancelled.or((killed > 0).then_some(0)).ok_or(CliError::UnknownJob(job))? {
            0 if killed > 0 => Ok(()),
            0 => print(format_args!("job {} has no unfinished tasks", job.0)),
            1 => print(format_args!("cancelled 1 task of job {}", job.0)),
            tasks => print(format_args!("cancelled {tasks} tasks of job {}", job.0)),
        }
    })
}

/// Runs `node forget`.
pub(crate) fn forget(options: &ForgetOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(&options.connection).await?;
        let message = forget_job(&cluster, options.job).await;
        cluster.shutdown().await;
        print(format_args!("{}", message?))
    })
}

impl JobsClient for Cluster {
    async fn detach(&self, call: Call<Value>) -> Result<JobId, CliError> {
        Ok(self.submit_detached(call).await?.job())
    }

    async fn jobs(&self) -> Result<Vec<ListedJob>, CliError> {
        let mut jobs = self.job_outcomes().await?;
        // This command's own job is not listed.
        jobs.retain(|(summary, _)| summary.job != self.job());
        Ok(jobs.into_iter().map(|(summary, outcomes)| ListedJob { summary, outcomes }).collect())
    }

    async fn results(&self, job: JobId, wait: bool) -> Result<JobResults, CliError> {
        let futures = match self.detached::<Value>(job).await {
            Ok(futures) => futures,
            Err(ClientError::NoSuchJob(_)) => return Ok(JobResults::NoJob),
            Err(error) => return Err(error.into()),
        };
        if wait {
            wait_for_all(&futures).await?;
        }
        let mut names = Vec::with_capacity(futures.len());
        let mut done = 0;
        for future in &futures {
            let explanation = self.explain_task(future.task()).await?;
            match explanation.why {
                Why::Erred(failure) => return Err(ClientError::Failed(failure).into()),
                Why::Memory { .. } => done += 1,
                _ => {}
            }
            names.push(explanation.name);
        }
        // A result may have been lost since it was counted. The cluster then computes it again.
        if done < futures.len() && !wait {
            return Ok(JobResults::Unfinished { done, of: futures.len() });
        }
        let mut results = Vec::with_capacity(futures.len());
        for (name, future) in names.into_iter().zip(&futures) {
            results.push((name, future.value().await?));
        }
        Ok(JobResults::All(results))
    }

    async fn forget(&self, job: JobId) -> Result<bool, CliError> {
        match Cluster::forget(self, job).await {
            Ok(()) => Ok(true),
            Err(ClientError::NoSuchJob(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Waits until all futures have results, or one has failed.
async fn wait_for_all(futures: &[Future<Value>]) -> Result<(), ClientError> {
    let mut waiting: JoinSet<Result<(), ClientError>> = JoinSet::new();
    for future in futures {
        let future = future.clone();
        waiting.spawn(async move { future.wait().await });
    }
    while let Some(joined) = waiting.join_next().await {
        joined.map_err(|_| ClientError::SchedulerLost("the client's runtime has ended".to_owned()))??;
    }
    Ok(())
}

/// Formats the list of jobs, with a trailing newline.
async fn format_jobs(cluster: &impl JobsClient, output: ListFormat) -> Result<String, CliError> {
    let jobs = cluster.jobs().await?;
    match output {
        ListFormat::Json => jobs.iter().map(|job| Ok(json(job)? + "\n")).collect(),
        ListFormat::Table if jobs.is_empty() => Ok("there are no jobs\n".to_owned()),
        ListFormat::Table => Ok(format_table(&jobs)),
    }
}

fn format_table(jobs: &[ListedJob]) -> String {
    use Align::{Left, Right};
    let columns = [
        ("JOB", Right),
        ("NAME", Left),
        ("STATE", Left),
        ("WAITING", Right),
        ("QUEUED", Right),
        ("NO WORKER", Right),
        ("RUNNING", Right),
        ("DONE", Right),
        ("FAILED", Right),
        ("CANCELLED", Right),
        ("NEVER RAN", Right),
        ("DATA SETS", Left),
    ];
    let rows: Vec<[String; 12]> = jobs
        .iter()
        .map(|ListedJob { summary: job, outcomes }| {
            let [waiting, queued, no_worker, running] =
                [job.waiting, job.queued, job.no_worker, job.processing].map(|n| n.to_string());
            let [done, failed, cancelled, never_ran] =
                [outcomes.succeeded, outcomes.failed, outcomes.cancelled, outcomes.never_ran].map(|n| n.to_string());
            let (id, sets) = (job.job.0.to_string(), job.data_sets.join(", "));
            [
                id,
                job.name.clone(),
                state(job),
                waiting,
                queued,
                no_worker,
                running,
                done,
                failed,
                cancelled,
                never_ran,
                sets,
            ]
        })
        .collect();
    table(columns, &rows)
}

/// The text of the column STATE: whether the job is detached, and whether its client is connected.
fn state(job: &JobSummary) -> String {
    let state = match (job.is_detached, job.has_client) {
        (true, true) => "detached, client here",
        (true, false) => "detached",
        (false, true) => "client here",
        // Outputs of the job are in data sets, or its client may yet reconnect.
        (false, false) => "client gone",
    };
    state.to_owned()
}

/// Formats the results of a detached job, with a trailing newline.
async fn format_results(
    cluster: &impl JobsClient,
    job: JobId,
    wait: bool,
    output: ResultOutput,
) -> Result<String, CliError> {
    let results = match cluster.results(job, wait).await? {
        JobResults::NoJob => return Err(CliError::NoSuchJob(job)),
        JobResults::Unfinished { done, of } => return Err(CliError::Unfinished { job, done, of }),
        JobResults::All(results) => results,
    };
    let formatted = results.iter().map(|(task, value)| Ok((task.as_str(), Tasks::linked().find(task)?.show(value)?)));
    let formatted = formatted.collect::<Result<Vec<_>, CliError>>()?;
    match output {
        ResultOutput::Lines => Ok(formatted.into_iter().map(|(_, result)| result + "\n").collect()),
        ResultOutput::Json => {
            // The results are JSON strings already.
            let results = formatted
                .into_iter()
                .map(|(task, result)| Ok(format!("{{\"task\":{},\"result\":{result}}}", json(task)?)));
            let results = results.collect::<Result<Vec<_>, CliError>>()?;
            Ok(format!("{{\"job\":{},\"results\":[{}]}}\n", job.0, results.join(",")))
        }
    }
}

/// Deletes a detached job. Returns the message for the user.
async fn forget_job(cluster: &impl JobsClient, job: JobId) -> Result<String, CliError> {
    if !cluster.forget(job).await? {
        return Err(CliError::NoSuchJob(job));
    }
    Ok(format!("job {} is forgotten", job.0))
}

/// Submits the call as a detached job. Returns the job's id for standard output, and a message for the user.
pub(crate) async fn detach(cluster: &impl JobsClient, call: Call<Value>) -> Result<(String, String), CliError> {
    let job = cluster.detach(call).await?.0;
    let message =
        format!("job {job} continues without this client; its result: {} result {job} --wait", command_name());
    Ok((job.to_string(), message))
}

fn json(value: &(impl Serialize + ?Sized)) -> Result<String, CliError> {
    serde_json::to_string(value).map_err(|error| CliError::Print(error.into()))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use clap::Parser;

    use crate::error::FAILURE;

    use super::*;

    #[starling_macros::task(crate = starling_runtime)]
    fn doubled(n: u64) -> u64 {
        2 * n
    }

    const DOUBLED: &str = "starling_cli::commands::jobs::tests::doubled";

    /// A cluster with these jobs, of which job 7 is detached and has `done` of its 2 results.
    #[derive(Default)]
    struct FakeCluster {
        jobs: Vec<ListedJob>,
        done: usize,
        submitted: RefCell<Vec<String>>,
    }

    impl JobsClient for FakeCluster {
        async fn detach(&self, call: Call<Value>) -> Result<JobId, CliError> {
            self.submitted.borrow_mut().push(call.def().name.to_owned());
            Ok(JobId(7))
        }

        async fn jobs(&self) -> Result<Vec<ListedJob>, CliError> {
            Ok(self.jobs.clone())
        }

        async fn results(&self, job: JobId, wait: bool) -> Result<JobResults, CliError> {
            let results = || [4_u64, 6].map(|result| (DOUBLED.to_owned(), Value::live(result))).to_vec();
            match (job, self.done) {
                (JobId(7), 2) => Ok(JobResults::All(results())),
                (JobId(7), _) if wait => Ok(JobResults::All(results())),
                (JobId(7), done) => Ok(JobResults::Unfinished { done, of: 2 }),
                _ => Ok(JobResults::NoJob),
            }
        }

        async fn forget(&self, job: JobId) -> Result<bool, CliError> {
            Ok(job == JobId(7))
        }
    }

    fn summary(job: u32, name: &str) -> JobSummary {
        JobSummary { job: JobId(job), name: name.to_owned(), ..JobSummary::default() }
    }

    #[derive(Debug, Parser)]
    enum Commands {
        Jobs(JobsOptions),
        Result(ResultOptions),
        Forget(ForgetOptions),
    }

    #[test]
    fn jobs_are_named_by_their_numbers() {
        let parse = |args: &[&str]| Commands::try_parse_from(["node"].iter().chain(args));
        let Ok(Commands::Result(options)) = parse(&["result", "4294967295", "--wait", "--output", "json"]) else {
            panic!("the arguments did not parse")
        };
        assert_eq!((options.job, options.wait, options.output), (JobId(u32::MAX), true, ResultOutput::Json));
        let Ok(Commands::Forget(options)) = parse(&["forget", "7", "--join", "a:1"]) else {
            panic!("the arguments did not parse")
        };
        assert_eq!((options.job, options.connection.join), (JobId(7), vec!["a:1".to_owned()]));
        let Ok(Commands::Jobs(options)) = parse(&["jobs"]) else { panic!("the arguments did not parse") };
        assert_eq!((options.output, options.connection.insecure), (ListFormat::Table, false));
        for invalid in [&["result"][..], &["result", "4294967296"], &["forget", "7.1"], &["jobs", "--output", "csv"]] {
            assert!(parse(invalid).is_err(), "{invalid:?}");
        }
    }

    #[tokio::test]
    async fn jobs_are_listed_with_their_tasks_by_state() {
        let jobs = vec![
            JobSummary {
                has_client: true,
                waiting: 12,
                queued: 3,
                processing: 2,
                memory: 1000,
                ..summary(7, "nightly")
            },
            JobSummary { is_detached: true, erred: 1, no_worker: 4, ..summary(3_141_592_653, "a\nb") },
            JobSummary { data_sets: vec!["x".to_owned(), "y".to_owned()], ..summary(9, "") },
        ];
        let outcomes = [
            Outcomes { succeeded: 1500, ..Outcomes::default() },
            Outcomes { failed: 1, cancelled: 50, never_ran: 40, ..Outcomes::default() },
            Outcomes::default(),
        ];
        let jobs = jobs.into_iter().zip(outcomes).map(|(summary, outcomes)| ListedJob { summary, outcomes }).collect();
        let cluster = FakeCluster { jobs, ..FakeCluster::default() };
        let expected = "       \
       JOB  NAME     STATE        WAITING  QUEUED  NO WORKER  RUNNING  DONE  FAILED  CANCELLED  NEVER RAN  DATA SETS
         7  nightly  client here       12       3          0        2  1500       0          0          0
3141592653  a\u{fffd}b      detached           0       0          4        0     0       1         50         40
         9           client gone        0       0          0        0     0       0          0          0  x, y
";
        assert_eq!(format_jobs(&cluster, ListFormat::Table).await.unwrap(), expected);
        let lines = format_jobs(&cluster, ListFormat::Json).await.unwrap();
        let lines: Vec<serde_json::Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&lines[1]["job"], &lines[1]["name"]), (&3_141_592_653_u32.into(), &"a\nb".into()));
        assert_eq!((&lines[0]["memory"], &lines[2]["data_sets"][1]), (&1000.into(), &"y".into()));
        assert_eq!(lines[1]["never_ran"], 40);
    }

    #[tokio::test]
    async fn an_empty_job_list_prints_a_message_or_no_json() {
        assert_eq!(format_jobs(&FakeCluster::default(), ListFormat::Table).await.unwrap(), "there are no jobs\n");
        assert_eq!(format_jobs(&FakeCluster::default(), ListFormat::Json).await.unwrap(), "");
    }

    #[tokio::test]
    async fn results_are_shown_by_the_program_that_has_their_tasks() {
        let cluster = FakeCluster { done: 2, ..FakeCluster::default() };
        let lines = format_results(&cluster, JobId(7), false, ResultOutput::Lines).await.unwrap();
        assert_eq!(lines, "4\n6\n");
        let object = format_results(&cluster, JobId(7), false, ResultOutput::Json).await.unwrap();
        let object: serde_json::Value = serde_json::from_str(&object).unwrap();
        let expected = serde_json::json!({
            "job": 7, "results": [{"task": DOUBLED, "result": 4}, {"task": DOUBLED, "result": 6}]
        });
        assert_eq!(object, expected);
    }

    #[tokio::test]
    async fn unfinished_and_unknown_jobs_give_distinct_errors() {
        let cluster = FakeCluster { done: 1, ..FakeCluster::default() };
        let error = format_results(&cluster, JobId(7), false, ResultOutput::Lines).await.unwrap_err();
        assert_eq!(error.to_string(), "job 7 has 1 of its 2 results: pass --wait to wait for the others");
        assert_eq!(error.exit_code(), FAILURE);
        assert_eq!(format_results(&cluster, JobId(7), true, ResultOutput::Lines).await.unwrap(), "4\n6\n");
        for error in [
            format_results(&cluster, JobId(8), true, ResultOutput::Json).await.unwrap_err(),
            forget_job(&cluster, JobId(8)).await.unwrap_err(),
        ] {
            assert_eq!(error.to_string(), "there is no detached job 8: `node jobs` lists the jobs");
        }
    }

    #[tokio::test]
    async fn a_detached_job_prints_its_id_and_can_be_forgotten() {
        let cluster = FakeCluster::default();
        let (printed, message) = detach(&cluster, Call::from_json("tests::doubled", "[2]").unwrap()).await.unwrap();
        assert_eq!(printed, "7");
        assert_eq!(message, "job 7 continues without this client; its result: node result 7 --wait");
        assert_eq!(*cluster.submitted.borrow(), [DOUBLED]);
        assert_eq!(forget_job(&cluster, JobId(7)).await.unwrap(), "job 7 is forgotten");
    }
}
