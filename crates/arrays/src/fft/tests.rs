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
    for (line, mut out) in x.lanes(Axis(axis)).into_iter().zip(sums.lanes_mut(Axis(axis))) {
        for (wave, sum) in out.iter_mut().enumerate() {
            let angle = |index: usize| -std::f64::consts::TAU * ((wave * index) % len) as f64 / len as f64;
            *sum = line.iter().enumerate().map(|(index, x)| x * Complex64::cis(angle(index))).sum();
        }
    }
    sums
}

async fn assert_near<T: crate::Number>(found: &Array<T>, expected: &ArrayD<Complex64>) {
    let found = found.astype::<Complex64>().compute().await.unwrap();
    assert_eq!(found.shape(), expected.shape());
    let allowed = if T::DTYPE.part() == DType::Float32 { 1e-4 } else { 1e-12 };
    for (found, expected) in found.iter().zip(expected) {
        assert!((found - expected).norm() < allowed, "{found} is not {expected}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transforms_match_the_naive_dft_for_any_chunking() {
    let cluster = Cluster::local(2).await.unwrap();
    let plain = numbers(&[6, 5, 7]);
    let real = plain.mapv(|x| Complex64::new(x.re, 0.0));
    for blocks in [[0, 0, 0], [4, 2, 3], [6, 1, 4]] {
        let x = Array::from_ndarray(&cluster, plain.view(), blocks);
        let reals = x.real();
        for axis in 0..3 {
            let (own, expected) = (axis as isize - 3, naive_dft(&plain, axis));
            assert_near(&x.fft(own), &expected).await;
            assert_near(&x.fft(own).ifft(own), &plain).await;
            let (len, expected) = (plain.shape()[axis], naive_dft(&real, axis));
            assert_near(&reals.fft(own), &expected).await;
            let half = expected.slice_axis(Axis(axis), (..len / 2 + 1).into()).to_owned();
            assert_near(&reals.rfft(own), &half).await;
            assert_near(&reals.rfft(own).irfft(len, own), &real).await;
        }
        let all = naive_dft(&naive_dft(&naive_dft(&plain, 0), 1), 2);
        assert_near(&x.fftn(All), &all).await;
        assert_near(&x.fftn(All).ifftn([2, 0, 1]), &plain).await;
        assert_near(&x.fft2(), &naive_dft(&naive_dft(&plain, 1), 2)).await;
        assert_near(&x.fft2().ifft2(), &plain).await;
        assert_near(&reals.rfftn([2, 0]).irfftn(6, [2, 0]), &real).await;
        let single = x.astype::<crate::Complex32>();
        assert_near(&single.fft(1), &naive_dft(&plain, 1)).await;
        assert_near(&single.real().rfftn([1, 2]).irfftn(7, [1, 2]), &real).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn normalization_applies_to_both_directions() {
    let cluster = Cluster::local(2).await.unwrap();
    let plain = numbers(&[9, 4]);
    let x = Array::from_ndarray(&cluster, plain.view(), [5, 3]);
    let sums = naive_dft(&plain, 0);
    for (norm, scale) in [(Norm::Backward, 1.0), (Norm::Ortho, 1.0 / 3.0), (Norm::Forward, 1.0 / 9.0)] {
        assert_near(&x.fftn_with(0, norm), &sums.mapv(|sum| sum * scale)).await;
        assert_near(&x.fftn_with(All, norm).ifftn_with(All, norm), &plain).await;
        let real = x.real();
        let again = real.rfftn_with([0, 1], norm).irfftn_with(4, [0, 1], norm);
        assert_near(&again, &plain.mapv(|x| Complex64::new(x.re, 0.0))).await;
    }
    // Parseval's theorem: the sum of squares is preserved.
    let (before, after) = (x.abs().square().sum(All), x.fftn_with(All, Norm::Ortho).abs().square().sum(All));
    assert!((before.value().await.unwrap() - after.value().await.unwrap()).abs() < 1e-12);
}

#[tokio::test(flavor = "multi_thread")]
async fn frequencies_and_shifts() {
    let cluster = Cluster::local(1).await.unwrap();
    let waves = |len: usize| fftfreq(&cluster, len, 0.5, [2]);
    let odd = [0.0, 0.4, 0.8, -0.8, -0.4];
    assert_eq!(waves(5).compute().await.unwrap(), arr1(&odd).into_dyn());
    assert_eq!(waves(4).compute().await.unwrap(), arr1(&[0.0, 0.5, -1.0, -0.5]).into_dyn());
    assert_eq!(waves(5).fftshift(0).compute().await.unwrap(), arr1(&[-0.8, -0.4, 0.0, 0.4, 0.8]).into_dyn());
    assert_eq!(waves(5).fftshift(All).ifftshift(-1).compute().await.unwrap(), arr1(&odd).into_dyn());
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
    let whole = empty.untyped().astype(DType::Int32).fft(0).check().unwrap_err().to_string();
    assert!(whole.starts_with("the elements are int32, not float64"), "{whole}");
    assert!(empty.untyped().astype(DType::Complex64).rfft(0).check().is_err());
    assert!(empty.fftshift(2).check().unwrap_err().to_string().starts_with("axis 2 does not exist"));
    assert!(empty.sum(All).fftn(All).check().unwrap_err().to_string().starts_with("a Fourier transform needs an axis"));
}
