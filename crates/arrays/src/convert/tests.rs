use starling_actors::Cluster;
use starling_collections::Bag;
use starling_kernels::{Chunk, DType};

use crate::compute::chunk_of;
use crate::files::samples::{numbers, spread};
use crate::grid::{Cuts, Grid};
use crate::handle::Array;

macro_rules! task {
    ($($input:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($input)*) };
}

#[tokio::test(flavor = "multi_thread")]
async fn items_of_a_bag_are_elements_and_come_back() {
    let cluster = Cluster::local(2).await.unwrap();
    let bag = Bag::range(&cluster, 0..10, 3).filter(task!(|number: &u64| *number != 4));
    let halves = bag.map(task!(|number: u64| number as f64 / 2.0));
    let array = Array::from_bag(&halves).await.unwrap();
    assert_eq!(array.grid().axes[0], Cuts::of_lengths([3, 2, 4]));
    let expected = halves.collect().await.unwrap();
    assert_eq!(chunk_of(&array).await.unwrap(), Chunk::new::<f64>(&[9], expected.clone()).unwrap());
    assert_eq!(array.to_bag().await.unwrap().collect().await.unwrap(), expected);

    // Partitions without items have no blocks.
    let few = Array::from_bag(&Bag::range(&cluster, 0..10, 5).filter(task!(|number: &u64| *number > 7))).await.unwrap();
    assert_eq!((few.shape().as_slice(), few.grid().count()), (&[2][..], 1));
    let none =
        Array::from_bag(&Bag::range(&cluster, 0..10, 5).filter(task!(|number: &u64| *number > 10))).await.unwrap();
    assert_eq!(chunk_of(&none).await.unwrap(), numbers(DType::UInt64, &[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_are_items_and_come_back() {
    let cluster = Cluster::local(2).await.unwrap();
    let whole = numbers(DType::Int32, &[5, 3]);
    let rows = Array::<i32>::of(spread(&cluster, &whole, Grid::regular(&[5, 3], &[2, 3])).await);
    let blocks = rows.to_bag_of_blocks().await.unwrap();
    let shapes: Vec<Vec<usize>> = blocks.collect().await.unwrap().iter().map(|block| block.shape().to_vec()).collect();
    assert_eq!(shapes, [[2, 3], [2, 3], [1, 3]]);
    let back = Array::from_bag_of_blocks(&blocks.repartition(2)).await.unwrap();
    assert_eq!(chunk_of(&back).await.unwrap(), whole);
    assert!(rows.to_bag().await.is_err());

    let columns = Array::<i32>::of(spread(&cluster, &whole, Grid::regular(&[5, 3], &[5, 2])).await);
    let error = Array::from_bag_of_blocks(&columns.to_bag_of_blocks().await.unwrap()).await.unwrap_err().to_string();
    assert!(error.contains("all axes but the first must be equal"), "{error}");
}

#[cfg(feature = "frame")]
#[tokio::test(flavor = "multi_thread")]
async fn columns_of_a_frame_are_arrays_and_come_back() {
    use starling_collections::frame::Frames;

    use super::Nulls;
    use crate::handle::AnyArray;

    let cluster = Cluster::local(2).await.unwrap();
    let frames = Frames::of(&cluster);
    let whole = numbers(DType::Float64, &[10, 3]);
    let array = spread(&cluster, &whole, Grid::regular(&[10, 3], &[4, 2])).await;
    let frame = array.to_frame(&["x", "y", "z"]).await.unwrap();
    let back = AnyArray::from_frame_columns(frame.clone(), &["x", "y", "z"], Nulls::Error).await.unwrap();
    assert_eq!(chunk_of(&back).await.unwrap(), whole);
    let column = Array::<f64>::from_frame_column(frame.clone(), "y", Nulls::Error).await.unwrap();
    assert_eq!(chunk_of(&column).await.unwrap(), whole.at(1, 1).unwrap());
    let error = Array::<i64>::from_frame_column(frame, "y", Nulls::Error).await.unwrap_err().to_string();
    assert!(error.contains("column \"y\" has float64, not int64"), "{error}");
    assert!(array.to_frame(&["x"]).await.is_err());

    let query = "SELECT * FROM (VALUES (1, 1.5, true), (2, NULL, false)) AS t (a, b, c) ORDER BY a";
    let frame = frames.sql(query).await.unwrap();
    let flags = Array::<bool>::from_frame_column(frame.clone(), "c", Nulls::Error).await.unwrap();
    assert_eq!(chunk_of(&flags).await.unwrap(), Chunk::new::<bool>(&[2], vec![1, 0]).unwrap());
    let with_nan = Array::<f64>::from_frame_column(frame.clone(), "b", Nulls::Nan).await.unwrap();
    let elements = chunk_of(&with_nan).await.unwrap();
    let elements = elements.elements::<f64>().unwrap();
    assert!(elements[0] == 1.5 && elements[1].is_nan());
    let error = Array::<f64>::from_frame_column(frame, "b", Nulls::Error).await.unwrap_err().to_string();
    assert!(error.contains("1 values are NULL"), "{error}");
}
