//! The cost model for shared subexpressions. It decides whether a node with several consumers is recomputed for each,
//! computed once per task, or materialized once for all tasks.
//!
//! It weighs the cost of recomputing an element against the cost of storing it. Leaves and cheap operations are
//! recomputed, so `x - x.mean(0)` reads a large file twice and never has all of it in memory.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use smallvec::{SmallVec, smallvec};
use starling_kernels::Op;

use super::views::Views;
use crate::node::rechunk::only_in_other_blocks;
use crate::node::{Node, NodeKind, id_of, inputs_of};

/// The cost of materializing an element and reading it back, in additions: writing 8 bytes to memory, and sending some
/// of them to other workers.
pub(crate) const KEPT_COST: usize = 16;

/// The cost per element of a separate pass within a task.
const APART_COST: usize = 8;

/// The maximum number of operations fused into one program.
const OPERATIONS_MAX: usize = 20_000;

/// The maximum number of distinct uses tracked per node.
const USES_MAX: usize = 10;

/// The nodes that are not fused into their consumers.
#[derive(Default)]
pub(crate) struct Roles {
    /// Nodes that are materialized until their last use. Reductions, closures and algorithms always are.
    kept: HashSet<usize>,
    /// Task-local intermediates: nodes that a task computes once, instead of once per consumer.
    apart: HashSet<usize>,
}

/// One use of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Use {
    /// The stage.
    stage: u32,
    /// The program, by the number of its result. Each result belongs to one stage.
    program: u32,
    /// The interned view through which the program reads the node.
    view: u32,
}

type Uses = SmallVec<[Use; 2]>;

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

/// Sorts `roots` and their transitive inputs topologically. Nodes for which `is_held` is true count as leaves.
pub(crate) fn order_nodes<'a>(roots: &[&'a Arc<Node>], is_held: &dyn Fn(&Arc<Node>) -> bool) -> Vec<&'a Arc<Node>> {
    let mut ordered = Vec::new();
    let mut seen = HashSet::new();
    let inputs = |node: &'a Arc<Node>| {
        let inputs: &'a [Arc<Node>] = if is_held(node) { &[] } else { inputs_of(node) };
        inputs.iter()
    };
    let mut path = Vec::new();
    for root in roots.iter().copied().filter(|root| !is_held(root)) {
        if seen.insert(id_of(root)) {
            path.push((root, inputs(root)));
        }
        while let Some((node, rest)) = path.last_mut() {
            match rest.next() {
                Some(input) if seen.insert(id_of(input)) => path.push((input, inputs(input))),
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
struct Price {
    cost: usize,
    operations: usize,
}

impl Roles {
    /// Decides for `roots` and all their inputs. `is_held` identifies the nodes that the cluster already has, and
    /// `cache_bytes` is the memory budget for materializing others.
    pub(crate) fn of(roots: &[&Arc<Node>], is_held: &dyn Fn(&Arc<Node>) -> bool, cache_bytes: usize) -> Roles {
        let order = order_nodes(roots, is_held);
        let places: HashMap<usize, usize> = order.iter().enumerate().map(|(at, node)| (id_of(node), at)).collect();
        let mut sharing = Sharing {
            roles: Roles::default(),
            uses: vec![Uses::new(); order.len()],
            places,
            views: Views::default(),
            results: 0,
            folds: HashMap::new(),
            cache_bytes,
        };
        for root in roots {
            sharing.roles.keep(root);
        }
        let prices = sharing.prices(&order, is_held);
        for (node, price) in order.iter().copied().zip(prices).rev() {
            if is_held(node) {
                sharing.roles.keep(node);
            } else {
                sharing.decide(node, price);
            }
        }
        sharing.roles
    }

    /// True if the blocks of the node are held.
    pub(crate) fn is_kept(&self, node: &Arc<Node>) -> bool {
        let is_always = matches!(
            node.kind,
            NodeKind::Held(_)
                | NodeKind::Reduce { .. }
                | NodeKind::Grouped { .. }
                | NodeKind::Blocks { .. }
                | NodeKind::Submitted { .. }
        );
        is_always || self.kept.contains(&id_of(node))
    }

    /// True if a task computes the operation once.
    pub(super) fn is_apart(&self, node: &Arc<Node>) -> bool {
        self.apart.contains(&id_of(node))
    }

    /// Marks a node for materialization. Returns false if it already was.
    pub(crate) fn keep(&mut self, node: &Arc<Node>) -> bool {
        self.kept.insert(id_of(node))
    }
}

/// The state of a pass from a plan's result to its leaves.
struct Sharing {
    roles: Roles,
    /// For each node, where it is needed.
    uses: Vec<Uses>,
    /// The position of each node in the topological order.
    places: HashMap<usize, usize>,
    views: Views,
    /// The number of results that programs have so far.
    results: u32,
    /// The result numbers of reductions by inputs and axes. Reductions with the same key share a pass.
    folds: HashMap<(Vec<usize>, Vec<bool>), u32>,
    cache_bytes: usize,
}

impl Sharing {
    fn prices(&mut self, order: &[&Arc<Node>], is_held: &dyn Fn(&Arc<Node>) -> bool) -> Vec<Price> {
        let mut prices: Vec<Price> = Vec::with_capacity(order.len());
        for node in order {
            let mut sum = Price::default();
            let inputs = inputs_of(node);
            for (at, input) in inputs.iter().enumerate() {
                let is_same = inputs.first().is_some_and(|first| at > 0 && Arc::ptr_eq(first, input));
                let price = self.places.get(&id_of(input)).and_then(|place| prices.get(*place)).filter(|_| !is_same);
                let Price { cost, operations } = price.copied().unwrap_or_default();
                sum.cost = sum.cost.saturating_add(cost);
                sum.operations = sum.operations.saturating_add(operations);
            }
            prices.push(match &node.kind {
                _ if is_held(node) => Price::default(),
                NodeKind::Map { op, .. } => {
                    let operations = sum.operations + 1;
                    if operations > OPERATIONS_MAX {
                        self.roles.apart.insert(id_of(node));
                    }
                    let operations = if operations > OPERATIONS_MAX { 1 } else { operations };
                    Price { cost: sum.cost.saturating_add(cost_of(*op)), operations }
                }
                NodeKind::View { .. } => sum,
                NodeKind::Arranged { .. } if only_in_other_blocks(node).is_some() => sum,
                NodeKind::Arranged { .. } | NodeKind::Concat { .. } | NodeKind::Reshaped { .. } => {
                    Price { cost: sum.cost.saturating_add(1), operations: 1 }
                }
                NodeKind::Random { .. } => Price { cost: 4, operations: 1 },
                _ => Price { cost: 0, operations: 1 },
            });
        }
        prices
    }

    /// Decides for a node after all its consumers, and propagates its uses to its inputs.
    fn decide(&mut self, node: &Arc<Node>, price: Price) {
        let place = self.places.get(&id_of(node)).copied().unwrap_or_default();
        let mut uses = std::mem::take(&mut self.uses[place]);
        if matches!(node.kind, NodeKind::Map { .. }) && !self.roles.is_kept(node) {
            self.share(node, &uses, price);
        }
        let shape = node.shape();
        if self.roles.is_kept(node) {
            let stage = self.result_of(node);
            uses = smallvec![Use { stage, program: stage, view: self.views.whole(&shape) }];
        }
        match &node.kind {
            NodeKind::Map { inputs, .. } => {
                if self.roles.is_apart(node) {
                    uses = self.begun(&uses, &shape);
                }
                for input in inputs {
                    let from = input.shape();
                    for own in &uses {
                        let view = self.views.of_repeated(own.view, &from, &shape);
                        self.needed(input, Use { view, ..*own });
                    }
                }
            }
            NodeKind::View { input, view } => {
                for own in &uses {
                    let view = self.views.of(own.view, view, &input.shape());
                    self.needed(input, Use { view, ..*own });
                }
            }
            NodeKind::Arranged { input, .. } if only_in_other_blocks(node).is_some() => {
                uses.iter().for_each(|own| self.needed(input, *own));
            }
            NodeKind::Submitted { inputs, .. } => {
                // Algorithms always take materialized inputs.
                for input in inputs {
                    self.roles.keep(input);
                }
            }
            NodeKind::Reduce { .. } | NodeKind::Grouped { .. } => {
                for input in inputs_of(node) {
                    let view = self.views.whole(&input.shape());
                    uses.iter().for_each(|own| self.needed(input, Use { view, ..*own }));
                }
            }
            _ => {
                for input in inputs_of(node) {
                    let uses = self.begun(&uses, &input.shape());
                    uses.iter().for_each(|own| self.needed(input, *own));
                }
            }
        }
    }

    /// Decides whether an operation is materialized, or computed once per task.
    fn share(&mut self, node: &Arc<Node>, uses: &Uses, price: Price) {
        let stages = stages_of(uses);
        if stages.len() > 1 && price.cost > KEPT_COST && node.nbytes() <= self.cache_bytes {
            self.cache_bytes -= node.nbytes();
            self.roles.keep(node);
            return;
        }
        let most = stages.iter().map(|stage| uses.iter().filter(|own| own.stage == *stage).count()).max();
        let again = most.unwrap_or_default().saturating_sub(1);
        let is_repeated = uses.iter().any(|own| self.views.repeats(own.view));
        if is_repeated || price.cost.saturating_mul(again) > APART_COST {
            self.roles.apart.insert(id_of(node));
        }
    }

    /// Starts a new program in each stage of `uses`, and returns its uses of an array of this shape.
    fn begun(&mut self, uses: &Uses, shape: &[usize]) -> Uses {
        let view = self.views.whole(shape);
        let mut begun = Uses::new();
        for stage in stages_of(uses) {
            self.results += 1;
            begun.push(Use { stage, program: self.results, view });
        }
        begun
    }

    /// A new number for the result of a stage. Reductions that share a pass share it.
    fn result_of(&mut self, node: &Arc<Node>) -> u32 {
        self.results += 1;
        match &node.kind {
            NodeKind::Reduce { axes, .. } | NodeKind::Grouped { axes, .. } => {
                let inputs = inputs_of(node).iter().map(id_of).collect();
                *self.folds.entry((inputs, axes.clone())).or_insert(self.results)
            }
            _ => self.results,
        }
    }

    fn needed(&mut self, node: &Arc<Node>, own: Use) {
        let uses = self.places.get(&id_of(node)).and_then(|place| self.uses.get_mut(*place));
        if let Some(uses) = uses.filter(|uses| uses.len() < USES_MAX && !uses.contains(&own)) {
            uses.push(own);
        }
    }
}

/// The stages in which a node is needed.
fn stages_of(uses: &Uses) -> SmallVec<[u32; 2]> {
    let mut stages: SmallVec<[u32; 2]> = uses.iter().map(|own| own.stage).collect();
    stages.sort_unstable();
    stages.dedup();
    stages
}
