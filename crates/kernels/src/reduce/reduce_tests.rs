use std::iter::repeat_n;

use proptest::prelude::*;

use super::*;
use crate::copy::copy_tests::{TestRng, all_indices, scalars};
use crate::ops::reference::is_near;
use crate::run::run_tests::{SHAPES, view};
use crate::{Complex64, Dims, Kernel, Operand, ProgramBuilder, Region, Scalar};

const FOLDS: [Fold; 12] = [
    Fold::Sum,
    Fold::Prod,
    Fold::Min,
    Fold::Max,
    Fold::Any,
    Fold::All,
    Fold::CountNonzero,
    Fold::ArgMin,
    Fold::ArgMax,
    Fold::Mean,
    Fold::Var { correction: 1.0 },
    Fold::Std { correction: 0.0 },
];

/// The partial result of a chunk at this position in its array.
fn partial(chunk: &Chunk, reduction: Reduction, axes: &[bool], region: &Region) -> Partial {
    let mut program = ProgramBuilder::new();
    let x = program.input(chunk.dtype()).unwrap();
    let kernel = Kernel::new(&program.finish(vec![x])).unwrap();
    let operands = [Operand::Chunk(chunk.clone())];
    kernel.reduce(chunk.shape(), &operands, &[reduction], axes, region).unwrap().remove(0)
}

fn full_region(shape: &[usize]) -> Region {
    Region { starts: Dims::from_iter(repeat_n(0, shape.len())), shape: shape.into() }
}

/// Reduces a chunk along all axes.
fn reduce_all(chunk: &Chunk, fold: Fold) -> Result<Scalar, KernelError> {
    let (reduction, axes) = (Reduction::new(fold), vec![true; chunk.shape().len()]);
    let partial = partial(chunk, reduction, &axes, &full_region(chunk.shape()));
    Ok(scalars(&reduction.finish(chunk.dtype(), &partial)?)[0])
}

/// The reference result for these elements; `None` if it is undefined.
fn expected(reduction: Reduction, dtype: DType, elements: &[Scalar]) -> Option<Scalar> {
    let is_nan = |element: &Scalar| {
        let value = element.get::<Complex64>();
        value.re.is_nan() || value.im.is_nan()
    };
    let present = elements.iter().enumerate().filter(|(_, element)| !reduction.skips_nan || !is_nan(element));
    let present = present.map(|(index, element)| (index, *element)).collect::<Vec<_>>();
    let values = present.iter().map(|(_, element)| element.get::<Complex64>()).collect::<Vec<_>>();
    let count = values.len() as f64;
    let sum = values.iter().sum::<Complex64>();
    let is_true = |value: &Complex64| *value != Complex64::default();
    let is_max = matches!(reduction.fold, Fold::Max | Fold::ArgMax);
    let extreme = present.iter().copied().reduce(|best, next| {
        let (one, other) = (best.1.get::<f64>(), next.1.get::<f64>());
        let is_better = if is_max { other > one } else { other < one };
        if !one.is_nan() && (is_better || other.is_nan()) { next } else { best }
    });
    let variance = |correction: f64| {
        let squares = values.iter().map(|value| (value - sum / count).norm_sqr()).sum::<f64>();
        squares / (count - correction).max(0.0)
    };
    let result = match reduction.fold {
        Fold::Sum => Scalar::new(sum),
        Fold::Prod => Scalar::new(values.iter().product::<Complex64>()),
        Fold::Any => Scalar::new(values.iter().any(is_true)),
        Fold::All => Scalar::new(values.iter().all(is_true)),
        Fold::CountNonzero => Scalar::new(values.iter().filter(|value| is_true(value)).count() as i64),
        Fold::Min | Fold::Max if extreme.is_none() && !elements.is_empty() => Scalar::new(f64::NAN),
        Fold::Min | Fold::Max => extreme?.1,
        Fold::ArgMin | Fold::ArgMax => Scalar::new(extreme?.0 as i64),
        Fold::Mean => Scalar::new(sum / count),
        Fold::Var { correction } => Scalar::new(variance(correction)),
        Fold::Std { correction } => Scalar::new(variance(correction).sqrt()),
    };
    Some(result.cast(reduction.result(dtype).unwrap()))
}

/// The elements that are reduced into the result at `index`, in order.
fn elements(chunk: &Chunk, axes: &[bool], index: &[usize]) -> Vec<Scalar> {
    let mut part = chunk.clone();
    for (axis, _) in axes.iter().enumerate().filter(|(_, is_reduced)| !**is_reduced) {
        part = part.select(axis, index[axis], 1, 1).unwrap();
    }
    scalars(&part)
}

fn check(result: Result<Chunk, KernelError>, expected: Vec<Option<Scalar>>) -> Result<(), String> {
    let Some(expected) = expected.into_iter().collect::<Option<Vec<_>>>() else {
        return if result.is_err() { Ok(()) } else { Err("expected an error for an empty input".to_owned()) };
    };
    for (found, expected) in scalars(&result.map_err(|error| error.to_string())?).into_iter().zip(expected) {
        // Complex numbers have several infinities.
        let [one, other] = [found, expected].map(|value| value.get::<Complex64>());
        let is_non_finite = found.dtype().kind() == Kind::Complex && !one.is_finite() && !other.is_finite();
        if !is_non_finite && !is_near(found, expected, 100.0) && (one - other).norm() > 1e-12 {
            return Err(format!("{found:?}, not {expected:?}"));
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn reductions_match_the_reference_for_any_chunking(seed: u64) {
        let mut rng = TestRng(seed);
        let shape = SHAPES[rng.below(SHAPES.len())];
        let dtype = DType::ALL[rng.below(DType::ALL.len())];
        let reduction = Reduction { fold: FOLDS[rng.below(FOLDS.len())], skips_nan: rng.below(2) == 0 };
        prop_assume!(reduction.result(dtype).is_ok());
        prop_assume!(reduction.fold != Fold::Prod || dtype.is_inexact());
        let chunk = view(&mut rng, dtype, shape);
        let axes = shape.iter().map(|_| rng.below(3) > 0).collect::<Vec<_>>();
        let result_shape =
            shape.iter().zip(&axes).map(|(len, is_reduced)| if *is_reduced { 1 } else { *len }).collect::<Dims>();
        let indices = all_indices(&result_shape).into_iter();
        let results = indices.map(|index| expected(reduction, dtype, &elements(&chunk, &axes, &index)));
        let results = results.collect::<Vec<_>>();

        let one = partial(&chunk, reduction, &axes, &full_region(shape));
        prop_assert!(one.0.iter().all(|chunk| *chunk.shape() == *result_shape));
        let text = || format!("{reduction:?} of {dtype} {shape:?} along {axes:?}");
        prop_assert_eq!(check(reduction.finish(dtype, &one), results.clone()), Ok(()), "{}", text());

        let Some(axis) = axes.iter().position(|is_reduced| *is_reduced) else { return Ok(()) };
        let mut bounds = [0, rng.below(shape[axis] + 1), rng.below(shape[axis] + 1), shape[axis]];
        bounds.sort_unstable();
        let parts = bounds.windows(2).map(|pair| {
            let mut region = full_region(shape);
            region.starts[axis] = pair[0];
            let start = pair[0].min(shape[axis].max(1) - 1);
            partial(&chunk.select(axis, start, 1, pair[1] - pair[0]).unwrap(), reduction, &axes, &region)
        });
        let parts = parts.collect::<Vec<_>>();
        let merged = reduction.merge(&parts.iter().collect::<Vec<_>>()).unwrap();
        prop_assert_eq!(check(reduction.finish(dtype, &merged), results), Ok(()), "{} in parts", text());
    }

    #[test]
    fn each_group_is_reduced_like_a_separate_array(seed: u64) {
        let mut rng = TestRng(seed);
        let shape: &[usize] = [&[300][..], &[40, 7], &[3, 50, 2], &[2, 9, 600]][rng.below(4)];
        let axis = rng.below(shape.len());
        let dtype = DType::ALL[rng.below(DType::ALL.len())];
        let reduction = Reduction { fold: FOLDS[rng.below(FOLDS.len())], skips_nan: rng.below(2) == 0 };
        prop_assume!(reduction.result(dtype).is_ok());
        prop_assume!(reduction.fold != Fold::Prod || dtype.is_inexact());
        let chunk = view(&mut rng, dtype, shape);
        let groups = 1 + rng.below(4);
        let labels = (0..shape[axis]).map(|_| rng.below(groups + 1) as i64 - 1).collect::<Vec<_>>();
        let partial = grouped(&chunk, &labels, groups, axis, reduction, &full_region(shape)).unwrap();

        let mut result_shape: Dims = shape.into();
        result_shape[axis] = groups;
        let results = all_indices(&result_shape).into_iter().map(|index| {
            let mut axes = vec![false; shape.len()];
            axes[axis] = true;
            let lane = elements(&chunk, &axes, &index);
            let members = (0..lane.len()).filter(|at| labels[*at] == index[axis] as i64).collect::<Vec<_>>();
            let elements = members.iter().map(|at| lane[*at]).collect::<Vec<_>>();
            let result = expected(reduction, dtype, &elements);
            match reduction.fold {
                Fold::ArgMin | Fold::ArgMax => result.map(|at| Scalar::new(members[at.get::<i64>() as usize] as i64)),
                // Empty groups yield NaN, as long as another group has elements.
                Fold::Min | Fold::Max if dtype.kind() == Kind::Float && labels.iter().any(|label| *label >= 0) => {
                    result.or(Some(Scalar::new(f64::NAN).cast(dtype)))
                }
                _ => result,
            }
        });
        let results = results.collect::<Vec<_>>();
        let text = format!("{reduction:?} of {dtype} {shape:?} along {axis} by {labels:?}");
        prop_assert_eq!(check(reduction.finish(dtype, &partial), results), Ok(()), "{}", text);
    }
}

#[test]
fn sums_and_products_of_integers_are_exact_or_errors() {
    let signed = |elements: &[i64]| Chunk::new::<i64>(&[elements.len()], elements.to_vec()).unwrap();
    let unsigned = |elements: &[u64]| Chunk::new::<u64>(&[elements.len()], elements.to_vec()).unwrap();
    assert_eq!(reduce_all(&signed(&[i64::MAX, 5, -5, i64::MIN]), Fold::Sum), Ok(Scalar::new(-1_i64)));
    assert_eq!(reduce_all(&signed(&[i64::MIN, -1]), Fold::Sum), Err(KernelError::Overflow("sum")));
    assert_eq!(reduce_all(&unsigned(&[u64::MAX - 1, 1]), Fold::Sum), Ok(Scalar::new(u64::MAX)));
    assert_eq!(reduce_all(&unsigned(&[u64::MAX, 1]), Fold::Sum), Err(KernelError::Overflow("sum")));
    assert_eq!(reduce_all(&signed(&[1 << 62, 2, -1]), Fold::Prod), Ok(Scalar::new(i64::MIN)));
    assert_eq!(reduce_all(&signed(&[1 << 62, 2]), Fold::Prod), Err(KernelError::Overflow("prod")));
    assert_eq!(reduce_all(&signed(&[1 << 62, 4, 0]), Fold::Prod), Ok(Scalar::new(0_i64)));
    assert_eq!(reduce_all(&signed(&[-3, 5, -7]), Fold::Prod), Ok(Scalar::new(105_i64)));
}

#[test]
fn long_sums_stay_accurate_along_any_axis() {
    let count = 300_000;
    let chunk = Chunk::new::<f64>(&[count, 2], vec![0.1; 2 * count]).unwrap();
    let reduction = Reduction::new(Fold::Sum);
    for chunk in [chunk.clone(), chunk.permuted(&[1, 0]).unwrap().to_contiguous().permuted(&[1, 0]).unwrap()] {
        let partial = partial(&chunk, reduction, &[true, false], &full_region(chunk.shape()));
        for sum in scalars(&reduction.finish(DType::Float64, &partial).unwrap()) {
            assert!((sum.get::<f64>() - 30_000.0).abs() < 1e-10, "{sum}");
        }
    }
    let single = Chunk::new::<f32>(&[count], vec![0.1; count]).unwrap();
    assert_eq!(reduce_all(&single, Fold::Sum), Ok(Scalar::new((f64::from(0.1_f32) * count as f64) as f32)));
}

/// The expected values are those of NumPy.
#[test]
fn the_mean_of_an_infinite_complex_sum_has_a_nan_component() {
    let chunk = Chunk::new::<Complex64>(&[2], vec![f64::INFINITY.into(), Complex64::ONE]).unwrap();
    let mean = reduce_all(&chunk, Fold::Mean).unwrap().get::<Complex64>();
    assert!(mean.re == f64::INFINITY && mean.im.is_nan(), "{mean}");
}

#[test]
fn small_variances_survive_large_means() {
    let elements = (0..100_000).map(|at| 1e9 + f64::from(at % 2)).collect::<Vec<_>>();
    let row = Chunk::new::<f64>(&[1, 100_000], elements).unwrap();
    for chunk in [row.clone(), row.permuted(&[1, 0]).unwrap()] {
        assert_eq!(reduce_all(&chunk, Fold::Var { correction: 0.0 }), Ok(Scalar::new(0.25)));
    }
}

#[test]
fn partials_of_other_reductions_are_refused() {
    let chunk = Chunk::new::<f64>(&[2], vec![1.0, 2.0]).unwrap();
    let sum = partial(&chunk, Reduction::new(Fold::Sum), &[true], &full_region(&[2]));
    for fold in [Fold::Mean, Fold::Min, Fold::ArgMax, Fold::Var { correction: 0.0 }] {
        assert!(Reduction::new(fold).merge(&[&sum]).is_err(), "{fold:?}");
        assert!(Reduction::new(fold).finish(DType::Float64, &sum).is_err(), "{fold:?}");
    }
    assert!(Reduction::new(Fold::Sum).merge(&[]).is_err());
}

#[test]
fn arg_reductions_return_global_indices() {
    let chunk = Chunk::new::<i32>(&[2, 2], vec![1, 5, 5, 2]).unwrap();
    let region = Region { starts: [3, 4].into_iter().collect(), shape: [10, 6].into_iter().collect() };
    let reduction = Reduction::new(Fold::ArgMax);
    for (axes, indices) in [([true, true], &[3 * 6 + 5][..]), ([true, false], &[4, 3]), ([false, true], &[5, 4])] {
        let result = reduction.finish(DType::Int32, &partial(&chunk, reduction, &axes, &region)).unwrap();
        assert_eq!(result.elements::<i64>().unwrap(), indices);
    }
}
