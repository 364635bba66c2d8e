//! Compares quantiles, histograms and group-by reductions with naive implementations, for several chunkings.

use ndarray::{Array1, Array2, Array3, ArrayD, Axis, arr1, arr2};
use starling_client::Cluster;
use starling_kernels::Reduction;

use crate::{All, Array, ArrayError, Bins, Blocks, Fold};

fn numbers() -> Array3<f64> {
    Array3::from_shape_fn((9, 4, 5), |(a, b, c)| ((a * 20 + b * 5 + c) * 47 % 101) as f64)
}

/// The quantile of a lane, with linear interpolation.
fn quantile(lane: impl IntoIterator<Item = f64>, q: f64) -> f64 {
    let mut lane: Vec<f64> = lane.into_iter().collect();
    lane.sort_by(f64::total_cmp);
    let index = q * (lane.len() - 1) as f64;
    let (low, high) = (lane[index.floor() as usize], lane[index.ceil() as usize]);
    low + (high - low) * index.fract()
}

fn assert_near(found: &ArrayD<f64>, expected: &ArrayD<f64>) {
    assert_eq!(found.shape(), expected.shape());
    let distance = (found - expected).iter().fold(0.0_f64, |max, distance| max.max(distance.abs()));
    assert!(distance < 1e-9, "{found} is not {expected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn quantiles_match_a_naive_version_for_any_chunking() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = numbers();
    for blocks in [[0, 0, 0], [4, 3, 2], [1, 4, 5]] {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        for axis in 0..3 {
            let expected = reference.map_axis(Axis(axis), |lane| quantile(lane.iter().copied(), 0.3));
            assert_near(&x.quantile(0.3, axis as isize).compute().await.unwrap(), &expected.into_dyn());
        }
        assert!((x.median(All).value().await.unwrap() - quantile(reference.iter().copied(), 0.5)).abs() < 1e-9);
        let several = x.quantiles(&[0.9, 0.1], [0, 2]).compute().await.unwrap();
        assert_eq!(several.shape(), [2, 4]);
        let expected = reference.axis_iter(Axis(1)).map(|part| quantile(part.iter().copied(), 0.1));
        assert_near(&several.index_axis(Axis(0), 1).to_owned(), &expected.collect::<Array1<f64>>().into_dyn());
    }
    let x = Array::from_ndarray(&cluster, reference, Blocks::Auto);
    assert_eq!(x.quantiles(&[], 1).compute().await.unwrap().shape(), [0, 9, 5]);
    assert!(x.percentile(101.0, 0).check().unwrap_err().to_string().starts_with("a quantile must be between 0 and 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_median_propagates_or_skips_nan() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr2(&[[1.0_f32, 4.0], [f32::NAN, 8.0], [2.0, 5.0]]), [2, 1]);
    let median = x.median(0).compute().await.unwrap();
    assert!(median[[0]].is_nan() && median[[1]] == 5.0);
    assert_eq!(x.nanmedian(0).compute().await.unwrap(), arr1(&[1.5_f32, 5.0]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn elements_are_counted_in_bins() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = arr2(&[[0.0, 0.5, 1.0], [2.0, f64::NAN, 3.0], [-1.0, 2.5, 3.5]]);
    for blocks in [[0, 0], [1, 2], [2, 1]] {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        let (counts, edges) = x.histogram([0.0, 1.0, 2.0, 3.0]).await.unwrap();
        assert_eq!((counts.compute().await.unwrap(), edges.len()), (arr1(&[2, 1, 3]).into_dyn(), 4));
        let (sums, _) = x.histogram_with(Bins::Range { count: 2, low: 0.0, high: 3.0 }, &(&x * 2.0)).await.unwrap();
        assert_eq!(sums.compute().await.unwrap(), arr1(&[3.0, 15.0]).into_dyn());
        let indices = x.digitize(&[0.0, 1.0, 2.0, 3.0]).compute().await.unwrap();
        assert_eq!(indices, arr2(&[[1, 1, 2], [3, 4, 4], [0, 3, 4]]).into_dyn());
        assert!(matches!(x.histogram(3).await, Err(ArrayError::Data(_))));
        let (counts, edges) = x.at(0, 2).histogram(3).await.unwrap();
        assert_eq!((counts.compute().await.unwrap(), edges), (arr1(&[1, 0, 2]).into_dyn(), vec![-1.0, 0.5, 2.0, 3.5]));
    }
    let x = Array::from_ndarray(&cluster, reference, Blocks::Auto);
    let error = x.histogram([1.0, 0.0]).await.unwrap_err().to_string();
    assert!(error.starts_with("the edges [1.0, 0.0] are not in ascending order (built at"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bincount_counts_integers() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[3_u8, 0, 1, 3, 3, 1]), [2]);
    assert_eq!(x.bincount(5).compute().await.unwrap(), arr1(&[1, 2, 0, 3, 0]).into_dyn());
    let weights = Array::from_ndarray(&cluster, arr1(&[0.5, 1.0, 1.0, 2.0, 0.25, 4.0]), [4]);
    let sums = x.bincount_with(4, &weights).compute().await.unwrap();
    assert_eq!(sums, arr1(&[1.0, 5.0, 0.0, 2.75]).into_dyn());
    assert!(x.bincount(3).compute().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn elements_are_reduced_by_group() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = Array2::from_shape_fn((20, 3), |(row, column)| (row * 3 + column) as f64);
    let labels: Vec<i64> = (0..20).map(|row| if row == 7 { -1 } else { row * 5 % 4 }).collect();
    let rows = |group: i64| (0..20).filter(|row| labels[*row] == group).collect::<Vec<usize>>();
    for blocks in [[0, 0], [3, 2], [1, 3]] {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        let (means, largest) = (x.group_mean(&labels, 4, 0), x.group_max(&labels, 4, 0));
        let (means, largest) = (means.compute().await.unwrap(), largest.compute().await.unwrap());
        let first = x.group_reduce(&labels, 4, 0, Reduction::new(Fold::ArgMin)).typed::<i64>().unwrap();
        let first = first.compute().await.unwrap();
        for group in 0..4 {
            let members = reference.select(Axis(0), &rows(group as i64));
            let found = means.index_axis(Axis(0), group).to_owned();
            assert_near(&found, &members.mean_axis(Axis(0)).unwrap().into_dyn());
            assert_eq!(largest[[group, 1]], members.column(1).fold(0.0, |max: f64, next| max.max(*next)));
            assert_eq!(first[[group, 2]], rows(group as i64)[0] as i64);
        }
        let label_array = Array::from_ndarray(&cluster, arr1(&labels), [6]).astype::<i32>();
        let sums = x.group_reduce_by(&label_array, 5, -2, Reduction::new(Fold::Sum)).typed::<f64>().unwrap();
        assert_eq!(sums.compute().await.unwrap()[[4, 0]], 0.0);
    }
    let x = Array::from_ndarray(&cluster, reference, Blocks::Auto);
    let error = |labels: &[i64], axis| x.group_sum(labels, 2, axis).check().unwrap_err().to_string();
    assert!(error(&[0, 1, 2], 1).starts_with("label 2 at index 2 has no group: there are 2, numbered from 0"));
    assert!(error(&[0, 1], 1).starts_with("labels of shape [2] do not fit axis 1: pass one for each of its 3 indices"));
}

#[tokio::test(flavor = "multi_thread")]
async fn group_reductions_are_fused_with_their_input() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::<f64>::ones(&cluster, [40, 3], [1, 3]) * 2.0;
    let labels: Vec<i64> = (0..40).map(|row| row % 4).collect();
    let steps = x.group_sum(&labels, 4, 0).explain().unwrap().steps;
    assert_eq!(steps.iter().map(|step| step.kind.as_str()).collect::<Vec<_>>(), ["from_ndarray", "reduce"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn covariance_and_correlation_of_rows() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = arr2(&[[1_i32, 2, 3, 6], [2, 4, 6, 12], [3, 0, 3, 0]]);
    for blocks in [[0, 0], [2, 3]] {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        let covariances = arr2(&[[14.0 / 3.0, 28.0 / 3.0, -2.0], [28.0 / 3.0, 56.0 / 3.0, -4.0], [-2.0, -4.0, 3.0]]);
        assert_near(&x.cov().compute().await.unwrap(), &covariances.into_dyn());
        let correlations = x.corrcoef().compute().await.unwrap();
        assert!((correlations[[0, 1]] - 1.0).abs() < 1e-12 && (correlations[[2, 2]] - 1.0).abs() < 1e-12);
    }
    let single = Array::from_ndarray(&cluster, arr1(&[1.0, 3.0]), Blocks::Auto);
    assert_eq!(single.cov().value().await.unwrap(), 2.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_quantiles_leave_out_nan_on_request() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr2(&[[8.0, f64::NAN, 0.0, 4.0], [1.0, 5.0, f64::NAN, f64::NAN]]), [1, 3]);
    assert_near(&x.nanquantile(0.25, 1).compute().await.unwrap(), &arr1(&[2.0, 2.0]).into_dyn());
    assert_near(&x.nanpercentile(75.0, 1).compute().await.unwrap(), &arr1(&[6.0, 4.0]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_group_has_its_own_smallest_element() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr2(&[[4_i32, -1], [7, 3], [2, 5], [9, 0]]), [3, 1]);
    let labels: Vec<i64> = vec![1, 0, 1, 0];
    assert_eq!(x.group_min(&labels, 2, 0).compute().await.unwrap(), arr2(&[[7, 0], [2, -1]]).into_dyn());
}
