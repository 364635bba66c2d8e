//! Generates random expressions. All operations but the last are exact, so the results stay comparable with NumPy's.

use starling_arrays::{AnyArray, DType, Fold, Op};

use crate::context::Context;
use crate::expressions::{Expression, Method, Padding, Part};

/// Arrays do not become larger than this.
const ELEMENTS_MAX: usize = 5_000;

/// Random numbers that select a method and its parameters.
pub(crate) type MethodChoice = [u16; 3];

/// An expression over the first input, with one method per step. Steps that are invalid for their array are skipped.
pub(crate) async fn random_expression(
    steps: &[MethodChoice],
    inputs: &[AnyArray],
    context: &Context<'_>,
) -> Expression {
    let (mut expression, mut array) = (Expression::Input(0), inputs[0].clone());
    for (number, step) in steps.iter().enumerate() {
        let next = match number + 1 == steps.len() {
            true => append_rounded(*step, &expression, &array),
            false => append_exact(*step, &expression, &array),
        };
        let Ok(result) = next.evaluate(context, inputs).await else { continue };
        if result.check().is_ok() && result.shape().iter().product::<usize>() <= ELEMENTS_MAX {
            (expression, array) = (next, result);
        }
    }
    expression
}

fn call(method: Method, arguments: &[&Expression]) -> Expression {
    Expression::Call(method, arguments.iter().map(|argument| (*argument).clone()).collect())
}

/// Appends a method whose results are exact.
fn append_exact(step: MethodChoice, x: &Expression, array: &AnyArray) -> Expression {
    let [kind, a, b] = step.map(usize::from);
    let (shape, dtype, axes) = (array.shape(), array.dtype(), array.ndim());
    // Most methods are invalid for a zero-dimensional array, and are skipped.
    let position = a % axes.max(1);
    let (axis, len) = (position as isize, shape.get(position).copied().unwrap_or_default());
    let is_complex = dtype.part() != dtype;
    let neighbour = || call(Method::Roll { shift: b as isize % 5 + 1, axis }, &[x]);
    let full_range = Part::Range(0, None, 1);
    let method = match kind % 18 {
        0 | 1 => {
            let start = b % (len + 1);
            let end = start + (b / 7) % (len + 1 - start);
            let step = [1, 2, -1, -3][b % 4];
            let mut parts = vec![full_range; position];
            parts.push(Part::Range(start as isize, Some(end as isize), step));
            Method::Slice { parts }
        }
        2 => Method::Slice { parts: vec![full_range, Part::New, Part::Index(b as isize % 3)] },
        3 => Method::Flip { axes: Some(vec![axis]) },
        4 => Method::T,
        5 => Method::Roll { shift: b as isize % 9 - 4, axis },
        6 => Method::Reshape { shape: vec![-1, [1, 2, 3, 4, 6][b % 5]] },
        7 => Method::Ravel,
        8 if axes > 0 => {
            let mode = [Padding::Constant(2.0), Padding::Edge, Padding::Reflect, Padding::Wrap][b % 4];
            Method::Pad { widths: (0..axes).map(|axis| ((a + axis) % 3, (b + axis) % 4)).collect(), mode }
        }
        9 => {
            let indices = (0..b % 6).map(|number| ((b + number * number * a) % len.max(1)) as i64);
            Method::Take { indices: indices.collect(), axis }
        }
        10 => {
            let ops = if is_complex {
                [Op::Neg, Op::Conj, Op::Real, Op::Imag]
            } else {
                [Op::Neg, Op::Abs, Op::Square, Op::Not]
            };
            Method::Map { op: ops[b % 4] }
        }
        11 | 12 => {
            let ops = if is_complex { [Op::Add, Op::Sub, Op::Ne] } else { [Op::Add, Op::Mul, Op::Max] };
            return call(Method::Map { op: ops[b % 3] }, &[x, &neighbour()]);
        }
        13 => {
            let neighbour = neighbour();
            let is_less = call(Method::Map { op: if is_complex { Op::Eq } else { Op::Lt } }, &[x, &neighbour]);
            return call(Method::Map { op: Op::Select }, &[&is_less, &neighbour, x]);
        }
        14 => {
            // Floats do not all fit into other dtypes.
            let targets: &[DType] = match dtype.is_inexact() {
                true if is_complex => &[DType::Complex128],
                true => &[DType::Float64, DType::Complex128],
                false => &DType::ALL,
            };
            Method::Map { op: Op::Cast(targets[b % targets.len()]) }
        }
        15 => {
            let folds = [Fold::Min, Fold::Max, Fold::Any, Fold::All, Fold::CountNonzero, Fold::ArgMin, Fold::ArgMax];
            let (fold, keeps_dims) = (folds[b % folds.len()], a % 2 == 0);
            Method::Reduce { fold, skips_nan: false, axes: Some(vec![axis]), keeps_dims }
        }
        16 => Method::Sort { axis, is_descending: b % 2 == 0 },
        _ => return call(Method::Concat { axis }, &[x, &neighbour()]),
    };
    call(method, &[x])
}

/// Appends the last method, whose results may be rounded.
fn append_rounded(step: MethodChoice, x: &Expression, array: &AnyArray) -> Expression {
    let [kind, a, _] = step.map(usize::from);
    let axis = (a % array.ndim().max(1)) as isize;
    let reduced = |fold: Fold| {
        let axes = (a % 3 > 0).then(|| vec![axis]);
        call(
            Method::Reduce { fold, skips_nan: a % 5 == 0 && array.dtype().is_inexact(), axes, keeps_dims: false },
            &[x],
        )
    };
    match kind % 6 {
        0 | 1 => reduced(Fold::Sum),
        2 => reduced(Fold::Mean),
        3 => call(Method::CumulativeSum { axis }, &[x]),
        4 if array.dtype().part() == array.dtype() => call(Method::Map { op: Op::Sin }, &[x]),
        _ => call(Method::Median { axes: Some(vec![axis]), skips_nan: false }, &[x]),
    }
}
