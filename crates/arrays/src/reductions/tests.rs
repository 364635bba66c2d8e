//! Compares reductions with ndarray, for several chunkings.

use ndarray::{Array2, Array3, Axis, arr1, arr2};
use starling_client::Cluster;

use crate::{All, Array, Blocks};

#[tokio::test(flavor = "multi_thread")]
async fn reductions_match_ndarray_for_any_chunking() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = Array3::from_shape_fn((4, 5, 6), |(a, b, c)| ((a * 30 + b * 6 + c) * 7 % 120) as f64);
    for blocks in [[0, 0, 0], [3, 2, 4], [1, 5, 1]] {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        assert_eq!(x.sum(All).value().await.unwrap(), reference.sum());
        assert_eq!(x.sum(1).compute().await.unwrap(), reference.sum_axis(Axis(1)).into_dyn());
        let largest = reference.map_axis(Axis(2), |lane| lane.fold(f64::MIN, |max, x| max.max(*x)));
        assert_eq!(x.max(-1).compute().await.unwrap(), largest.into_dyn());
        let means = reference.sum_axis(Axis(2)).sum_axis(Axis(0)) / 24.0;
        assert_eq!(x.mean([0, -1]).compute().await.unwrap(), means.into_dyn());
        let deviation = x.std_with(All, 1.0).value().await.unwrap();
        assert!((deviation - reference.std(1.0)).abs() < 1e-12, "{deviation}");
        let index = reference.iter().position(|x| *x == 119.0).unwrap() as i64;
        assert_eq!(x.argmax(All).value().await.unwrap(), index);
        let indices =
            reference.map_axis(Axis(0), |lane| (0..4).min_by(|a, b| lane[*a].total_cmp(&lane[*b])).unwrap() as i64);
        assert_eq!(x.argmin(0).compute().await.unwrap(), indices.into_dyn());
        let centred = (&x - x.mean(0).keepdims()).sum(0).abs().max(All);
        assert!(centred.value().await.unwrap() < 1e-12);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn types_of_results_follow_numpy() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr2(&[[200_u8, 100], [0, 255]]), [1, 1]);
    assert_eq!(x.sum(0).compute().await.unwrap(), arr1(&[200_u64, 355]).into_dyn());
    assert_eq!(x.mean(All).value().await.unwrap(), 138.75_f64);
    assert_eq!(x.count_nonzero(All).value().await.unwrap(), 3);
    let is_large = x.greater(150);
    assert_eq!(is_large.sum(1).compute().await.unwrap(), arr1(&[1, 1]).into_dyn());
    assert_eq!(is_large.mean(All).value().await.unwrap(), 0.5);
    let (any, all) = (is_large.any(0), is_large.all(0));
    assert_eq!(any.compute().await.unwrap(), arr1(&[true, true]).into_dyn());
    assert_eq!(all.compute().await.unwrap(), arr1(&[false, false]).into_dyn());
}

/// A test of type inference: the literals have no suffix.
#[tokio::test(flavor = "multi_thread")]
async fn result_types_are_inferred_from_unsuffixed_literals() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[1.0, 2.0]), Blocks::Auto);
    assert!(x.mean(All).value().await.unwrap() + x.norm().value().await.unwrap() > 3.7);
}

#[tokio::test(flavor = "multi_thread")]
async fn weights_apply_along_the_reduced_axis() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr2(&[[1, 2], [3, 5]]), [1, 2]);
    let weights = Array::from_ndarray(&cluster, arr1(&[1.0, 3.0]), Blocks::Auto);
    assert_eq!(x.average(&weights, 0).compute().await.unwrap(), arr1(&[2.5, 4.25]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn weights_broadcast_over_other_axes() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr2(&[[1.0, 2.0], [3.0, 5.0]]), [1, 2]);
    let weights = Array::from_ndarray(&cluster, arr1(&[1.0, 3.0]), Blocks::Auto);
    assert_eq!(x.average(&weights, All).value().await.unwrap(), 25.0 / 8.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn mismatched_weights_are_an_error() {
    let cluster = Cluster::local(1).await.unwrap();
    let (x, weights) = (Array::<f64>::ones(&cluster, [4, 5], [0, 0]), Array::ones(&cluster, [4], [0]));
    let error = x.average(&weights, 1).check().unwrap_err().to_string();
    assert!(error.starts_with("weights of shape [4] do not fit elements of shape [4, 5]"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nan_propagates_or_is_skipped() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr2(&[[1.0, f64::NAN], [3.0, 7.0], [f64::NAN, 2.0]]), [1, 2]);
    assert!(x.sum(All).value().await.unwrap().is_nan() && x.min(All).value().await.unwrap().is_nan());
    assert_eq!(x.nansum(0).compute().await.unwrap(), arr1(&[4.0, 9.0]).into_dyn());
    assert_eq!(x.nanmax(1).compute().await.unwrap(), arr1(&[1.0, 7.0, 2.0]).into_dyn());
    assert_eq!(x.nanmean(0).compute().await.unwrap(), arr1(&[2.0, 4.5]).into_dyn());
    assert_eq!(x.nanvar_with(0, 1.0).compute().await.unwrap(), arr1(&[2.0, 12.5]).into_dyn());
    assert_eq!(x.nanstd_with(0, 1.0).compute().await.unwrap(), arr1(&[2.0, 12.5]).mapv(f64::sqrt).into_dyn());
    assert_eq!(x.nanargmax(All).value().await.unwrap(), 3);
    assert_eq!(x.nanargmin(0).compute().await.unwrap(), arr1(&[0, 2]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_reductions_return_the_identity_or_fail() {
    let cluster = Cluster::local(1).await.unwrap();
    let empty = Array::from_ndarray(&cluster, Array2::<f64>::zeros((0, 3)), Blocks::Auto);
    assert_eq!(empty.sum(0).compute().await.unwrap(), arr1(&[0.0; 3]).into_dyn());
    assert_eq!(empty.prod(All).value().await.unwrap(), 1.0);
    assert!(empty.mean(All).value().await.unwrap().is_nan());
    assert_eq!(empty.max(1).compute().await.unwrap().shape(), [0]);
    let error = |array: &Array<f64>| array.check().unwrap_err().to_string();
    assert!(error(&empty.max(0)).starts_with("max of no elements is undefined"));
    assert!(error(&empty.sum(2)).starts_with("axis 2 does not exist"));
    assert!(error(&empty.sum([1, -1])).contains("name axis 1 twice"));
    assert!(error(&empty.keepdims()).starts_with("keepdims must directly follow a reduction"));
    assert_eq!(empty.sum([0, 1]).keepdims().shape().as_slice(), [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn correction_reduces_the_variance_divisor() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[1_i32, 3, 5, 7]), [2]);
    for (correction, expected) in [(0.0, 5.0), (1.5, 8.0), (2.0, 10.0)] {
        assert_eq!(x.var_with(All, correction).value().await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn integer_overflow_is_an_error_for_any_chunking() {
    let cluster = Cluster::local(2).await.unwrap();
    for block in [1, 2, 3] {
        let x = Array::from_ndarray(&cluster, arr1(&[i64::MAX, 0, 1]), [block]);
        let error = x.sum(All).value().await.unwrap_err().to_string();
        assert!(error.contains("sum") && error.contains("does not fit into 64 bits"), "{error}");
    }
}
