//! `explain`: the physical plan of an array, with task counts, byte estimates and operations. Nothing is submitted.

use std::fmt;

use bytesize::ByteSize;

use crate::error::ArrayError;
use crate::grid::Grid;
use crate::handle::AnyArray;
use crate::run::{MergeLevel, Plan, PlanConfig, PlanStep, plan};
use crate::stage::{Stage, StageOutput, TaskBytes};

/// The steps that compute an array. It displays one line per step, with a warning if tasks need more memory than the
/// workers have.
#[derive(Clone, Debug, PartialEq)]
pub struct Explanation {
    /// The steps. Each needs only earlier ones.
    pub steps: Vec<ExplainedStep>,
    /// The bytes of memory that a worker has for each task; `None` if there is no limit.
    pub memory_per_task: Option<u64>,
}

/// Tasks of one kind. All bytes are estimates.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExplainedStep {
    /// The kind of the tasks, or the name of an algorithm that submits several kinds.
    pub kind: String,
    /// The number of tasks.
    pub tasks: usize,
    /// The bytes that all tasks together read from files.
    pub read: u64,
    /// The paths or URLs of these files, and of the directories of Zarr arrays.
    pub files: Vec<String>,
    /// The bytes that they may have to fetch from other workers.
    pub moved: u64,
    /// The bytes of their outputs.
    pub kept: u64,
    /// The peak memory of a task in bytes; 0 if it is unknown.
    pub task_bytes: u64,
    /// The operations.
    pub operations: String,
}

impl AnyArray {
    /// Explains how the array would be computed, without contacting the cluster.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, ArrayError};
    ///
    /// # fn run(x: Array<f64>) -> Result<(), ArrayError> {
    /// // step 1: reduce, 1024 tasks, 32.0 GiB read from /t.zarr, 32.0 MiB a task: r0 = in0 * 2; sum(r0) over 0
    /// println!("{}", (&x * 2.0).sum(0).explain()?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first error in the expression.
    pub fn explain(&self) -> Result<Explanation, ArrayError> {
        let config = PlanConfig::of(self.cluster());
        let plan = plan(&[self.node()?], &|_| None, config)?;
        Ok(Explanation {
            steps: explain_steps(&plan, config.workers),
            memory_per_task: self.cluster().memory_per_thread(),
        })
    }
}

/// The steps of a plan that have tasks.
pub(crate) fn explain_steps(plan: &Plan<'_>, workers: usize) -> Vec<ExplainedStep> {
    let uses = plan.uses(usize::MAX);
    let steps = plan.steps.iter().zip(&uses).filter_map(|(step, uses)| {
        let needed = uses.iter().enumerate().filter(|(_, uses)| **uses > 0).map(|(task, _)| task);
        match step {
            PlanStep::Materialized(_) => None,
            PlanStep::Stage { stage, node, .. } => {
                let tasks = needed.filter(|task| !stage.is_pass_through(*task)).count();
                let sample: Vec<TaskBytes> =
                    stage.sample().into_iter().map(|task| stage.task_bytes(task, node.dtype)).collect();
                Some(explain_stage(stage, tasks, &sample))
            }
            PlanStep::Merge { partials, reductions } => {
                let names: Vec<&str> = reductions.iter().map(|reduction| reduction.name()).collect();
                Some(explain_merge("merge", *partials, needed.count(), &names.join(", ")))
            }
            PlanStep::Finish { partials, ending, .. } => {
                Some(explain_merge("finish", *partials, needed.count(), ending.reduction.name()))
            }
            PlanStep::Split { blocks, .. } => Some(ExplainedStep {
                kind: "split".to_owned(),
                tasks: needed.filter(|block| blocks.get(*block).is_some_and(Option::is_some)).count(),
                operations: "pieces of blocks for the next step".to_owned(),
                ..ExplainedStep::default()
            }),
            PlanStep::Submitted { node, algorithm, .. } => {
                let grids: Vec<&Grid> = crate::node::inputs_of(node).iter().map(|input| &input.grid).collect();
                Some(ExplainedStep {
                    kind: algorithm.name(),
                    tasks: algorithm.tasks(&grids),
                    kept: node.nbytes() as u64,
                    ..ExplainedStep::default()
                })
            }
        }
    });
    let mut steps: Vec<ExplainedStep> = steps.filter(|step| step.tasks > 0).collect();
    if workers < 2 {
        steps.iter_mut().for_each(|step| step.moved = 0);
    }
    steps
}

fn explain_stage(stage: &Stage, tasks: usize, sample: &[TaskBytes]) -> ExplainedStep {
    // Estimates of huge arrays may exceed what fits into 64 bits.
    let estimate_total = |bytes: fn(&TaskBytes) -> usize| {
        let sum: u128 = sample.iter().map(|task| bytes(task) as u128).sum();
        u64::try_from(sum * tasks as u128 / sample.len().max(1) as u128).unwrap_or(u64::MAX)
    };
    let kind = match &stage.output {
        StageOutput::Store { .. } => "compute",
        StageOutput::Reduce(_) => "reduce",
        StageOutput::Call(_) => "call",
    };
    ExplainedStep {
        kind: kind.to_owned(),
        tasks,
        read: estimate_total(|task| task.read),
        files: stage.files(),
        moved: estimate_total(|task| task.moved),
        kept: estimate_total(|task| task.output),
        task_bytes: sample.iter().map(|task| task.memory as u64).max().unwrap_or_default(),
        operations: stage.text(),
    }
}

fn explain_merge(kind: &str, partials: MergeLevel, tasks: usize, operations: &str) -> ExplainedStep {
    let nbytes = partials.nbytes as u64;
    let inputs = partials.fan_in.min(partials.count) as u64;
    ExplainedStep {
        kind: kind.to_owned(),
        tasks,
        moved: nbytes.saturating_mul(inputs - inputs.min(1)).saturating_mul(tasks as u64),
        kept: nbytes.saturating_mul(tasks as u64),
        task_bytes: nbytes.saturating_mul(inputs + 1),
        operations: operations.to_owned(),
        ..ExplainedStep::default()
    }
}

impl fmt::Display for ExplainedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.tasks == 1 { "" } else { "s" };
        write!(f, "{}, {} task{plural}", self.kind, self.tasks)?;
        if self.read > 0 {
            write!(f, ", {} read", ByteSize(self.read))?;
            if let Some((first, other_files)) = self.files.split_first() {
                write!(f, " from {first}")?;
                if !other_files.is_empty() {
                    write!(f, " and {} more", other_files.len())?;
                }
            }
        }
        for (nbytes, label) in [(self.moved, "moved"), (self.kept, "kept"), (self.task_bytes, "a task")] {
            if nbytes > 0 {
                write!(f, ", {} {label}", ByteSize(nbytes))?;
            }
        }
        if self.operations.is_empty() { Ok(()) } else { write!(f, ": {}", self.operations) }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.steps.is_empty() {
            return f.write_str("nothing to compute: the cluster has all blocks");
        }
        for (index, step) in self.steps.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "step {}: {step}", index + 1)?;
            if let Some(memory) = self.memory_per_task.filter(|memory| step.task_bytes > *memory) {
                write!(
                    f,
                    "\n  warning: a task needs {}, and a worker has {} for each: rechunk the array into smaller blocks",
                    ByteSize(step.task_bytes),
                    ByteSize(memory)
                )?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_names_the_first_of_its_files() {
        let files = ["/data/0.npy", "/data/1.npy", "/data/2.npy"].map(str::to_owned).into();
        let step = ExplainedStep { kind: "compute".to_owned(), tasks: 3, read: 3 << 10, files, ..Default::default() };
        assert_eq!(step.to_string(), "compute, 3 tasks, 3.0 KiB read from /data/0.npy and 2 more");
    }

    #[test]
    fn a_step_that_needs_too_much_memory_has_a_warning() {
        let step = ExplainedStep {
            kind: "compute".to_owned(),
            tasks: 3,
            read: 3 << 30,
            task_bytes: 1 << 30,
            operations: "r0 = in0 * 2".to_owned(),
            ..ExplainedStep::default()
        };
        let line = "step 1: compute, 3 tasks, 3.0 GiB read, 1.0 GiB a task: r0 = in0 * 2";
        let explanation = Explanation { steps: vec![step], memory_per_task: None };
        assert_eq!(explanation.to_string(), line);
        let text = Explanation { memory_per_task: Some(600 << 20), ..explanation }.to_string();
        let warning = "warning: a task needs 1.0 GiB, and a worker has 600.0 MiB for each";
        assert!(text.starts_with(line) && text.contains(warning), "{text}");
    }
}
