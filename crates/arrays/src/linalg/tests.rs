//! Checks decompositions by multiplying their factors, for several dtypes and chunkings.

use ndarray::{Array2, ArrayD, IxDyn, arr1, arr2, arr3};
use starling_client::Cluster;

use super::panels::{PanelOp, panel_node};
use super::tall::{TsqrOp, tsqr_in_blocks};
use crate::node::views::slice_axis_node;
use crate::view::StridedRange;
use crate::{All, AnyArray, Array, Blocks, Complex32, Complex64, Cuts, Element, Inexact, Number};

/// Pseudo-random numbers between -1 and 1.
fn numbers<T: Inexact>(cluster: &Cluster, shape: &[usize], blocks: impl Into<Blocks>) -> Array<T> {
    let mut state = shape.iter().sum::<usize>() as u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as f64 / (1_u64 << 30) as f64 - 1.0
    };
    let reference = ArrayD::from_shape_simple_fn(IxDyn(shape), || T::of_complex(Complex64::new(next(), next())));
    Array::from_ndarray(cluster, reference, blocks)
}

/// Asserts that the elements differ by no more than rounding.
async fn assert_near<T: Number>(one: &Array<T>, other: &Array<T>) {
    assert_eq!(one.shape(), other.shape());
    let difference: f64 = (one - other).abs().max(All).value().await.unwrap().cast();
    let tolerance = if T::DTYPE.part() == f32::DTYPE { 1e-3 } else { 1e-11 };
    assert!(difference < tolerance, "{} {:?}: {difference}", T::DTYPE, one.shape());
}

/// The conjugate transpose.
fn adjoint<T: Inexact>(x: &Array<T>) -> Array<T> {
    x.matrix_transpose().conj()
}

fn identity<T: Inexact>(cluster: &Cluster, rows: usize) -> Array<T> {
    Array::eye(cluster, rows, rows, 0, Blocks::Auto)
}

/// The rows of a result from `start` on.
fn rows(array: &AnyArray, start: usize, len: usize) -> AnyArray {
    array.derive(&[], |node, _| Ok(slice_axis_node(node, 0, StridedRange { start, step: 1, len })))
}

async fn check_factors<T: Inexact>(cluster: &Cluster) {
    for (shape, blocks) in [([20, 7], [0, 0]), ([7, 20], [3, 9]), ([9, 9], [4, 5])] {
        let x = numbers::<T>(cluster, &shape, blocks);
        let min_side = shape[0].min(shape[1]);
        let (q, r) = x.qr();
        assert_near(&q.matmul(&r), &x).await;
        assert_near(&adjoint(&q).matmul(&q), &identity(cluster, min_side)).await;
        assert_near(&r.triu(0), &r).await;
        let (u, s, vh) = x.svd();
        assert_near(&(u * s.astype::<T>()).matmul(&vh), &x).await;
        assert_near(&vh.matmul(&adjoint(&vh)), &identity(cluster, min_side)).await;
        assert_near(&x.svdvals(), &s).await;
        let pseudoinverse = x.pinv();
        assert_near(&x.matmul(&pseudoinverse).matmul(&x), &x).await;
        assert_eq!(x.matrix_rank().value().await.unwrap(), min_side as i64);
    }
    let x = numbers::<T>(cluster, &[8, 8], [3, 3]);
    let square = x.matmul(&adjoint(&x)) + identity(cluster, 8);
    let (values, vectors) = square.eigh();
    assert_near(&square.matmul(&vectors), &(&vectors * values.astype::<T>())).await;
    assert_near(&square.eigvalsh(), &values).await;
    let lower = square.cholesky();
    assert_near(&lower.matmul(&adjoint(&lower)), &square).await;
    assert_near(&square.matmul(&square.inv()), &identity(cluster, 8)).await;
    let right = numbers::<T>(cluster, &[8, 2], [5, 1]);
    assert_near(&square.matmul(&square.solve(&right)), &right).await;
    for is_lower in [true, false] {
        let triangle = if is_lower { square.tril(0) } else { square.triu(0) };
        assert_near(&triangle.matmul(&square.solve_triangular(&right, is_lower)), &right).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn factors_reconstruct_the_matrix() {
    let cluster = Cluster::local(2).await.unwrap();
    check_factors::<f64>(&cluster).await;
    check_factors::<f32>(&cluster).await;
    check_factors::<Complex32>(&cluster).await;
    check_factors::<Complex64>(&cluster).await;
}

/// The result of `op` in blocks of three columns.
fn with_small_blocks<T: Inexact>(matrix: &Array<T>, right: Option<&Array<T>>, op: PanelOp) -> Array<T> {
    let others: Vec<&AnyArray> = right.into_iter().map(Array::untyped).collect();
    Array::from_untyped(matrix.untyped().derive(&others, |node, others| panel_node(node, others.first(), op, 3)))
}

async fn check_panels<T: Inexact>(cluster: &Cluster) {
    let x = numbers::<T>(cluster, &[11, 11], [4, 0]);
    let right = numbers::<T>(cluster, &[11, 5], [0, 2]);
    assert_near(&x.matmul(&with_small_blocks(&x, Some(&right), PanelOp::Solve)), &right).await;
    for (op, triangle) in [(PanelOp::SolveLower, x.tril(0)), (PanelOp::SolveUpper, x.triu(0))] {
        // Diagonal dominance keeps the solutions small.
        let dominant = &x + identity::<T>(cluster, 11) * T::of_i64(9);
        let triangle = triangle + identity::<T>(cluster, 11) * T::of_i64(9);
        assert_near(&triangle.matmul(&with_small_blocks(&dominant, Some(&right), op)), &right).await;
    }
    let square = x.matmul(&adjoint(&x)) + identity(cluster, 11);
    let lower = with_small_blocks(&square, None, PanelOp::Cholesky);
    assert_near(&lower.matmul(&adjoint(&lower)), &square).await;
    assert_near(&lower.tril(0), &lower).await;
    let pivots = with_small_blocks(&x, None, PanelOp::Pivots);
    assert_eq!(pivots.shape().as_slice(), [1, 11]);
    let ratio =
        Array::<T>::from_untyped(pivots.untyped().reduce(crate::Reduction::new(crate::Fold::Prod), All)) / x.det();
    assert_near(&ratio, &ratio.ones_like()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn panel_algorithms_match_the_single_task_ones() {
    let cluster = Cluster::local(2).await.unwrap();
    check_panels::<f64>(&cluster).await;
    check_panels::<Complex64>(&cluster).await;
}

async fn check_tall<T: Inexact>(cluster: &Cluster) {
    let x = numbers::<T>(cluster, &[43, 4], [10, 3]);
    // 15 blocks, some of them with fewer rows than columns, and a tree of four levels.
    let with_small_blocks = |right: Option<&Array<T>>, op: TsqrOp| {
        let others: Vec<&AnyArray> = right.into_iter().map(Array::untyped).collect();
        let chunks = Cuts::regular(43, 3);
        x.untyped().derive(&others, |node, others| Ok(tsqr_in_blocks(node, others.first(), op, chunks, 2)))
    };
    let factors = with_small_blocks(None, TsqrOp::Qr);
    let (q, r) = (Array::<T>::from_untyped(rows(&factors, 0, 43)), Array::<T>::from_untyped(rows(&factors, 43, 4)));
    assert_near(&q.matmul(&r), &x).await;
    assert_near(&adjoint(&q).matmul(&q), &identity(cluster, 4)).await;
    let factors = with_small_blocks(None, TsqrOp::Svd);
    let [u, s, vh] =
        [(0, 43), (43, 1), (44, 4)].map(|(start, len)| Array::<T>::from_untyped(rows(&factors, start, len)));
    assert_near(&(&u * &s).matmul(&vh), &x).await;
    assert_near(&Array::from_untyped(with_small_blocks(None, TsqrOp::SingularValues)), &s).await;
    let right = numbers::<T>(cluster, &[43, 2], [0, 1]);
    let solution = Array::<T>::from_untyped(with_small_blocks(Some(&right), TsqrOp::LeastSquares));
    assert_near(&solution, &x.pinv().matmul(&right)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tsqr_reduces_row_blocks_in_a_tree() {
    let cluster = Cluster::local(2).await.unwrap();
    check_tall::<f64>(&cluster).await;
    check_tall::<Complex32>(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stacks_are_solved_one_by_one() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = numbers::<f64>(&cluster, &[5, 3, 3], [2, 2, 0]);
    let products = x.matmul(&x.inv());
    assert_near(&products, &identity(&cluster, 3).broadcast_to([5, 3, 3])).await;
    let right = numbers::<f64>(&cluster, &[3], [0]);
    assert_near(&x.solve(&right), &x.inv().matmul(&right)).await;
    let (sign, logarithm) = x.slogdet();
    assert_near(&(sign * logarithm.exp()), &x.det()).await;
    let one = x.at(0, 4);
    assert_near(&x.det().at(0, 4), &one.det()).await;
    assert_near(&x.svdvals().at(0, 4), &one.svdvals()).await;
    let small_batch =
        Array::from_ndarray(&cluster, arr3(&[[[0.0, 2.0], [3.0, 1.0]], [[1.0, 2.0], [2.0, 4.0]]]), [1, 1, 1]);
    assert_eq!(small_batch.det().compute().await.unwrap(), arr1(&[-6.0, 0.0]).into_dyn());
    let logarithms = small_batch.slogdet().1.compute().await.unwrap();
    assert!((logarithms[[0]] - 6_f64.ln()).abs() < 1e-12 && logarithms[[1]] == f64::NEG_INFINITY);
}

#[tokio::test(flavor = "multi_thread")]
async fn matrices_of_low_rank() {
    let cluster = Cluster::local(2).await.unwrap();
    let (left, right) = (numbers::<f64>(&cluster, &[60, 3], [20, 0]), numbers::<f64>(&cluster, &[3, 40], [0, 15]));
    let x = left.matmul(&right).persist().await.unwrap();
    assert_eq!(x.matrix_rank().value().await.unwrap(), 3);
    let (u, s, vh) = x.svd_compressed(3, 11);
    assert_eq!((u.shape().as_slice(), vh.shape().as_slice()), (&[60, 3][..], &[3, 40][..]));
    assert_near(&(u * &s).matmul(&vh), &x).await;
    assert_near(&s, &x.svdvals().slice(ndarray::s![..3])).await;
    // If the solution is not unique, both methods return the one with minimum norm.
    let rhs = x.matmul(&numbers::<f64>(&cluster, &[40], [0]));
    assert_near(&x.lstsq(&rhs), &x.pinv().matmul(&rhs)).await;
    assert_near(&x.matmul(&x.lstsq(&rhs)), &rhs).await;
    assert_near(&x.matrix_norm(2.0), &s.at(0, 0)).await;
    let stretched = Array::from_ndarray(&cluster, arr2(&[[0.0_f64, 8.0], [-2.0, 0.0]]), Blocks::Auto);
    assert!((stretched.cond().value().await.unwrap() - 4.0).abs() < 1e-12);
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_name_their_cause() {
    let cluster = Cluster::local(1).await.unwrap();
    let singular = Array::from_ndarray(&cluster, arr2(&[[1.0, 2.0, 0.0], [2.0, 4.0, 0.0], [0.0, 0.0, 1.0]]), [1, 1]);
    let right = Array::<f64>::ones(&cluster, [3], Blocks::Auto);
    let text = singular.solve(&right).compute().await.unwrap_err().to_string();
    assert!(text.contains("the matrix is singular: pivot 1 is 0"), "{text}");
    let text = with_small_blocks(&singular, Some(&right.expand_dims(-1)), PanelOp::Solve)
        .compute()
        .await
        .unwrap_err()
        .to_string();
    assert!(text.contains("the matrix is singular: pivot 1 is 0"), "{text}");
    let text = (-&singular).cholesky().compute().await.unwrap_err().to_string();
    assert!(text.contains("the matrix is not positive definite: pivot 0 is not above 0"), "{text}");
    let text = (&singular / 0.0).svdvals().compute().await.unwrap_err().to_string();
    assert!(text.contains("elements that are NaN or infinite"), "{text}");

    let wide = Array::<f64>::zeros(&cluster, [3, 4], Blocks::Auto);
    let text = wide.det().check().unwrap_err().to_string();
    assert!(text.starts_with("det takes a square matrix, and not one of shape [3, 4]"));
    assert!(text.contains("linalg/tests.rs"), "{text}");
    assert!(wide.solve(&right).check().unwrap_err().to_string().starts_with("equations need a square matrix"));
    assert!(wide.at(0, 0).qr().0.check().unwrap_err().to_string().starts_with("qr takes a matrix"));
    assert!(wide.matmul(&wide).svd().1.check().is_err());
    let dtype_error = wide.untyped().astype(crate::DType::Int64).svdvals().check().unwrap_err().to_string();
    assert!(dtype_error.starts_with("the elements are int64, not float64: convert them with astype"), "{dtype_error}");
    let huge = Array::<f64>::zeros(&cluster, [20_000, 20_000], Blocks::Auto).eigvalsh().check().unwrap_err();
    assert!(huge.to_string().contains("3051 MiB, and 512 MiB is the limit"), "{huge}");
}

#[tokio::test(flavor = "multi_thread")]
async fn matrices_without_elements() {
    let cluster = Cluster::local(1).await.unwrap();
    let empty = |shape: (usize, usize)| Array::from_ndarray(&cluster, Array2::<f64>::zeros(shape), Blocks::Auto);
    assert_eq!(empty((0, 0)).det().value().await.unwrap(), 1.0);
    assert_eq!(empty((0, 0)).inv().compute().await.unwrap().shape(), [0, 0]);
    let (q, r) = empty((4, 0)).qr();
    assert_eq!((q.compute().await.unwrap().shape(), r.compute().await.unwrap().shape()), (&[4, 0][..], &[0, 0][..]));
    assert_eq!(empty((0, 3)).svdvals().compute().await.unwrap().shape(), [0]);
    assert_eq!(empty((0, 3)).lstsq(&empty((0, 2))).compute().await.unwrap(), Array2::<f64>::zeros((3, 2)).into_dyn());
    assert_eq!(empty((0, 3)).matrix_rank().value().await.unwrap(), 0);
}
