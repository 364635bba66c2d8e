//! Operator fusion: builds a stage from the nodes of a plan.
//!
//! A program absorbs as many elementwise operations as possible, composing views and ignoring rechunks on the way.
//! Fusion stops at materialized arrays, files, generated arrays, gathers, concatenations, reshapes, and operations that
//! are marked as task-local intermediates. Expressions may be arbitrarily deep, so nothing here recurses.

use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;
use starling_kernels::{KernelError, Op, Program, ProgramBuilder, Reduction, Src};

use super::closure::Closure;
use super::share::{MATERIALIZE_COST, NodeRoles, cost_of};
use super::views::ViewInterner;
use super::{Groups, ReductionSpec, Stage, StageOutput};
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::rechunk_input;
use crate::node::{Node, NodeKind, inputs_of, node_id};
use crate::source::selection::Origin;
use crate::source::{Fused, Read, Source, SourceKind, StageInput};

/// The largest number of blocks that one task reduces.
const REDUCED_BLOCKS_MAX: usize = 4096;

/// The same limit if the blocks are inputs of the task.
const REDUCED_INPUTS_MAX: usize = 256;

/// A stage, and the nodes that it was built from.
pub(crate) struct StageDraft<'a> {
    pub(crate) stage: Stage,
    /// The nodes of the stage's inputs.
    pub(crate) inputs: Vec<&'a Arc<Node>>,
    /// The node that each source stands for.
    nodes: Vec<&'a Arc<Node>>,
}

/// Builds the stage that computes a node. For a reduction, `reductions` are all that share its pass, and each task
/// reduces about `bytes_per_reduce_task`.
///
/// # Errors
/// If the plan is not valid.
pub(crate) fn draft<'a>(
    root: &'a Arc<Node>,
    reductions: &[Reduction],
    bytes_per_reduce_task: usize,
    roles: &NodeRoles,
) -> Result<StageDraft<'a>, KernelError> {
    let (inputs, input_nodes) = (Vec::new(), Vec::new());
    let (sources, nodes, reads) = (Vec::new(), Vec::new(), HashMap::new());
    let mut builder =
        StageBuilder { root, roles, views: ViewInterner::default(), sources, nodes, inputs, input_nodes, reads };
    let (grid, output) = match &root.kind {
        NodeKind::Reduce { axes, .. } | NodeKind::Grouped { axes, .. } => {
            builder.reduce_output(root, axes, reductions, bytes_per_reduce_task)?
        }
        NodeKind::Blocks { inputs, function, name, overlap, trims } => {
            let reads = inputs.iter().map(|input| Ok((builder.read(input)?, input.grid.clone())));
            let inputs = reads.collect::<Result<_, KernelError>>()?;
            let (function, name, overlap) = (function.clone(), name.clone(), overlap.clone());
            let closure = Closure { inputs, function, name, overlap, trims: *trims, dtype: root.dtype };
            (root.grid.clone(), StageOutput::Call(closure))
        }
        _ => (root.grid.clone(), StageOutput::Store { root: builder.read(root)? }),
    };
    let stage = Stage::new(builder.sources, builder.inputs, grid, output);
    Ok(StageDraft { stage, inputs: builder.input_nodes, nodes: builder.nodes })
}

impl<'a> StageDraft<'a> {
    /// Finds a node that the tasks would recompute so often that it should be materialized. `cache_bytes` is the
    /// cluster memory available for that.
    pub(crate) fn find_recomputed(&self, cache_bytes: usize) -> Option<&'a Arc<Node>> {
        // Sample two adjacent blocks, since one may be atypical, like a diagonal block of `x + x.T`.
        let count = self.stage.grid.count();
        [count / 2, (count / 2 + 1).min(count - 1)]
            .into_iter()
            .find_map(|block| self.find_recomputed_by(block, cache_bytes))
    }

    /// The same estimate, from the task of one block.
    fn find_recomputed_by(&self, block: usize, cache_bytes: usize) -> Option<&'a Arc<Node>> {
        let grid = &self.stage.grid;
        let count = |shape: &[usize]| shape.iter().map(|len| *len as f64).product::<f64>();
        let block_elements = count(&grid.spans(block).iter().map(|span| span.len).collect::<Vec<_>>());
        let block_fraction = block_elements / count(&grid.shape()).max(1.0);
        let demand = self.stage.demand(block);
        let mut wasted = 0.0;
        for (index, source) in self.stage.sources.iter().enumerate().rev() {
            let node = *self.nodes.get(index)?;
            let cost = match &source.kind {
                SourceKind::Fused(fused) => fused.program.code.iter().map(|instr| cost_of(instr.op)).sum::<usize>(),
                SourceKind::Arranged { .. } | SourceKind::Concat { .. } => 1,
                SourceKind::Reshaped { .. } => MATERIALIZE_COST,
                _ => 0,
            };
            let recomputed = demand.volume(index) as f64 - block_fraction * count(&source.shape);
            wasted += recomputed.max(0.0) * cost as f64;
            // Blocks that do not fit into memory are spilled to disk.
            let materialize_cost = if node.nbytes() <= cache_bytes { MATERIALIZE_COST } else { 16 * MATERIALIZE_COST };
            if cost > 0 && recomputed > 0.0 && wasted > block_elements * materialize_cost as f64 {
                return Some(node);
            }
        }
        None
    }
}

/// A node, read through an interned view.
#[derive(Clone, Copy)]
struct NodeView<'a> {
    node: &'a Arc<Node>,
    view: u32,
}

impl NodeView<'_> {
    fn key(&self) -> (usize, u32) {
        (node_id(self.node), self.view)
    }
}

/// A program whose operands are not bound to sources yet.
struct UnboundProgram<'a> {
    program: Program,
    operands: Vec<NodeView<'a>>,
}

/// An item on the explicit stack for building sources.
enum SourceWork<'a> {
    /// Build a source for the node.
    Visit(&'a Arc<Node>),
    /// The inputs of this gather, concatenation or reshape have sources.
    Arrange(&'a Arc<Node>),
    /// The operands of this node's program have sources.
    Bind(&'a Arc<Node>, UnboundProgram<'a>),
}

/// An item on the explicit stack for emitting instructions.
enum EmitWork<'a> {
    /// Find the value of the node.
    Resolve(NodeView<'a>),
    /// The arguments of this operation have values.
    Emit(NodeView<'a>, Op, SmallVec<NodeView<'a>, 3>),
}

struct StageBuilder<'a, 'r> {
    /// The node whose blocks the stage computes.
    root: &'a Arc<Node>,
    roles: &'r NodeRoles,
    views: ViewInterner,
    sources: Vec<Source>,
    /// The nodes of the sources.
    nodes: Vec<&'a Arc<Node>>,
    inputs: Vec<StageInput>,
    input_nodes: Vec<&'a Arc<Node>>,
    /// The sources of the nodes that have one.
    reads: HashMap<usize, Read>,
}

impl<'a> StageBuilder<'a, '_> {
    /// The grid over which a reduction runs, and the reduction.
    fn reduce_output(
        &mut self,
        root: &'a Arc<Node>,
        axes: &[bool],
        reductions: &[Reduction],
        bytes_per_reduce_task: usize,
    ) -> Result<(Grid, StageOutput), KernelError> {
        let [input, labels @ ..] = inputs_of(root) else {
            return Err(KernelError::Program("a reduction has no elements"));
        };
        let mut unbound = self.fuse(input)?;
        let output = *unbound.program.outputs.first().ok_or(KernelError::Program("the program has no output"))?;
        unbound.program.outputs = vec![output; if labels.is_empty() { reductions.len() } else { 1 }];
        for operand in &unbound.operands {
            self.read(operand.node)?;
        }
        let fused = self.bind_operands(unbound)?;
        let groups = match (labels.first(), axes.iter().position(|is_reduced| *is_reduced)) {
            (Some(labels), Some(axis)) => {
                let count = root.grid.axes.get(axis).map_or(0, Cuts::len);
                Some(Groups { labels: self.read(labels)?, axis, count })
            }
            _ => None,
        };
        let axis_pairs = input.grid.axes.iter().zip(&root.grid.axes).zip(axes);
        let grid = Grid {
            axes: axis_pairs
                .map(|((input_chunks, result_chunks), is_reduced)| {
                    Cuts::clone(if *is_reduced { input_chunks } else { result_chunks })
                })
                .collect(),
        };
        let block_bytes = grid.largest().saturating_mul(input.dtype.nbytes()).max(1);
        let max_blocks = if self.inputs.is_empty() { REDUCED_BLOCKS_MAX } else { REDUCED_INPUTS_MAX };
        let blocks_per_task = (bytes_per_reduce_task / block_bytes).clamp(1, max_blocks);
        let (dtype, reductions, axes) = (input.dtype, reductions.to_vec(), axes.to_vec());
        let mut spec = ReductionSpec {
            fused,
            groups,
            dtype,
            reductions,
            axes,
            run: blocks_per_task,
            finishes: false,
            drops_axes: false,
        };
        spec.finishes = spec.reductions.len() == 1 && spec.tasks_per_block(&grid) == 1;
        Ok((grid, StageOutput::Reduce(Box::new(spec))))
    }

    /// True if the node is materialized before this stage runs.
    fn is_materialized(&self, node: &Arc<Node>) -> bool {
        self.roles.is_materialized(node) && !Arc::ptr_eq(node, self.root)
    }

    /// Looks through views and rechunks, composing the views.
    fn skip_views(&mut self, mut node: &'a Arc<Node>, mut view: u32) -> NodeView<'a> {
        while !self.is_materialized(node) {
            match &node.kind {
                NodeKind::View { input, view: node_view } => {
                    view = self.views.compose(view, node_view, &input.shape());
                    node = input;
                }
                _ => match rechunk_input(node) {
                    Some(input) => node = input,
                    None => break,
                },
            }
        }
        NodeView { node, view }
    }

    /// Fuses the operations that end in `root` into one program.
    fn fuse(&mut self, root: &'a Arc<Node>) -> Result<UnboundProgram<'a>, KernelError> {
        const MISSING_ARGUMENT: KernelError = KernelError::Program("an operation has no argument");
        let mut program = ProgramBuilder::new();
        let mut operands = Vec::new();
        let mut values: HashMap<(usize, u32), Src> = HashMap::new();
        let identity = self.views.identity(&root.shape());
        let result = self.skip_views(root, identity);
        let mut work = vec![EmitWork::Resolve(result)];
        while let Some(next) = work.pop() {
            match next {
                EmitWork::Resolve(node_view) if values.contains_key(&node_view.key()) => {}
                EmitWork::Resolve(node_view) => match &node_view.node.kind {
                    _ if self.is_materialized(node_view.node) => {
                        values.insert(node_view.key(), program.input(node_view.node.dtype)?);
                        operands.push(node_view);
                    }
                    NodeKind::Full(value) => {
                        values.insert(node_view.key(), program.constant(value.cast(node_view.node.dtype))?);
                    }
                    NodeKind::Map { op, inputs }
                        if Arc::ptr_eq(node_view.node, root) || !self.roles.is_task_local(node_view.node) =>
                    {
                        let shape = node_view.node.shape();
                        let mut args: SmallVec<NodeView<'a>, 3> = SmallVec::new();
                        for input in inputs {
                            let view = self.views.compose_broadcast(node_view.view, &input.shape(), &shape);
                            args.push(self.skip_views(input, view));
                        }
                        work.push(EmitWork::Emit(node_view, *op, args.clone()));
                        work.extend(args.into_iter().rev().map(EmitWork::Resolve));
                    }
                    _ => {
                        values.insert(node_view.key(), program.input(node_view.node.dtype)?);
                        operands.push(node_view);
                    }
                },
                EmitWork::Emit(node_view, op, args) => {
                    let args = args.iter().map(|arg| values.get(&arg.key()).copied().ok_or(MISSING_ARGUMENT));
                    let args: SmallVec<Src, 3> = args.collect::<Result<_, _>>()?;
                    values.insert(node_view.key(), program.push(op, &args)?);
                }
            }
        }
        let output = values.get(&result.key()).copied().ok_or(MISSING_ARGUMENT)?;
        Ok(UnboundProgram { program: program.finish(vec![output]), operands })
    }

    /// Binds a program's operands to their sources, which must exist.
    fn bind_operands(&self, unbound: UnboundProgram<'a>) -> Result<Fused, KernelError> {
        let operand = |node_view: &NodeView<'a>| {
            let read = self.source_of(node_view.node)?;
            let outer = self.views.get(node_view.view, &node_view.node.shape());
            let view = match (outer, &read.view) {
                (Some(outer), Some(inner)) => Some(outer.compose(inner)),
                (outer, inner) => outer.or(inner.as_ref()).cloned(),
            };
            Ok(Read { source: read.source, view })
        };
        let operands = unbound.operands.iter().map(operand).collect::<Result<_, KernelError>>()?;
        Ok(Fused::new(unbound.program, operands))
    }

    fn source_of(&self, node: &Arc<Node>) -> Result<&Read, KernelError> {
        self.reads.get(&node_id(node)).ok_or(KernelError::Program("a source is read before it exists"))
    }

    /// Builds the sources for a node and its inputs.
    fn read(&mut self, node: &'a Arc<Node>) -> Result<Read, KernelError> {
        let mut work = vec![SourceWork::Visit(node)];
        while let Some(next) = work.pop() {
            match next {
                SourceWork::Visit(node) if self.reads.contains_key(&node_id(node)) => {}
                SourceWork::Visit(node) => match &node.kind {
                    _ if self.is_materialized(node) => {
                        let input = self.inputs.len() as u32;
                        self.inputs.push(StageInput { dtype: node.dtype, grid: node.grid.clone(), is_split: false });
                        self.input_nodes.push(node);
                        self.add(node, SourceKind::Blocks { input });
                    }
                    NodeKind::File(file) => {
                        self.add(node, SourceKind::File { file: Arc::clone(file), grid: node.grid.clone() });
                    }
                    NodeKind::Index { axis } => self.add(node, SourceKind::Place { axis: *axis as u8 }),
                    NodeKind::Random { seed, distribution } => {
                        self.add(node, SourceKind::Random { seed: *seed, distribution: *distribution });
                    }
                    NodeKind::Arranged { .. } | NodeKind::Concat { .. } | NodeKind::Reshaped { .. }
                        if rechunk_input(node).is_none() =>
                    {
                        work.push(SourceWork::Arrange(node));
                        work.extend(inputs_of(node).iter().rev().map(SourceWork::Visit));
                    }
                    NodeKind::Materialized(_)
                    | NodeKind::Reduce { .. }
                    | NodeKind::Grouped { .. }
                    | NodeKind::Blocks { .. }
                    | NodeKind::Submitted { .. } => {
                        return Err(KernelError::Program("a materialized array cannot be fused"));
                    }
                    _ => {
                        let unbound = self.fuse(node)?;
                        let operands: Vec<SourceWork<'a>> =
                            unbound.operands.iter().rev().map(|node_view| SourceWork::Visit(node_view.node)).collect();
                        work.push(SourceWork::Bind(node, unbound));
                        work.extend(operands);
                    }
                },
                SourceWork::Arrange(node) => {
                    let kind = self.gather_source(node)?;
                    self.add(node, kind);
                }
                SourceWork::Bind(node, unbound) => {
                    let fused = self.bind_operands(unbound)?;
                    match (fused.program.outputs.as_slice(), fused.operands.as_slice()) {
                        // A view needs no source of its own.
                        ([Src::Input(0)], [operand]) => {
                            self.reads.insert(node_id(node), operand.clone());
                        }
                        _ => self.add(node, SourceKind::Fused(fused)),
                    }
                }
            }
        }
        self.source_of(node).cloned()
    }

    /// The source for a gather, concatenation or reshape whose inputs have sources.
    fn gather_source(&self, node: &'a Arc<Node>) -> Result<SourceKind, KernelError> {
        match &node.kind {
            NodeKind::Arranged { input, axes, fill } => {
                let (input, axes) = (self.source_of(input)?.clone(), axes.iter().map(Origin::from).collect());
                Ok(SourceKind::Arranged { input, axes, fill: fill.cast(node.dtype) })
            }
            NodeKind::Concat { inputs, axis } => {
                let lengths = inputs.iter().map(|input| input.grid.axes.get(*axis).map_or(0, Cuts::len));
                let starts = std::iter::once(0).chain(lengths.scan(0, |end, len| {
                    *end += len;
                    Some(*end)
                }));
                // Keep a boundary between any two inputs, even empty ones.
                let chunks = Cuts::Irregular(starts.collect());
                let inputs = inputs.iter().map(|input| self.source_of(input).cloned()).collect::<Result<_, _>>()?;
                Ok(SourceKind::Concat { inputs, axis: *axis as u8, cuts: chunks })
            }
            NodeKind::Reshaped { input } => {
                Ok(SourceKind::Reshaped { input: self.source_of(input)?.clone(), from: input.shape() })
            }
            _ => Err(KernelError::Program("a node is not a gather, concatenation or reshape")),
        }
    }

    fn add(&mut self, node: &'a Arc<Node>, kind: SourceKind) {
        self.reads.insert(node_id(node), Read::identity(self.sources.len() as u32));
        self.sources.push(Source { dtype: node.dtype, shape: node.shape(), kind });
        self.nodes.push(node);
    }
}
