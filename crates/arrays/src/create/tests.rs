//! Tests of the array constructors.

use ndarray::{Array2, ArrayD, arr0, arr1, arr2};
use starling_client::Cluster;
use starling_macros::task;

use super::arange_len;
use crate::{Array, Block, Blocks, Grid, Indexing, NewArrays, meshgrid};

#[test]
fn arange_length_is_exact_for_integers() {
    assert_eq!(arange_len(0_i64, 10, 3), Some(4));
    assert_eq!(arange_len(10_i64, 0, -5), Some(2));
    assert_eq!(arange_len(0_i64, 10, -1), Some(0));
    assert_eq!(arange_len(i8::MIN, i8::MAX, 1), Some(255));
    assert_eq!(arange_len(0, u64::MAX, 1 << 40), Some(1 << 24));
    assert_eq!(arange_len(0_i64, 1, 0), None);
    assert_eq!(arange_len(0.0, 1.0, 0.1), Some(10));
    assert_eq!(arange_len(0.0, 1.0, -0.1), Some(0));
    assert_eq!(arange_len(0.0, f64::INFINITY, 1.0), None);
    assert_eq!(arange_len(0.0, f64::NAN, 1.0), None);
    assert_eq!(arange_len(0.0, 0.0, 0.0), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_match_numpy() {
    let cluster = Cluster::local(2).await.unwrap();
    let bytes = Array::arange(&cluster, i8::MIN, i8::MAX, 50, [2]);
    assert_eq!(bytes.compute().await.unwrap(), arr1(&[-128, -78, -28, 22, 72, 122]).into_dyn());
    let tenths = Array::arange(&cluster, 0.0, 0.5, 0.1, [3]);
    assert_eq!(tenths.compute().await.unwrap(), arr1(&[0.0, 0.1, 0.2, 3.0 * 0.1, 0.4]).into_dyn());
    let line = Array::linspace(&cluster, 0.0, 1.0, 7, [4]).compute().await.unwrap();
    let expected = [0.0, 0.16666666666666666, 0.3333333333333333, 0.5, 0.6666666666666666, 0.8333333333333333, 1.0];
    assert_eq!(line, arr1(&expected).into_dyn());
    for (len, expected) in [(0, vec![]), (1, vec![2.0_f32]), (2, vec![2.0, 0.3])] {
        let line = Array::linspace(&cluster, 2.0_f32, 0.3, len, Blocks::Auto).compute().await.unwrap();
        assert_eq!(line.into_raw_vec_and_offset().0, expected);
    }
    assert!(Array::arange(&cluster, 0, 1, 0, Blocks::Auto).check().unwrap_err().to_string().contains("steps of 0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_constructors_use_default_blocks() {
    let cluster = Cluster::local(1).await.unwrap();
    assert_eq!(cluster.zeros::<f64>([8192, 8192]).grid(), &Grid::regular(&[8192, 8192], &[2048, 2048]));
}

#[tokio::test(flavor = "multi_thread")]
async fn special_matrices_have_the_right_diagonals() {
    let cluster = Cluster::local(2).await.unwrap();
    let below = Array::<i32>::ones(&cluster, [3, 4], [2, 3]).tril(1);
    assert_eq!(below.compute().await.unwrap(), arr2(&[[1, 1, 0, 0], [1, 1, 1, 0], [1, 1, 1, 1]]).into_dyn());
    let above = Array::<u8>::eye(&cluster, 2, 3, 1, [1, 2]);
    assert_eq!(above.compute().await.unwrap(), arr2(&[[0, 1, 0], [0, 0, 1]]).into_dyn());
    let line = Array::arange(&cluster, 1.5, 3.0, 1.0, [1]);
    assert_eq!(line.diag().compute().await.unwrap(), arr2(&[[1.5, 0.0], [0.0, 2.5]]).into_dyn());
    let points = meshgrid(&[&line, &Array::zeros(&cluster, [3], [2])], Indexing::Xy);
    assert_eq!(points[0].compute().await.unwrap(), arr2(&[[1.5, 2.5], [1.5, 2.5], [1.5, 2.5]]).into_dyn());
    assert_eq!(points[1].shape().as_slice(), [3, 2]);
    assert!(line.tril(0).check().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn local_data_round_trips_from_any_layout() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = Array2::from_shape_fn((300, 200), |(row, column)| (row * 200 + column) as i64);
    let x = Array::from_ndarray(&cluster, reference.t(), Blocks::Auto);
    assert_eq!(x.compute().await.unwrap(), reference.t().into_dyn());
    let part = reference.slice(ndarray::s![10..;2, ..;-1]);
    let x = Array::from_ndarray(&cluster, part, [50, 70]);
    assert_eq!(x.compute().await.unwrap(), part.into_dyn());
    // Small blocks are passed inline, and large ones are scattered.
    for blocks in [[0, 0], [299, 0], [30, 33]] {
        let x = Array::from_ndarray(&cluster, reference.clone(), blocks);
        assert_eq!(x.compute().await.unwrap(), reference.clone().into_dyn());
    }
    assert!(Array::from_ndarray(&cluster, arr0(true), Blocks::Auto).value().await.unwrap());
    let empty = Array::from_ndarray(&cluster, Array2::<f64>::zeros((0, 4)), [2, 2]);
    assert_eq!(empty.compute().await.unwrap(), ArrayD::<f64>::zeros(vec![0, 4]));
}

#[task(crate = starling_runtime, json = false)]
fn row(number: i64) -> Block<i64> {
    ndarray::Array::from_elem((1, 3), number).into()
}

#[task(crate = starling_runtime, json = false)]
fn total(block: &Block<i64>) -> i64 {
    block.as_slice().iter().sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_convert_to_and_from_futures() {
    let cluster = Cluster::local(2).await.unwrap();
    let rows = || cluster.map((0..4_i64).map(row::task));
    let x = Array::from_futures(&cluster, Grid::regular(&[4, 3], &[1, 3]), rows());
    assert_eq!(x.compute().await.unwrap(), Array2::from_shape_fn((4, 3), |(row, _)| row as i64).into_dyn());
    let doubled = (&x * 2).to_futures().await.unwrap();
    let totals = cluster.map(doubled.into_iter().map(total::task));
    assert_eq!(cluster.gather(&totals).await.unwrap(), [0, 6, 12, 18]);
    let too_few = Array::from_futures(&cluster, Grid::regular(&[5, 3], &[1, 3]), rows());
    assert!(too_few.check().unwrap_err().to_string().starts_with("4 futures do not fill the 5 blocks"));
    let narrow = Array::from_futures(&cluster, Grid::regular(&[4, 2], &[1, 2]), rows());
    assert!(narrow.compute().await.unwrap_err().to_string().contains("a block of shape [1, 3]"));
}
