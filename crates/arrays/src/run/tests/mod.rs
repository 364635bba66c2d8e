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
use crate::node::{Node, NodeKind, id_of};
use crate::stage::{number_of, position_of};
use crate::test_rng::TestRng;
use crate::view::View;

const CONFIG: PlanConfig = PlanConfig { workers: 2, saved_bytes: 0, reduced_bytes: 32 << 20, cache_bytes: usize::MAX };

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

fn reduced(input: &Arc<Node>, fold: Fold, axes: &[bool]) -> Arc<Node> {
    let cuts = input.grid.axes.iter().zip(axes);
    let cuts = cuts.map(|(cuts, is_reduced)| if *is_reduced { Cuts::whole(1) } else { cuts.clone() });
    let (input, reduction, axes) = (Arc::clone(input), Reduction::new(fold), axes.to_vec());
    node(Grid { axes: cuts.collect() }, NodeKind::Reduce { input, reduction, axes })
}

/// An identity closure, which forces its input to be materialized.
fn same_block() -> FnRef {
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
    let cuts = shape.iter().map(|len| match rng.below(3) {
        0 => Cuts::whole(*len),
        1 => Cuts::regular(*len, rng.below(*len) + 1),
        _ => {
            let first = rng.below(*len + 1);
            Cuts::of_lengths([first, len - first])
        }
    });
    Grid { axes: cuts.collect() }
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
    let whole = View::whole(&shape);
    match rng.below(11) {
        0 => {
            let other: Dims = shape.iter().map(|len| if rng.one_in(3) { 1 } else { *len }).collect();
            map(Op::Sub, [&leaf(rng, &other), &input])
        }
        1 if len > 2 => {
            let shifted = [0, 1, 2].map(|start| view(&input, whole.clone().sliced(axis, start, 1, len - 2)));
            map(Op::Add, [&map(Op::Sub, [&shifted[0], &shifted[1]]), &shifted[2]])
        }
        2 => {
            let start = rng.below(len);
            let (step, room) = if rng.one_in(2) { (-1, start + 1) } else { (2, (len - start).div_ceil(2)) };
            let mut order: Vec<usize> = (0..shape.len()).collect();
            order.swap(axis, 0);
            let count = rng.below(room) + 1;
            let shown = view(&input, whole.sliced(axis, start, step, count).permuted(&order));
            rechunk_to(&shown, grid(rng, &shown.shape()))
        }
        3 if rng.one_in(2) => view(&input, whole.at(axis, rng.below(len))),
        3 => view(&input, whole.with_axis(axis)),
        4 => rechunk_to(&input, grid(rng, &shape)),
        5 => {
            let count = rng.below(6) + 1;
            arranged(rng, &input, axis, |rng| AxisMap::List((0..count).map(|_| rng.below(len)).collect()))
        }
        6 => arranged(rng, &input, axis, |rng| {
            let runs = (0..rng.below(3) + 1).map(|_| AxisRun { len: rng.below(3), from: None }).collect::<Vec<_>>();
            let shown = [AxisRun { len, from: Some((len - 1, -1)) }, AxisRun { len: 2, from: Some((0, 0)) }];
            AxisMap::Runs(runs.into_iter().chain(shown).collect())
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
            let (sum, largest) = (reduced(&input, Fold::Sum, &axes), reduced(&input, Fold::Max, &axes));
            map(Op::Sub, [&input, &map(Op::Sub, [&sum, &largest])])
        }
        _ => {
            let overlap = shape.iter().map(|_| rng.below(3)).collect();
            let (function, name) = (same_block(), "same".to_owned());
            let kind = NodeKind::Blocks { inputs: vec![Arc::clone(&input)], function, name, overlap, trims: true };
            node(input.grid.clone(), kind)
        }
    }
}

fn arranged(
    rng: &mut TestRng,
    input: &Arc<Node>,
    axis: usize,
    along: impl FnOnce(&mut TestRng) -> AxisMap,
) -> Arc<Node> {
    let mut shape = input.shape();
    let mut axes = vec![AxisMap::Same; shape.len()];
    axes[axis] = along(rng);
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
    fn of(&mut self, node: &Arc<Node>) -> Arc<Vec<i64>> {
        if let Some(known) = self.0.get(&id_of(node)) {
            return Arc::clone(known);
        }
        let shape = node.shape();
        let inputs: Vec<(Dims, Arc<Vec<i64>>)> =
            crate::node::inputs_of(node).iter().map(|input| (input.shape(), self.of(input))).collect();
        let at = |input: usize, index: &[usize]| inputs[input].1[number_of(&inputs[input].0, index)];
        let element = |number: usize| {
            let index = position_of(&shape, number);
            match &node.kind {
                NodeKind::Full(value) => value.get(),
                NodeKind::Index { axis } => index[*axis] as i64,
                NodeKind::Map { op, .. } => {
                    let arg = |input: usize| {
                        let from = &inputs[input].0;
                        let own =
                            index[index.len() - from.len()..].iter().zip(from).map(|(at, len)| (*at).min(len - 1));
                        at(input, &own.collect::<Dims>())
                    };
                    match op {
                        Op::Add => arg(0) + arg(1),
                        Op::Sub => arg(0) - arg(1),
                        _ => arg(0) * arg(1),
                    }
                }
                NodeKind::View { view, .. } => {
                    let behind = view.axes.iter().map(|axis| {
                        let own = axis.axis.map_or(0, |own| index[usize::from(own)]);
                        axis.start.checked_add_signed(own as isize * axis.step).unwrap()
                    });
                    at(0, &behind.collect::<Dims>())
                }
                NodeKind::Arranged { axes, fill, .. } => {
                    let behind = axes.iter().zip(&index).map(|(map, index)| match map {
                        AxisMap::Same => Some(*index),
                        AxisMap::List(indices) => Some(indices[*index]),
                        AxisMap::Runs(runs) => {
                            let numbers = runs.iter().flat_map(|run| (0..run.len).map(|number| (run.from, number)));
                            let (from, number) = numbers.collect::<Vec<_>>()[*index];
                            from.map(|(start, step)| start.checked_add_signed(step * number as isize).unwrap())
                        }
                    });
                    behind.collect::<Option<Dims>>().map_or_else(|| fill.get(), |behind| at(0, &behind))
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
                    let own = (0..inputs[0].1.len()).filter(|number| {
                        let behind = position_of(&inputs[0].0, *number);
                        behind
                            .iter()
                            .zip(&index)
                            .zip(axes)
                            .all(|((behind, own), is_reduced)| *is_reduced || behind == own)
                    });
                    let elements = own.map(|number| inputs[0].1[number]);
                    if reduction.fold == Fold::Sum { elements.sum() } else { elements.max().unwrap() }
                }
                // The closures and shapes of these tests change no element.
                _ => inputs[0].1[number],
            }
        };
        let elements = Arc::new((0..shape.iter().product::<usize>()).map(element).collect::<Vec<i64>>());
        self.0.insert(id_of(node), Arc::clone(&elements));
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
    for (number, step) in plan.steps.iter().enumerate() {
        for task in (0..plan.tasks(number)).filter(|task| uses[number][*task] > 0) {
            let needs = plan.needs(number, task);
            let mut inputs: Vec<Value> = needs.iter().map(|(step, task)| outputs[*step][task].clone()).collect();
            let all = Arg::Inputs((0..inputs.len() as u32).collect());
            let output = match step {
                PlanStep::Stage { stage, .. } => {
                    let are_whole =
                        needs.iter().take_while(|(step, _)| !matches!(plan.steps[*step], PlanStep::Split { .. }));
                    let whole = are_whole.count();
                    for input in &mut inputs[whole..] {
                        *input = Value::live(input.get::<Parts>().unwrap().only(stage.part_of(task)));
                    }
                    let (whole, end) = (whole as u32, inputs.len() as u32);
                    let lists = [Arg::Inputs((0..whole).collect()), Arg::Inputs((whole..end).collect())];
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
                PlanStep::Materialized(_) | PlanStep::Submitted { .. } => panic!("these tests hold and submit nothing"),
            };
            let output = if task % 2 == 0 { output } else { Value::Encoded(output.encode().unwrap()) };
            outputs[number].insert(task, output);
        }
    }
    let elements = |(root, result): (&&Arc<Node>, &usize)| {
        let mut elements = vec![i64::MIN; root.shape().iter().product()];
        for block in 0..root.grid.count() {
            let AnyBlock(chunk) = &*outputs[*result][&block].get::<AnyBlock>().unwrap();
            let spans = root.grid.spans(block);
            let lens: Dims = spans.iter().map(|span| span.len).collect();
            assert_eq!(chunk.shape(), lens.as_slice());
            for number in 0..chunk.len() {
                let within = position_of(&lens, number);
                let index: Dims = within.iter().zip(&spans).map(|(at, span)| at + span.start).collect();
                elements[number_of(&root.shape(), &index)] = chunk.get(&within).unwrap().get();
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
            reduced_bytes: [1, 100, 32 << 20][rng.below(3)],
            cache_bytes: [0, usize::MAX][rng.below(2)],
            ..CONFIG
        };
        let plan = plan(&roots, &|_| None, config).unwrap();
        let mut evaluated = NaiveEvaluator::default();
        let expected = roots.map(|root| evaluated.of(root).to_vec());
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
    let (sum, largest) = (reduced(&doubled, Fold::Sum, &[true, false]), reduced(&doubled, Fold::Max, &[true, false]));
    let config = PlanConfig { reduced_bytes: 1, ..CONFIG };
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
    let sum = view(&reduced(&index, Fold::Sum, &[true, false]), View::whole(&[1, 30]).at(0, 0));
    for reduced_bytes in [1, 32 << 20] {
        let plan = plan(&[&sum], &|_| None, PlanConfig { reduced_bytes, ..CONFIG }).unwrap();
        assert!(explain_steps(&plan, 2).iter().all(|step| step.kind != "compute"), "{reduced_bytes}");
        assert_eq!(run(&plan, &[&sum]), [vec![4950; 30]]);
    }
}

#[test]
fn uses_of_blockwise_inputs_are_counted_without_enumerating_dependencies() {
    let grid = Grid::regular(&[60, 30], &[7, 30]);
    let index = node(grid.clone(), NodeKind::Index { axis: 0 });
    let (function, name, overlap) = (same_block(), "same".to_owned(), [0, 0].into_iter().collect());
    let kind = NodeKind::Blocks { inputs: vec![index], function, name, overlap, trims: true };
    let sum = reduced(&map(Op::Mul, [&node(grid, kind), &full(2)]), Fold::Sum, &[true, true]);
    let plan = plan(&[&sum], &|_| None, PlanConfig { reduced_bytes: 4 * 7 * 30 * 8, ..CONFIG }).unwrap();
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
    let sum = reduced(&ones, Fold::Sum, &[true]);
    let plan = plan(&[&sum], &|_| None, CONFIG).unwrap();
    let tasks: Vec<usize> = (0..plan.steps.len()).map(|step| plan.tasks(step)).collect();
    // A task reduces 32 MiB, which are four blocks.
    assert_eq!(tasks, [1 << 18, 1 << 12, 1 << 6, 1]);
    assert_eq!(plan.needs(3, 0).len(), 64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_computes_what_the_plan_says() {
    let cluster = Cluster::local(2).await.unwrap();
    for seed in 0..20 {
        let mut rng = TestRng::new(seed);
        let root = random_expression(&mut rng, 4);
        let run = Run::new(&cluster);
        let held = run.materialize(&root).await.unwrap();
        assert_eq!((held.blocks.len(), &held.grid), (root.grid.count(), &root.grid));
        let expected = NaiveEvaluator::default().of(&root);
        for (number, block) in held.blocks.iter().enumerate() {
            let AnyBlock(chunk) = &*block.shared().await.unwrap();
            let first: Dims = root.grid.spans(number).iter().map(|span| span.start).collect();
            if !chunk.is_empty() {
                let element: i64 = chunk.get(&vec![0; first.len()]).unwrap().get();
                assert_eq!(element, expected[number_of(&root.shape(), &first)], "seed {seed}");
            }
        }
        // An array is computed only once per run.
        assert_eq!(run.materialize(&root).await.unwrap().blocks[0].task(), held.blocks[0].task());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rechunk_from_rows_to_columns_splits_its_input() {
    let cluster = Cluster::local(2).await.unwrap();
    let (rows, columns) = (Grid::regular(&[512, 512], &[64, 512]), Grid::regular(&[512, 512], &[512, 64]));
    let index = |axis: usize| node(rows.clone(), NodeKind::Index { axis });
    let numbers = map(Op::Add, [&map(Op::Mul, [&index(0), &full(512)]), &index(1)]);
    let run = Run::new(&cluster);
    let held = run.materialize(&numbers).await.unwrap();
    let turned = rechunk_to(&node(rows.clone(), NodeKind::Materialized(held)), columns);
    let steps = explain_steps(&plan(&[&turned], &|_| None, PlanConfig::of(&cluster)).unwrap(), cluster.workers());
    assert_eq!(
        steps.iter().map(|step| (step.kind.as_str(), step.tasks)).collect::<Vec<_>>(),
        [("split", 8), ("compute", 8)]
    );
    for (number, block) in run.materialize(&turned).await.unwrap().blocks.iter().enumerate() {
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
    let sum = reduced(&map(Op::Mul, [&index, &full(i64::MAX)]), Fold::Sum, &[true]);
    let held = Run::new(&cluster).materialize(&sum).await.unwrap();
    let error = held.blocks[0].result().await.unwrap_err().to_string();
    assert!(error.contains("sum(r0)") && error.contains("does not fit into 64 bits"), "{error}");
}
