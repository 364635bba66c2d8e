//! The strings are those that NumPy 2.4 prints for the same elements.

use ndarray::{Array1, Array2, ArrayD};
use starling_client::Cluster;
use starling_kernels::{Chunk, Complex64, Element};

use super::format_array;
use crate::{Array, Blocks};

fn format_values<T: Element>(shape: &[usize], elements: impl IntoIterator<Item = T>) -> String {
    let chunk = Chunk::new::<T>(shape, elements.into_iter().map(T::to_stored).collect()).unwrap();
    format_array(&chunk, &vec![false; shape.len()])
}

#[test]
fn decimal_points_are_aligned() {
    assert_eq!(format_values(&[4], [1.5, -2.25, f64::NAN, f64::INFINITY]), "[ 1.5  -2.25   nan   inf]");
    assert_eq!(
        format_values(&[4], (0..4).map(|n| f64::from(n) / 3.0)),
        "[0.         0.33333333 0.66666667 1.        ]"
    );
    assert_eq!(format_values(&[2], [f64::NAN, f64::NAN]), "[nan nan]");
    assert_eq!(format_values(&[2], [-0.0, 1.0]), "[-0.  1.]");
    assert_eq!(format_values(&[2, 2], [1, -20, 300, 4]), "[[  1 -20]\n [300   4]]");
    assert_eq!(format_values(&[1, 2], [true, false]), "[[ True False]]");
}

#[test]
fn scientific_notation_follows_numpy() {
    assert_eq!(format_values(&[3], [1e-5, 1.0, 123_456.789]), "[1.00000000e-05 1.00000000e+00 1.23456789e+05]");
    assert_eq!(format_values(&[2], [1e8, 1.0]), "[1.e+08 1.e+00]");
    assert_eq!(format_values(&[2], [1e100, 1e-100]), "[1.e+100 1.e-100]");
    assert_eq!(format_values(&[3], [0.1_f32, 0.2, 1e-9]), "[1.e-01 2.e-01 1.e-09]");
    let complex = [Complex64::new(1.0, 2.0), Complex64::new(-0.5, -1e-3)];
    assert_eq!(format_values(&[2], complex), "[ 1. +2.e+00j -0.5-1.e-03j]");
}

#[test]
fn long_rows_wrap_and_subarrays_are_separated() {
    let expected = "[    0  1000  2000  3000  4000  5000  6000  7000  8000  9000 10000 11000\n 12000 13000 14000]";
    assert_eq!(format_values(&[15], (0..15).map(|n| n * 1000)), expected);
    assert_eq!(format_values(&[2, 1, 2, 1], [1, 2, 3, 4]), "[[[[1]\n   [2]]]\n\n\n [[[3]\n   [4]]]]");
    assert_eq!(format_values::<f64>(&[0, 3], []), "[]");
    assert_eq!(format_values(&[], [1.0]), "1.0");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_arrays_are_summarized() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = Array2::from_shape_fn((100, 100), |(row, column)| (row * 100 + column) as i64);
    let expected = "\
[[   0    1    2 ...   97   98   99]
 [ 100  101  102 ...  197  198  199]
 [ 200  201  202 ...  297  298  299]
 ...
 [9700 9701 9702 ... 9797 9798 9799]
 [9800 9801 9802 ... 9897 9898 9899]
 [9900 9901 9902 ... 9997 9998 9999]]";
    for blocks in [[0, 0], [98, 33]] {
        assert_eq!(Array::from_ndarray(&cluster, reference.clone(), blocks).show().await.unwrap(), expected);
    }
    let line = Array::from_ndarray(&cluster, Array1::from_iter((0..2000).map(f64::from)), Blocks::Auto);
    let expected = "[0.000e+00 1.000e+00 2.000e+00 ... 1.997e+03 1.998e+03 1.999e+03]";
    assert_eq!(line.show().await.unwrap(), expected);
    // Only the corners are computed: all elements would take 80 TB.
    let huge = Array::<f64>::zeros(&cluster, [10_000_000, 1_000_000], Blocks::Auto) + 1.0;
    assert!(huge.show().await.unwrap().starts_with("[[1. 1. 1. ... 1. 1. 1.]\n"));
    let pair = Array::from_ndarray(&cluster, ArrayD::from_elem(vec![2], 0.5), Blocks::Auto);
    assert_eq!(pair.show().await.unwrap(), "[0.5 0.5]");
}
