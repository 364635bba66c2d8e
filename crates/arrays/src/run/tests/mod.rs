//! Runs the tasks of random plans on this thread, as workers would, and compares the results with a naive evaluation. A
//! few tests use an embedded cluster.

mod stencils;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use starling_client::Cluster;
use starling_kernels::reduce::Fold;
use starling_kernels::{DType, Dims, Op, Reduction, Scalar};
use starling_runtime::parts::Parts;
use starling_runtime::task::items::FnRef;
use starling_runtime::task::{Arg, TaskArgs, Tasks};
use starling_runtime::value::{Data, Encoded, Value};

use super::{Plan, PlanConfig, PlanStep, Run, plan};
use crate::axis_map::{AxisMap, AxisRun};
use crate::block::{AnyBlock, Block};
use crate::explain::explain_steps;
use crate::grid::{Cuts, Grid};
use crate::node::rechunk::rechunk_to;
use crate::node::{Node, NodeKind, node_id};
use crate::stage::{ravel_index, unravel_index};
use crate::test_rng::TestRng;
use crate::view::View;

const CONFIG: PlanConfig =
    PlanConfig { workers: 2, min_split_savings: 0, bytes_per_reduce_task: 32 << 20, cache_bytes: usize::MAX };

fn node(grid: Grid, kind: NodeKind) -> Arc<Node> {
    Arc::new(Node { dtype: DType::Int64, grid, kind })
}

fn full(value: i64) -> Arc<Node> {
    node(Grid::default(), NodeKind::Full(Scalar::new(value)))
}

fn map(op: Op, inputs: [&Arc<Node>; 2]) -> Arc<Node> {
    Arc::new(Node::map(op, inputs.map(Arc::clone).into()).unwrap())
}

fn view(input: &Arc<Node>, view: View) -> Arc<Node> {
    node(Grid::whole(&view.shape), NodeKind::View { input: Arc::clone(input), view })
}

fn reduce_node(input: &Arc<Node>, fold: Fold, axes: &[bool]) -> Arc<Node> {
    let input_axes = input.grid.axes.iter().zip(axes);
    let output_axes = input_axes.map(|(chunks, is_reduced)| if *is_reduced { Cuts::whole(1) } else { chunks.clone() });
    let (input, reduction, axes) = (Arc::clone(input), Reduction::new(fold), axes.to_vec());
    node(Grid { axes: output_axes.collect() }, NodeKind::Reduce { input, reduction, axes })
}

/// An identity closure, which forces its input to be materialized.
fn identity_closure() -> FnRef {
    starling_macros::task_closure!(crate = starling_runtime, |block: &Block<i64>| block.clone()).reference().unwrap()
}

/// A leaf of distinct elements with random blocks.
fn leaf(rng: &mut TestRng, shape: &[usize]) -> Arc<Node> {
    let grid = grid(rng, shape);
    let mut sum = node(grid.clone(), NodeKind::Full(Scalar::new(rng.below(50) as i64)));
    for axis in 0..shape.len() {
        let index = node(grid.clone(), NodeKind::Index { axis });
        sum = map(Op::Add, [&sum, &map(Op::Mul, [&index, &full(rng.below(100) as i64 - 30)])]);
    }
    sum
}

fn grid(rng: &mut TestRng, shape: &[usize]) -> Grid {
    let chunks = shape.iter().map(|len| match rng.below(3) {
        0 => Cuts::whole(*len),
        1 => Cuts::regular(*len, rng.below(*len) + 1),
        _ => {
            let first = rng.below(*len + 1);
            Cuts::of_lengths([first, len - first])
        }
    });
    Grid { axes: chunks.collect() }
}

/// A random expression of this depth.
fn random_expression(rng: &mut TestRng, depth: usize) -> Arc<Node> {
    let Some(depth) = depth.checked_sub(1) else {
        let shape: Dims = (0..rng.below(4)).map(|_| rng.below(6) + 1).collect();
        return leaf(rng, &shape);
    };
    let input = random_expression(rng, depth);
    let shape = input.shape();
    if shape.is_empty() {
        return map(Op::Sub, [&input, &leaf(rng, &[3])]);
    }
    let axis = rng.below(shape.len());
    let len = shape[axis];
    let identity = View::identity(&shape);
    match rng.below(11) {
        0 => {
            let other: Dims = shape.iter().map(|len| if rng.one_in(3) { 1 } else { *len }).collect();
            map(Op::Sub, [&leaf(rng, &other), &input])
        }
        1 if len > 2 => {
            let shifted = [0, 1, 2].map(|start| view(&input, identity.clone().sliced(axis, start, 1, len - 2)));
            map(Op::Add, [&map(Op::Sub, [&shifted[0], &shifted[1]]), &shifted[2]])
        }
        2 => {
            let start = rng.below(len);
            let (step, max_len) = if rng.one_in(2) { (-1, start + 1) } else { (2, (len - start).div_ceil(2)) };
            let mut order: Vec<usize> = (0..shape.len()).collect();
            order.swap(axis, 0);
            let count = rng.below(max_len) + 1;
            let selected = view(&input, identity.sliced(axis, start, step, count).permuted(&order));
            rechunk_to(&selected, grid(rng, &selected.shape()))
        }
        3 if rng.one_in(2) => view(&input, identity.at(axis, rng.below(len))),
        3 => view(&input, identity.with_axis(axis)),
        4 => rechunk_to(&input, grid(rng, &shape)),
        5 => {
            let count = rng.below(6) + 1;
            gather_along(rng, &input, axis, |rng| AxisMap::List((0..count).map(|_| rng.below(len)).collect()))
        }
        6 => gather_along(rng, &input, axis, |rng| {
            let runs = (0..rng.below(3) + 1).map(|_| AxisRun { len: rng.below(3), from: None }).collect::<Vec<_>>();
            let selected = [AxisRun { len, from: Some((len - 1, -1)) }, AxisRun { len: 2, from: Some((0, 0)) }];
            AxisMap::Runs(runs.into_iter().chain(selected).collect())
        }),
        7 => {
            let mut other = shape.clone();
            other[axis] = rng.below(4) + 1;
            let inputs = vec![Arc::clone(&input), leaf(rng, &other), input];
            other[axis] += 2 * len;
            node(grid(rng, &other), NodeKind::Concat { inputs, axis })
        }
        8 => {
            let count: usize = shape.iter().product();
            let rows = (1..=count).filter(|rows| count.is_multiple_of(*rows)).nth(rng.below(2)).unwrap_or(1);
            let shape = [rows, count / rows];
            node(grid(rng, &shape), NodeKind::Reshaped { input })
        }
        9 => {
            let axes: Vec<bool> = shape.iter().map(|_| rng.one_in(2)).collect();
            let (sum, largest) = (reduce_node(&input, Fold::Sum, &axes), reduce_node(&input, Fold::Max, &axes));
            map(Op::Sub, [&input, &map(Op::Sub, [&sum, &largest])])
        }
        _ => {
            let overlap = shape.iter().map(|_| rng.below(3)).collect();
            let (function, name) = (identity_closure(), "same".to_owned());
            let kind = NodeKind::Blocks { inputs: vec![Arc::clone(&input)], function, name, overlap, trims: true };
            node(input.grid.clone(), kind)
        }
    }
}

fn gather_along(
    rng: &mut TestRng,
    input: &Arc<Node>,
    axis: usize,
    axis_map: impl FnOnce(&mut TestRng) -> AxisMap,
) -> Arc<Node> {
    let mut shape = input.shape();
    let mut axes = vec![AxisMap::Same; shape.len()];
    axes[axis] = axis_map(rng);
    shape[axis] = match &axes[axis] {
        AxisMap::Same => shape[axis],
        AxisMap::Runs(runs) => runs.iter().map(|run| run.len).sum(),
        AxisMap::List(indices) => indices.len(),
    };
    let fill = Scalar::new(-7_i64);
    node(grid(rng, &shape), NodeKind::Arranged { input: Arc::clone(input), axes, fill })
}

/// A naive elementwise evaluator of nodes.
#[derive(Default)]
struct NaiveEvaluator(HashMap<usize, Arc<Vec<i64>>>);

impl NaiveEvaluator {
    fn evaluate(&mut self, node: &Arc<Node>) -> Arc<Vec<i64>> {
        if let Some(cached) = self.0.get(&node_id(node)) {
            return Arc::clone(cached);
        }
        let shape = node.shape();
        let inputs: Vec<(Dims, Arc<Vec<i64>>)> =
            crate::node::inputs_of(node).iter().map(|input| (input.shape(), self.evaluate(input))).collect();
        let at = |input: usize, index: &[usize]| inputs[input].1[ravel_index(&inputs[input].0, index)];
        let element = |flat_index: usize| {
            let index = unravel_index(&shape, flat_index);
            match &node.kind {
                NodeKind::Full(value) => value.get(),
                NodeKind::Index { axis } => index[*axis] as i64,
                NodeKind::Map { op, .. } => {
                    let arg = |input: usize| {
                        let from = &inputs[input].0;
                        let position =
                            index[index.len() - from.len()..].iter().zip(from).map(|(at, len)| (*at).min(len - 1));
                        at(input, &position.collect::<Dims>())
                    };
                    match op {
                        Op::Add => arg(0) + arg(1),
                        Op::Sub => arg(0) - arg(1),
                        _ => arg(0) * arg(1),
                    }
                }
                NodeKind::View { view, .. } => {
                    let source_index = view.axes.iter().map(|axis| {
                        let position = axis.axis.map_or(0, |position| index[usize::from(position)]);
                        axis.start.checked_add_signed(position as isize * axis.step).unwrap()
                    });
                    at(0, &source_index.collect::<Dims>())
                }
                NodeKind::Arranged { axes, fill, .. } => {
                    let source_index = axes.iter().zip(&index).map(|(map, index)| match map {
                        AxisMap::Same => Some(*index),
                        AxisMap::List(indices) => Some(indices[*index]),
                        AxisMap::Runs(runs) => {
                            let numbers =
                                runs.iter().flat_map(|run| (0..run.len).map(|flat_index| (run.from, flat_index)));
                            let (from, flat_index) = numbers.collect::<Vec<_>>()[*index];
                            from.map(|(start, step)| start.checked_add_signed(step * flat_index as isize).unwrap())
                        }
                    });
                    source_index
                        .collect::<Option<Dims>>()
                        .map_or_else(|| fill.get(), |source_index| at(0, &source_index))
                }
                NodeKind::Concat { axis, .. } => {
                    let (mut index, mut input) = (index.clone(), 0);
                    while index[*axis] >= inputs[input].0[*axis] {
                        index[*axis] -= inputs[input].0[*axis];
                        input += 1;
                    }
                    at(input, &index)
                }
                NodeKind::Reduce { reduction, axes, .. } => {
                    let position = (0..inputs[0].1.len()).filter(|flat_index| {
                        let source_index = unravel_index(&inputs[0].0, *flat_index);
                        source_index
                            .iter()
                            .zip(&index)
                            .zip(axes)
                            .all(|((source_index, position), is_reduced)| *is_reduced || source_index == position)
                    });
                    let elements = position.map(|flat_index| inputs[0].1[flat_index]);
                    if reduction.fold == Fold::Sum { elements.sum() } else { elements.max().unwrap() }
                }
                // The closures and shapes of these tests change no element.
                _ => inputs[0].1[flat_index],
            }
        };
        let elements = Arc::new((0..shape.iter().product::<usize>()).map(element).collect::<Vec<i64>>());
        self.0.insert(node_id(node), Arc::clone(&elements));
        elements
    }
}

fn arg(value: &impl Data) -> Arg {
    Arg::Value(Encoded::of(value).unwrap())
}

/// Runs one array task as a worker does.
fn run_task(name: &str, args: &[Arg], inputs: Vec<Value>) -> Value {
    let name = format!("starling_arrays::tasks::{name}");
    let kind = Tasks::linked().infos().into_iter().find(|info| info.name == name).unwrap().kind;
    let mut args = TaskArgs::new(&Encoded::of(&args.to_vec()).unwrap().head, inputs).unwrap();
    match (Tasks::linked().get(kind).unwrap().entries.call)(&mut args) {
        Ok(output) => output,
        Err(cause) => panic!("{name}: {cause:?}"),
    }
}

/// Runs all needed tasks of a plan, and returns its results. Every second output is encoded, as if it came from another
/// worker.
fn run(plan: &Plan<'_>, roots: &[&Arc<Node>]) -> Vec<Vec<i64>> {
    let uses = plan.uses(usize::MAX);
    let mut outputs: Vec<BTreeMap<usize, Value>> = vec![BTreeMap::new(); plan.steps.len()];
    for (step_index, step) in plan.steps.iter().enumerate() {
        for task in (0..plan.tasks(step_index)).filter(|task| uses[step_index][*task] > 0) {
            let dependencies = plan.dependencies(step_index, task);
            let mut inputs: Vec<Value> = dependencies.iter().map(|(step, task)| outputs[*step][task].clone()).collect();
            let all = Arg::Inputs((0..inputs.len() as u32).collect());
            let output = match step {
                PlanStep::Stage { stage, .. } => {
                    let unsplit_inputs = dependencies
                        .iter()
                        .take_while(|(step, _)| !matches!(plan.steps[*step], PlanStep::Split { .. }));
                    let unsplit = unsplit_inputs.count();
                    for input in &mut inputs[unsplit..] {
                        *input = Value::live(input.get::<Parts>().unwrap().only(stage.slice_chunk(task)));
                    }
                    let (unsplit, end) = (unsplit as u32, inputs.len() as u32);
                    let lists = [Arg::Inputs((0..unsplit).collect()), Arg::Inputs((unsplit..end).collect())];
                    let args = [&[arg(&task), arg(&**stage)][..], &lists].concat();
                    let output = run_task("stage", &args, inputs.clone());
                    if stage.is_pass_through(task) {
                        assert_eq!(inputs[0].get::<AnyBlock>().unwrap(), output.get::<AnyBlock>().unwrap());
                    }
                    output
                }
                PlanStep::Merge { reductions, .. } => run_task("merge", &[arg(reductions), all], inputs),
                PlanStep::Finish { ending, .. } => run_task("finish", &[arg(ending), all], inputs),
                PlanStep::Split { stage, blocks, .. } => {
                    let splitting = blocks[task].as_ref().unwrap();
                    run_task("split", &[arg(splitting), arg(&**stage), Arg::Input(0)], inputs)
                }
                PlanStep::Materialized(_) | PlanStep::Submitted { .. } => {
                    panic!("these plans have no materialized or submitted steps")
                }
            };
            let output = if task % 2 == 0 { output } else { Value::Encoded(output.encode().unwrap()) };
            outputs[step_index].insert(task, output);
        }
    }
    let elements = |(root, result): (&&Arc<Node>, &usize)| {
        let mut elements = vec![i64::MIN; root.shape().iter().product()];
        for block in 0..root.grid.count() {
            let AnyBlock(chunk) = &*outputs[*result][&block].get::<AnyBlock>().unwrap();
            let spans = root.grid.spans(block);
            let lens: Dims = spans.iter().map(|span| span.len).collect();
            assert_eq!(chunk.shape(), lens.as_slice());
            for step_index in 0..chunk.len() {
                let within = unravel_index(&lens, step_index);
                let index: Dims = within.iter().zip(&spans).map(|(at, span)| at + span.start).collect();
                elements[ravel_index(&root.shape(), &index)] = chunk.get(&within).unwrap().get();
            }
        }
        elements
    };
    roots.iter().zip(&plan.results).map(elements).collect()
}

#[test]
fn random_expressions_match_a_naive_evaluation() {
    let mut kinds = BTreeMap::new();
    for seed in 0..400 {
        let mut rng = TestRng::new(seed);
        let depth = rng.below(6) + 1;
        let roots = [random_expression(&mut rng, depth), random_expression(&mut rng, 2)];
        let roots = [&roots[0], &roots[1], &roots[0]];
        let config = PlanConfig {
            workers: rng.below(2) + 1,
            bytes_per_reduce_task: [1, 100, 32 << 20][rng.below(3)],
            cache_bytes: [0, usize::MAX][rng.below(2)],
            ..CONFIG
        };
        let plan = plan(&roots, &|_| None, config).unwrap();
        let mut evaluated = NaiveEvaluator::default();
        let expected = roots.map(|root| evaluated.evaluate(root).to_vec());
        assert_eq!(run(&plan, &roots), expected, "seed {seed}");
        for step in explain_steps(&plan, 2) {
            *kinds.entry(step.kind).or_insert(0) += step.tasks;
        }
    }
    for kind in ["call", "compute", "finish", "reduce", "split"] {
        assert!(kinds.contains_key(kind), "{kind} was not tried: {kinds:?}");
    }
}

#[test]
fn reductions_of_the_same_elements_take_one_pass() {
    let grid = Grid::regular(&[100, 30], &[1, 30]);
    let index = node(grid, NodeKind::Index { axis: 0 });
    let doubled = map(Op::Add, [&index, &index]);
    let (sum, largest) =
        (reduce_node(&doubled, Fold::Sum, &[true, false]), reduce_node(&doubled, Fold::Max, &[true, false]));
    let config = PlanConfig { bytes_per_reduce_task: 1, ..CONFIG };
    let plan = plan(&[&sum, &largest], &|_| None, config).unwrap();
    let steps = explain_steps(&plan, 2);
    let tasks: Vec<(&str, usize)> = steps.iter().map(|step| (step.kind.as_str(), step.tasks)).collect();
    assert_eq!(tasks, [("reduce", 100), ("merge", 2), ("finish", 1), ("finish", 1)]);
    assert_eq!(steps[0].operations, "r0 = index(0) + index(0); sum(r0), max(r0) over 0");
    assert_eq!(run(&plan, &[&sum, &largest]), [vec![9900; 30], vec![198; 30]]);
}

#[test]
fn the_last_task_of_a_reduction_leaves_out_the_reduced_axes() {
    let index = node(Grid::regular(&[100, 30], &[1, 30]), NodeKind::Index { axis: 0 });
    let sum = view(&reduce_node(&index, Fold::Sum, &[true, false]), View::identity(&[1, 30]).at(0, 0));
    for bytes_per_reduce_task in [1, 32 << 20] {
        let plan = plan(&[&sum], &|_| None, PlanConfig { bytes_per_reduce_task, ..CONFIG }).unwrap();
        assert!(explain_steps(&plan, 2).iter().all(|step| step.kind != "compute"), "{bytes_per_reduce_task}");
        assert_eq!(run(&plan, &[&sum]), [vec![4950; 30]]);
    }
}

#[test]
fn uses_of_blockwise_inputs_are_counted_without_enumerating_dependencies() {
    let grid = Grid::regular(&[60, 30], &[7, 30]);
    let index = node(grid.clone(), NodeKind::Index { axis: 0 });
    let (function, name, overlap) = (identity_closure(), "same".to_owned(), [0, 0].into_iter().collect());
    let kind = NodeKind::Blocks { inputs: vec![index], function, name, overlap, trims: true };
    let sum = reduce_node(&map(Op::Mul, [&node(grid, kind), &full(2)]), Fold::Sum, &[true, true]);
    let plan = plan(&[&sum], &|_| None, PlanConfig { bytes_per_reduce_task: 4 * 7 * 30 * 8, ..CONFIG }).unwrap();
    assert_eq!(plan.uses(0), plan.uses(usize::MAX));
}

#[test]
fn no_output_is_released_while_a_task_needs_it() {
    for seed in 0..200 {
        let root = random_expression(&mut TestRng::new(seed), 5);
        let plan = plan(&[&root], &|_| None, CONFIG).unwrap();
        let (estimated, counted) = (plan.uses(0), plan.uses(usize::MAX));
        let mut uses = estimated.iter().flatten().zip(counted.iter().flatten());
        assert!(uses.all(|(estimated, counted)| estimated >= counted), "seed {seed}");
    }
}

#[test]
fn a_plan_of_a_million_blocks_is_small() {
    let ones = node(Grid::regular(&[1 << 40], &[1 << 20]), NodeKind::Full(Scalar::new(1_i64)));
    let sum = reduce_node(&ones, Fold::Sum, &[true]);
    let plan = plan(&[&sum], &|_| None, CONFIG).unwrap();
    let tasks: Vec<usize> = (0..plan.steps.len()).map(|step| plan.tasks(step)).collect();
    // A task reduces 32 MiB, which are four blocks.
    assert_eq!(tasks, [1 << 18, 1 << 12, 1 << 6, 1]);
    assert_eq!(plan.dependencies(3, 0).len(), 64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_matches_the_naive_evaluation() {
    let cluster = Cluster::local(2).await.unwrap();
    for seed in 0..20 {
        let mut rng = TestRng::new(seed);
        let root = random_expression(&mut rng, 4);
        let run = Run::new(&cluster);
        let materialized = run.materialize(&root).await.unwrap();
        assert_eq!((materialized.blocks.len(), &materialized.grid), (root.grid.count(), &root.grid));
        let expected = NaiveEvaluator::default().evaluate(&root);
        for (number, block) in materialized.blocks.iter().enumerate() {
            let AnyBlock(chunk) = &*block.shared().await.unwrap();
            let first: Dims = root.grid.spans(number).iter().map(|span| span.start).collect();
            if !chunk.is_empty() {
                let element: i64 = chunk.get(&vec![0; first.len()]).unwrap().get();
                assert_eq!(element, expected[ravel_index(&root.shape(), &first)], "seed {seed}");
            }
        }
        // An array is computed only once per run.
        assert_eq!(run.materialize(&root).await.unwrap().blocks[0].task(), materialized.blocks[0].task());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rechunk_from_rows_to_columns_splits_its_input() {
    let cluster = Cluster::local(2).await.unwrap();
    let (rows, columns) = (Grid::regular(&[512, 512], &[64, 512]), Grid::regular(&[512, 512], &[512, 64]));
    let index = |axis: usize| node(rows.clone(), NodeKind::Index { axis });
    let numbers = map(Op::Add, [&map(Op::Mul, [&index(0), &full(512)]), &index(1)]);
    let run = Run::new(&cluster);
    let materialized = run.materialize(&numbers).await.unwrap();
    let transposed = rechunk_to(&node(rows.clone(), NodeKind::Materialized(materialized)), columns);
    let steps = explain_steps(&plan(&[&transposed], &|_| None, PlanConfig::of(&cluster)).unwrap(), cluster.workers());
    assert_eq!(
        steps.iter().map(|step| (step.kind.as_str(), step.tasks)).collect::<Vec<_>>(),
        [("split", 8), ("compute", 8)]
    );
    for (number, block) in run.materialize(&transposed).await.unwrap().blocks.iter().enumerate() {
        let AnyBlock(chunk) = &*block.shared().await.unwrap();
        assert_eq!(chunk.shape(), [512, 64]);
        for index in [[0, 0], [63, 63], [64, 1], [511, 62]] {
            let element: i64 = chunk.get(&index).unwrap().get();
            assert_eq!(element as usize, index[0] * 512 + number * 64 + index[1]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_block_and_the_operation() {
    let cluster = Cluster::local(1).await.unwrap();
    let index = node(Grid::regular(&[4], &[2]), NodeKind::Index { axis: 0 });
    let sum = reduce_node(&map(Op::Mul, [&index, &full(i64::MAX)]), Fold::Sum, &[true]);
    let materialized = Run::new(&cluster).materialize(&sum).await.unwrap();
    let error = materialized.blocks[0].result().await.unwrap_err().to_string();
    assert!(error.contains("sum(r0)") && error.contains("does not fit into 64 bits"), "{error}");
}
