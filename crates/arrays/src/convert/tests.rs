use starling_bag::Bag;
use starling_client::Cluster;
use starling_kernels::{Chunk, DType};

use crate::compute::chunk_of;
use crate::files::samples::{numbers, scatter_chunk};
use crate::grid::{Cuts, Grid};
use crate::handle::Array;

macro_rules! task {
    ($($input:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($input)*) };
}

#[tokio::test(flavor = "multi_thread")]
async fn bag_items_round_trip_through_an_array() {
    let cluster = Cluster::local(2).await.unwrap();
    let bag = Bag::range(&cluster, 0..10, 3).filter(task!(|number: &u64| *number != 4));
    let halves = bag.map(task!(|number: u64| number as f64 / 2.0));
    let array = Array::from_bag(&halves).await.unwrap();
    assert_eq!(array.grid().axes[0], Cuts::of_lengths([3, 2, 4]));
    let expected = halves.collect().await.unwrap();
    assert_eq!(chunk_of(&array).await.unwrap(), Chunk::new::<f64>(&[9], expected.clone()).unwrap());
    assert_eq!(array.to_bag().await.unwrap().collect().await.unwrap(), expected);

    // Partitions without items have no blocks.
    let sparse =
        Array::from_bag(&Bag::range(&cluster, 0..10, 5).filter(task!(|number: &u64| *number > 7))).await.unwrap();
    assert_eq!((sparse.shape().as_slice(), sparse.grid().count()), (&[2][..], 1));
    let empty =
        Array::from_bag(&Bag::range(&cluster, 0..10, 5).filter(task!(|number: &u64| *number > 10))).await.unwrap();
    assert_eq!(chunk_of(&empty).await.unwrap(), numbers(DType::UInt64, &[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_round_trip_through_a_bag() {
    let cluster = Cluster::local(2).await.unwrap();
    let whole = numbers(DType::Int32, &[5, 3]);
    let rows = Array::<i32>::from_untyped(scatter_chunk(&cluster, &whole, Grid::regular(&[5, 3], &[2, 3])).await);
    let blocks = rows.to_bag_of_blocks().await.unwrap();
    let shapes: Vec<Vec<usize>> = blocks.collect().await.unwrap().iter().map(|block| block.shape().to_vec()).collect();
    assert_eq!(shapes, [[2, 3], [2, 3], [1, 3]]);
    let back = Array::from_bag_of_blocks(&blocks.repartition(2)).await.unwrap();
    assert_eq!(chunk_of(&back).await.unwrap(), whole);
    assert!(rows.to_bag().await.is_err());

    let columns = Array::<i32>::from_untyped(scatter_chunk(&cluster, &whole, Grid::regular(&[5, 3], &[5, 2])).await);
    let error = Array::from_bag_of_blocks(&columns.to_bag_of_blocks().await.unwrap()).await.unwrap_err().to_string();
    assert!(error.contains("all axes but the first must be equal"), "{error}");
}
