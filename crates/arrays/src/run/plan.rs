//! The physical planner: divides the node graph into steps, each a set of tasks of one kind. Nothing is submitted here.
//!
//! A plan's size does not depend on the number of blocks: the tasks of a step are numbered, and [`Plan::dependencies`]
//! computes a task's dependencies on demand.

use std::collections::HashMap;
use std::sync::Arc;

use starling_kernels::{KernelError, Reduction};

use super::splits;
use crate::grid::Grid;
use crate::node::views::drop_axes_view;
use crate::node::{Algorithm, Materialized, Node, NodeKind, inputs_of, node_id};
use crate::stage::{NodeRoles, Stage, StageDraft, StageOutput, draft, order_nodes};
use crate::tasks::{Ending, Splitting};

/// The fan-in of the reduction tree.
const FAN_IN: usize = 8;

/// The fan-in for small partial results, such as scalars.
const FAN_IN_SMALL: usize = 64;

/// The size in bytes up to which partial results are small.
const SMALL_BYTES: usize = 4 << 10;

/// The use count of an output whose dependents were not counted.
pub(crate) const UNKNOWN_USES: u32 = 1 << 30;

/// The cluster properties and thresholds that planning depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlanConfig {
    /// The number of workers. Blocks are split only if there are several.
    pub(crate) workers: usize,
    /// The average transfer that splitting must save per task, to be worth the additional tasks.
    pub(crate) min_split_savings: usize,
    /// The number of input bytes that one task reduces.
    pub(crate) bytes_per_reduce_task: usize,
    /// The memory budget for materializing shared nodes instead of recomputing them.
    pub(crate) cache_bytes: usize,
}

/// The steps that compute some arrays.
pub(crate) struct Plan<'a> {
    /// The steps in topological order.
    pub(crate) steps: Vec<PlanStep<'a>>,
    /// The step that produces each requested array.
    pub(crate) results: Vec<usize>,
}

/// Tasks of one kind, or blocks that already exist.
pub(crate) enum PlanStep<'a> {
    /// The cluster has the blocks.
    Materialized(Materialized),
    /// The tasks of a stage. `inputs` are the steps that produce the blocks of its inputs.
    Stage { stage: Arc<Stage>, inputs: Vec<usize>, node: &'a Node },
    /// Merges the partial results of an earlier step.
    Merge { partials: MergeLevel, reductions: Vec<Reduction> },
    /// Merges the last partial results, and returns a block of the result.
    Finish { partials: MergeLevel, ending: Ending, node: &'a Node },
    /// Splits the blocks of step `from` into pieces for the tasks of a stage, with one task per needed block.
    Split { stage: Arc<Stage>, from: usize, blocks: Vec<Option<Splitting>> },
    /// Tasks that an algorithm submits itself.
    Submitted { node: &'a Arc<Node>, inputs: Vec<usize>, algorithm: &'a dyn Algorithm },
}

/// One level of a reduction tree.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct MergeLevel {
    /// The step that produces the partial results.
    pub(crate) from: usize,
    /// The number of blocks of the result.
    pub(crate) results: usize,
    /// The number of partial results per output block. They are numbered consecutively.
    pub(crate) count: usize,
    /// The number of partial results that one task merges.
    pub(crate) fan_in: usize,
    /// The approximate size of a partial result in bytes.
    pub(crate) nbytes: usize,
}

impl MergeLevel {
    /// The number of merge tasks per output block.
    pub(crate) fn merges(self) -> usize {
        self.count.div_ceil(self.fan_in)
    }

    /// The partial results that a task merges.
    fn dependencies(self, task: usize) -> impl Iterator<Item = (usize, usize)> {
        let (result, part) = (task / self.merges(), task % self.merges());
        let end = self.count.min((part + 1) * self.fan_in);
        (part * self.fan_in..end).map(move |index| (self.from, result * self.count + index))
    }
}

impl Plan<'_> {
    /// The number of tasks of a step, or of its blocks if it has no tasks of its own.
    pub(crate) fn tasks(&self, step: usize) -> usize {
        match &self.steps[step] {
            PlanStep::Materialized(materialized) => materialized.blocks.len(),
            PlanStep::Stage { stage, .. } => stage.tasks(),
            PlanStep::Merge { partials, .. } | PlanStep::Finish { partials, .. } => {
                partials.results * partials.merges()
            }
            PlanStep::Split { blocks, .. } => blocks.len(),
            PlanStep::Submitted { node, .. } => node.grid.count(),
        }
    }

    /// The dependencies of a task as `(step, task)`, in the order of its inputs.
    pub(crate) fn dependencies(&self, step: usize, task: usize) -> Vec<(usize, usize)> {
        match &self.steps[step] {
            PlanStep::Materialized(_) | PlanStep::Submitted { .. } => Vec::new(),
            PlanStep::Stage { stage, inputs, .. } => {
                stage.dependencies(task).into_iter().map(|(input, block)| (inputs[input as usize], block)).collect()
            }
            PlanStep::Merge { partials, .. } | PlanStep::Finish { partials, .. } => {
                partials.dependencies(task).collect()
            }
            PlanStep::Split { from, .. } => vec![(*from, task)],
        }
    }

    /// The number of dependents of each task of each step. The blocks of a result have one extra use.
    ///
    /// Dependencies are enumerated only for steps with at most `tasks_max` tasks, or if that is cheap. Other outputs
    /// get a count of at least [`UNKNOWN_USES`].
    pub(crate) fn uses(&self, tasks_max: usize) -> Vec<Vec<u32>> {
        let mut uses: Vec<Vec<u32>> = (0..self.steps.len()).map(|step| vec![0; self.tasks(step)]).collect();
        let add = |uses: &mut [u32], count: u32| uses.iter_mut().for_each(|uses| *uses = uses.saturating_add(count));
        for result in &self.results {
            add(&mut uses[*result], 1);
        }
        for (step_index, step) in self.steps.iter().enumerate().rev() {
            match step {
                PlanStep::Materialized(_) => {}
                PlanStep::Submitted { inputs, .. } => inputs.iter().for_each(|input| add(&mut uses[*input], 1)),
                // Materialized blocks need no use counts.
                PlanStep::Stage { inputs, .. }
                    if inputs.iter().all(|input| matches!(self.steps[*input], PlanStep::Materialized(_))) => {}
                PlanStep::Stage { stage, inputs, .. } if uses[step_index].len() > tasks_max => {
                    let needed: Vec<usize> =
                        (0..uses[step_index].len()).filter(|task| uses[step_index][*task] > 0).collect();
                    for (input, is_blockwise) in inputs.iter().zip(stage.blockwise_inputs()) {
                        if !is_blockwise {
                            add(&mut uses[*input], UNKNOWN_USES);
                            continue;
                        }
                        for block in needed.iter().flat_map(|task| stage.blocks(*task)) {
                            uses[*input][block] = uses[*input][block].saturating_add(1);
                        }
                    }
                }
                _ => {
                    for task in 0..uses[step_index].len() {
                        if uses[step_index][task] > 0 {
                            for (step, task) in self.dependencies(step_index, task) {
                                uses[step][task] = uses[step][task].saturating_add(1);
                            }
                        }
                    }
                }
            }
        }
        uses
    }
}

/// Identifies reductions that share a pass: the ids of the values and the labels (0 if none), the axes, and the grid.
type PassKey<'a> = ([usize; 2], &'a [bool], &'a Grid);

/// An item on the planner's explicit stack.
enum PlannerWork<'a> {
    /// Plan the steps for this node.
    Visit(&'a Arc<Node>),
    /// The inputs of this draft are planned.
    Stage(&'a Arc<Node>, Box<StageDraft<'a>>),
    /// The inputs of this algorithm are planned.
    Submit(&'a Arc<Node>, &'a dyn Algorithm),
}

struct Planner<'a> {
    config: PlanConfig,
    steps: Vec<PlanStep<'a>>,
    /// The step for each planned node.
    step_by_node: HashMap<usize, usize>,
    /// The reductions of each pass.
    reductions_by_pass: HashMap<PassKey<'a>, Vec<&'a Arc<Node>>>,
    /// The partial results of the passes planned so far.
    passes: HashMap<PassKey<'a>, MergeLevel>,
    /// For reductions that are only used without their reduced axes, the view that drops these. The reduction's last
    /// tasks produce the view's blocks directly.
    dropping_views: HashMap<usize, &'a Arc<Node>>,
}

/// Plans the computation of some arrays together. `lookup` returns the blocks of nodes that were computed before.
///
/// # Errors
/// If the plan of the array is not valid.
pub(crate) fn plan<'a>(
    roots: &[&'a Arc<Node>],
    lookup: &dyn Fn(&Arc<Node>) -> Option<Materialized>,
    config: PlanConfig,
) -> Result<Plan<'a>, KernelError> {
    let is_materialized = |node: &Arc<Node>| lookup(node).is_some();
    let mut roles = NodeRoles::of(roots, &is_materialized, config.cache_bytes);
    let mut reductions_by_pass: HashMap<PassKey<'a>, Vec<&'a Arc<Node>>> = HashMap::new();
    let order = order_nodes(roots, &is_materialized);
    let dropping_views = find_axis_dropping_views(roots, &order, &is_materialized, &roles);
    for node in order {
        if let Some((key, _)) = reduction_pass(node).filter(|_| !is_materialized(node)) {
            reductions_by_pass.entry(key).or_default().push(node);
        }
    }
    let (steps, step_by_node, passes) = (Vec::new(), HashMap::new(), HashMap::new());
    let mut planner = Planner { config, steps, step_by_node, reductions_by_pass, passes, dropping_views };
    let mut work: Vec<PlannerWork<'a>> = roots.iter().rev().copied().map(PlannerWork::Visit).collect();
    while let Some(next) = work.pop() {
        match next {
            PlannerWork::Visit(node) => {
                let node = planner.reduction_of(node);
                if planner.step_by_node.contains_key(&node_id(node)) || planner.finish(node) {
                    continue;
                }
                match (lookup(node), &node.kind) {
                    (Some(materialized), _) => planner.add(node, PlanStep::Materialized(materialized)),
                    (None, NodeKind::Materialized(materialized)) => {
                        planner.add(node, PlanStep::Materialized(materialized.clone()))
                    }
                    (None, NodeKind::Submitted { inputs, algorithm }) => {
                        work.push(PlannerWork::Submit(node, &**algorithm));
                        work.extend(inputs.iter().rev().map(PlannerWork::Visit));
                    }
                    _ => {
                        let draft = planner.draft(node, &mut roles)?;
                        let inputs: Vec<PlannerWork<'a>> =
                            draft.inputs.iter().rev().copied().map(PlannerWork::Visit).collect();
                        work.push(PlannerWork::Stage(node, Box::new(draft)));
                        work.extend(inputs);
                    }
                }
            }
            PlannerWork::Stage(node, draft) => planner.stage(node, *draft)?,
            PlannerWork::Submit(node, algorithm) => {
                let inputs = steps_of(&planner.step_by_node, inputs_of(node).iter())?;
                planner.add(node, PlanStep::Submitted { node, inputs, algorithm });
            }
        }
    }
    let results = steps_of(&planner.step_by_node, roots.iter().copied())?;
    Ok(Plan { steps: planner.steps, results })
}

/// If the node is a reduction, its pass and its aggregate.
fn reduction_pass(node: &Arc<Node>) -> Option<(PassKey<'_>, Reduction)> {
    match &node.kind {
        NodeKind::Reduce { input, reduction, axes } => {
            Some((([node_id(input), 0], axes.as_slice(), &node.grid), *reduction))
        }
        NodeKind::Grouped { inputs: [input, labels], reduction, axes } => {
            Some((([node_id(input), node_id(labels)], axes.as_slice(), &node.grid), *reduction))
        }
        _ => None,
    }
}

/// Finds the views that only drop the reduced axes of a reduction without other uses, keyed by the reduction's id.
fn find_axis_dropping_views<'a>(
    roots: &[&'a Arc<Node>],
    order: &[&'a Arc<Node>],
    is_materialized: &dyn Fn(&Arc<Node>) -> bool,
    roles: &NodeRoles,
) -> HashMap<usize, &'a Arc<Node>> {
    let computed = || order.iter().copied().filter(|node| !is_materialized(node));
    let mut uses: HashMap<usize, usize> = HashMap::new();
    for node in computed().flat_map(|node| inputs_of(node)).chain(roots.iter().copied()) {
        *uses.entry(node_id(node)).or_default() += 1;
    }
    let dropping_views = computed().filter_map(|node| {
        let NodeKind::View { input, view } = &node.kind else { return None };
        let NodeKind::Reduce { axes, .. } = &input.kind else { return None };
        let remaining_axes =
            input.grid.axes.iter().zip(axes).filter(|(_, is_reduced)| !**is_reduced).map(|(chunks, _)| chunks);
        let only_drops_axes = roles.is_materialized(node)
            && !is_materialized(input)
            && uses.get(&node_id(input)) == Some(&1)
            && *view == drop_axes_view(input, axes)
            && node.grid.axes.iter().eq(remaining_axes);
        only_drops_axes.then_some((node_id(input), node))
    });
    dropping_views.collect()
}

/// The steps of nodes.
fn steps_of<'n>(
    step_by_node: &HashMap<usize, usize>,
    nodes: impl Iterator<Item = &'n Arc<Node>>,
) -> Result<Vec<usize>, KernelError> {
    let step = |node| step_by_node.get(&node_id(node)).copied().ok_or(KernelError::Program("an input has no step"));
    nodes.map(step).collect()
}

impl<'a> Planner<'a> {
    fn push(&mut self, step: PlanStep<'a>) -> usize {
        self.steps.push(step);
        self.steps.len() - 1
    }

    /// Adds the step that produces a node's blocks.
    fn add(&mut self, node: &Arc<Node>, step: PlanStep<'a>) {
        let step_index = self.push(step);
        self.step_by_node.insert(node_id(node), step_index);
        if let Some(view) = self.dropping_views.get(&node_id(node)) {
            self.step_by_node.insert(node_id(view), step_index);
        }
    }

    /// The reduction that produces the blocks of a node, or the node itself.
    fn reduction_of(&self, node: &'a Arc<Node>) -> &'a Arc<Node> {
        match &node.kind {
            NodeKind::View { input, .. }
                if self.dropping_views.get(&node_id(input)).is_some_and(|view| Arc::ptr_eq(view, node)) =>
            {
                input
            }
            _ => node,
        }
    }

    /// Builds a node's stage. Nodes that its tasks would recompute too often are marked for materialization.
    fn draft(&self, node: &'a Arc<Node>, roles: &mut NodeRoles) -> Result<StageDraft<'a>, KernelError> {
        let pass_nodes = reduction_pass(node).and_then(|(key, _)| self.reductions_by_pass.get(&key));
        let reductions: Vec<Reduction> = pass_nodes
            .into_iter()
            .flatten()
            .filter_map(|node| reduction_pass(node).map(|(_, reduction)| reduction))
            .collect();
        loop {
            let draft = draft(node, &reductions, self.config.bytes_per_reduce_task, roles)?;
            match draft.find_recomputed(self.config.cache_bytes) {
                Some(recomputed) if roles.mark_materialized(recomputed) => {}
                _ => return Ok(draft),
            }
        }
    }

    /// Adds the steps of a stage whose inputs are planned.
    fn stage(&mut self, node: &'a Arc<Node>, draft: StageDraft<'a>) -> Result<(), KernelError> {
        let mut inputs = steps_of(&self.step_by_node, draft.inputs.iter().copied())?;
        let mut stage = draft.stage;
        let view = self.dropping_views.get(&node_id(node)).copied();
        if let StageOutput::Reduce(spec) = &mut stage.output {
            spec.drops_axes = view.is_some();
        }
        let PlanConfig { workers, min_split_savings, .. } = self.config;
        let blocks = if workers > 1 { splits::plan_splits(&mut stage, min_split_savings) } else { Vec::new() };
        let stage = Arc::new(stage);
        for (input, blocks) in blocks {
            let from = inputs[input];
            inputs[input] = self.push(PlanStep::Split { stage: Arc::clone(&stage), from, blocks });
        }
        let step = PlanStep::Stage { stage: Arc::clone(&stage), inputs, node: view.unwrap_or(node) };
        let (StageOutput::Reduce(spec), Some((key, _))) = (&stage.output, reduction_pass(node)) else {
            self.add(node, step);
            return Ok(());
        };
        if spec.finishes {
            self.add(node, step);
            return Ok(());
        }
        let result_bytes = node.grid.largest().saturating_mul(node.dtype.nbytes());
        let fan_in = if result_bytes <= SMALL_BYTES { FAN_IN_SMALL } else { FAN_IN };
        let from = self.push(step);
        let (results, count) = (node.grid.count(), spec.tasks_per_block(&stage.grid));
        let nbytes = result_bytes.saturating_mul(spec.reductions.len());
        let mut partials = MergeLevel { from, results, count, fan_in, nbytes };
        while partials.count > fan_in {
            let from = self.push(PlanStep::Merge { partials, reductions: spec.reductions.clone() });
            partials = MergeLevel { from, count: partials.merges(), ..partials };
        }
        self.passes.insert(key, partials);
        self.finish(node);
        Ok(())
    }

    /// Adds the last step of a reduction if there are partial results for it. Returns false if there are none.
    fn finish(&mut self, node: &'a Arc<Node>) -> bool {
        let Some((key, reduction)) = reduction_pass(node) else { return false };
        let Some(partials) = self.passes.get(&key).copied() else { return false };
        let pass_nodes = self.reductions_by_pass.get(&key);
        let Some(position) =
            pass_nodes.and_then(|pass_nodes| pass_nodes.iter().position(|other| Arc::ptr_eq(other, node)))
        else {
            return false;
        };
        let dtype = inputs_of(node).first().map_or(node.dtype, |input| input.dtype);
        let view = self.dropping_views.get(&node_id(node)).copied();
        let dropped = if view.is_some() { key.1.to_vec() } else { Vec::new() };
        let ending = Ending { number: position, reduction, dtype, dropped };
        self.add(node, PlanStep::Finish { partials, ending, node: view.unwrap_or(node) });
        true
    }
}
