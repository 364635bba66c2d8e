use std::f64::consts::{FRAC_PI_2, PI};

use proptest::prelude::*;

use super::*;
use crate::copy::copy_tests::{TestRng, all_indices, scalars};
use crate::ops::reference::{is_near, reference};
use crate::{Complex64, DType, Element, Kind, Op, Op::*, ProgramBuilder, Scalar, Src, with_element};

/// All operations but casts.
const OPS: [Op; 60] = [
    Add, Sub, Mul, Div, FloorDiv, Rem, Pow, Min, Max, Atan2, Hypot, CopySign, LogAddExp, And, Or, Xor, Shl, Shr, Eq,
    Ne, Lt, Le, Gt, Ge, Neg, Abs, Sign, Square, Sqrt, Exp, Expm1, Log, Log1p, Log2, Log10, Sin, Cos, Tan, Asin, Acos,
    Atan, Sinh, Cosh, Tanh, Asinh, Acosh, Atanh, Floor, Ceil, Trunc, Round, Not, Conj, Real, Imag, IsNan, IsFinite,
    IsInf, SignBit, Select,
];

/// Edge-case inputs, on which operations differ most.
fn numbers(dtype: DType) -> Vec<Scalar> {
    let reals = [0.0, 1.0, 2.0, 3.0, 0.5, 7.5, 100.0, -0.0, -1.0, -2.0, -3.5, -100.0, 1e5, 4e9, -4e9, 1e19];
    let special = [f64::INFINITY, f64::NEG_INFINITY, f64::NAN];
    let parts = [0.0, 1.0, -2.5, 0.25, 3.0];
    let mut numbers: Vec<Scalar> = match dtype.kind() {
        Kind::Complex => {
            parts.iter().flat_map(|re| parts.map(|im| Scalar::new(Complex64::new(*re, im)).cast(dtype))).collect()
        }
        Kind::Float => reals.iter().chain(&special).map(|value| Scalar::new(*value).cast(dtype)).collect(),
        _ => reals.iter().map(|value| Scalar::new(*value).cast(dtype)).collect(),
    };
    let mut seen = std::collections::HashSet::new();
    numbers.retain(|number| seen.insert(*number));
    numbers
}

/// The error tolerance of an operation, in ULPs.
fn ulps(op: Op, dtype: DType) -> f64 {
    let is_exact = matches!(op, Add | Sub | Mul | Neg | Square | Conj | Real | Imag | Min | Max | CopySign | FloorDiv);
    match dtype.kind() {
        _ if is_exact || op.result(dtype) == Ok(DType::Bool) => 0.0,
        // The reference implementations lose some precision themselves.
        Kind::Complex => 32.0,
        _ if matches!(op, Div | Rem | Sqrt) => 0.0,
        _ => 2.0,
    }
}

fn chunk(elements: &[Scalar]) -> Chunk {
    with_element!(elements[0].dtype(), T => {
        let elements: Vec<_> = elements.iter().map(|element| element.get::<T>().to_stored()).collect();
        Chunk::new::<T>(&[elements.len()], elements).unwrap()
    })
}

/// The results of an operation for each of the arguments.
fn run_op(op: Op, args: &[[Scalar; 3]]) -> Vec<Scalar> {
    let mut program = ProgramBuilder::new();
    let columns = (0..op.arity()).map(|index| chunk(&args.iter().map(|args| args[index]).collect::<Vec<_>>()));
    let columns = columns.collect::<Vec<_>>();
    let sources = columns.iter().map(|column| program.input(column.dtype()).unwrap()).collect::<Vec<_>>();
    let value = program.push(op, &sources).unwrap();
    let operands = columns.into_iter().map(Operand::Chunk).collect::<Vec<_>>();
    scalars(&Kernel::new(&program.finish(vec![value])).unwrap().map(&[args.len()], &operands).unwrap()[0])
}

#[test]
fn every_operation_matches_the_reference_for_every_dtype() {
    for dtype in DType::ALL {
        let ops = OPS.into_iter().chain(DType::ALL.map(Cast));
        for op in ops.filter(|op| op.result(dtype).is_ok()) {
            let numbers = numbers(dtype);
            let mut pairs = numbers.iter().flat_map(|a| numbers.iter().map(|b| (*a, *b))).collect::<Vec<_>>();
            let is_inverse = matches!(op, Asin | Acos | Atan | Asinh | Acosh | Atanh) && dtype.kind() == Kind::Complex;
            pairs.retain(|(a, b)| match (a.get::<f64>(), b.get::<f64>()) {
                // The branch cuts have a test of their own.
                _ if is_inverse => a.get::<Complex64>().re != 0.0 && a.get::<Complex64>().im != 0.0,
                // The reference multiplies once per unit of the exponent.
                (_, b) if op == Pow => b.abs() < 128.0,
                (a, b) if op == FloorDiv && dtype.kind() == Kind::Float => a.is_finite() && b.is_finite() && b != 0.0,
                _ => true,
            });
            let args = pairs.iter().enumerate().map(|(at, (a, b))| match op {
                Select => [Scalar::new(at % 3 == 0), *a, *b],
                _ => [*a, *b, *a],
            });
            let args = args.collect::<Vec<_>>();
            for (args, found) in args.iter().zip(run_op(op, &args)) {
                let expected = reference(op, *args);
                let text = format!("{op:?} of {:?} is {found:?}, not {expected:?}", &args[..op.arity()]);
                assert!(is_near(found, expected, ulps(op, dtype)), "{text}");
            }
        }
    }
}

/// The expected values are those of Python and NumPy.
#[test]
fn quotients_of_infinite_and_inexact_numbers_are_rounded_down() {
    let cases =
        [(-5.0, f64::INFINITY, -1.0, f64::INFINITY), (1.0, 0.1, 9.0, 0.09999999999999995), (-0.5, 2.0, -1.0, 1.5)];
    for (a, b, quotient, rest) in cases.map(|(a, b, quotient, rest)| (Scalar::new(a), Scalar::new(b), quotient, rest)) {
        assert_eq!(run_op(FloorDiv, &[[a, b, a]]), [Scalar::new(quotient)]);
        assert_eq!(run_op(Rem, &[[a, b, a]]), [Scalar::new(rest)]);
    }
    assert_eq!(
        run_op(FloorDiv, &[[Scalar::new(1.0), Scalar::new(0.0), Scalar::new(0.0)]]),
        [Scalar::new(f64::INFINITY)]
    );
}

#[test]
fn inverse_hyperbolic_functions_take_the_largest_numbers() {
    for op in [Asinh, Acosh] {
        let found = run_op(op, &[[Scalar::new(f64::MAX); 3]])[0];
        assert!(is_near(found, Scalar::new(710.4758600739439), 2.0), "{op:?} is {found}");
    }
}

/// The expected values are those of NumPy.
#[test]
fn functions_of_complex_numbers_are_right_at_their_branch_cuts_and_zeros() {
    let cases = [
        (Asin, (3.0, 0.0), (FRAC_PI_2, 1.762747174039086)),
        (Asin, (3.0, -0.0), (FRAC_PI_2, -1.762747174039086)),
        (Acos, (-4.0, -0.0), (PI, 2.0634370688955608)),
        (Acosh, (-4.0, -0.0), (2.0634370688955608, -PI)),
        (Atanh, (2.0, 0.0), (0.5493061443340549, FRAC_PI_2)),
        (Sqrt, (-4.0, -0.0), (0.0, -2.0)),
        (Log, (1.0, 1e-5), (4.99999999975e-11, 9.999999999666668e-6)),
        (Tanh, (400.0, 1.0), (1.0, 0.0)),
    ];
    for (op, from, to) in cases {
        let [from, to] = [from, to].map(|(re, im)| Scalar::new(Complex64::new(re, im)));
        let found = run_op(op, &[[from; 3]])[0];
        assert!(is_near(found, to, 4.0), "{op:?} of {from} is {found}, not {to}");
    }
}

/// A random view of this shape, whose axes may be permuted, reversed, strided or broadcast.
pub(crate) fn view(rng: &mut TestRng, dtype: DType, shape: &[usize]) -> Chunk {
    let mut order: Dims = (0..shape.len()).collect();
    (1..shape.len()).for_each(|axis| order.swap(axis, rng.below(axis + 1)));
    let steps = order.iter().map(|_| [0, 1, 1, 1, 2, 3][rng.below(6)]).collect::<Dims>();
    let memory = order.iter().zip(&steps).map(|(axis, step)| if *step == 0 { 1 } else { shape[*axis] * step });
    let mut view = rng.dense(dtype, &memory.collect::<Dims>());
    for (index, (axis, step)) in order.iter().zip(&steps).enumerate().filter(|(_, (_, step))| **step > 0) {
        let (len, step) = (shape[*axis], *step as isize);
        let (first, step) = if rng.below(4) == 0 { (view.shape()[index].max(1) - 1, -step) } else { (0, step) };
        view = view.select(index, first, step, len).unwrap();
    }
    let mut inverse_order = order.clone();
    order.iter().enumerate().for_each(|(index, axis)| inverse_order[*axis] = index);
    view.permuted(&inverse_order).unwrap().broadcast(shape).unwrap()
}

/// Shapes that need tiles of all kinds.
pub(crate) const SHAPES: [&[usize]; 13] = [
    &[],
    &[0],
    &[1],
    &[1500],
    &[5, 1, 7],
    &[70, 90],
    &[3, 700],
    &[700, 3],
    &[60, 3, 3],
    &[2, 0, 4],
    &[20, 5, 30],
    &[1, 1200, 1],
    &[9, 2, 2, 40],
];

/// A random program of bit-exact operations.
fn program(rng: &mut TestRng, inputs: &[DType]) -> Program {
    const EXACT: [Op; 28] = [
        Add, Sub, Mul, Add, Sub, Mul, Div, Min, Max, CopySign, And, Or, Xor, Shl, Eq, Ne, Lt, Le, Gt, Ge, Neg, Abs,
        Square, Sqrt, Floor, Not, Real, IsNan,
    ];
    let mut program = ProgramBuilder::new();
    let mut values = inputs.iter().map(|dtype| program.input(*dtype).unwrap()).collect::<Vec<_>>();
    values.extend(inputs.iter().map(|dtype| program.constant(Scalar::new(2.0).cast(*dtype)).unwrap()));
    for _ in 0..rng.below(30) {
        let a = values[rng.below(values.len())];
        let dtype = program.dtype(a).unwrap();
        let same_dtype = values.iter().copied().filter(|value| program.dtype(*value) == Ok(dtype)).collect::<Vec<_>>();
        let b = same_dtype[rng.below(same_dtype.len())];
        let masks = values.iter().copied().filter(|value| program.dtype(*value) == Ok(DType::Bool));
        let (op, args) = match (rng.below(10), masks.collect::<Vec<_>>().last().copied()) {
            (0, _) => (Cast(inputs[rng.below(inputs.len())]), [a, a, a]),
            (1, Some(mask)) => (Select, [mask, a, b]),
            _ => (EXACT[rng.below(EXACT.len())], [a, b, a]),
        };
        let is_exact = dtype.kind() != Kind::Complex || !matches!(op, Div | Sqrt);
        values.extend(is_exact.then(|| program.push(op, &args[..op.arity()]).ok()).flatten());
    }
    let outputs = (0..3).map(|_| values[rng.below(values.len())]).chain(values.last().copied()).collect();
    program.finish(outputs)
}

/// The outputs of a program for one element of each input.
fn evaluate_scalar(program: &Program, inputs: &[Scalar]) -> Vec<Scalar> {
    let mut values = Vec::new();
    let get = |values: &[Scalar], src| match src {
        Src::Input(number) => inputs[usize::from(number)],
        Src::Constant(number) => program.constants[usize::from(number)],
        Src::Value(number) => values[usize::from(number)],
    };
    for instr in &program.code {
        values.push(reference(instr.op, instr.args.map(|arg| get(&values, arg))));
    }
    program.outputs.iter().map(|output| get(&values, *output)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn kernels_over_views_match_scalar_evaluation(seed: u64) {
        let mut rng = TestRng(seed);
        let shape = SHAPES[rng.below(SHAPES.len())];
        let types = [DType::Float64, DType::Float32, DType::Int64, DType::UInt8, DType::Bool, DType::Complex128];
        let mut dtypes = (0..1 + rng.below(3)).map(|_| types[rng.below(types.len())]).collect::<Vec<_>>();
        let mut operands = dtypes.iter().map(|dtype| Operand::Chunk(view(&mut rng, *dtype, shape))).collect::<Vec<_>>();
        if !shape.is_empty() {
            dtypes.push(DType::Int64);
            operands.push(Operand::Place { axis: rng.below(shape.len()), start: -3, step: 2 });
        }
        let program = program(&mut rng, &dtypes);
        let results = Kernel::new(&program).unwrap().map(shape, &operands).unwrap();
        prop_assert!(results.iter().all(|result| result.shape() == shape));
        for index in all_indices(shape) {
            let inputs = operands.iter().map(|operand| match operand {
                Operand::Chunk(chunk) => chunk.get(&index).unwrap(),
                Operand::Place { axis, start, step } => Scalar::new(start + step * index[*axis] as i64),
                Operand::Random(_) => unreachable!("there are none"),
            });
            let expected = evaluate_scalar(&program, &inputs.collect::<Vec<_>>());
            for (result, expected) in results.iter().zip(expected) {
                let found = result.get(&index).unwrap();
                prop_assert!(is_near(found, expected, 0.0), "{found:?}, not {expected:?} at {index:?} of {program:?}");
            }
        }
    }
}

#[test]
fn fused_operations_accept_constants_in_both_positions() {
    let (x, y) =
        (Chunk::new::<f64>(&[3], vec![1.0, 2.0, 5.0]).unwrap(), Chunk::new::<f64>(&[3], vec![4.0; 3]).unwrap());
    let mut program = ProgramBuilder::new();
    let [a, b] = [0; 2].map(|_| program.input(DType::Float64).unwrap());
    let [three, seven] = [3.0, 7.0].map(|value| program.constant(Scalar::new(value)).unwrap());
    let mut multiply_subtract = |second: Src, third: Src| {
        let product = program.push(Mul, &[a, second]).unwrap();
        program.push(Sub, &[product, third]).unwrap()
    };
    let outputs = vec![multiply_subtract(three, seven), multiply_subtract(seven, b), multiply_subtract(b, three)];
    let results = Kernel::new(&program.finish(outputs)).unwrap().map(&[3], &[x, y].map(Operand::Chunk)).unwrap();
    let found: Vec<&[f64]> = results.iter().map(|result| result.elements::<f64>().unwrap()).collect();
    assert_eq!(found, [[-4.0, -1.0, 8.0], [3.0, 10.0, 31.0], [1.0, 5.0, 17.0]]);
}

#[test]
fn random_operands_do_not_depend_on_the_tiling() {
    let distribution = random::Distribution::Normal;
    let source =
        |start, steps: [i64; 2]| random::Source { seed: 7, distribution, start, steps: steps.into_iter().collect() };
    let mut program = ProgramBuilder::new();
    let x = program.input(DType::Float64).unwrap();
    let kernel = Kernel::new(&program.finish(vec![x])).unwrap();
    let whole = &kernel.map(&[50, 80], &[Operand::Random(source(0, [80, 1]))]).unwrap()[0];
    let transposed = &kernel.map(&[30, 20], &[Operand::Random(source(10 * 80 + 5, [1, 80]))]).unwrap()[0];
    let part = whole.select(0, 10, 1, 20).unwrap().select(1, 5, 1, 30).unwrap();
    assert_eq!(*transposed, part.permuted(&[1, 0]).unwrap());
}

#[test]
fn an_invalid_distribution_is_an_error() {
    let distribution = random::Distribution::Integers { low: 3, high: 3 };
    let source = random::Source { seed: 7, distribution, start: 0, steps: [1].into_iter().collect() };
    let mut program = ProgramBuilder::new();
    let x = program.input(DType::Int64).unwrap();
    let found = Kernel::new(&program.finish(vec![x])).unwrap().map(&[5], &[Operand::Random(source)]);
    assert!(matches!(found, Err(KernelError::Argument(_))), "{found:?}");
}

#[test]
fn outputs_that_are_inputs_share_their_memory() {
    let mut program = ProgramBuilder::new();
    let x = program.input(DType::Float64).unwrap();
    let same = program.push(Conj, &[x]).unwrap();
    let chunk = Chunk::new::<f64>(&[2], vec![1.0, 2.0]).unwrap();
    let results =
        Kernel::new(&program.finish(vec![same])).unwrap().map(&[2], &[Operand::Chunk(chunk.clone())]).unwrap();
    assert_eq!(results[0].buffer::<f64>().unwrap().as_ptr(), chunk.buffer::<f64>().unwrap().as_ptr());
}

#[test]
fn long_programs_need_few_registers() {
    let mut program = ProgramBuilder::new();
    let x = program.input(DType::Float64).unwrap();
    let mut value = x;
    for _ in 0..5000 {
        let sine = program.push(Sin, &[value]).unwrap();
        value = program.push(Div, &[sine, x]).unwrap();
    }
    let steps = LoweredProgram::new(&program.finish(vec![value])).unwrap();
    assert!(steps.registers.len() <= 3, "{} registers", steps.registers.len());
}

#[test]
fn mismatched_operands_are_errors() {
    let mut program = ProgramBuilder::new();
    let x = program.input(DType::Float64).unwrap();
    let kernel = Kernel::new(&program.finish(vec![x])).unwrap();
    let chunk = |shape: &[usize]| Operand::Chunk(Chunk::full(shape, Scalar::new(1.0)));
    assert!(kernel.map(&[3], &[chunk(&[3])]).is_ok());
    assert!(kernel.map(&[3], &[chunk(&[1])]).is_err());
    assert!(kernel.map(&[3], &[]).is_err());
    assert!(kernel.map(&[3], &[Operand::Place { axis: 0, start: 0, step: 1 }]).is_err());
}
