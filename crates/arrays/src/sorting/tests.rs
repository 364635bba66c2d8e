//! Compares sorting, searching and boolean indexing with naive implementations, for several chunkings.

use ndarray::{Array1, Array2, ArrayD, Axis, arr0, arr1, arr2};
use starling_client::Cluster;

use super::*;
use crate::{Array, Blocks};

const BLOCKS: [[usize; 2]; 3] = [[0, 0], [3, 2], [1, 5]];

fn numbers() -> Array2<f64> {
    Array2::from_shape_fn((7, 6), |(row, column)| ((row * 7 + column * 13) * 31 % 11) as f64)
}

/// A stable argsort of a lane, with NaN last.
fn order(lane: &[f64], is_descending: bool) -> Vec<i64> {
    let mut indices: Vec<usize> = (0..lane.len()).collect();
    indices.sort_by(|one, other| {
        let order = lane[*one].total_cmp(&lane[*other]);
        if is_descending { order.reverse() } else { order }
    });
    indices.into_iter().map(|index| index as i64).collect()
}

/// The argsort and the sorted elements of each lane along an axis.
fn sorted_lanes(reference: &Array2<f64>, axis: usize, is_descending: bool) -> (ArrayD<i64>, ArrayD<f64>) {
    let (mut indices, mut elements) = (Array2::zeros(reference.raw_dim()), reference.clone());
    for (mut indices, mut elements) in indices.lanes_mut(Axis(axis)).into_iter().zip(elements.lanes_mut(Axis(axis))) {
        let lane = elements.to_vec();
        let order = order(&lane, is_descending);
        elements.assign(&order.iter().map(|index| lane[*index as usize]).collect::<Array1<f64>>());
        indices.assign(&Array1::from(order));
    }
    (indices.into_dyn(), elements.into_dyn())
}

#[tokio::test(flavor = "multi_thread")]
async fn lanes_are_sorted_for_any_chunking() {
    let cluster = Cluster::local(2).await.unwrap();
    for blocks in BLOCKS {
        let x = Array::from_ndarray(&cluster, numbers(), blocks);
        for axis in 0..2 {
            let (signed_axis, (indices, elements)) = (axis as isize, sorted_lanes(&numbers(), axis, false));
            assert_eq!(x.sort(signed_axis).compute().await.unwrap(), elements);
            assert_eq!(x.argsort(signed_axis).compute().await.unwrap(), indices);
            let (indices, elements) = sorted_lanes(&numbers(), axis, true);
            assert_eq!(x.sort_descending(signed_axis).compute().await.unwrap(), elements);
            assert_eq!(x.argsort_descending(signed_axis - 2).compute().await.unwrap(), indices);
            for k in [0, 1, 4, 9] {
                let expected = elements.slice_axis(Axis(axis), (..k.min(elements.shape()[axis])).into());
                assert_eq!(x.topk(k, signed_axis).compute().await.unwrap(), expected);
            }
        }
    }
    let error = Array::from_ndarray(&cluster, arr0(1.0), Blocks::Auto).sort(0).check().unwrap_err().to_string();
    assert!(error.starts_with("axis 0 does not exist") && error.contains("sorting/tests.rs"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn distributed_sort_matches_a_local_sort() {
    let cluster = Cluster::local(2).await.unwrap();
    let mut reference: Vec<f64> = (0..500).map(|number| (number * 7919 % 23) as f64).collect();
    reference[17] = f64::NAN;
    reference[333] = f64::NAN;
    for block in [500, 90, 41] {
        let x = Array::from_ndarray(&cluster, arr1(&reference), [block]);
        for is_descending in [false, true] {
            let indices = x.untyped().derive(&[], |node, _| Ok(distributed_sort(node, true, is_descending)));
            assert_eq!(indices.grid(), x.grid());
            let indices = indices.typed::<i64>().unwrap().compute().await.unwrap();
            let expected = order(&reference, is_descending);
            assert_eq!(indices, arr1(&expected).into_dyn());
            let elements = x.untyped().derive(&[], |node, _| Ok(distributed_sort(node, false, is_descending)));
            let elements = elements.typed::<f64>().unwrap().compute().await.unwrap();
            let bits = |element: f64| element.to_bits();
            let expected: Vec<u64> = expected.iter().map(|index| bits(reference[*index as usize])).collect();
            assert_eq!(elements.iter().copied().map(bits).collect::<Vec<u64>>(), expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_lanes_are_sorted_one_at_a_time() {
    let cluster = Cluster::local(2).await.unwrap();
    for blocks in BLOCKS {
        let x = Array::from_ndarray(&cluster, numbers(), blocks);
        for axis in 0..2 {
            let sorted = x
                .untyped()
                .derive(&[], |node, _| map_long_lanes(node, axis, &|lane| Ok(distributed_sort(lane, false, false))));
            let sorted = sorted.typed::<f64>().unwrap().compute().await.unwrap();
            assert_eq!(sorted, sorted_lanes(&numbers(), axis, false).1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn boolean_indexing_keeps_c_order() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = numbers();
    for blocks in BLOCKS {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        let selected = x.compress(&x.greater(6.0)).await.unwrap();
        let expected: Vec<f64> = reference.iter().copied().filter(|element| *element > 6.0).collect();
        assert_eq!(selected.compute().await.unwrap(), arr1(&expected).into_dyn());
        assert_eq!(x.compress(&x.less(0.0)).await.unwrap().compute().await.unwrap().shape(), [0]);

        let rows: Vec<bool> = (0..7).map(|row| row % 3 != 1).collect();
        let mask = Array::from_ndarray(&cluster, arr1(&rows), [2]);
        let found = x.compress_along(&mask, 0).await.unwrap().compute().await.unwrap();
        assert_eq!(found, reference.select(Axis(0), &[0, 2, 3, 5, 6]).into_dyn());

        let indices: Vec<i64> = reference
            .indexed_iter()
            .filter(|(_, element)| **element != 0.0)
            .flat_map(|((row, column), _)| [row as i64, column as i64])
            .collect();
        let indices = Array2::from_shape_vec((indices.len() / 2, 2), indices).unwrap();
        assert_eq!(x.argwhere().await.unwrap().compute().await.unwrap(), indices.clone().into_dyn());
        let columns = x.nonzero().await.unwrap();
        assert_eq!(columns[1].compute().await.unwrap(), indices.column(1).to_owned().into_dyn());
    }
    let x = Array::from_ndarray(&cluster, reference, Blocks::Auto);
    let error = x.compress(&x.at(0, 0).greater(1.0)).await.unwrap_err().to_string();
    assert!(error.starts_with("a mask of shape [6] does not fit the shape [7, 6]"), "{error}");
    assert!(error.contains("sorting/tests.rs"), "{error}");
    let single = Array::from_ndarray(&cluster, arr0(5), Blocks::Auto);
    assert_eq!(single.argwhere().await.unwrap().shape().as_slice(), [1, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unique_returns_counts_and_inverse_indices() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = arr2(&[[3.0, f64::NAN, 1.0], [1.0, 3.0, -2.0], [f64::NAN, 1.0, 0.0]]);
    for blocks in [[0, 0], [2, 1], [1, 2]] {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        let (values, counts) = x.unique_counts().await.unwrap();
        let found = values.compute().await.unwrap();
        assert_eq!(found.as_slice().unwrap()[..4], [-2.0, 0.0, 1.0, 3.0]);
        assert!(found.len() == 5 && found[[4]].is_nan());
        assert_eq!(counts.compute().await.unwrap(), arr1(&[1, 1, 3, 2, 2]).into_dyn());
        let (_, indices) = x.unique_inverse().await.unwrap();
        let expected = arr2(&[[3, 4, 2], [2, 3, 0], [4, 2, 1]]);
        assert_eq!(indices.compute().await.unwrap(), expected.into_dyn());
    }
    let empty = Array::from_ndarray(&cluster, Array2::<i32>::zeros((0, 3)), Blocks::Auto);
    assert_eq!(empty.unique_values().await.unwrap().compute().await.unwrap().shape(), [0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_looked_up_in_one_block_and_in_many() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = arr2(&[[0.0, 1.0, 2.5], [f64::NAN, 7.0, 4.0]]);
    let x = Array::from_ndarray(&cluster, reference, [1, 2]);
    let sorted_values = Array::from_ndarray(&cluster, arr1(&[1.0, 2.0, 2.5, 2.5, 7.0]), [2]);
    let before = arr2(&[[0, 0, 2], [5, 4, 4]]).into_dyn();
    assert_eq!(sorted_values.search_sorted(&x).compute().await.unwrap(), before);
    assert_eq!(sorted_values.search_sorted_right(&x).compute().await.unwrap()[[0, 2]], 4);
    let is_in = arr2(&[[false, true, true], [false, true, false]]).into_dyn();
    assert_eq!(x.isin(&sorted_values).compute().await.unwrap(), is_in);
    // A sorted array that is too large for one block keeps its blocks.
    for (search, expected) in [(Search::Before, before), (Search::Contained, is_in.mapv(i64::from))] {
        let found = sorted_values.untyped().derive(&[x.untyped()], |sorted, values| {
            let inputs = vec![Arc::clone(sorted), Arc::clone(&values[0])];
            let dtype = if search == Search::Contained { DType::Bool } else { DType::Int64 };
            let kind = NodeKind::Submitted { inputs, algorithm: Arc::new(search) };
            Ok(Node { dtype, grid: values[0].grid.clone(), kind })
        });
        let found = found.astype(DType::Int64).typed::<i64>().unwrap().compute().await.unwrap();
        assert_eq!(found, expected);
    }
    let error = x.search_sorted(&x).check().unwrap_err().to_string();
    assert!(error.starts_with("only a sorted array with one axis can be searched"), "{error}");
}
