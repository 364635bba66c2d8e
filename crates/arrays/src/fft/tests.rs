//! Compares FFTs with the naive DFT, for several chunkings.

use ndarray::{Array2, ArrayD, Axis, IxDyn, arr1};
use starling_client::Cluster;

use super::*;
use crate::{All, DType};

/// Pseudo-random numbers between -1 and 1.
fn numbers(shape: &[usize]) -> ArrayD<Complex64> {
    let mut state = 5_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as f64 / (1_u64 << 30) as f64 - 1.0
    };
    ArrayD::from_shape_simple_fn(IxDyn(shape), || Complex64::new(next(), next()))
}

/// The naive DFT along an axis.
fn naive_dft(x: &ArrayD<Complex64>, axis: usize) -> ArrayD<Complex64> {
    let mut sums = x.clone();
    let len = x.shape()[axis];
    for (lane, mut out) in x.lanes(Axis(axis)).into_iter().zip(sums.lanes_mut(Axis(axis))) {
        for (frequency, sum) in out.iter_mut().enumerate() {
            let angle = |index: usize| -std::f64::consts::TAU * ((frequency * index) % len) as f64 / len as f64;
            *sum = lane.iter().enumerate().map(|(index, x)| x * Complex64::cis(angle(index))).sum();
        }
    }
    sums
}

async fn assert_near<T: crate::Number>(found: &Array<T>, expected: &ArrayD<Complex64>) {
    let found = found.astype::<Complex64>().compute().await.unwrap();
    assert_eq!(found.shape(), expected.shape());
    let tolerance = if T::DTYPE.part() == DType::Float32 { 1e-4 } else { 1e-12 };
    for (found, expected) in found.iter().zip(expected) {
        assert!((found - expected).norm() < tolerance, "{found} is not {expected}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transforms_match_the_naive_dft_for_any_chunking() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = numbers(&[6, 5, 7]);
    let real = reference.mapv(|x| Complex64::new(x.re, 0.0));
    for blocks in [[0, 0, 0], [4, 2, 3], [6, 1, 4]] {
        let x = Array::from_ndarray(&cluster, reference.view(), blocks);
        let reals = x.real();
        for axis in 0..3 {
            let (negative_axis, expected) = (axis as isize - 3, naive_dft(&reference, axis));
            assert_near(&x.fft(negative_axis), &expected).await;
            assert_near(&x.fft(negative_axis).ifft(negative_axis), &reference).await;
            let (len, expected) = (reference.shape()[axis], naive_dft(&real, axis));
            assert_near(&reals.fft(negative_axis), &expected).await;
            let half = expected.slice_axis(Axis(axis), (..len / 2 + 1).into()).to_owned();
            assert_near(&reals.rfft(negative_axis), &half).await;
            assert_near(&reals.rfft(negative_axis).irfft(len, negative_axis), &real).await;
        }
        let expected_3d = naive_dft(&naive_dft(&naive_dft(&reference, 0), 1), 2);
        assert_near(&x.fftn(All), &expected_3d).await;
        assert_near(&x.fftn(All).ifftn([2, 0, 1]), &reference).await;
        assert_near(&x.fft2(), &naive_dft(&naive_dft(&reference, 1), 2)).await;
        assert_near(&x.fft2().ifft2(), &reference).await;
        assert_near(&reals.rfftn([2, 0]).irfftn(6, [2, 0]), &real).await;
        let single = x.astype::<crate::Complex32>();
        assert_near(&single.fft(1), &naive_dft(&reference, 1)).await;
        assert_near(&single.real().rfftn([1, 2]).irfftn(7, [1, 2]), &real).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn normalization_applies_to_both_directions() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = numbers(&[9, 4]);
    let x = Array::from_ndarray(&cluster, reference.view(), [5, 3]);
    let sums = naive_dft(&reference, 0);
    for (norm, scale) in [(Norm::Backward, 1.0), (Norm::Ortho, 1.0 / 3.0), (Norm::Forward, 1.0 / 9.0)] {
        assert_near(&x.fftn_with(0, norm), &sums.mapv(|sum| sum * scale)).await;
        assert_near(&x.fftn_with(All, norm).ifftn_with(All, norm), &reference).await;
        let real = x.real();
        let round_trip = real.rfftn_with([0, 1], norm).irfftn_with(4, [0, 1], norm);
        assert_near(&round_trip, &reference.mapv(|x| Complex64::new(x.re, 0.0))).await;
    }
    // Parseval's theorem: the sum of squares is preserved.
    let (before, after) = (x.abs().square().sum(All), x.fftn_with(All, Norm::Ortho).abs().square().sum(All));
    assert!((before.value().await.unwrap() - after.value().await.unwrap()).abs() < 1e-12);
}

#[tokio::test(flavor = "multi_thread")]
async fn frequencies_and_shifts() {
    let cluster = Cluster::local(1).await.unwrap();
    let frequencies = |len: usize| fftfreq(&cluster, len, 0.5, [2]);
    let odd = [0.0, 0.4, 0.8, -0.8, -0.4];
    assert_eq!(frequencies(5).compute().await.unwrap(), arr1(&odd).into_dyn());
    assert_eq!(frequencies(4).compute().await.unwrap(), arr1(&[0.0, 0.5, -1.0, -0.5]).into_dyn());
    assert_eq!(frequencies(5).fftshift(0).compute().await.unwrap(), arr1(&[-0.8, -0.4, 0.0, 0.4, 0.8]).into_dyn());
    assert_eq!(frequencies(5).fftshift(All).ifftshift(-1).compute().await.unwrap(), arr1(&odd).into_dyn());
    let half = rfftfreq(&cluster, 5, 0.5, Blocks::Auto).compute().await.unwrap();
    assert_eq!(half, arr1(&[0.0, 0.4, 0.8]).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_transforms_are_build_errors() {
    let cluster = Cluster::local(1).await.unwrap();
    let empty = Array::from_ndarray(&cluster, Array2::<f64>::zeros((3, 0)), Blocks::Auto);
    assert_eq!(empty.fft(0).compute().await.unwrap().shape(), [3, 0]);
    let text = empty.fft(1).check().unwrap_err().to_string();
    assert!(text.starts_with("an axis without elements has no Fourier transform") && text.contains("fft/tests.rs"));
    let error = empty.untyped().astype(DType::Int32).fft(0).check().unwrap_err().to_string();
    assert!(error.starts_with("the elements are int32, not float64"), "{error}");
    assert!(empty.untyped().astype(DType::Complex64).rfft(0).check().is_err());
    assert!(empty.fftshift(2).check().unwrap_err().to_string().starts_with("axis 2 does not exist"));
    assert!(empty.sum(All).fftn(All).check().unwrap_err().to_string().starts_with("a Fourier transform needs an axis"));
}
