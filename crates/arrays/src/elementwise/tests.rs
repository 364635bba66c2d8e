//! Compares elementwise operations with naive loops, for several chunkings.

use ndarray::{Array2, ArrayD, arr1};
use starling_client::Cluster;

use crate::{Array, Blocks, Complex64};

fn numbers() -> Array2<f64> {
    Array2::from_shape_fn((5, 7), |(row, column)| (row * 7 + column) as f64 / 4.0 - 3.0)
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_match_naive_loops_for_any_chunking() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = numbers();
    let map_reference = |function: fn(f64) -> f64| -> ArrayD<f64> { reference.mapv(function).into_dyn() };
    for blocks in [[0, 0], [2, 3], [1, 5]] {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        let chain = (2.0 * &x - 1.0) / (x.square() + 1.5);
        assert_eq!(chain.compute().await.unwrap(), map_reference(|x| (2.0 * x - 1.0) / (x * x + 1.5)));
        let clipped = x.clip(-1.0, 2.0) - x.floor();
        assert_eq!(clipped.compute().await.unwrap(), map_reference(|x| x.clamp(-1.0, 2.0) - x.floor()));
        let chosen = x.less(0.0).choose(-&x, x.sqrt());
        assert_eq!(chosen.compute().await.unwrap(), map_reference(|x| if x < 0.0 { -x } else { x.sqrt() }));
        let row = Array::from_ndarray(&cluster, arr1(&[1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0]), [2]);
        let product = (&reference * &arr1(&[1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0])).into_dyn();
        assert_eq!((&x * &row).compute().await.unwrap(), product);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn integers_and_booleans_follow_numpy() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::arange(&cluster, -7_i32, 8, 3, [2]);
    let (remainder, quotient) = ((&x % 4).compute().await.unwrap(), x.floor_divide(4).compute().await.unwrap());
    assert_eq!((remainder, quotient), (arr1(&[1, 0, 3, 2, 1]).into_dyn(), arr1(&[-2, -1, -1, 0, 1]).into_dyn()));
    assert_eq!((1 << x.abs()).compute().await.unwrap(), arr1(&[128, 16, 2, 4, 32]).into_dyn());
    let is_small = x.greater(-5) & !x.greater_equal(5);
    assert_eq!(is_small.compute().await.unwrap(), arr1(&[false, true, true, true, false]).into_dyn());
    let bytes = is_small.logical_xor(true).astype::<u8>() | 2;
    assert_eq!(bytes.compute().await.unwrap(), arr1(&[3, 2, 2, 2, 3]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn non_finite_values_are_detected_and_replaced() {
    let cluster = Cluster::local(2).await.unwrap();
    let special = arr1(&[f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0, 1.0]);
    let x = Array::from_ndarray(&cluster, special, [2]);
    assert_eq!(x.isfinite().compute().await.unwrap(), arr1(&[false, false, false, true, true]).into_dyn());
    assert!(x.signbit().compute().await.unwrap()[[3]]);
    let replaced = arr1(&[0.0, f64::MAX, f64::MIN, 0.0, 1.0]).into_dyn();
    assert_eq!(x.nan_to_num().compute().await.unwrap(), replaced);
    let near = x.isclose(&x + 1e-9).compute().await.unwrap();
    assert_eq!(near, arr1(&[false, true, true, true, true]).into_dyn());
    let single = Array::from_ndarray(&cluster, arr1(&[f32::INFINITY]), Blocks::Auto).nan_to_num();
    assert_eq!(single.value().await.unwrap(), f32::MAX);
}

#[tokio::test(flavor = "multi_thread")]
async fn complex_numbers_have_parts_of_their_own_type() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[Complex64::new(3.0, 4.0), Complex64::new(0.0, -2.0)]), [1]);
    let parts = x.conj().imag() + x.abs();
    assert_eq!(parts.compute().await.unwrap(), arr1(&[1.0, 4.0]).into_dyn());
    assert_eq!((&x * x.conj()).real().compute().await.unwrap(), arr1(&[25.0, 4.0]).into_dyn());
    assert_eq!(x.isclose(&x).compute().await.unwrap(), arr1(&[true, true]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_is_deferred_until_compute_and_has_its_location() {
    let cluster = Cluster::local(1).await.unwrap();
    let (x, y) = (Array::<f64>::zeros(&cluster, [2, 3], [0, 0]), Array::<f64>::zeros(&cluster, [4], [0]));
    let (wrong, line) = (&x + &y, line!());
    let error = (wrong.sqrt() * 2.0).compute().await.unwrap_err().to_string();
    let expected = "shapes [2, 3] and [4] do not broadcast: axis 1 has 3, the other 4";
    assert!(error.starts_with(expected) && error.ends_with(&format!("elementwise/tests.rs:{line})")), "{error}");
    let other = Cluster::local(1).await.unwrap();
    let foreign = (&x + Array::<f64>::zeros(&other, [3], [0])).check().unwrap_err().to_string();
    assert!(foreign.starts_with("the arrays belong to different clusters"), "{foreign}");
    assert_eq!((x + 1.0).compute().await.unwrap(), ArrayD::from_elem(vec![2, 3], 1.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn elements_are_rounded_to_decimals() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[1.234, -7.5]), [2]);
    assert_eq!(x.round_to(2).compute().await.unwrap(), arr1(&[1.23, -7.5]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn elements_are_rounded_to_hundreds() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[1234.0, -70.0]), [2]);
    assert_eq!(x.round_to(-2).compute().await.unwrap(), arr1(&[1200.0, -100.0]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn logical_operations_have_their_truth_tables() {
    let cluster = Cluster::local(1).await.unwrap();
    let one = Array::from_ndarray(&cluster, arr1(&[false, false, true, true]), [3]);
    let other = Array::from_ndarray(&cluster, arr1(&[false, true, false, true]), [2]);
    for (found, expected) in [
        (one.logical_and(&other), [false, false, false, true]),
        (one.logical_or(&other), [false, true, true, true]),
        (one.logical_xor(&other), [false, true, true, false]),
        (one.logical_not(), [true, true, false, false]),
    ] {
        assert_eq!(found.compute().await.unwrap(), arr1(&expected).into_dyn());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reciprocals_of_zeros_and_infinities_keep_their_signs() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[4.0, -0.0, 0.0, f64::NEG_INFINITY]), [3]);
    let expected = arr1(&[0.25, f64::NEG_INFINITY, f64::INFINITY, -0.0]).into_dyn();
    assert_eq!(x.reciprocal().compute().await.unwrap().mapv(f64::to_bits), expected.mapv(f64::to_bits));
    assert_eq!(x.zeros_like().compute().await.unwrap(), arr1(&[0.0; 4]).into_dyn());
    assert_eq!(x.zeros_like().grid(), x.grid());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_relative_tolerance_scales_with_the_other_operand() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[5.0, 10.0, 0.25, 0.5, f64::INFINITY, 1.0, f64::NAN]), [3]);
    let y = Array::from_ndarray(&cluster, arr1(&[10.0, 5.0, 0.0, 0.0, f64::INFINITY, f64::INFINITY, f64::NAN]), [4]);
    let expected = arr1(&[true, false, true, false, true, false, false]).into_dyn();
    assert_eq!(x.isclose_within(&y, 0.5, 0.25).compute().await.unwrap(), expected);
}
