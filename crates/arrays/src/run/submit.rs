//! Submits the tasks of a plan in dependency order, with backpressure from the scheduler.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use starling_client::Cluster;
use starling_runtime::task::Future;

use super::plan::{Plan, PlanStep};
use crate::block::AnyBlock;
use crate::error::ArrayError;
use crate::node::Materialized;
use crate::stage::Stage;
use crate::tasks::{SharedStage, finish_call, merge_call, split_call, stage_call};

/// The number of tasks between two backpressure checkpoints.
const CHECKPOINT_INTERVAL: usize = 4 * 1024;

/// The number of checkpoints that the scheduler may lag behind.
const CHECKPOINTS_MAX: usize = 16;

/// The largest step whose dependencies are counted before submission starts, at some microseconds per task. The inputs
/// of larger steps are kept until all tasks are submitted.
const COUNTED_TASKS_MAX: usize = 64 * 1024;

/// The state of submitting one plan.
pub(super) struct Submission<'a> {
    cluster: &'a Cluster,
    plan: &'a Plan<'a>,
    /// For each step, the blocks that its algorithm has submitted.
    algorithm_outputs: Vec<Option<Materialized>>,
    /// For each step, the outputs that unsubmitted tasks still need.
    outputs: Vec<HashMap<usize, Future<AnyBlock>>>,
    /// For each task, the number of its unsubmitted dependents.
    uses: Vec<Vec<u32>>,
    /// The stages in the form of task arguments.
    stages: HashMap<usize, SharedStage>,
    submitted: usize,
    /// The checkpoints: tasks that the scheduler may not have accepted yet.
    checkpoints: VecDeque<Future<AnyBlock>>,
}

/// A task whose dependencies are being submitted.
struct PendingTask {
    step: usize,
    task: usize,
    dependencies: Vec<(usize, usize)>,
    /// The number of dependencies visited so far.
    visited: usize,
}

impl<'a> Submission<'a> {
    pub(super) fn new(cluster: &'a Cluster, plan: &'a Plan<'a>) -> Submission<'a> {
        let steps = plan.steps.len();
        Submission {
            cluster,
            plan,
            algorithm_outputs: vec![None; steps],
            outputs: vec![HashMap::new(); steps],
            uses: plan.uses(COUNTED_TASKS_MAX),
            stages: HashMap::new(),
            submitted: 0,
            checkpoints: VecDeque::new(),
        }
    }

    /// Records the blocks that a step's algorithm has submitted.
    pub(super) fn record_blocks(&mut self, step: usize, materialized: Materialized) {
        self.algorithm_outputs[step] = Some(materialized);
    }

    /// Submits all tasks of a step and their dependencies, and returns its blocks.
    ///
    /// # Errors
    /// If a stage cannot be encoded.
    pub(super) async fn materialize(&mut self, step: usize) -> Result<Materialized, ArrayError> {
        if let Some(materialized) = self.materialized_step(step) {
            return Ok(materialized.clone());
        }
        let plan = self.plan;
        let (PlanStep::Stage { node, .. } | PlanStep::Finish { node, .. }) = &plan.steps[step] else {
            return Err(ArrayError::Data("a step of the plan produces no blocks".to_owned()));
        };
        let mut blocks = Vec::with_capacity(node.grid.count());
        for task in 0..plan.tasks(step) {
            self.submit(step, task).await?;
            blocks.extend(self.consume_output(step, task));
        }
        Ok(Materialized { dtype: node.dtype, grid: node.grid.clone(), blocks: blocks.into() })
    }

    fn materialized_step(&self, step: usize) -> Option<&Materialized> {
        match &self.plan.steps[step] {
            PlanStep::Materialized(materialized) => Some(materialized),
            _ => self.algorithm_outputs[step].as_ref(),
        }
    }

    /// Submits a task after its dependencies, depth-first.
    async fn submit(&mut self, step: usize, task: usize) -> Result<(), ArrayError> {
        let mut pending = Vec::new();
        if !self.outputs[step].contains_key(&task) {
            pending.push(self.pending(step, task));
        }
        while let Some(last) = pending.last_mut() {
            if let Some((step, task)) = last.dependencies.get(last.visited).copied() {
                last.visited += 1;
                if self.materialized_step(step).is_none() && !self.outputs[step].contains_key(&task) {
                    pending.push(self.pending(step, task));
                }
                continue;
            }
            if let Some(PendingTask { step, task, dependencies, .. }) = pending.pop() {
                let output = self.submit_task(step, task, &dependencies)?;
                self.outputs[step].insert(task, output);
            }
            // Errors are ignored here, since the task's own future reports them.
            while self.checkpoints.len() > CHECKPOINTS_MAX
                && let Some(future) = self.checkpoints.pop_front()
            {
                let _ = future.await;
            }
        }
        Ok(())
    }

    fn pending(&self, step: usize, task: usize) -> PendingTask {
        PendingTask { step, task, dependencies: self.plan.dependencies(step, task), visited: 0 }
    }

    /// Returns a task's output for one dependent, and drops our reference after the last.
    fn consume_output(&mut self, step: usize, task: usize) -> Option<Future<AnyBlock>> {
        if let Some(materialized) = self.materialized_step(step) {
            return materialized.blocks.get(task).cloned();
        }
        let uses = self.uses[step].get_mut(task)?;
        *uses = uses.saturating_sub(1);
        if *uses == 0 { self.outputs[step].remove(&task) } else { self.outputs[step].get(&task).cloned() }
    }

    /// Submits a task whose dependencies are submitted.
    fn submit_task(
        &mut self,
        step: usize,
        task: usize,
        dependencies: &[(usize, usize)],
    ) -> Result<Future<AnyBlock>, ArrayError> {
        let plan = self.plan;
        let mut inputs = Vec::with_capacity(dependencies.len());
        for (step, task) in dependencies {
            let input = self.consume_output(*step, *task);
            inputs.push(input.ok_or_else(|| ArrayError::Data("a dependency of a task was not submitted".to_owned()))?);
        }
        let call = match &plan.steps[step] {
            PlanStep::Stage { stage, .. } => {
                if let [input] = inputs.as_slice()
                    && stage.is_pass_through(task)
                {
                    return Ok(input.clone());
                }
                // Blocks that were split come last.
                let is_unsplit = |(step, _): &&(usize, usize)| !matches!(plan.steps[*step], PlanStep::Split { .. });
                let split = inputs.split_off(dependencies.iter().filter(is_unsplit).count());
                stage_call(task, stage, self.shared_stage(stage)?, inputs, split)
            }
            PlanStep::Merge { reductions, .. } => merge_call(reductions, inputs),
            PlanStep::Finish { ending, .. } => finish_call(ending.clone(), inputs),
            PlanStep::Split { stage, blocks, .. } => match (blocks.get(task), inputs.pop()) {
                (Some(Some(splitting)), Some(block)) => split_call(splitting.clone(), self.shared_stage(stage)?, block),
                _ => return Err(ArrayError::Data("a split block has no dependent task".to_owned())),
            },
            PlanStep::Materialized(_) | PlanStep::Submitted { .. } => {
                return Err(ArrayError::Data("a task was requested for a materialized block".to_owned()));
            }
        };
        let output = self.cluster.submit(call);
        self.submitted += 1;
        if self.submitted.is_multiple_of(CHECKPOINT_INTERVAL) {
            self.checkpoints.push_back(output.clone());
        }
        Ok(output)
    }

    /// The stage as an argument.
    fn shared_stage(&mut self, stage: &Arc<Stage>) -> Result<&SharedStage, ArrayError> {
        match self.stages.entry(Arc::as_ptr(stage).addr()) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(vacant) => Ok(vacant.insert(SharedStage::new(self.cluster, stage, stage.tasks())?)),
        }
    }
}
