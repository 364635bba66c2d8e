//! The cost model for shared subexpressions. It decides whether a node with several consumers is recomputed for each,
//! computed once per task, or materialized once for all tasks.
//!
//! It weighs the cost of recomputing an element against the cost of storing it. Leaves and cheap operations are
//! recomputed, so `x - x.mean(0)` reads a large file twice and never has all of it in memory.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use smallvec::SmallVec;
use starling_kernels::Op;

use super::views::ViewInterner;
use crate::node::rechunk::rechunk_input;
use crate::node::{Node, NodeKind, inputs_of, node_id};

/// The cost of materializing an element and reading it back, in additions: writing 8 bytes to memory, and sending some
/// of them to other workers.
pub(crate) const MATERIALIZE_COST: usize = 16;

/// The cost per element of a separate pass within a task.
const EXTRA_PASS_COST: usize = 8;

/// The maximum number of operations fused into one program.
const OPERATIONS_MAX: usize = 20_000;

/// The maximum number of distinct uses tracked per node.
const USES_MAX: usize = 10;

/// The nodes that are not fused into their consumers.
#[derive(Default)]
pub(crate) struct NodeRoles {
    /// Nodes that are materialized until their last use. Reductions, closures and algorithms always are.
    materialized: HashSet<usize>,
    /// Task-local intermediates: nodes that a task computes once, instead of once per consumer.
    task_local: HashSet<usize>,
}

/// One use of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NodeUse {
    /// The stage.
    stage: u32,
    /// The program, by the number of its result. Each result belongs to one stage.
    program: u32,
    /// The interned view through which the program reads the node.
    view: u32,
}

type Uses = SmallVec<NodeUse, 2>;

/// The cost of an operation on an element, in additions.
pub(crate) fn cost_of(op: Op) -> usize {
    use Op::*;
    match op {
        Div | FloorDiv | Rem | Sqrt => 4,
        Pow | Atan2 | Hypot | LogAddExp | Exp | Expm1 | Log | Log1p | Log2 | Log10 | Sin | Cos | Tan | Asin | Acos
        | Atan | Sinh | Cosh | Tanh | Asinh | Acosh | Atanh => 20,
        _ => 1,
    }
}

/// Sorts `roots` and their transitive inputs topologically. Nodes for which `is_materialized` is true count as leaves.
pub(crate) fn order_nodes<'a>(
    roots: &[&'a Arc<Node>],
    is_materialized: &dyn Fn(&Arc<Node>) -> bool,
) -> Vec<&'a Arc<Node>> {
    let mut ordered = Vec::new();
    let mut seen = HashSet::new();
    let inputs = |node: &'a Arc<Node>| {
        let inputs: &'a [Arc<Node>] = if is_materialized(node) { &[] } else { inputs_of(node) };
        inputs.iter()
    };
    let mut path = Vec::new();
    for root in roots.iter().copied().filter(|root| !is_materialized(root)) {
        if seen.insert(node_id(root)) {
            path.push((root, inputs(root)));
        }
        while let Some((node, rest)) = path.last_mut() {
            match rest.next() {
                Some(input) if seen.insert(node_id(input)) => path.push((input, inputs(input))),
                Some(_) => {}
                None => {
                    ordered.push(*node);
                    path.pop();
                }
            }
        }
    }
    ordered
}

/// The cost of computing one element of a node from the leaves, and the number of fused operations for that.
#[derive(Clone, Copy, Default)]
struct NodeCost {
    cost: usize,
    operations: usize,
}

impl NodeRoles {
    /// Decides for `roots` and all their inputs. `is_materialized` identifies the nodes that the cluster already has,
    /// and `cache_bytes` is the memory budget for materializing others.
    pub(crate) fn of(
        roots: &[&Arc<Node>],
        is_materialized: &dyn Fn(&Arc<Node>) -> bool,
        cache_bytes: usize,
    ) -> NodeRoles {
        let order = order_nodes(roots, is_materialized);
        let positions: HashMap<usize, usize> =
            order.iter().enumerate().map(|(index, node)| (node_id(node), index)).collect();
        let mut sharing = SharingPass {
            roles: NodeRoles::default(),
            uses: vec![Uses::new(); order.len()],
            positions,
            views: ViewInterner::default(),
            results: 0,
            reduction_passes: HashMap::new(),
            cache_bytes,
        };
        for root in roots {
            sharing.roles.mark_materialized(root);
        }
        let costs = sharing.costs(&order, is_materialized);
        for (node, node_cost) in order.iter().copied().zip(costs).rev() {
            if is_materialized(node) {
                sharing.roles.mark_materialized(node);
            } else {
                sharing.decide(node, node_cost);
            }
        }
        sharing.roles
    }

    /// True if the blocks of the node are materialized.
    pub(crate) fn is_materialized(&self, node: &Arc<Node>) -> bool {
        let is_always_materialized = matches!(
            node.kind,
            NodeKind::Materialized(_)
                | NodeKind::Reduce { .. }
                | NodeKind::Grouped { .. }
                | NodeKind::Blocks { .. }
                | NodeKind::Submitted { .. }
        );
        is_always_materialized || self.materialized.contains(&node_id(node))
    }

    /// True if a task computes the operation once.
    pub(super) fn is_task_local(&self, node: &Arc<Node>) -> bool {
        self.task_local.contains(&node_id(node))
    }

    /// Marks a node for materialization. Returns false if it already was.
    pub(crate) fn mark_materialized(&mut self, node: &Arc<Node>) -> bool {
        self.materialized.insert(node_id(node))
    }
}

/// The state of a pass from a plan's result to its leaves.
struct SharingPass {
    roles: NodeRoles,
    /// For each node, where it is needed.
    uses: Vec<Uses>,
    /// The position of each node in the topological order.
    positions: HashMap<usize, usize>,
    views: ViewInterner,
    /// The number of results that programs have so far.
    results: u32,
    /// The result numbers of reductions by inputs and axes. Reductions with the same key share a pass.
    reduction_passes: HashMap<(Vec<usize>, Vec<bool>), u32>,
    cache_bytes: usize,
}

impl SharingPass {
    fn costs(&mut self, order: &[&Arc<Node>], is_materialized: &dyn Fn(&Arc<Node>) -> bool) -> Vec<NodeCost> {
        let mut costs: Vec<NodeCost> = Vec::with_capacity(order.len());
        for node in order {
            let mut sum = NodeCost::default();
            let inputs = inputs_of(node);
            for (index, input) in inputs.iter().enumerate() {
                let is_same = inputs.first().is_some_and(|first| index > 0 && Arc::ptr_eq(first, input));
                let node_cost =
                    self.positions.get(&node_id(input)).and_then(|position| costs.get(*position)).filter(|_| !is_same);
                let NodeCost { cost, operations } = node_cost.copied().unwrap_or_default();
                sum.cost = sum.cost.saturating_add(cost);
                sum.operations = sum.operations.saturating_add(operations);
            }
            costs.push(match &node.kind {
                _ if is_materialized(node) => NodeCost::default(),
                NodeKind::Map { op, .. } => {
                    let operations = sum.operations + 1;
                    if operations > OPERATIONS_MAX {
                        self.roles.task_local.insert(node_id(node));
                    }
                    let operations = if operations > OPERATIONS_MAX { 1 } else { operations };
                    NodeCost { cost: sum.cost.saturating_add(cost_of(*op)), operations }
                }
                NodeKind::View { .. } => sum,
                NodeKind::Arranged { .. } if rechunk_input(node).is_some() => sum,
                NodeKind::Arranged { .. } | NodeKind::Concat { .. } | NodeKind::Reshaped { .. } => {
                    NodeCost { cost: sum.cost.saturating_add(1), operations: 1 }
                }
                NodeKind::Random { .. } => NodeCost { cost: 4, operations: 1 },
                _ => NodeCost { cost: 0, operations: 1 },
            });
        }
        costs
    }

    /// Decides for a node after all its consumers, and propagates its uses to its inputs.
    fn decide(&mut self, node: &Arc<Node>, node_cost: NodeCost) {
        let position = self.positions.get(&node_id(node)).copied().unwrap_or_default();
        let mut uses = std::mem::take(&mut self.uses[position]);
        if matches!(node.kind, NodeKind::Map { .. }) && !self.roles.is_materialized(node) {
            self.choose_role(node, &uses, node_cost);
        }
        let shape = node.shape();
        if self.roles.is_materialized(node) {
            let stage = self.result_of(node);
            uses = SmallVec::from([NodeUse { stage, program: stage, view: self.views.identity(&shape) }]);
        }
        match &node.kind {
            NodeKind::Map { inputs, .. } => {
                if self.roles.is_task_local(node) {
                    uses = self.start_programs(&uses, &shape);
                }
                for input in inputs {
                    let from = input.shape();
                    for node_use in &uses {
                        let view = self.views.compose_broadcast(node_use.view, &from, &shape);
                        self.add_use(input, NodeUse { view, ..*node_use });
                    }
                }
            }
            NodeKind::View { input, view } => {
                for node_use in &uses {
                    let view = self.views.compose(node_use.view, view, &input.shape());
                    self.add_use(input, NodeUse { view, ..*node_use });
                }
            }
            NodeKind::Arranged { input, .. } if rechunk_input(node).is_some() => {
                uses.iter().for_each(|node_use| self.add_use(input, *node_use));
            }
            NodeKind::Submitted { inputs, .. } => {
                // Algorithms always take materialized inputs.
                for input in inputs {
                    self.roles.mark_materialized(input);
                }
            }
            NodeKind::Reduce { .. } | NodeKind::Grouped { .. } => {
                for input in inputs_of(node) {
                    let view = self.views.identity(&input.shape());
                    uses.iter().for_each(|node_use| self.add_use(input, NodeUse { view, ..*node_use }));
                }
            }
            _ => {
                for input in inputs_of(node) {
                    let uses = self.start_programs(&uses, &input.shape());
                    uses.iter().for_each(|node_use| self.add_use(input, *node_use));
                }
            }
        }
    }

    /// Decides whether an operation is materialized, or computed once per task.
    fn choose_role(&mut self, node: &Arc<Node>, uses: &Uses, node_cost: NodeCost) {
        let stages = stages_of(uses);
        if stages.len() > 1 && node_cost.cost > MATERIALIZE_COST && node.nbytes() <= self.cache_bytes {
            self.cache_bytes -= node.nbytes();
            self.roles.mark_materialized(node);
            return;
        }
        let max_uses = stages.iter().map(|stage| uses.iter().filter(|node_use| node_use.stage == *stage).count()).max();
        let extra_uses = max_uses.unwrap_or_default().saturating_sub(1);
        let is_repeated = uses.iter().any(|node_use| self.views.repeats(node_use.view));
        if is_repeated || node_cost.cost.saturating_mul(extra_uses) > EXTRA_PASS_COST {
            self.roles.task_local.insert(node_id(node));
        }
    }

    /// Starts a new program in each stage of `uses`, and returns its uses of an array of this shape.
    fn start_programs(&mut self, uses: &Uses, shape: &[usize]) -> Uses {
        let view = self.views.identity(shape);
        let mut program_uses = Uses::new();
        for stage in stages_of(uses) {
            self.results += 1;
            program_uses.push(NodeUse { stage, program: self.results, view });
        }
        program_uses
    }

    /// A new number for the result of a stage. Reductions that share a pass share it.
    fn result_of(&mut self, node: &Arc<Node>) -> u32 {
        self.results += 1;
        match &node.kind {
            NodeKind::Reduce { axes, .. } | NodeKind::Grouped { axes, .. } => {
                let inputs = inputs_of(node).iter().map(node_id).collect();
                *self.reduction_passes.entry((inputs, axes.clone())).or_insert(self.results)
            }
            _ => self.results,
        }
    }

    fn add_use(&mut self, node: &Arc<Node>, node_use: NodeUse) {
        let uses = self.positions.get(&node_id(node)).and_then(|position| self.uses.get_mut(*position));
        if let Some(uses) = uses.filter(|uses| uses.len() < USES_MAX && !uses.contains(&node_use)) {
            uses.push(node_use);
        }
    }
}

/// The stages in which a node is needed.
fn stages_of(uses: &Uses) -> SmallVec<u32, 2> {
    let mut stages: SmallVec<u32, 2> = uses.iter().map(|node_use| node_use.stage).collect();
    stages.sort_unstable();
    stages.dedup();
    stages
}
