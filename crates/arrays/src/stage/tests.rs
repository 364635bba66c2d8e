//! Tests of stage boundaries, and of what is recomputed or materialized.

use std::sync::Arc;

use starling_kernels::reduce::Fold;
use starling_kernels::{DType, Op, Reduction};

use super::StageOutput;
use crate::grid::{Cuts, Grid};
use crate::node::{Node, NodeKind};
use crate::run::{Plan, PlanConfig, PlanStep, plan};
use crate::source::SourceKind;
use crate::view::View;

const CONFIG: PlanConfig =
    PlanConfig { workers: 1, min_split_savings: 0, bytes_per_reduce_task: 32 << 20, cache_bytes: usize::MAX };

fn node(grid: Grid, kind: NodeKind) -> Arc<Node> {
    Arc::new(Node { dtype: DType::Float64, grid, kind })
}

fn random(shape: &[usize], block: &[usize]) -> Arc<Node> {
    let distribution = starling_kernels::random::Distribution::Normal;
    node(Grid::regular(shape, block), NodeKind::Random { seed: 1, distribution })
}

fn map(op: Op, inputs: &[&Arc<Node>]) -> Arc<Node> {
    Arc::new(Node::map(op, inputs.iter().copied().cloned().collect()).unwrap())
}

fn view(input: &Arc<Node>, grid: Grid, view: View) -> Arc<Node> {
    node(grid, NodeKind::View { input: Arc::clone(input), view })
}

/// The mean of each column, with one row.
fn mean(input: &Arc<Node>) -> Arc<Node> {
    let grid = Grid { axes: [Cuts::whole(1), input.grid.axes[1].clone()].into_iter().collect() };
    let (input, reduction) = (Arc::clone(input), Reduction::new(Fold::Mean));
    node(grid, NodeKind::Reduce { input, reduction, axes: vec![true, false] })
}

fn plan_for(root: &Arc<Node>, cache_bytes: usize) -> Plan<'_> {
    plan(&[root], &|_| None, PlanConfig { cache_bytes, ..CONFIG }).unwrap()
}

/// The operations of all stages of a plan.
fn stage_descriptions(plan: &Plan<'_>) -> Vec<String> {
    let text = |step: &PlanStep<'_>| if let PlanStep::Stage { stage, .. } = step { Some(stage.text()) } else { None };
    plan.steps.iter().filter_map(text).collect()
}

#[test]
fn a_shared_node_is_materialized_if_it_is_expensive_and_fits() {
    let x = random(&[40, 10], &[4, 10]);
    let centred = map(Op::Sub, &[&x, &mean(&x)]);
    assert_eq!(stage_descriptions(&plan_for(&centred, usize::MAX)), ["mean(random) over 0", "r0 = random - in0"]);
    let exp = map(Op::Exp, &[&x]);
    let centred = map(Op::Sub, &[&exp, &mean(&exp)]);
    assert_eq!(
        stage_descriptions(&plan_for(&centred, usize::MAX)),
        ["r0 = exp(random)", "mean(in0) over 0", "r0 = in0 - in1"]
    );
    assert_eq!(
        stage_descriptions(&plan_for(&centred, 0)),
        ["r0 = exp(random); mean(r0) over 0", "r0 = exp(random); r1 = r0 - in0"]
    );
}

#[test]
fn an_expression_of_any_depth_is_one_stage_of_programs_that_are_not_too_long() {
    let mut root = random(&[8], &[4]);
    for _ in 0..100_000 {
        root = map(Op::Neg, &[&root]);
    }
    let plan = plan_for(&root, usize::MAX);
    let [PlanStep::Stage { stage, .. }] = plan.steps.as_slice() else { panic!("there are several steps") };
    let lengths: Vec<usize> = stage
        .sources
        .iter()
        .filter_map(
            |source| if let SourceKind::Fused(fused) = &source.kind { Some(fused.program.code.len()) } else { None },
        )
        .collect();
    assert_eq!(lengths.iter().sum::<usize>(), 100_000);
    assert!(lengths.iter().all(|len| *len < 65_536));
}

#[test]
fn nested_stencils_fuse_until_halo_recomputation_costs_too_much() {
    let mut root = random(&[4096], &[1024]);
    for _ in 0..400 {
        let len = root.shape()[0] - 2;
        let grid = Grid::regular(&[len], &[1024]);
        let shifted =
            [0, 1, 2].map(|start| view(&root, grid.clone(), View::identity(&[len + 2]).sliced(0, start, 1, len)));
        root = map(Op::Add, &[&map(Op::Add, &[&shifted[0], &shifted[1]]), &shifted[2]]);
    }
    let stages = stage_descriptions(&plan_for(&root, usize::MAX)).len();
    assert!((2..40).contains(&stages), "{stages}");
}

#[test]
fn a_block_with_intermediate_results_is_computed_in_bands() {
    let mut root = random(&[4096], &[1024]);
    for _ in 0..4 {
        let len = root.shape()[0] - 2;
        let grid = Grid::regular(&[len], &[1024]);
        let shifted =
            [0, 1, 2].map(|start| view(&root, grid.clone(), View::identity(&[len + 2]).sliced(0, start, 1, len)));
        root = map(Op::Add, &[&map(Op::Add, &[&shifted[0], &shifted[1]]), &shifted[2]]);
    }
    let plan = plan_for(&root, usize::MAX);
    let [PlanStep::Stage { stage, .. }] = plan.steps.as_slice() else { panic!("there are several steps") };
    let StageOutput::Store { root } = &stage.output else { panic!("the stage does not store its output") };
    assert!(stage.bands(root, 0, &stage.demand(0)).is_some());
}

#[test]
fn a_transposed_array_is_materialized_if_recomputing_costs_more() {
    let x = random(&[64, 64], &[16, 16]);
    let with_transposed =
        |x: &Arc<Node>| map(Op::Add, &[x, &view(x, x.grid.clone(), View::identity(&[64, 64]).permuted(&[1, 0]))]);
    assert_eq!(stage_descriptions(&plan_for(&with_transposed(&x), usize::MAX)).len(), 1);
    assert_eq!(stage_descriptions(&plan_for(&with_transposed(&map(Op::Square, &[&x])), usize::MAX)).len(), 1);
    assert_eq!(stage_descriptions(&plan_for(&with_transposed(&map(Op::Exp, &[&x])), usize::MAX)).len(), 2);
}
