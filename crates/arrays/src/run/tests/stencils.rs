//! Tests of repeated stencil sweeps with periodic boundaries.

use std::sync::Arc;

use starling_kernels::{Op, Scalar};

use super::{CONFIG, NaiveEvaluator, identity_closure, leaf, map, node, run};
use crate::axis_map::{AxisMap, AxisRun};
use crate::grid::Grid;
use crate::node::rechunk::rechunk_to;
use crate::node::{Node, NodeKind};
use crate::run::{Plan, PlanConfig, PlanStep, plan};
use crate::stage::StageOutput;
use crate::test_rng::TestRng;

/// The same array, materialized.
fn materialized(input: Arc<Node>) -> Arc<Node> {
    let overlap = input.shape().iter().map(|_| 0).collect();
    let (grid, function, name) = (input.grid.clone(), identity_closure(), "same".to_owned());
    node(grid, NodeKind::Blocks { inputs: vec![input], function, name, overlap, trims: false })
}

/// Shifts the elements circularly along an axis.
fn roll_node(input: &Arc<Node>, shift: usize, axis: usize) -> Arc<Node> {
    let len = input.shape()[axis];
    let runs = [AxisRun { len: shift, from: Some((len - shift, 1)) }, AxisRun { len: len - shift, from: Some((0, 1)) }];
    let mut axes = vec![AxisMap::Same; input.grid.axes.len()];
    axes[axis] = AxisMap::Runs(runs.into());
    node(input.grid.clone(), NodeKind::Arranged { input: Arc::clone(input), axes, fill: Scalar::new(0_i64) })
}

fn apply_sweeps(mut x: Arc<Node>, sweeps: usize) -> Arc<Node> {
    for _ in 0..sweeps {
        let [rows, columns] = [0, 1].map(|axis| {
            let len = x.shape()[axis];
            map(Op::Add, [&roll_node(&x, 1, axis), &roll_node(&x, len - 1, axis)])
        });
        x = map(Op::Sub, [&x, &map(Op::Sub, [&rows, &columns])]);
    }
    x
}

/// Ten sweeps over 16 blocks.
fn ten_sweeps() -> Arc<Node> {
    apply_sweeps(materialized(node(Grid::regular(&[8192, 8192], &[2048, 2048]), NodeKind::Index { axis: 0 })), 10)
}

/// The largest area, in elements, that the first task of a plan's last stage computes of any source.
fn max_computed_area(root: &Arc<Node>) -> Option<usize> {
    let plan = plan_for(root, 1);
    let Some(PlanStep::Stage { stage, .. }) = plan.steps.last() else { return None };
    let demand = stage.demand(0);
    (0..stage.sources.len()).map(|source| demand.volume(source)).max()
}

fn plan_for(root: &Arc<Node>, workers: usize) -> Plan<'_> {
    plan(&[root], &|_| None, PlanConfig { workers, ..CONFIG }).unwrap()
}

#[test]
fn sweeps_match_a_naive_evaluation() {
    let mut rng = TestRng::new(6);
    for number in 0..40 {
        let shape = [rng.below(40) + 2, rng.below(6) + 2];
        let block = [shape[0].div_ceil(rng.below(4) + 1), shape[1].div_ceil(rng.below(2) + 1)];
        let x = rechunk_to(&leaf(&mut rng, &shape), Grid::regular(&shape, &block));
        let root = apply_sweeps(materialized(x), number % 5);
        let expected = NaiveEvaluator::default().evaluate(&root).to_vec();
        let plan = plan_for(&root, rng.below(2) + 1);
        assert_eq!(run(&plan, &[&root]), [expected], "number {number}");
    }
}

#[test]
fn ten_sweeps_fuse_into_one_stage() {
    assert_eq!(plan_for(&ten_sweeps(), 1).steps.len(), 2);
}

#[test]
fn an_edge_block_recomputes_only_a_small_halo() {
    assert_eq!(max_computed_area(&ten_sweeps()), Some(2068 * 2068));
}

#[test]
fn a_single_block_duplicates_only_its_halo() {
    let x = materialized(node(Grid::whole(&[1024, 1024]), NodeKind::Index { axis: 0 }));
    assert_eq!(max_computed_area(&apply_sweeps(x, 3)), Some(1030 * 1030));
}

#[test]
fn a_large_roll_computes_the_axis_once_in_any_read_order() {
    let x = materialized(node(Grid::whole(&[64, 64]), NodeKind::Index { axis: 0 }));
    let x = map(Op::Mul, [&x, &x]);
    let (far, near) = (roll_node(&x, 32, 0), roll_node(&x, 1, 1));
    for pair in [[&far, &near], [&near, &far]] {
        let root = map(Op::Sub, pair);
        assert_eq!(max_computed_area(&root), Some(64 * 65));
        assert_eq!(run(&plan_for(&root, 1), &[&root]), [NaiveEvaluator::default().evaluate(&root).to_vec()]);
    }
}

#[test]
fn banded_blocks_match_a_naive_evaluation() {
    let index = |axis: usize| node(Grid::regular(&[200, 4], &[100, 4]), NodeKind::Index { axis });
    let root = apply_sweeps(materialized(map(Op::Mul, [&map(Op::Mul, [&index(0), &index(0)]), &index(1)])), 4);
    let plan = plan_for(&root, 1);
    let Some(PlanStep::Stage { stage, .. }) = plan.steps.last() else { panic!("the last step is not a stage") };
    let StageOutput::Store { root: read } = &stage.output else { panic!("the stage does not store its output") };
    for block in 0..2 {
        assert!(stage.bands(read, block, &stage.demand(block)).is_some_and(|bands| bands.len() > 1), "block {block}");
    }
    assert_eq!(run(&plan, &[&root]), [NaiveEvaluator::default().evaluate(&root).to_vec()]);
}
