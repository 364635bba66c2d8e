//! Submission of a Task Bench graph to a cluster, and its expected answer.

use std::time::Duration;

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use starling::{Cluster, Future};

use super::kernel::Kernel;
use super::pattern::{Grid, mix_bits};

/// The work of each task of a graph.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct KernelWork {
    pub(super) kernel: Kernel,
    pub(super) units: u64,
}

/// A task of the grid. Its output depends on its inputs and on `seed`, which encodes its position and the pattern.
#[starling::task]
fn cell(work: KernelWork, seed: u64, turn: u64, inputs: &[u64]) -> u64 {
    work.kernel.run(work.units, turn);
    output(seed, inputs)
}

/// Measures a worker thread's kernel rate, in units per microsecond.
#[starling::task]
fn rate(kernel: Kernel, millis: u64) -> f64 {
    kernel.rate(Duration::from_millis(millis))
}

/// The output of a task. It depends on the order of the inputs.
fn output(seed: u64, inputs: &[u64]) -> u64 {
    inputs.iter().fold(seed, |folded, input| mix_bits(folded ^ input.rotate_left(1)))
}

struct GridTask {
    /// The columns of the previous row that the task depends on.
    inputs: Vec<u32>,
    seed: u64,
    /// True if the task has no dependents. The client then checks its output.
    is_sink: bool,
}

/// A precomputed graph, so that no run's time includes building it.
pub(super) struct PreparedGraph {
    rows: Vec<Vec<GridTask>>,
    tasks: u64,
    /// The expected outputs of the tasks without dependents, row by row. Every output influences one of them.
    expected: Vec<u64>,
}

impl PreparedGraph {
    /// Computes the tasks of the grid and their outputs.
    pub(super) fn new(grid: Grid) -> PreparedGraph {
        let mut rows = Vec::new();
        let mut expected = Vec::new();
        let mut previous_row: Vec<u64> = Vec::new();
        for step in 0..grid.steps {
            let cells = (0..grid.width_at(step)).map(|column| GridTask {
                inputs: grid.inputs(step, column),
                seed: mix_bits(u64::from(step) << 32 | u64::from(column) << 8 | grid.pattern as u64),
                is_sink: !grid.is_used(step, column),
            });
            let row: Vec<GridTask> = cells.collect();
            let input_values =
                |cell: &GridTask| cell.inputs.iter().map(|column| previous_row[*column as usize]).collect::<Vec<_>>();
            let outputs: Vec<u64> = row.iter().map(|cell| output(cell.seed, &input_values(cell))).collect();
            expected.extend(row.iter().zip(&outputs).filter(|(cell, _)| cell.is_sink).map(|(_, output)| output));
            previous_row = outputs;
            rows.push(row);
        }
        let tasks = rows.iter().map(|row| row.len() as u64).sum();
        PreparedGraph { rows, tasks, expected }
    }

    /// The number of tasks.
    pub(super) fn tasks(&self) -> u64 {
        self.tasks
    }

    /// Runs the graph and checks its answer.
    pub(super) async fn run(&self, cluster: &Cluster, work: KernelWork) -> anyhow::Result<()> {
        let mut sinks = Vec::with_capacity(self.expected.len());
        let mut previous_row: Vec<Future<u64>> = Vec::new();
        let mut task_index = 0;
        for row in &self.rows {
            let mut submitted = Vec::with_capacity(row.len());
            for cell in row {
                let inputs: Vec<_> = cell.inputs.iter().map(|column| previous_row[*column as usize].clone()).collect();
                let future = cluster.submit(self::cell::task(work, cell.seed, task_index, inputs));
                task_index += 1;
                if cell.is_sink {
                    sinks.push(future.clone());
                }
                submitted.push(future);
            }
            previous_row = submitted;
        }
        drop(previous_row);
        self.check(&cluster.gather(&sinks).await?)
    }

    /// The tasks in the form that a peer's driver takes.
    pub(super) fn to_json(&self) -> Value {
        let cell = |cell: &GridTask| json!([cell.seed, cell.inputs, cell.is_sink]);
        self.rows.iter().map(|row| row.iter().map(cell).collect::<Value>()).collect()
    }

    /// True if a peer's driver has found the right outputs.
    pub(super) fn is_answer(&self, outputs: &Value) -> bool {
        let outputs = outputs.as_array().map(|outputs| outputs.iter().map(Value::as_u64).collect::<Option<Vec<_>>>());
        outputs.flatten().is_some_and(|outputs| self.check(&outputs).is_ok())
    }

    fn check(&self, outputs: &[u64]) -> anyhow::Result<()> {
        let wrong = outputs.iter().zip(&self.expected).filter(|(found, expected)| found != expected).count();
        let (found, expected) = (outputs.len(), self.expected.len());
        ensure!(found == expected && wrong == 0, "{wrong} of {found} outputs are wrong, of {expected} that there are");
        Ok(())
    }
}

/// The mean rate of the threads while all are busy, in units per microsecond.
pub(super) async fn rate_of_threads(
    cluster: &Cluster,
    kernel: Kernel,
    threads: u32,
    millis: u64,
) -> anyhow::Result<f64> {
    let futures = cluster.map((0..threads).map(|_| rate::task(kernel, millis)));
    let rates = cluster.gather(&futures).await?;
    ensure!(rates.iter().all(|rate| rate.is_finite() && *rate > 0.0), "the workers' threads measured {rates:?}");
    Ok(rates.iter().sum::<f64>() / f64::from(threads))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::taskbench::pattern::Pattern;

    fn prepared(pattern: Pattern, width: u32, steps: u32) -> PreparedGraph {
        PreparedGraph::new(Grid { pattern, width, steps })
    }

    #[test]
    fn the_answer_depends_on_every_task() {
        // In a trivial graph every output is checked, in a chain only the last.
        assert_eq!(prepared(Pattern::Trivial, 4, 3).expected.len(), 12);
        let chains = prepared(Pattern::NoComm, 4, 3);
        assert_eq!(chains.expected.len(), 4);
        let by_hand = |column: usize| {
            let seed = |step: usize| chains.rows[step][column].seed;
            output(seed(2), &[output(seed(1), &[output(seed(0), &[])])])
        };
        assert_eq!(chains.expected, (0..4).map(by_hand).collect::<Vec<_>>());
        // The tree is full in its fourth row. From there on, no task takes the outputs of the upper half.
        let tree = prepared(Pattern::Tree, 8, 5);
        assert_eq!(tree.tasks(), 1 + 2 + 4 + 8 + 8);
        assert_eq!(tree.expected.len(), 4 + 8);
    }

    #[test]
    fn outputs_depend_on_pattern_step_column_inputs_and_their_order() {
        let stencil = prepared(Pattern::Stencil, 4, 2);
        let nearest = prepared(Pattern::Nearest, 4, 2);
        assert_ne!(stencil.rows[0][0].seed, nearest.rows[0][0].seed);
        assert_ne!(stencil.rows[0][0].seed, stencil.rows[0][1].seed);
        assert_ne!(stencil.rows[0][0].seed, stencil.rows[1][0].seed);
        assert_ne!(output(1, &[2, 3]), output(1, &[3, 2]));
        assert_ne!(output(1, &[2]), output(1, &[2, 0]));
    }

    #[test]
    fn a_wrong_or_missing_output_is_rejected() {
        let graph = prepared(Pattern::Fft, 4, 3);
        assert!(graph.check(&graph.expected).is_ok());
        let mut outputs = graph.expected.clone();
        outputs[2] ^= 1;
        assert!(graph.check(&outputs).unwrap_err().to_string().starts_with("1 of 4 outputs are wrong"));
        assert!(graph.check(&graph.expected[1..]).is_err());
        assert!(graph.is_answer(&json!(graph.expected)));
        assert!(!graph.is_answer(&json!(outputs)));
        assert!(!graph.is_answer(&json!([1.5, -1, null, "x"])));
        assert!(!graph.is_answer(&Value::Null));
    }

    #[test]
    fn a_peer_receives_seeds_inputs_and_which_outputs_are_checked() {
        let graph = prepared(Pattern::NoComm, 1, 2);
        let seed = |step: usize| graph.rows[step][0].seed;
        assert_eq!(graph.to_json(), json!([[[seed(0), [], false]], [[seed(1), [0], true]]]));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_pattern_is_correct_with_both_kernels_on_an_embedded_cluster() {
        let cluster = Cluster::local(2).await.unwrap();
        for pattern in Pattern::ALL {
            for kernel in Kernel::ALL {
                // A width that is not a power of two, and more steps than any pattern has dependence sets.
                let graph = prepared(pattern, 11, 6);
                let run =
                    tokio::time::timeout(Duration::from_secs(60), graph.run(&cluster, KernelWork { kernel, units: 2 }));
                run.await.unwrap_or_else(|_| panic!("{pattern:?} did not end")).unwrap();
            }
        }
        let rate = tokio::time::timeout(Duration::from_secs(60), rate_of_threads(&cluster, Kernel::Compute, 2, 1));
        assert!(rate.await.unwrap().unwrap() > 0.0);
    }
}
