use std::cmp::Ordering;

use super::*;
use crate::copy::copy_tests::{TestRng, all_indices, scalars};
use crate::{Complex64, DType, Kind, Scalar};

/// NumPy's sort order, implemented naively.
fn order(one: &Scalar, other: &Scalar) -> Ordering {
    let part = |one: f64, other: f64| one.partial_cmp(&other).unwrap_or(one.is_nan().cmp(&other.is_nan()));
    match one.dtype().kind() {
        Kind::Unsigned => one.get::<u64>().cmp(&other.get::<u64>()),
        Kind::Signed => one.get::<i64>().cmp(&other.get::<i64>()),
        _ => {
            let (one, other) = (one.get::<Complex64>(), other.get::<Complex64>());
            let has_nan = |number: Complex64| (number.re.is_nan(), number.im.is_nan());
            has_nan(one).cmp(&has_nan(other)).then(part(one.re, other.re)).then(part(one.im, other.im))
        }
    }
}

fn floats(values: &[f64]) -> Chunk {
    Chunk::new::<f64>(&[values.len()], values.to_vec()).unwrap()
}

fn elements<T: Element>(chunk: &Chunk) -> Vec<T::Stored> {
    chunk.to_contiguous().elements::<T>().unwrap().to_vec()
}

/// The elements of the lane through `index`.
fn lane(chunk: &Chunk, axis: usize, index: &Dims) -> Vec<Scalar> {
    let mut index = index.clone();
    let at = |at| {
        index[axis] = at;
        chunk.get(&index).unwrap()
    };
    (0..chunk.shape()[axis]).map(at).collect()
}

#[test]
fn sorting_is_stable_along_any_axis() {
    let mut rng = TestRng(7);
    for round in 0..300 {
        let view = rng.view(DType::ALL[round % DType::ALL.len()]);
        let is_descending = rng.below(2) == 1;
        for (axis, len) in view.shape().iter().enumerate() {
            let sorted = sort(&view, axis, is_descending).unwrap();
            let sort_indices = argsort(&view, axis, is_descending).unwrap();
            let top = largest(&view, axis, 3).unwrap();
            assert_eq!((sorted.shape(), sort_indices.shape()), (view.shape(), view.shape()));
            assert_eq!(top.shape()[axis], *len.min(&3));
            for index in all_indices(view.shape()).into_iter().filter(|index| index[axis] == 0) {
                let values = lane(&view, axis, &index);
                let mut expected: Vec<i64> = (0..values.len() as i64).collect();
                expected.sort_by(|one, other| {
                    let order = order(&values[*one as usize], &values[*other as usize]);
                    if is_descending { order.reverse() } else { order }
                });
                let found: Vec<i64> = lane(&sort_indices, axis, &index).iter().map(|index| index.get()).collect();
                assert_eq!(found, expected, "round {round}: {values:?}");
                let is_equal = |(one, other): (&Scalar, &i64)| order(one, &values[*other as usize]).is_eq();
                assert!(lane(&sorted, axis, &index).iter().zip(&expected).all(is_equal), "round {round}: {values:?}");
                if !is_descending {
                    assert!(lane(&top, axis, &index).iter().zip(expected.iter().rev()).all(is_equal), "{values:?}");
                }
            }
        }
    }
    assert!(sort(&floats(&[1.0]), 1, false).is_err());
}

#[test]
fn unique_counts_merge_across_chunks() {
    let mut rng = TestRng(8);
    for round in 0..200 {
        let dtype = DType::ALL[round % DType::ALL.len()];
        let views: Vec<Chunk> = (0..3).map(|_| rng.view(dtype)).collect();
        let parts: Vec<(Chunk, Chunk)> = views.iter().map(|view| unique(view).unwrap()).collect();
        let parts: Vec<(&Chunk, &Chunk)> = parts.iter().map(|(values, counts)| (values, counts)).collect();
        let (values, counts) = merge_unique(&parts).unwrap();
        // Every NaN is the same value, whatever its parts.
        let is_nan = |value: &Scalar| value.get::<Complex64>().is_nan();
        let is_same = |one: &Scalar, other: &Scalar| order(one, other).is_eq() || (is_nan(one) && is_nan(other));
        let mut all: Vec<Scalar> = views.iter().flat_map(scalars).collect();
        all.sort_by(order);
        let expected: Vec<(&Scalar, i64)> =
            all.chunk_by(is_same).map(|equal| (&equal[0], equal.len() as i64)).collect();
        assert_eq!(elements::<i64>(&counts), expected.iter().map(|(_, count)| *count).collect::<Vec<_>>());
        assert!(scalars(&values).iter().zip(&expected).all(|(value, (expected, _))| is_same(value, expected)));
    }
    let (values, counts) = unique(&floats(&[0.0, f64::NAN, -0.0, -f64::NAN, 3.0])).unwrap();
    assert_eq!((elements::<f64>(&values)[..2].to_vec(), elements::<i64>(&counts)), (vec![0.0, 3.0], vec![2, 1, 2]));
    assert!(merge_unique(&[]).is_err());
    assert!(merge_unique(&[(&values, &floats(&[1.0, 2.0, 3.0]))]).is_err());
}

#[test]
fn sorted_parts_are_merged_and_searched() {
    let one = floats(&[-2.0, 0.0, 0.0, 5.0, f64::NAN]);
    let other = floats(&[7.0, 3.0, 1.0, -1.0]).select(0, 3, -1, 4).unwrap();
    let merged = merge_sorted(&[&one, &other, &floats(&[])]).unwrap();
    assert_eq!(elements::<f64>(&merged)[..8], [-2.0, -1.0, 0.0, 0.0, 1.0, 3.0, 5.0, 7.0]);
    let values = floats(&[-0.0, 6.0, f64::NAN, -9.0]).reshaped(&[2, 2]).unwrap();
    let left = search_sorted(&merged, &values, false).unwrap();
    assert_eq!((left.shape(), elements::<i64>(&left)), (&[2, 2][..], vec![2, 7, 8, 0]));
    assert_eq!(elements::<i64>(&search_sorted(&merged, &values, true).unwrap()), [4, 7, 9, 0]);
    assert!(merge_sorted(&[]).is_err());
    assert!(merge_sorted(&[&values]).is_err());
    assert!(search_sorted(&values, &values, true).is_err());
    assert!(search_sorted(&Chunk::new::<i8>(&[1], vec![1]).unwrap(), &values, true).is_err());
}

#[test]
fn compress_keeps_c_order() {
    let mut rng = TestRng(9);
    for round in 0..100 {
        let view = rng.view(DType::ALL[round % DType::ALL.len()]);
        let mask = rng.dense(DType::Bool, view.shape());
        let chosen = compress(&view, &mask).unwrap();
        let pairs = scalars(&view).into_iter().zip(scalars(&mask));
        let expected: Vec<Scalar> = pairs.filter(|(_, mask)| mask.get()).map(|(element, _)| element).collect();
        assert_eq!((chosen.shape(), scalars(&chosen)), (&[expected.len()][..], expected.clone()));
    }
    assert!(compress(&floats(&[1.0]), &floats(&[1.0])).is_err());
    assert!(compress(&floats(&[1.0]), &Chunk::full(&[2], Scalar::new(true))).is_err());
}

#[test]
fn integers_are_counted_in_bins() {
    let indices = Chunk::new::<u8>(&[2, 3], vec![1, 3, 1, 0, 1, 3]).unwrap();
    let weights = Chunk::new::<f32>(&[2, 3], vec![0.5, 1.0, 2.0, 4.0, 8.0, 16.0]).unwrap();
    assert_eq!(elements::<i64>(&count_bins(&indices, None, 5).unwrap()), [1, 3, 0, 2, 0]);
    assert_eq!(elements::<f64>(&count_bins(&indices, Some(&weights), 4).unwrap()), [4.0, 10.5, 0.0, 17.0]);
    assert_eq!(count_bins(&indices, None, 3), Err(KernelError::Index { index: 3, axis: 0, len: 3 }));
    let negative = Chunk::new::<i32>(&[1], vec![-1]).unwrap();
    assert_eq!(count_bins(&negative, None, 3), Err(KernelError::Index { index: -1, axis: 0, len: 3 }));
    assert!(count_bins(&weights, None, 3).is_err());
    assert!(count_bins(&indices, Some(&floats(&[1.0])), 4).is_err());
}

#[test]
fn histogram_edges_follow_numpy() {
    let values = floats(&[0.0, 0.1, 0.3, 0.7, 1.0, 1.0, -0.1, 1.1, f64::NAN, 0.25]);
    let counts = |edges: &[f64]| elements::<i64>(&histogram(&values, edges, None).unwrap());
    assert_eq!(counts(&[0.0, 0.25, 0.5, 0.75, 1.0]), [2, 2, 1, 2]);
    assert_eq!(counts(&[0.0, 0.01, 0.02, 1.0]), [1, 0, 6]);
    assert_eq!(counts(&[f64::NEG_INFINITY, 0.3, f64::INFINITY]), [4, 5]);
    assert_eq!(counts(&[1.0, 1.0]), [2]);
    let weights = Chunk::new::<i32>(&[10], (0..10).collect()).unwrap();
    let sums = histogram(&values, &[0.0, 0.5, 1.0], Some(&weights)).unwrap();
    assert_eq!(elements::<f64>(&sums), [12.0, 12.0]);
    assert!(histogram(&values, &[1.0], None).is_err());
    assert!(histogram(&values, &[1.0, 0.0], None).is_err());
    assert!(histogram(&values, &[0.0, f64::NAN], None).is_err());
    assert!(histogram(&Chunk::full(&[1], Scalar::new(Complex64::ONE)), &[0.0, 1.0], None).is_err());
}

#[test]
fn quantiles_interpolate_linearly() {
    let values = Chunk::new::<i32>(&[2, 5], vec![5, 1, 4, 2, 3, 50, 10, 40, 20, 30]).unwrap();
    let found = quantiles(&values, 1, &[0.5, 0.0, 1.0, 0.1], false).unwrap();
    assert_eq!((found.shape(), elements::<f64>(&found)[..4].to_vec()), (&[2, 4][..], vec![3.0, 1.0, 5.0, 1.4]));
    assert_eq!(elements::<f64>(&quantiles(&values, 0, &[0.25], false).unwrap())[..2], [16.25, 3.25]);
    // Many quantiles take the sorting path, and few take quickselect.
    let mut rng = TestRng(10);
    let lane = floats(&(0..81).map(|_| rng.below(1000) as f64).collect::<Vec<_>>());
    let probabilities: Vec<f64> = (0..=16).map(|q| f64::from(q) / 16.0).collect();
    let batched = elements::<f64>(&quantiles(&lane, 0, &probabilities, false).unwrap());
    let sorted = elements::<f64>(&sort(&lane, 0, false).unwrap());
    for (number, q) in probabilities.iter().enumerate() {
        assert_eq!(elements::<f64>(&quantiles(&lane, 0, &[*q], false).unwrap()), [batched[number]]);
        assert_eq!(batched[number], sorted[number * 5]);
    }
}

#[test]
fn quantiles_of_nan_and_of_empty_lanes_are_nan() {
    let values = floats(&[1.0, f64::NAN, 3.0, f64::NAN]).reshaped(&[2, 2]).unwrap();
    let all = |axis, skips_nan| elements::<f64>(&quantiles(&values, axis, &[0.5], skips_nan).unwrap());
    assert!(all(1, false).iter().all(|value| value.is_nan()));
    assert_eq!(all(1, true), [1.0, 3.0]);
    assert_eq!(all(0, true)[0], 2.0);
    assert!(all(0, true)[1].is_nan());
    let empty = quantiles(&Chunk::new::<f32>(&[2, 0], Vec::new()).unwrap(), 1, &[0.5], true).unwrap();
    assert_eq!((empty.dtype(), empty.shape()), (DType::Float32, &[2, 1][..]));
    assert!(elements::<f32>(&empty).iter().all(|value| value.is_nan()));
    let median = |values: &[f64]| elements::<f64>(&quantiles(&floats(values), 0, &[0.5], false).unwrap())[0];
    assert_eq!(median(&[f64::INFINITY, f64::INFINITY]), f64::INFINITY);
    assert_eq!(median(&[f64::INFINITY, 1.0]), f64::INFINITY);
    assert_eq!(median(&[1.0, f64::NEG_INFINITY]), f64::NEG_INFINITY);
    assert!(median(&[f64::INFINITY, f64::NEG_INFINITY]).is_nan());
    assert!(quantiles(&values, 0, &[1.5], false).is_err());
    assert!(quantiles(&values, 2, &[0.5], false).is_err());
}
