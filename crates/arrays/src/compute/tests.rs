//! Tests of `compute`, `persist` and `publish` on an embedded cluster.

use ndarray::{Array2, arr0, arr1};
use starling_client::Cluster;

use crate::{All, AnyArray, Array, ArrayError, Blocks, compute_all};

#[tokio::test(flavor = "multi_thread")]
async fn arrays_are_computed_together_and_persisted() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = Array2::from_shape_fn((40, 30), |(row, column)| (row * column) as f64);
    let x = Array::from_ndarray(&cluster, reference.clone(), [13, 30]).persist().await.unwrap();
    let results = compute_all([&x.sum(0), &(&x + 1.0).max(0)]).await.unwrap();
    assert_eq!(results[0], reference.sum_axis(ndarray::Axis(0)).into_dyn());
    assert_eq!(results[1][[29]], 39.0 * 29.0 + 1.0);
    let chunk = x.untyped().compute_chunk().await.unwrap();
    assert_eq!(chunk.get(&[39, 29]).unwrap().get::<f64>(), 39.0 * 29.0);
    let error = x.value().await.unwrap_err().to_string();
    assert!(error.starts_with("an array of shape [40, 30] is not a scalar"), "{error}");
    assert!(compute_all::<f64>([]).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn arrays_of_several_types_are_computed_as_a_tuple() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::from_ndarray(&cluster, arr1(&[1.5_f64, 4.0, 2.5]), [2]);
    let results = compute_all((&x.max(All), &x.argmax(All), &x.greater(2.0))).await.unwrap();
    assert_eq!(results, (arr0(4.0).into_dyn(), arr0(1).into_dyn(), arr1(&[false, true, true]).into_dyn()));
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_covers_all_blocks_of_a_persisted_array() {
    let cluster = Cluster::local(1).await.unwrap();
    let persisted = Array::arange(&cluster, 0_i64, 10, 1, [4]).persist().await.unwrap();
    let waited = persisted.wait().unwrap().await;
    assert_eq!((waited.done.len(), waited.not_done.len()), (3, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_fails_for_an_array_that_is_not_persisted() {
    let cluster = Cluster::local(1).await.unwrap();
    let error = Array::arange(&cluster, 0_i64, 10, 1, [4]).wait().unwrap_err().to_string();
    assert!(error.starts_with("this array is not persisted: persist it"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_published_array_is_opened_with_its_shape_and_type() {
    let cluster = Cluster::local(2).await.unwrap();
    let x = Array::arange(&cluster, 0_i32, 10, 1, [4]);
    x.publish("numbers").await.unwrap();
    let opened = Array::<i32>::open(&cluster, "numbers").await.unwrap();
    assert_eq!(opened.grid(), x.grid());
    assert_eq!((&opened * 2).compute().await.unwrap(), (&x + &x).compute().await.unwrap());
    // The blocks of the first data set belong to another job, and so are copied.
    opened.publish("again").await.unwrap();
    let republished = AnyArray::open(&cluster, "again").await.unwrap().typed::<i32>().unwrap();
    assert_eq!(republished.sum(All).value().await.unwrap(), 45);
    let error = Array::<f64>::open(&cluster, "again").await.unwrap_err().to_string();
    assert!(error.starts_with("the array again has elements of int32, not float64"), "{error}");
    assert!(matches!(AnyArray::open(&cluster, "none").await, Err(ArrayError::Client(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_array_too_large_for_this_process_is_not_computed() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::<f64>::zeros(&cluster, [1 << 25, 1 << 25], Blocks::Auto);
    let error = x.compute().await.unwrap_err().to_string();
    assert!(error.contains("has 9007199254740992 bytes, which this process cannot allocate"), "{error}");
    let error = Array::<f64>::zeros(&cluster, [1 << 40, 1 << 40], Blocks::Auto).check().unwrap_err().to_string();
    assert!(error.contains("has too many elements"), "{error}");
}

/// The futures must be `Send`, so that programs can pass them to `tokio::spawn`.
#[tokio::test(flavor = "multi_thread")]
async fn compute_futures_can_be_spawned() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::arange(&cluster, 0_i64, 6, 1, [4]).remainder(3);
    let computation = async move {
        let persisted = x.persist().await?;
        persisted.publish("remainders").await?;
        let blocks = persisted.to_futures().await?.len();
        let (values, counts) = persisted.unique_counts().await?;
        let indices = persisted.nonzero().await?.remove(0);
        let large = persisted.compress(&persisted.greater(1)).await?;
        let results = compute_all([&values, &counts, &indices, &large]).await?;
        let text = x.show().await?;
        Ok::<_, ArrayError>((blocks, results.into_iter().map(|array| array.into_raw_vec_and_offset().0), text))
    };
    let (blocks, results, text) = tokio::spawn(computation).await.unwrap().unwrap();
    assert_eq!(results.collect::<Vec<_>>(), [vec![0, 1, 2], vec![2, 2, 2], vec![1, 2, 4, 5], vec![2, 2]]);
    assert_eq!(blocks, 2);
    assert!(text.contains("[0 1 2 0 1 2]"), "{text}");
}
