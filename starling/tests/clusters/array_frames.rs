//! Conversion between arrays and data frames. The arrays crate has no query engine, so it cannot test this.

use starling::array::{AnyArray, Nulls};
use starling::frame::Frames;
use starling::ndarray::Array2;
use starling::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn frame_columns_round_trip_through_arrays() {
    let cluster = Cluster::local(2).await.unwrap();
    let frames = Frames::of(&cluster);
    let matrix = Array2::from_shape_fn((10, 3), |(row, column)| (row * 3 + column) as f64);
    let array = Array::from_ndarray(&cluster, matrix.clone(), [4, 2]);
    let frame = array.to_frame(&["x", "y", "z"]).await.unwrap();
    let round_tripped = AnyArray::from_frame_columns(frame.clone(), &["x", "y", "z"], Nulls::Error).await.unwrap();
    assert_eq!(round_tripped.typed::<f64>().unwrap().compute().await.unwrap(), matrix.clone().into_dyn());
    let column = Array::<f64>::from_frame_column(frame.clone(), "y", Nulls::Error).await.unwrap();
    assert_eq!(column.compute().await.unwrap(), matrix.column(1).into_dyn());
    let error = Array::<i64>::from_frame_column(frame, "y", Nulls::Error).await.unwrap_err().to_string();
    assert!(error.contains("column \"y\" has float64, not int64"), "{error}");
    assert!(array.to_frame(&["x"]).await.is_err());

    let query = "SELECT * FROM (VALUES (1, 1.5, true), (2, NULL, false)) AS t (a, b, c) ORDER BY a";
    let frame = frames.sql(query).await.unwrap();
    let flags = Array::<bool>::from_frame_column(frame.clone(), "c", Nulls::Error).await.unwrap();
    assert_eq!(flags.compute().await.unwrap().into_raw_vec_and_offset().0, [true, false]);
    let with_nan = Array::<f64>::from_frame_column(frame.clone(), "b", Nulls::Nan).await.unwrap();
    let elements = with_nan.compute().await.unwrap();
    assert!(elements[[0]] == 1.5 && elements[[1]].is_nan());
    let error = Array::<f64>::from_frame_column(frame, "b", Nulls::Error).await.unwrap_err().to_string();
    assert!(error.contains("1 values are NULL"), "{error}");
}
