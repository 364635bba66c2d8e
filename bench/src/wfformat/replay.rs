//! Replays a workflow: a graph of tasks whose run times and output sizes are those of the workflow, scaled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling::{Buffer, Cluster, Future};

use super::instance::Workflow;

/// The output of a task, which its children consume.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReplayOutput {
    /// A value computed from the task's number and its parents' outputs.
    value: u64,
    /// The data. Every byte is the lowest byte of the value.
    data: Buffer,
}

/// The numbers of the tasks that this process has executed, by run. A task that ran twice is listed twice.
static EXECUTED: Mutex<BTreeMap<u64, Vec<u32>>> = Mutex::new(BTreeMap::new());

/// A task of a workflow. It reads its parents' outputs, creates its own, and keeps a core busy for the rest of its
/// time.
#[starling::task]
fn step(run: u64, number: u32, run_us: u64, nbytes: u64, parents: &[ReplayOutput]) -> ReplayOutput {
    let started = Instant::now();
    EXECUTED.lock().entry(run).or_default().push(number);
    let value = parents.iter().fold(seed_value(number), |value, parent| combine_values(value, digest_output(parent)));
    let data = vec![value as u8; nbytes as usize].into();
    while started.elapsed() < Duration::from_micros(run_us) {
        std::hint::spin_loop();
    }
    ReplayOutput { value, data }
}

/// Checks an output as a child would.
#[starling::task]
fn look(output: &ReplayOutput) -> u64 {
    digest_output(output)
}

/// Returns the process's id and the tasks of the run that it has executed. The pause sends other calls to other
/// workers.
#[starling::task]
fn executed(run: u64) -> (u32, Vec<u32>) {
    std::thread::sleep(Duration::from_millis(2));
    let executed = EXECUTED.lock();
    (std::process::id(), executed.get(&run).cloned().unwrap_or_default())
}

fn seed_value(number: u32) -> u64 {
    u64::from(number).wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

fn combine_values(value: u64, input: u64) -> u64 {
    (value.rotate_left(9) ^ input).wrapping_mul(0xD6E8_FEB8_6659_FD93)
}

/// The stride between checked bytes: one per memory page.
const CHECK_STRIDE: usize = 4096;

/// A digest of an output. It changes if the data is not what the task wrote.
fn digest_output(output: &ReplayOutput) -> u64 {
    let bytes = output.data.iter().step_by(CHECK_STRIDE).chain(output.data.last());
    digest(output.value, output.data.len() as u64, bytes.filter(|byte| **byte != output.value as u8).count() as u64)
}

fn digest(value: u64, nbytes: u64, wrong: u64) -> u64 {
    combine_values(combine_values(value, nbytes), wrong)
}

/// The factors for run times and sizes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Scale {
    pub(super) time: f64,
    pub(super) bytes: f64,
}

/// The largest output, since outputs are in memory.
const OUTPUT_BYTES_MAX: f64 = (1_u64 << 30) as f64;
/// The longest run time of a task. More is a mistake in the scale.
const RUN_US_MAX: f64 = 3600e6;

struct ReplayStep {
    run_us: u64,
    nbytes: u64,
    parents: Vec<usize>,
    has_children: bool,
}

/// A workflow with its scale applied.
pub(super) struct WorkflowReplay {
    names: Vec<String>,
    steps: Vec<ReplayStep>,
    /// The expected digests of the outputs of tasks without children. Every other output influences one of them.
    expected: Vec<u64>,
}

impl WorkflowReplay {
    /// Scales the workflow, and computes its expected outputs.
    ///
    /// # Errors
    /// A task would run for more than an hour, or its output would have more than 1 GiB.
    pub(super) fn new(workflow: &Workflow, scale: Scale) -> anyhow::Result<WorkflowReplay> {
        let mut steps: Vec<ReplayStep> = Vec::with_capacity(workflow.tasks.len());
        let mut digests: Vec<u64> = Vec::with_capacity(workflow.tasks.len());
        for (number, task) in workflow.tasks.iter().enumerate() {
            let (run_us, nbytes) = (task.run_s * scale.time * 1e6, task.nbytes * scale.bytes);
            ensure!(
                run_us <= RUN_US_MAX,
                "task {:?} would take {:.0} s, more than an hour: give a smaller --scale than {}",
                task.id,
                run_us / 1e6,
                scale.time
            );
            ensure!(
                nbytes <= OUTPUT_BYTES_MAX,
                "task {:?} would give {nbytes:.0} bytes, more than 1 GiB: give a smaller --bytes-scale than {}",
                task.id,
                scale.bytes
            );
            let nbytes = nbytes.round() as u64;
            let parents = task.parents.iter().map(|parent| digests[*parent]);
            let value = parents.fold(seed_value(number as u32), combine_values);
            digests.push(digest(value, nbytes, 0));
            for parent in &task.parents {
                steps[*parent].has_children = true;
            }
            let parents = task.parents.clone();
            steps.push(ReplayStep { run_us: run_us.round() as u64, nbytes, parents, has_children: false });
        }
        let sinks = steps.iter().zip(digests).filter(|(step, _)| !step.has_children);
        let expected = sinks.map(|(_, digest)| digest).collect();
        Ok(WorkflowReplay { names: workflow.tasks.iter().map(|task| task.id.clone()).collect(), steps, expected })
    }

    pub(super) fn tasks(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn edges(&self) -> usize {
        self.steps.iter().map(|step| step.parents.len()).sum()
    }

    /// The run time of all tasks together in seconds.
    pub(super) fn work_s(&self) -> f64 {
        self.steps.iter().map(|step| step.run_us as f64).sum::<f64>() / 1e6
    }

    /// The size of all outputs together in bytes.
    pub(super) fn nbytes(&self) -> f64 {
        self.steps.iter().map(|step| step.nbytes as f64).sum()
    }

    /// The run time of the longest chain of tasks in seconds.
    pub(super) fn critical_path_s(&self) -> f64 {
        let mut ends: Vec<u64> = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            let begin = step.parents.iter().map(|parent| ends[*parent]).max().unwrap_or(0);
            ends.push(begin.saturating_add(step.run_us));
        }
        ends.into_iter().max().unwrap_or(0) as f64 / 1e6
    }

    /// The lower bound on the makespan with `threads` threads, in seconds.
    pub(super) fn lower_bound_s(&self, threads: u32) -> f64 {
        f64::max(self.critical_path_s(), self.work_s() / f64::from(threads))
    }

    /// Runs the workflow on a cluster of `processes` worker processes. Checks that every task ran once and saw its
    /// parents' outputs. Returns the seconds from the first submission to the end of the last task. `run` differs
    /// between all runs on this cluster.
    pub(super) async fn run(&self, cluster: &Cluster, processes: usize, run: u64) -> anyhow::Result<f64> {
        let started = Instant::now();
        let mut futures: Vec<Future<ReplayOutput>> = Vec::with_capacity(self.steps.len());
        for (number, step) in self.steps.iter().enumerate() {
            let parents: Vec<_> = step.parents.iter().map(|parent| futures[*parent].clone()).collect();
            futures.push(cluster.submit(self::step::task(run, number as u32, step.run_us, step.nbytes, parents)));
        }
        // Futures of tasks with children are dropped, so that outputs are released once the children have taken them.
        let sinks = futures.into_iter().zip(&self.steps).filter(|(_, step)| !step.has_children);
        let sinks: Vec<_> = sinks.map(|(future, _)| future).collect();
        for future in &sinks {
            future.wait().await?;
        }
        let makespan = started.elapsed().as_secs_f64();

        // The digests are computed on the workers, since outputs may be large.
        let digests = cluster.map(sinks.iter().map(look::task));
        let wrong = cluster
            .gather(&digests)
            .await?
            .iter()
            .zip(&self.expected)
            .filter(|(actual, expected_digest)| actual != expected_digest)
            .count();
        ensure!(wrong == 0, "{wrong} of {} final outputs are wrong", self.expected.len());
        self.check_executions(&executions(cluster, processes, run).await?)?;
        Ok(makespan)
    }

    /// Checks that every task was executed once, by one process.
    fn check_executions(&self, executions: &BTreeMap<u32, Vec<u32>>) -> anyhow::Result<()> {
        let mut counts = vec![0_u32; self.steps.len()];
        for number in executions.values().flatten() {
            let count = counts.get_mut(*number as usize);
            *count.with_context(|| format!("a task {number} was executed, which does not exist"))? += 1;
        }
        match counts.iter().position(|count| *count != 1) {
            Some(number) => bail!("task {:?} was executed {} times", self.names[number], counts[number]),
            None => Ok(()),
        }
    }
}

/// The tasks that each worker process has executed. The scheduler chooses the worker, so the request is repeated until
/// every worker has answered.
async fn executions(cluster: &Cluster, processes: usize, run: u64) -> anyhow::Result<BTreeMap<u32, Vec<u32>>> {
    const ROUNDS: u32 = 100;
    let mut by_pid = BTreeMap::new();
    for _ in 0..ROUNDS {
        let futures_per_worker = cluster.map((0..processes).map(|_| executed::task(run)));
        by_pid.extend(cluster.gather(&futures_per_worker).await?);
        if by_pid.len() >= processes {
            return Ok(by_pid);
        }
    }
    let pids: BTreeSet<_> = by_pid.keys().collect();
    bail!("only {} of {processes} workers reported their executed tasks: processes {pids:?}", by_pid.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wfformat::instance::{WorkflowTask, parse};

    const SCHEMA_1_5: &str = include_str!("../../instances/diamond-1.5.json");
    const SCHEMA_1_4: &str = include_str!("../../instances/diamond-1.4.json");

    fn replay(text: &str, time: f64, bytes: f64) -> WorkflowReplay {
        WorkflowReplay::new(&parse(text.as_bytes()).unwrap(), Scale { time, bytes }).unwrap()
    }

    #[test]
    fn a_diamond_has_the_expected_totals() {
        let replay = replay(SCHEMA_1_5, 0.1, 0.01);
        assert_eq!((replay.tasks(), replay.edges()), (6, 6));
        assert!((replay.work_s() - 8.4).abs() < 1e-9);
        // The longest chain is split, map, merge.
        assert!((replay.critical_path_s() - 5.85).abs() < 1e-9);
        assert_eq!(replay.lower_bound_s(1), replay.work_s());
        assert_eq!(replay.lower_bound_s(2), replay.critical_path_s());
        assert_eq!(replay.nbytes(), 76_009.0);
        assert_eq!(replay.expected.len(), 2);
    }

    #[test]
    fn a_corrupted_output_is_detected() {
        let output = |value: u64, data: Vec<u8>| ReplayOutput { value, data: data.into() };
        let intact = output(7, vec![7; 10_000]);
        assert_eq!(digest_output(&intact), digest(7, 10_000, 0));
        assert_eq!(digest_output(&output(7, Vec::new())), digest(7, 0, 0));
        let mut data = vec![7; 10_000];
        data[8_192] = 0;
        assert_ne!(digest_output(&output(7, data.clone())), digest_output(&intact));
        assert_ne!(digest_output(&output(8, vec![8; 10_000])), digest_output(&intact));
        assert_ne!(digest_output(&output(7, vec![7; 9_999])), digest_output(&intact));
    }

    #[test]
    fn every_task_must_have_been_executed_once() {
        let replay = replay(SCHEMA_1_5, 0.0, 0.0);
        let check = |first: &[u32], second: &[u32]| {
            replay.check_executions(&BTreeMap::from([(1, first.to_vec()), (2, second.to_vec())]))
        };
        assert!(check(&[0, 2, 5], &[4, 1, 3]).is_ok());
        let name = &replay.names[2];
        assert_eq!(
            check(&[0, 2, 5], &[4, 1, 3, 2]).unwrap_err().to_string(),
            format!("task {name:?} was executed 2 times")
        );
        assert_eq!(check(&[0, 5], &[4, 1, 3]).unwrap_err().to_string(), format!("task {name:?} was executed 0 times"));
        assert!(check(&[0, 2, 5], &[4, 1, 3, 6]).is_err());
    }

    #[test]
    fn an_implausible_scale_is_rejected_with_the_task_name() {
        let task = WorkflowTask { id: "t".into(), run_s: 10.0, nbytes: 1e6, parents: Vec::new() };
        let workflow = Workflow { tasks: vec![task], unsized_files: 0 };
        let error =
            |time, bytes| WorkflowReplay::new(&workflow, Scale { time, bytes }).err().map(|error| error.to_string());
        assert_eq!(error(360.0, 1_000.0), None);
        assert!(error(400.0, 1.0).unwrap().starts_with("task \"t\" would take 4000 s"));
        assert!(error(1.0, 2_000.0).unwrap().starts_with("task \"t\" would give 2000000000 bytes"));
        assert!(error(f64::INFINITY, 1.0).is_some());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn both_schemas_replay_on_an_embedded_cluster_and_take_their_run_time() {
        let cluster = Cluster::local(2).await.unwrap();
        for (number, text) in [SCHEMA_1_5, SCHEMA_1_4].into_iter().enumerate() {
            let replay = replay(text, 0.001, 0.1);
            // All workers are in one process.
            let run = tokio::time::timeout(Duration::from_secs(60), replay.run(&cluster, 1, number as u64));
            let makespan = run.await.unwrap().unwrap();
            assert!(makespan >= replay.critical_path_s(), "{makespan}");
        }
        // A second run with the same number has executed every task twice.
        let short = replay(SCHEMA_1_5, 0.0, 0.0);
        let again = tokio::time::timeout(Duration::from_secs(60), short.run(&cluster, 1, 0));
        assert!(again.await.unwrap().unwrap_err().to_string().ends_with("was executed 2 times"));
    }
}
